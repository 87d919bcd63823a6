//! Proposes references, judges them, and assembles decided slots from the lanes' batches.

use super::{Dqbft, Inputs, LaneEffect, Out, RETIRED_MAX, Retired, Timer, tag_effect};
use crate::{Effect, Input, Stable, Verdict, ordering::Voting};
use quorate_types::{
    Batch, Digest, FaultModel, Item, Lanes, Moment, Reference, ReplicaId, Slot, Time, UnixMillis,
    View,
    bug::{Bug, seeded},
    lanes::generation_of,
};
use std::{collections::BTreeSet, sync::Arc};

/// A decided slot of the order.
#[derive(Debug)]
pub(super) struct Decided {
    pub(super) digest: Digest,
    pub(super) command: Option<Arc<Batch>>,
}

/// A proposal of the order that waits for its verdict.
#[derive(Debug)]
pub(super) struct PendingVerdict {
    pub(super) view: View,
    pub(super) digest: Digest,
    pub(super) batch: Arc<Batch>,
    pub(super) timely: bool,
    pub(super) arrived: Time,
}

/// A slot, filled with the batches that it refers to.
pub(super) struct AssembledSlot {
    pub(super) command: Option<Arc<Batch>>,
    pub(super) lanes: Lanes,
    /// Whether it skips a batch of this replica, because it refers to another digest.
    skips_own_batch: bool,
}

impl<V: Voting> Dqbft<V> {
    pub(super) fn on_order_effect(
        &mut self,
        at: Moment,
        effect: LaneEffect<V>,
        inputs: &mut Inputs<V>,
        out: &mut Out<V>,
    ) {
        let instance = 0;
        match effect {
            Effect::Forget { below } => self.forget(below, inputs, out),
            Effect::Judge { slot, view, digest, proposal, fresh, .. } => {
                self.proposed.insert(slot, proposal.clone());
                // The replica keeps room for outcomes, which no-ops must not take either.
                if proposal.as_deref().map_or(self.config.external_service, is_outcome) {
                    let judge = Effect::Judge { instance, slot, view, digest, proposal, fresh };
                    return out.push(judge);
                }
                // A backup votes for what an earlier view may have decided, whatever it refers to
                // (rule `implied-references`).
                let is_judged = fresh || seeded(Bug::ImpliedSlotJudged);
                let judged = if is_judged { proposal } else { None };
                let Some(batch) = judged else {
                    let verdict = Verdict::Accepted;
                    let input = Input::Verdict { instance, slot, view, digest, verdict };
                    return inputs.push_back((instance, input));
                };
                let timely = batch.time.distance(at.clock) <= self.config.clock_skew_max;
                self.pending_verdicts
                    .insert(slot, PendingVerdict { view, digest, batch, timely, arrived: at.now });
            }
            Effect::Vet { slot, view, digest, proposal: Some(batch), .. }
                if !is_outcome(&batch) =>
            {
                let verdict = self.vet(at, slot, &batch);
                inputs.push_back((0, Input::Verdict { instance, slot, view, digest, verdict }));
            }
            Effect::Commit { slot, digest, command, .. } => {
                self.decided.insert(slot, Decided { digest, command });
            }
            Effect::Enter { view, primary, .. } => {
                self.view = view;
                self.primary = Some(primary);
                self.proposed.clear();
                self.pending_verdicts.clear();
                // The new primary gets the full timeout, however long the view change took.
                self.lanes.iter_mut().for_each(|lane| lane.unreferenced_since = None);
            }
            Effect::Leave { to, .. } => {
                self.view = to;
                self.primary = None;
                self.view_timeout.on_leave();
                self.pending_verdicts.clear();
            }
            Effect::Room(room) => self.room = room,
            Effect::Returned(batch) if is_outcome(&batch) => out.push(Effect::Returned(batch)),
            // The lanes keep these batches, and a later slot refers to them again.
            Effect::Returned(_) => {}
            other => out.push(tag_effect(instance, other)),
        }
    }

    /// Commits the next slot once all its batches are decided. Returns whether it did.
    pub(super) fn commit_next(&mut self, at: Moment, out: &mut Out<V>) -> bool {
        let slot = self.committed.next();
        let Some(decided) = self.decided.get(&slot) else { return false };
        let Some(assembled) = self.assemble(decided.command.as_deref()) else { return false };
        let AssembledSlot { command, lanes, skips_own_batch } = assembled;
        let Some(Decided { digest, .. }) = self.decided.remove(&slot) else { return false };
        let state = Arc::from(lanes.to_string());
        let me = self.config.me.position();
        let own = lanes.positions.get(me) != self.state.positions.get(me);
        out.push(Effect::Commit { slot, digest, command, state, own });
        let before = std::mem::replace(&mut self.state, lanes);
        // The replica proposes a skipped batch again.
        self.must_repropose |= skips_own_batch;
        self.committed = slot;
        self.committed_at = at.now;
        self.proposed = self.proposed.split_off(&slot.next());
        self.view_timeout.on_decision();
        for (lane, position) in self.lanes.iter_mut().zip(&self.state.positions) {
            lane.drop_through(*position);
        }
        if before.generation != self.state.generation {
            self.retire(&before);
            self.start_lanes(at, &Stable::genesis(), out);
        }
        true
    }

