//! Finds records in the tail that no batch may hold.

use super::{reader::Reader, tail::Tail};
use crate::{layer::FORCED_MS, record::Record, units::Position};

/// Returns the first record in `first..next` for which the base layer would skip them all
/// because of a switch, and the reason.
pub(super) fn switch_defect(
    first: Position,
    next: Position,
    tail: &Tail,
    base: &Reader,
) -> Option<(Position, &'static str)> {
    let switch = tail.chain().switch_after(first).filter(|switch| *switch <= next)?;
    if switch < next {
        return Some((switch, "they cross a switch of the program that is not final"));
    }
    tail.chain().deployment_at(switch)?;
    let deployment = Record::forced_entry(&tail.chain().record(switch - 1)?.bytes);
    let mut waiting = base.layer().waiting.iter().map(|forced| forced.entry);
    let oldest = waiting.find(|entry| !tail.chain().has_forced_before(*entry, switch - 1));
    (oldest != deployment).then_some((switch - 1, "a deployment overtakes an older forced request"))
}

/// Returns a record in the tail that no batch may hold, and the reason.
pub(super) fn tail_defect(tail: &Tail, base: &Reader) -> Option<(Position, &'static str)> {
    let waits = |entry| base.layer().waiting.iter().any(|forced| forced.entry == entry);
    let not_waiting =
        tail.find(|record| record.forced.as_ref().is_some_and(|(entry, _)| !waits(*entry)));
    let latest = base.layer().clock.saturating_add(FORCED_MS);
    let too_far =
        tail.find(|record| record.after.next > tail.checked() && record.deadline > latest);
    let defects = [
        not_waiting.map(|position| (position, "a forced request no longer waits")),
        too_far.map(|position| (position, "a deadline is too far away")),
        switch_defect(tail.settled(), tail.next(), tail, base),
    ];
    defects.into_iter().flatten().min()
}
