//! The points at which all instances of a program restart from their files (rule
//! `switch-at-final-position`).
//!
//! A *switch* comes before each checkpoint position, and after the record of a deployment. A
//! sequencer executes a request before it has an entry, so only positions can name such a point. A
//! replica restarts its instance between slots. So a batch may end at a switch but not cross it,
//! and the rest of that slot executes no record.
//!
//! # Rule `switch-at-final-position`
//!
//! A *switch* restarts a program from the files that it has saved: before each checkpoint position,
//! and after the record of a deployment. A rollback could not undo it. So a sequencer's instance
//! waits there until that position is final, and no batch crosses it.

use super::{Transaction, stored};
use crate::{
    layer::{FORCED_MS, ForcedRequest, SkipReason},
    record::{ClaimedRecord, RecordRequest},
    rules::LayerRules,
    units::Position,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_service::State;
use quorate_types::{Digest, Index, Request, UnixMillis, Wire as _};

const ITEM: &str = "switch";

/// A point at which the program restarts from its files.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Switch {
    /// The agreed time of the slot that reached it.
    pub slot_time: UnixMillis,
    /// The first position after it.
    pub next: Position,
    /// The time of the last record before it.
    pub time: UnixMillis,
    /// The version that takes over. `None` keeps the version.
    pub version: Option<Digest>,
}

pub(super) fn last(state: &State) -> Option<Switch> {
    stored::load(state, ITEM)
}

pub(super) fn is_deployment(forced: &ForcedRequest) -> bool {
    forced.bytes == 0
}

/// A quorum has decided the deployment, so no quota applies to it.
pub(super) fn enqueue_deployment(state: &mut State, entry: Index, request: &Request) {
    let mut layer = stored::load_layer(state);
    let due = layer.clock.saturating_add(FORCED_MS);
    layer.waiting.push(ForcedRequest { entry, due, client: 0, bytes: 0 });
    state.put(stored::request_name(entry), request.to_wire());
    state.put(stored::name("layer"), layer.to_wire());
}

impl Transaction<'_> {
    /// Whether this slot has reached a switch.
    pub(super) fn is_switching(&self) -> bool {
        last(self.state).is_some_and(|switch| switch.slot_time == self.now)
    }

    /// Notes a switch. A deployment and a checkpoint at one position are one switch.
    pub(super) fn note_switch(&mut self, next: u64, version: Option<Digest>) {
        let (slot_time, next, time) = (self.now, Position(next), self.layer.time);
        if last(self.state).is_none_or(|switch| switch.next != next) {
            self.state.put(stored::name(ITEM), Switch { slot_time, next, time, version }.to_wire());
        }
    }

    /// Checks that the next records cross no switch. A deployment must also be the oldest request
    /// in the forced queue, so that a leader cannot swap two versions.
    pub(super) fn check_switches(
        &self,
        rules: &LayerRules,
        records: &[Option<ClaimedRecord>],
    ) -> Result<(), SkipReason> {
        if self.is_switching() {
            return Err(SkipReason::Early);
        }
        let (mut waiting, mut time) = (self.layer.waiting.clone(), self.layer.time);
        let mut is_at_switch = false;
        for (position, record) in (self.layer.next..).zip(records) {
            if is_at_switch {
                return Err(SkipReason::Malformed);
            }
            is_at_switch = rules.is_checkpoint(position + 1);
            let Some((record, _)) = record.as_ref().filter(|(it, _)| self.is_timely(it, time))
            else {
                continue;
            };
            time = record.time;
            if let RecordRequest::Forced(entry) = record.request
                && let Some(index) = waiting.iter().position(|forced| forced.entry == entry)
                && is_deployment(&waiting.remove(index))
            {
                if index > 0 {
                    return Err(SkipReason::Malformed);
                }
                is_at_switch = true;
            }
        }
        Ok(())
    }
}
