//! Layer 2 without sockets and disks: the real members, the real service of the base layer, a
//! network and disks that a seed drives.

mod accusations;
mod base;
mod derivation;
mod net;
mod outside;
mod receipts;
mod restarts;
mod rules;
mod swarm;
