//! The stages that a request passes, from admission to its certified response.

pub mod admit;
pub(crate) mod batch;
pub mod certify;
pub(crate) mod collect;
pub(crate) mod demand;
pub mod execute;
mod fill;
pub(crate) mod judge;
pub(crate) mod log;
pub mod order;
pub mod record;
pub mod replay;
pub mod signatures;
pub(crate) mod sites;

use quorate_types::ReplicaId;
use std::collections::BTreeSet;

/// The read-only facts about a replica that several parts need.
#[derive(Clone, Copy)]
pub(crate) struct Facts<'a> {
    pub(crate) log: &'a log::Log,
    /// The peers whose links are down.
    pub(crate) unreachable: &'a BTreeSet<ReplicaId>,
    /// Whether the replica may vote.
    pub(crate) votes: bool,
}
