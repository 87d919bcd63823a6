//! The standby's checks before it seals, which let it keep each promise without the leader
//! (rule `standby-checks-seals`).
//!
//! | it checks that | otherwise the leader could |
//! |---|---|
//! | the seal's `end`, `hold`, `clock` and `stored` are right | make a false promise in a receipt |
//! | the records continue the base layer's chain | post one order and have another one sealed |
//! | a new record's deadline is a notice period away | let it pass before the standby posts |
//! | no forced request is due before that deadline | have the replicas fill its position |
//! | its time lags by less than a finality window | execute a signed request that has expired |
//! | the base layer would not skip them because of a switch | get a seal that no batch can use |
//! | the records since the last seal form one piece | get a seal for records that fit in no batch |
//! | the replicas can execute the tail in time | get more sealed than the standby can post |
//!
//! The standby keeps records that it does not seal, because they may still become final. A leader
//! that gets no seal continues alone. The standby sends a seal only once the seal and its records
//! are on disk (rule `durable-seals`).
//!
//! # Rule `durable-seals`
//!
//! The standby writes each seal before sending it, and posts its sealed tail when the pair ends.

use crate::{
    chain::ExecutedRecord,
    layer::{FINALITY_MS, FORCED_MS, LEASE_MS, NOTICE_MS},
    sequencer::{
        context::Context, defects::switch_defect, parts::Parts, reader::Reader, tail::Tail,
    },
    thresholds::{RECORD_BYTES_MAX, Thresholds},
    units::{LayerTime, LocalTime, Position, SealRange as _},
};
use quorate_proof::receipt::Seal;

/// How long one post may take.
const POST_MS: u64 = NOTICE_MS / 2;

pub(super) enum Verdict {
    Seal,
    /// The standby can seal the order, but not the outcomes.
    Unconfirmed,
    Refuse(&'static str),
    /// The seal's term or pair has ended.
    Ignore,
    Wait,
}

fn is_piece(first: Position, next: Position, tail: &Tail) -> bool {
    Thresholds::MAX.is_piece(next - first, tail.chain().bytes_between(first, next))
}

/// Whether at most one piece lies between `next` and the records that can already be posted.
fn can_post(first: Position, next: Position, tail: &Tail, base: &Reader) -> bool {
    let mut before = tail.seals().iter().rev().filter(|sealed| sealed.seal.next() <= next);
    next <= first
        || is_piece(first, next, tail)
        || before.any(|sealed| is_piece(sealed.seal.next(), next, tail) && base.is_postable(sealed))
}

/// Checks a seal's `hold`. The leader's tail may begin a little before or after the standby's,
/// even before the checkpoint.
fn is_hold_valid(hold: LayerTime, first: Position, tail: &Tail, base: &Reader) -> bool {
    let start = tail.chain().start.next;
    let earliest = start.max(first.saturating_sub(Thresholds::MAX.tail_records));
    let is_before = |record: &ExecutedRecord| {
        start > Position(0) && (base.layer().clock..record.deadline).contains(&hold)
    };
    // Both tails usually begin at the same record, which saves the search.
    let usual = Some(tail.settled()).filter(|settled| (earliest..=first).contains(settled));
    let positions = usual.into_iter().chain(earliest.until(first + 1).rev());
    let mut records = positions.filter_map(|position| tail.chain().record(position));
    records.any(|record| record.deadline == hold)
        || tail.chain().record(start).is_some_and(is_before)
}

/// Returns what is wrong with the seal's own fields. A seal without outcomes is in no receipt,
/// and a seal for final records promises nothing new.
pub(super) fn seal_defect(
    seal: &Seal,
    tail: &Tail,
    base: &Reader,
    cx: &Context,
) -> Option<&'static str> {
    let (first, next) = (seal.first(), seal.next());
    let [clock, end, hold] = [seal.clock, seal.end, seal.hold].map(LayerTime);
    if seal.synced && !cx.settings.synced {
        return Some("it says `synced`, but this sequencer defers its syncs");
    }
    if !is_piece(first, next, tail) {
        return Some("it covers more than a piece");
    }
    if first == next || next <= tail.settled() {
        return None;
    }
    let deadlines = tail.chain().records_between(first, next).map(|record| record.deadline);
    if deadlines.min() != Some(end) {
        Some("its `end` is not the deadline of its records")
    } else if !(end.saturating_sub(FORCED_MS)..=end.saturating_sub(NOTICE_MS)).contains(&clock) {
        Some("its `clock` does not fit its deadline")
    } else if !is_hold_valid(hold, first, tail, base) {
        Some("its `hold` is not the deadline of the tail")
    } else {
        None
    }
}

