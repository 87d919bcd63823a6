//! What a rehearsal needs of a program. Tests supply one without processes.

use super::{kinds::Kind, verdict::Verdict};
use quorate_store::versions::Content;
use quorate_types::{Index, Request, Response};
use std::{path::PathBuf, sync::Arc};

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
    /// Only those that write nothing or have a discarded route, with whatever response.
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

/// A file outside an image's volumes, as an instance has left it.
#[derive(Clone, Debug)]
pub(super) struct OutsideFile {
    /// `db=` for a further image, and otherwise empty.
    pub(super) image: String,
    pub(super) path: PathBuf,
    /// The folder that would keep it, without the first slash.
    pub(super) folder: String,
    /// `None` if it cannot be read.
    pub(super) content: Option<Content>,
}

/// What the calls and the save have changed.
#[derive(Clone, Debug, Default)]
pub(super) struct ChangedFiles {
    /// Whether that is any file, in the state or outside.
    pub(super) has_changed: bool,
    pub(super) outside: Vec<OutsideFile>,
    /// The kinds of those, and of what each start deletes.
    pub(super) kinds: Vec<Kind>,
}

/// Runs one instance at a time.
pub(super) trait Stage {
    /// Whether the program has executed a call since the last state. Otherwise a switch keeps none
    /// of its files.
    fn has_calls(&self) -> bool;

    /// Forgets all instances and saved files, and puts the switch before another entry.
    async fn move_switch(&mut self, end: u64) -> Result<(), Setback>;

    async fn start(&mut self, origin: Origin) -> Result<(), Setback>;

    async fn replay(&mut self, replayed: Replayed) -> Result<(), Setback>;

    /// Stops the instance as a replica does for a switch, and keeps its files.
    async fn save(&mut self) -> Result<ChangedFiles, Setback>;

    /// Stops it likewise, but keeps nothing, and does not mind how it exits.
    async fn end(&mut self);

    /// Keeps the files that the last instance lacks, or has with other bytes.
    fn keep_missing(&self, files: &mut Vec<OutsideFile>) -> Result<(), Setback>;

    /// Gives the running instance its further requests a minute after the present.
    fn let_time_pass(&mut self);

    /// Sends a request at the time of the last entry. Its seed follows from `seed`.
    async fn ask(&mut self, request: Arc<Request>, seed: Index) -> Result<Response, Setback>;

    /// Waits a moment. Returns `false` once the time for the last start is over.
    async fn wait_for_start(&mut self) -> bool;
}