    /// Retires all lanes. A lagging replica may still need their decisions, and the next
    /// certificate may need that replica.
    pub(super) fn retire(&mut self, before: &Lanes) {
        let lanes = std::mem::take(&mut self.lanes).into_iter();
        let engines = lanes.map(|lane| (before.instance(lane.owner), lane.engine)).collect();
        self.retired.push_back(Retired { last: self.committed, engines });
        if self.retired.len() > RETIRED_MAX {
            self.retired.pop_front();
        }
    }

    /// Assembles the slot for these references (rule `next-position-only`). Returns `None` while a
    /// lane's decision is missing (rule `lane-decides`).
    pub(super) fn assemble(&self, referenced: Option<&Batch>) -> Option<AssembledSlot> {
        let mut lanes = self.state.clone();
        let mut batches = Vec::new();
        let mut skips_own_batch = false;
        // With trusted counters, no correct replica may have checked the slot's size (see `vet`).
        // Service instances cannot report on more calls than the limit.
        let is_cut =
            self.config.external_service && self.config.committee.model() == FaultModel::Hybrid;
        let mut room = if is_cut { self.config.items_max } else { usize::MAX };
        for (reference, view) in references(referenced) {
            let Some(owner) = lanes.pass(reference, view) else { continue };
            let lane = self.lanes.get(owner.position())?;
            if seeded(Bug::LaneDecisionNotAwaited)
                && let Some(batch) = lane.known(reference.number, &reference.digest)
            {
                batches.extend(batch);
                continue;
            }
            let (digest, batch) = lane.decided.get(&reference.number)?;
            let count = batch.as_ref().map_or(0, |batch| batch.items.len());
            if *digest == reference.digest && count <= room {
                room = room.saturating_sub(count);
                batches.extend(batch);
            } else {
                skips_own_batch |= owner == self.config.me && batch.is_some();
            }
        }
        let outcome = referenced.filter(|referenced| is_outcome(referenced));
        let batches = batches.into_iter().map(|batch| &**batch);
        let items = outcome.into_iter().chain(batches).flat_map(|batch| &batch.items);
        let mut items: Vec<Item> = items.cloned().collect();
        // Each replica may have proposed the same rejoin: it counts once.
        items.retain(|item| match item {
            Item::Rejoin(rejoin) if lanes.knows(rejoin.replica, &rejoin.nonce) => false,
            Item::Rejoin(rejoin) => {
                match V::SURVIVES_DISK_LOSS || seeded(Bug::LanesOutliveLostDisk) {
                    true => lanes.let_in(rejoin.replica, &rejoin.nonce),
                    false => lanes.begin_anew(rejoin.replica, &rejoin.nonce),
                }
                true
            }
            _ => true,
        });
        let time = referenced.map_or(UnixMillis(0), |referenced| referenced.time);
        let command = (!items.is_empty()).then(|| Arc::new(Batch { time, items }));
        Some(AssembledSlot { command, lanes, skips_own_batch })
    }

    /// The first position that the next slot refers to and that its lane has not decided.
    pub(super) fn waits_for(&self) -> Option<(ReplicaId, Slot)> {
        let decided = self.decided.get(&self.committed.next())?;
        let mut lanes = self.state.clone();
        references(decided.command.as_deref()).find_map(|(reference, view)| {
            let owner = lanes.pass(reference, view)?;
            let lane = self.lanes.get(owner.position())?;
            (!lane.decided.contains_key(&reference.number)).then_some((owner, reference.number))
        })
    }

    /// As a lane's leader, makes the lane decide every position that a decided slot refers to
    /// (rule `leader-fills-references`).
    pub(super) fn fill_referenced(&mut self, at: Moment, out: &mut Out<V>) {
        let Some((owner, through)) = self.waits_for() else { return };
        let Some(lane) = self.lanes.get(owner.position()) else { return };
        let leads = lane.primary == Some(self.config.me);
        if leads && lane.engine.state().assigned() < through && !seeded(Bug::NamedPlaceNotFilled) {
            self.dispatch(at, self.state.instance(owner), Input::Fill { through }, out);
        }
    }