/// Returns what is wrong with a seal's records, in a tail that begins at `first`.
fn records_defect(
    first: Position,
    seal: &Seal,
    tail: &Tail,
    base: &Reader,
    cx: &Context,
) -> Option<&'static str> {
    let next = seal.next();
    let (from, clock) = (first.max(tail.checked()), base.clock(cx));
    // Outcomes yield receipts, so the tail's deadline matters even for checked records.
    if next <= first || from >= next && seal.first() == next {
        return None;
    }
    if let Some((_, defect)) = switch_defect(first, next, tail, base) {
        return Some(defect);
    }
    if clock + NOTICE_MS > base.layer().clock + FORCED_MS {
        return Some("an unknown forced request may be due");
    }
    if tail.chain().record(first).is_some_and(|record| record.deadline < clock + POST_MS) {
        return Some("the deadline of the tail is too close");
    }
    tail.chain().records_between(from, next).find_map(|record| {
        if record.deadline < clock + NOTICE_MS {
            Some("a deadline is less than a notice period away")
        } else if record.deadline > clock + FORCED_MS + LEASE_MS {
            Some("a deadline is too far away")
        } else if record.deadline > tail.first_due(record.after.next - 1, base) {
            Some("a forced request is due before a deadline")
        } else if record.after.time.0.saturating_add(FINALITY_MS) < base.agreed_time(cx).0 {
            Some("the time of a record lags by a finality window")
        } else {
            None
        }
    })
}

pub(super) fn verdict(seal: &Seal, since: LocalTime, parts: &mut Parts<'_>) -> Verdict {
    if seal.epoch > parts.base.layer().term {
        // Wait until the base layer has been asked about that term.
        return if parts.base.asked_at() > since { Verdict::Ignore } else { Verdict::Wait };
    }
    let is_standby = parts.tail.may_seal(parts.base)
        && parts.base.is_paired()
        && parts.base.layer().leader == Some(parts.cx.settings.peer());
    if !is_standby || seal.epoch < parts.base.layer().term || parts.instance.lacks_version() {
        return Verdict::Ignore;
    }
    let (next, chain) = (Position(parts.base.layer().next), parts.base.layer().chain);
    if next > parts.tail.settled() && !parts.tail.chain().has(next, &chain) {
        parts.base.read(parts.cx);
        return Verdict::Wait;
    }
    let first = parts.tail.settled().max(next);
    match records_defect(first, seal, parts.tail, parts.base, parts.cx) {
        Some(reason) if parts.base.asked_at() > since => return Verdict::Refuse(reason),
        Some(_) => {
            // The known state may be outdated, so refresh it before refusing.
            parts.base.mark_stale();
            return Verdict::Wait;
        }
        None => {}
    }
    let postable_bytes = parts.poster.sealable_bytes() + RECORD_BYTES_MAX as u64;
    let is_too_long = parts.tail.chain().bytes_between(first, seal.next()) > postable_bytes;
    match parts.instance.confirms(seal.first()..seal.next(), since, parts.tail, parts.cx) {
        None => Verdict::Wait,
        Some(true) if can_post(first, seal.next(), parts.tail, parts.base) => match is_too_long {
            true => Verdict::Wait,
            false => Verdict::Seal,
        },
        // The previous piece may be unconfirmed, and get a seal for its order later.
        Some(_) if seal.first() < seal.next() => Verdict::Unconfirmed,
        Some(_) => Verdict::Refuse("the records since the last seal are more than a piece"),
    }
}
