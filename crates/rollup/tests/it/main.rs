//! Layer 2 without sockets and disks: the real members, the real service of the base layer, a
//! network and disks that a seed drives.

mod accusations;
mod base;
mod derivation;
mod forced;
mod net;
mod offers;
mod pieces;
mod programs;
mod receipts;
mod replays;
mod restarts;
mod rules;
mod standby;
mod swarm;
mod versions;