    /// The lanes' positions before a slot, if all lower slots of this view are known.
    fn lanes_before(&self, slot: Slot) -> Option<Lanes> {
        let mut lanes = self.state.clone();
        for lower in (self.committed.next().0..slot.0).map(Slot) {
            let decided = self.decided.get(&lower).map(|decided| &decided.command);
            let referenced = decided.or_else(|| self.proposed.get(&lower))?;
            for (reference, view) in references(referenced.as_deref()) {
                lanes.pass(reference, view);
            }
        }
        Some(lanes)
    }

    /// Gives the lowest pending verdict that is ready. Returns whether there was one.
    pub(super) fn give_next_verdict(&mut self, at: Moment, out: &mut Out<V>) -> bool {
        let mut pending = self.pending_verdicts.iter();
        let ready = pending.find_map(|(slot, it)| Some((*slot, self.verdict(*slot, it)?)));
        let Some((slot, verdict)) = ready else { return false };
        if let Some(PendingVerdict { view, digest, .. }) = self.pending_verdicts.remove(&slot) {
            let input = Input::Verdict { instance: 0, slot, view, digest, verdict };
            self.dispatch(at, 0, input, out);
        }
        true
    }

    /// Judges a fresh proposal of the order (rule `references-continue`). Returns `None` while
    /// something that may still arrive is missing.
    pub(super) fn verdict(&self, slot: Slot, pending: &PendingVerdict) -> Option<Verdict> {
        let Batch { items, .. } = &*pending.batch;
        if items.len() > self.lanes.len() {
            return Some(Verdict::Refused);
        }
        if slot > self.last_for_references() {
            return None;
        }
        let mut lanes = self.lanes_before(slot)?;
        let mut count = 0_usize;
        let mut bytes = 0_usize;
        let mut referenced = Vec::new();
        for item in items {
            let Some((reference, view)) = reference_in(item) else { return Some(Verdict::Refused) };
            let generation = generation_of(reference.instance);
            if generation < lanes.generation {
                // The primary did not yet know that the lanes had restarted. This executes nothing.
                continue;
            }
            if generation > lanes.generation {
                return None;
            }
            let Some(owner) = lanes.pass(reference, view).filter(|it| !referenced.contains(it))
            else {
                return Some(Verdict::Refused);
            };
            referenced.push(owner);
            // The lane need not decide this batch, but its leader must have proposed it
            // (rule `reference-needs-proposal`).
            let lane = self.lanes.get(owner.position())?;
            let batch = lane.known(reference.number, &reference.digest)?;
            if view > View(0) && view <= lane.first_view() {
                return Some(Verdict::Refused);
            }
            // A primary can neither invent a change of the lane's view, nor hide one for long
            // (rule `lane-probation`).
            let probation = lanes.probation_of(owner);
            let (changed, since) = lane.changed;
            let had_time =
                pending.arrived.since(since).saturating_mul(2) > self.config.view_timeout;
            let is_late =
                reference.number <= probation.through || changed > probation.view && had_time;
            if view > lane.view || is_late && !lane.decided.contains_key(&reference.number) {
                return None;
            }
            if let Some(batch) = batch {
                count = count.saturating_add(batch.items.len());
                bytes = bytes.saturating_add(batch.bytes());
            }
        }
        let fits = count <= self.config.items_max && bytes <= self.config.bytes_max;
        Some(match !items.is_empty() && (fits || items.len() == 1) {
            false => Verdict::Refused,
            true if pending.timely => Verdict::Accepted,
            true => Verdict::Untimely,
        })
    }

    /// Vets a slot that a new view would imply on one replica's claim. A reference to nothing is
    /// harmless. A future time is harmful, and so are more positions than a lane's window has. So
    /// is a view far above the lane's, because no later fault of that lane would begin a probation.
    pub(super) fn vet(&self, at: Moment, slot: Slot, batch: &Batch) -> Verdict {
        let lanes: BTreeSet<u32> = references(Some(batch)).map(|(it, _)| it.instance).collect();
        if lanes.len() != batch.items.len() || lanes.len() > self.config.committee.n() {
            return Verdict::Refused;
        }
        let is_early = batch.time.distance(at.clock.min(batch.time)) > self.config.clock_skew_max;
        let is_crowded = self.config.external_service && slot > self.last_for_references();
        let turn = u64::try_from(self.lanes.len()).unwrap_or(u64::MAX);
        let is_invented = references(Some(batch)).any(|(it, view)| {
            self.lane(it.instance).is_some_and(|lane| view.0 > lane.view.0.saturating_add(turn))
        });
        if is_early || is_crowded || is_invented { Verdict::Untimely } else { Verdict::Accepted }
    }

