//! What an audit has checked.

use super::{exchanges::ExchangeCounts, replay::NotExecuted, since::EarlierHead};
use quorate_types::{Digest, Index};
use std::collections::BTreeMap;

/// The counts and results of a walk.
#[derive(Clone, Debug, Default)]
pub(super) struct WalkSummary {
    /// The first entry that was checked.
    pub(super) from: u64,
    pub(super) since: Option<EarlierHead>,
    pub(super) slots: u64,
    pub(super) heads: u64,
    pub(super) tiles: u64,
    pub(super) checked: ExchangeCounts,
    pub(super) kinds: BTreeMap<&'static str, u64>,
    pub(super) state: Option<Digest>,
    /// The reason why exchanges were not checked against their entries.
    pub(super) withheld: Option<String>,
    /// The reason why the requests were not executed again.
    pub(super) not_executed: Option<NotExecuted>,
    /// Whether every slot's state root was recomputed.
    pub(super) has_replayed: bool,
    /// The fresh service instance that executed the requests again.
    pub(super) executed_by: Option<String>,
    /// What it took from the audited backup.
    pub(super) beginning: Option<Beginning>,
    /// The last entry that it covered, if it stopped before the log's end.
    pub(super) executed_through: Option<u64>,
    /// How many of its responses have a difference that a quorum of operators accepted.
    pub(super) accepted_differences: u64,
    /// What it could not use of the audited folder.
    pub(super) notes: Vec<String>,
    /// The operators' acceptances, as notes.
    pub(super) acceptances: Vec<String>,
}

/// What an execution takes from the audited folder.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Beginning {
    FirstVersion(Digest),
    /// The state before the entry `next`.
    SignedState {
        next: Index,
        /// The first entry that was skipped for lack of its version. Otherwise the log is pruned.
        missing_from: Option<Index>,
    },
}
