//! Slows a replay down where it has differed before.
//!
//! Some programs answer a write, and finish it afterwards. Their clients paused, and a replay does
//! not. So the next attempt keeps the logged time between the write and the entry that differed.

use quorate_types::{Call, Index, UnixMillis};
use std::{collections::BTreeSet, time::Duration};

/// The longest pause after a write.
pub const PAUSE_MAX: Duration = Duration::from_secs(5);

const ENTRIES_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Pacing {
    differed: BTreeSet<Index>,
    /// The last write of this attempt, unless a pause has followed it.
    write: Option<(Index, UnixMillis)>,
}

impl Pacing {
    pub(super) fn note_difference(&mut self, entry: Index) {
        if self.differed.len() < ENTRIES_MAX {
            self.differed.insert(entry);
        }
    }

    /// Returns how long to wait before this call of a replay.
    pub(super) fn pause_before(&mut self, call: &Call) -> Option<Duration> {
        let write =
            self.write.take_if(|it| it.0 < call.index && self.differed.contains(&call.index));
        if !matches!(call.request.method.as_str(), "GET" | "HEAD") {
            self.write = Some((call.index, call.time));
        }
        write.map(|it| call.time.distance(it.1).min(PAUSE_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Digest, Request, Salt};

    #[test]
    fn only_an_entry_that_differed_waits_and_only_once_after_a_write() {
        let mut pacing = Pacing::default();
        [3, 4, 60].into_iter().for_each(|it| pacing.note_difference(Index(it)));
        let pauses =
            [(1, "POST"), (2, "GET"), (3, "GET"), (4, "POST"), (60, "GET")].map(|(at, method)| {
                let (path, query, fields, body, signature) = Default::default();
                let request = Request {
                    method: method.into(),
                    path,
                    query,
                    fields,
                    body,
                    salt: Salt([0; 16]),
                    signature,
                }
                .into();
                let call = Call {
                    index: Index(at),
                    time: UnixMillis(at * 1_000),
                    seed: Digest::ZERO,
                    request,
                };
                pacing.pause_before(&call).map(|it| it.as_secs())
            });
        assert_eq!(pauses, [None, None, Some(2), None, Some(5)]);
    }
}
