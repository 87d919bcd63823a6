//! Remembers which requests were not executed only because their slots were full. Any other one
//! without an answer may have crashed the instances, so nobody may repeat it unasked.

use super::metrics::InstanceMetrics;
use quorate_replica::answers::{SLOT_BYTES_FULL, is_unanswered};
use quorate_system::locked;
use quorate_types::{Index, LogItem, Proven, Slot};
use std::{collections::VecDeque, ops::Range, sync::Mutex};

/// Both the instance and the log report most slots.
const RANGES_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct WithheldEntries(Mutex<VecDeque<Range<Index>>>);

impl InstanceMetrics {
    pub(crate) fn publish_withheld(&self, slot: Slot, entries: Range<Index>) {
        self.publish_late(slot);
        let mut ranges = locked(&self.withheld.0);
        ranges.truncate(RANGES_MAX - 1);
        ranges.push_front(entries);
    }

    /// Finds full slots among new entries, because this replica's instance may not have got them.
    pub fn note_full_slots(&self, first: Index, items: &[LogItem]) {
        let mut bytes = 0;
        let mut full_from = None;
        for (next, item) in (first.0 + 1..).map(Index).zip(items) {
            bytes += item.exchange.as_ref().map_or(0, |exchange| exchange.response.body.len());
            full_from = full_from.or((bytes > SLOT_BYTES_FULL).then_some(next));
            let Some(opening) = item.opening else { continue };
            bytes = 0;
            if let Some(start) = full_from.take().filter(|start| *start < next) {
                self.publish_withheld(opening.slot, start..next);
            }
        }
    }

    /// Returns whether this proves that a request was not executed, and a full slot was the cause.
    pub fn was_withheld(&self, proven: &Proven) -> bool {
        let has_it = |entries: &Range<Index>| entries.contains(&proven.facts.index);
        is_unanswered(&proven.response) && locked(&self.withheld.0).iter().any(has_it)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::reads::probe;
    use quorate_types::{Digest, Exchange, Opening, Response, Salt};

    #[test]
    fn the_log_shows_the_entries_after_the_one_that_fills_its_slot() {
        let half = Response::new(200).with_body("text/plain", vec![0; SLOT_BYTES_FULL / 2 + 1]);
        let exchange = Some(Exchange { request: probe(Salt([0; 16])).into(), response: half });
        let item = |slot: Option<u64>| {
            let zero = Digest::ZERO;
            let end = |slot| Opening { slot: Slot(slot), service: zero, table: zero, engine: zero };
            LogItem { entry: String::new(), exchange: exchange.clone(), opening: slot.map(end) }
        };
        let metrics = InstanceMetrics::default();
        let items = [Some(1), None, None, None, Some(2), None, Some(3)].map(item);
        metrics.note_full_slots(Index(10), &items);
        assert!(locked(&metrics.withheld.0).iter().eq([&(Index(13)..Index(15))]));
        assert_eq!(metrics.late_slot(), Some(Slot(2)));
    }
}
