//! Fetches a program's checkpoint, as a replica does: only one that f + 1 replicas announce.

use super::{
    ClientEffect,
    context::{Backoff, Context},
};
use crate::{
    base::wire::ToReplica,
    layered::{ProgramLayer, next_position},
    units::Position,
};
use bytes::Bytes;
use quorate_replica::checkpoints::{FetchEffect, FetchInput, Fetcher};
use quorate_service::State;
use quorate_types::{Committee, Index};

/// How long a replica may take for a part, at first.
const PART_TIMEOUT_MS: u64 = 2_000;

/// The pause after a file that was not adopted grows from the first value to the second.
const PAUSE_MS_FIRST: u64 = 100;
const PAUSE_MS_MAX: u64 = 10_000;

#[derive(Debug)]
pub(super) struct ProgramFetch {
    fetcher: Fetcher,
    backoff: Backoff,
    /// The first entry and the first position after the checkpoint that was adopted last. Its
    /// announcement names only the entry.
    last: Option<(Index, Position)>,
}

impl ProgramFetch {
    pub(super) fn new(committee: Committee) -> Self {
        let fetcher = Fetcher::new(committee, PART_TIMEOUT_MS);
        Self { fetcher, backoff: Backoff::new(PAUSE_MS_FIRST, PAUSE_MS_MAX), last: None }
    }

    /// Returns the lowest `next` of a checkpoint that may have reached a position.
    pub(super) fn needed_for_position(&self, position: Position) -> Index {
        self.last.filter(|(_, reached)| *reached < position).map_or(Index(0), |it| it.0.next())
    }

    /// Returns the lowest `next` of a checkpoint that may help a read at `cursor` past `entry`. One
    /// at or before the cursor only supplies forced requests, and need not do so twice.
    pub(super) fn needed_for_entry(&self, entry: Index, cursor: Index) -> Index {
        let used = self.last.map(|(next, _)| next).filter(|next| *next <= cursor);
        entry.max(used.unwrap_or_default()).next()
    }

    /// Whether a checkpoint is on its way, so that waiting for it is better than reading the log.
    pub(super) fn is_promising(&self, cx: &Context, needed: Index) -> bool {
        (self.fetcher.is_adopting() || self.fetcher.newest_vouched(needed).is_some())
            && self.fetcher.failures() < cx.committee.n()
    }

    /// Fetches a checkpoint whose `next` is at least `needed`, or stops if none is needed.
    pub(super) fn poll(&mut self, cx: &mut Context, needed: Option<Index>) {
        match needed {
            None => self.handle(cx, FetchInput::Cancel),
            Some(needed) if self.backoff.is_over(cx.now) => {
                let up = cx.links.up().collect();
                self.handle(cx, FetchInput::Need { needed, up });
            }
            Some(_) => {}
        }
    }

    /// Returns the layer's state in the adopted checkpoint, and the first entry after it.
    pub(super) fn on_adopted(
        &mut self,
        cx: &mut Context,
        result: Option<(Index, Bytes)>,
    ) -> Option<(State, Index)> {
        self.handle(cx, FetchInput::Finished { is_adopted: result.is_some() });
        let problem = match result.map(|(next, saved)| (next, ProgramLayer::saved_state(&saved))) {
            Some((next, Some(state))) => {
                self.backoff = Backoff::new(PAUSE_MS_FIRST, PAUSE_MS_MAX);
                self.last = Some((next, next_position(&state)));
                return Some((state, next));
            }
            Some((next, None)) => {
                self.last = Some((next, Position(0)));
                format!("the program's checkpoint before entry {next} lacks the state of layer 2")
            }
            None => "the program's checkpoint was not written, or its hash is wrong".to_owned(),
        };
        cx.emit(ClientEffect::Warn(problem));
        self.backoff.pause(cx.now);
        None
    }

    pub(super) fn handle(&mut self, cx: &mut Context, input: FetchInput) {
        let mut effects = Vec::new();
        self.fetcher.handle(cx.now, input, &mut effects);
        for effect in effects {
            cx.emit(match effect {
                FetchEffect::Began(state) => ClientEffect::Log(format!(
                    "fetching the program's checkpoint before entry {} ({} bytes)",
                    state.next, state.bytes
                )),
                FetchEffect::Ask { to, state, from } => {
                    ClientEffect::Send(to, ToReplica::AskCheckpointPart { state, from })
                }
                FetchEffect::Write { from, bytes } => ClientEffect::WritePart { from, bytes },
                FetchEffect::Adopt { state, .. } => ClientEffect::Adopt(state),
            });
        }
    }
}
