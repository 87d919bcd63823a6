//! What an audit has checked.

use crate::{exchanges::ExchangeCounts, replay::NotExecuted, since::EarlierHead};
use quorate_proof::Witnessed;
use quorate_types::{Digest, Index};
use std::{collections::BTreeMap, time::Duration};

/// The result of an audit that found nothing wrong.
pub struct Audited {
    /// The log's newest head, and who has signed it.
    pub certified: Witnessed,
    /// What was checked.
    pub summary: WalkSummary,
    /// What the source could not supply.
    pub notes: Vec<String>,
    /// How long the audit took.
    pub elapsed: Duration,
}

/// The counts and results of a walk.
#[derive(Clone, Debug, Default)]
pub struct WalkSummary {
    /// The first entry that was checked.
    pub from: u64,
    /// The earlier head that the log continues.
    pub since: Option<EarlierHead>,
    /// The number of slots.
    pub slots: u64,
    /// The number of signed heads that were compared.
    pub heads: u64,
    /// The number of published tiles that were compared.
    pub tiles: u64,
    /// The numbers of exchanges and signatures.
    pub checked: ExchangeCounts,
    /// The number of entries of each kind.
    pub kinds: BTreeMap<&'static str, u64>,
    /// The last state root.
    pub state: Option<Digest>,
    /// The reason why exchanges were not checked against their entries.
    pub withheld: Option<String>,
    /// The reason why the requests were not executed again.
    pub not_executed: Option<NotExecuted>,
    /// Whether every slot's state root was recomputed.
    pub has_replayed: bool,
    /// The fresh service instance that executed the requests again.
    pub executed_by: Option<String>,
    /// What it took from the audited backup.
    pub beginning: Option<Beginning>,
    /// The last entry that it covered, if it stopped before the log's end.
    pub executed_through: Option<u64>,
    /// How many of its responses have a difference that a quorum of operators accepted.
    pub accepted_differences: u64,
    /// What it could not use of the audited folder.
    pub notes: Vec<String>,
    /// The operators' acceptances, as notes.
    pub acceptances: Vec<String>,
}

/// What an execution takes from the audited folder.
#[derive(Clone, Copy, Debug)]
pub enum Beginning {
    /// The version with which the log begins.
    FirstVersion(Digest),
    /// The state before the entry `next`.
    SignedState {
        /// The first entry that is executed.
        next: Index,
        /// The first entry that was skipped for lack of its version. Otherwise the log is pruned.
        missing_from: Option<Index>,
    },
}
