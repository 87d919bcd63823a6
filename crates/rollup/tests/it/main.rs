//! Tests layer 2 with the real sequencers and the real base layer service, over a simulated network
//! and simulated disks.

mod accusations;
mod audits;
mod base;
mod claims;
mod derivation;
mod epochs;
mod forced;
mod installs;
mod large;
mod net;
mod offers;
mod pieces;
mod programs;
mod receipts;
mod repairs;
mod replays;
mod restarts;
mod retries;
mod rules;
mod standby;
mod swarm;
mod switches;
mod tails;
mod versions;
mod yields;