    /// As the order's primary, proposes references to the lanes' next batches. Returns `false` if
    /// there are none, or if there is no room.
    pub(super) fn propose_references(&mut self, at: Moment, out: &mut Out<V>) -> bool {
        let assigned = self.order.state().assigned();
        let decided = self.decided.last_key_value().map_or(self.committed, |(slot, _)| *slot);
        let open = assigned.0.saturating_sub(decided.0);
        let crowded = assigned.next() > self.last_for_references();
        if self.primary != Some(self.config.me) || self.room == 0 || crowded {
            return false;
        }
        let waits = self.lanes.iter().any(super::Lane::has_any);
        let Some(lanes) = waits.then(|| self.lanes_before(assigned.next())).flatten() else {
            return false;
        };
        let (items, count) = self.next_references(at.now, &lanes, assigned);
        if items.is_empty() {
            return false;
        }
        let left = self.config.linger.saturating_sub(at.now.since(self.proposed_at));
        if open >= self.config.pipeline && count < self.config.items_max && !left.is_zero() {
            if !std::mem::replace(&mut self.gather_is_armed, true) {
                out.push(Effect::Timer { timer: Timer::Gather, after: Some(left) });
            }
            return false;
        }
        self.proposed_at = at.now;
        self.dispatch(at, 0, Input::Propose(Batch { time: at.clock, items }), out);
        true
    }

    /// The last slot that may hold references. The slots above are kept for outcomes, without which
    /// nothing executes and the window never moves.
    pub(super) fn last_for_references(&self) -> Slot {
        let high = self.order.window().high();
        let for_outcomes =
            if self.config.external_service { self.order.window().size() / 2 } else { 0 };
        Slot(high.0.saturating_sub(for_outcomes))
    }

    /// References to the next position of as many lanes as fit, starting with another lane each
    /// time. Also returns the number of requests in them.
    fn next_references(&self, now: Time, lanes: &Lanes, turn: Slot) -> (Vec<Item>, usize) {
        let mut items = Vec::new();
        let mut count = 0_usize;
        let mut bytes = 0_usize;
        let n = self.lanes.len();
        let skip = usize::try_from(turn.0).unwrap_or(0).checked_rem(n).unwrap_or(0);
        for lane in self.lanes.iter().cycle().skip(skip).take(n) {
            let instance = lanes.instance(lane.owner);
            let Some(number) = lanes.position(instance).map(Slot::next) else { continue };
            let probation = lanes.probation_of(lane.owner);
            let strike = Some(lane.changed.0).filter(|view| *view > probation.view);
            let is_late = strike.is_some() || number <= probation.through;
            let Some((digest, batch)) = lane.reference_for(now, number, is_late) else { continue };
            if let Some(batch) = batch {
                count = count.saturating_add(batch.items.len());
                bytes = bytes.saturating_add(batch.bytes());
            }
            let fits = count <= self.config.items_max && bytes <= self.config.bytes_max;
            if !fits && !items.is_empty() {
                break;
            }
            let reference = Reference { instance, number, digest };
            items.push(strike.map_or(Item::Reference(reference), |it| Item::Strike(reference, it)));
        }
        (items, count)
    }

    /// For each lane, its next position if that is decided and no slot refers to it. Returns `None`
    /// if some slot's references are unknown.
    pub(super) fn unreferenced(&self) -> Option<Vec<Option<Slot>>> {
        let decided = self.decided.last_key_value().map_or(self.committed, |(slot, _)| *slot);
        let last = self.proposed.last_key_value().map_or(decided, |(slot, _)| decided.max(*slot));
        let lanes = self.lanes_before(last.next())?;
        let next = lanes.positions.iter().map(|position| position.next());
        let pairs = self.lanes.iter().zip(next);
        Some(pairs.map(|(lane, it)| lane.decided.contains_key(&it).then_some(it)).collect())
    }
}

/// Whether a command of the order is an outcome of an external service.
pub(super) fn is_outcome(batch: &Batch) -> bool {
    matches!(batch.items[..], [Item::Outcome(_)])
}

/// The references of a slot, each with the view of its lane that it names.
pub(super) fn references(referenced: Option<&Batch>) -> impl Iterator<Item = (&Reference, View)> {
    referenced.map_or(&[][..], |referenced| &referenced.items).iter().filter_map(reference_in)
}

fn reference_in(item: &Item) -> Option<(&Reference, View)> {
    match item {
        Item::Reference(reference) => Some((reference, View(0))),
        Item::Strike(reference, view) => Some((reference, *view)),
        _ => None,
    }
}
