//! What a rehearsal needs of a program. Tests supply one without processes.

use super::verdict::Verdict;
use quorate_types::{Index, Request, Response};
use std::sync::Arc;

/// The versions on both sides of a switch. At a checkpoint they are the same.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Side {
    Old,
    New,
}

/// How an instance starts.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Origin {
    /// As the replica's instance did at its last start.
    LastState,
    /// From the files that [`Stage::save`] has kept, or else from those of the last state.
    Saved(Side),
    /// Without any data.
    Empty(Side),
}

/// The calls since the last state that an instance executes.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Replayed {
    /// All, and each must get its logged response.
    Exactly,
    /// All. Only a write that has succeeded must succeed again.
    All,
    /// Only those that write nothing, with whatever response.
    Reads,
}

/// Why a step has failed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Setback {
    /// The machine or the seal may be the cause.
    Doubt(String),
    /// The program is the cause.
    Failure(String),
}

impl Setback {
    pub(super) fn into_reason(self) -> String {
        let (Self::Doubt(reason) | Self::Failure(reason)) = self;
        reason
    }
}

/// Without an instance that would have decided a case, the rehearsal can tell nothing.
impl From<Setback> for Verdict {
    fn from(setback: Setback) -> Self {
        Self::Untested(setback.into_reason())
    }
}

/// Runs one instance at a time.
pub(super) trait Stage {
    /// Whether the program has executed a call since the last state. Otherwise a switch keeps none
    /// of its files.
    fn has_calls(&self) -> bool;

    async fn start(&mut self, origin: Origin) -> Result<(), Setback>;

    async fn replay(&mut self, replayed: Replayed) -> Result<(), Setback>;

    /// Stops the instance as a replica does for a switch, and keeps its files.
    async fn save(&mut self) -> Result<(), Setback>;

    /// Sends a request at the time of the last entry. Its seed follows from `seed`.
    async fn ask(&mut self, request: Arc<Request>, seed: Index) -> Result<Response, Setback>;

    /// Waits a moment. Returns `false` once the time for the last start is over.
    async fn wait_for_start(&mut self) -> bool;
}
