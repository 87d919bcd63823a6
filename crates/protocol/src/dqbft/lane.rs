//! Tracks one lane: its decisions, its leader, and which of its records are still needed.

use super::{
    Dqbft, Inputs, LaneEffect, LaneEngine, Message, Out, Tagged, order::references,
    reinstate::ReinstateVotes, tag_effect,
};
use crate::{
    Effect, Input, Stable, Verdict,
    ordering::{Voting, padding},
    wire::{Body, Header, PrePrepare},
};
use quorate_types::{
    Batch, Digest, Reference, ReplicaId, Slot, Time, View,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Records are kept for this many windows below the lane's position. Lagging replicas may not have
/// executed those slots, and a power loss may undo their execution here.
const EXECUTED_WINDOWS: u64 = 2;
/// After a restart, a lane may have voted this many windows above its window, because the disk may
/// lack the newest certificates.
const EARLIER_WINDOWS: u64 = 4;
/// An idle lane writes its records again when they are this many windows of the order old.
const RECORDS_WINDOWS: u64 = 8;

/// The most proposals kept per position. Each view may bring another.
const PROPOSALS_MAX: usize = 4;

/// How long a large proposal may keep replicas busy with writing, executing and logging it.
const LARGE_PROPOSAL_TIME: Duration = Duration::from_secs(10);

/// A proposal that the lane has seen for a position, whether or not it is decided.
#[derive(Debug)]
struct Proposed {
    /// The last view in which it was proposed.
    view: View,
    digest: Digest,
    batch: Arc<Batch>,
    /// Whether the replica has accepted it.
    is_accepted: bool,
}

/// The status of a lane.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LaneStatus {
    /// Its owner.
    pub owner: ReplicaId,
    /// The view that it is in or waits for.
    pub view: View,
    /// Its leader; `None` during a view change.
    pub leader: Option<ReplicaId>,
    /// How many of its positions the log has committed.
    pub position: Slot,
    /// For how many more positions it is on probation.
    pub probation: u64,
}

/// A lane's engine, and what DQBFT has learned from its effects.
pub(super) struct Lane<V: Voting> {
    pub(super) engine: LaneEngine<V>,
    pub(super) owner: ReplicaId,
    /// The view that it is in or waits for, and that view's leader.
    pub(super) view: View,
    pub(super) primary: Option<ReplicaId>,
    /// The last view that it entered after its first, and when.
    pub(super) changed: (View, Time),
    /// The proposals for positions that the log has not committed.
    proposed: BTreeMap<Slot, Vec<Proposed>>,
    /// The decided positions that the log has not committed.
    pub(super) decided: BTreeMap<Slot, (Digest, Option<Arc<Batch>>)>,
    /// A decided position that waits for a reference, with the time and the slot since which it
    /// waits.
    pub(super) unreferenced_since: Option<(Slot, Time, Slot)>,
    /// When the last large proposal came, and its bytes.
    large: Option<(Time, usize)>,
    pub(super) votes: ReinstateVotes,
    /// The log's slot when the lane wrote its slotless records, and when it first wrote a record
    /// for each position.
    slotless: Slot,
    numbered: BTreeMap<Slot, Slot>,
    /// The highest position that may have a record from before this start.
    earlier: Slot,
}

impl<V: Voting> Lane<V> {
    pub(super) fn new(engine: LaneEngine<V>, owner: ReplicaId) -> Self {
        Self {
            engine,
            owner,
            view: View(0),
            primary: None,
            changed: (View(0), Time(0)),
            proposed: BTreeMap::new(),
            decided: BTreeMap::new(),
            unreferenced_since: None,
            large: None,
            votes: ReinstateVotes::default(),
            slotless: Slot(0),
            numbered: BTreeMap::new(),
            earlier: Slot(0),
        }
    }

    /// Drops everything through this position, which the log has committed or skipped by state
    /// transfer.
    pub(super) fn drop_through(&mut self, number: Slot) {
        self.decided = self.decided.split_off(&number.next());
        self.proposed = self.proposed.split_off(&number.next());
    }

    /// Notes a proposal that the replica is asked about.
    fn keep_proposal(&mut self, now: Time, header: Header, batch: Arc<Batch>) {
        let Header { view, slot: number, digest } = header;
        self.large = Some((now, batch.bytes())).filter(|it| padding(it.1) > 0).or(self.large);
        let kept = self.proposed.entry(number).or_default();
        if let Some(known) = kept.iter_mut().find(|it| it.digest == digest) {
            known.view = view;
        } else {
            if kept.len() >= PROPOSALS_MAX {
                kept.remove(0);
            }
            kept.push(Proposed { view, digest, batch, is_accepted: false });
        }
    }

    fn lacks(&self, number: Slot, digest: Digest) -> bool {
        self.proposed.get(&number).into_iter().flatten().all(|it| it.digest != digest)
    }

    /// Notes that the replica has accepted a proposal (rule `accepted-proposals-only`).
    pub(super) fn approve(&mut self, number: Slot, view: View, digest: Digest) {
        let kept = self.proposed.get_mut(&number).into_iter().flatten();
        kept.filter(|it| (it.view, it.digest) == (view, digest))
            .for_each(|it| it.is_accepted = true);
    }

    /// The batch with this digest, if the lane has accepted or decided it at this position.
    pub(super) fn known(&self, number: Slot, digest: &Digest) -> Option<Option<&Arc<Batch>>> {
        if let Some((decided, batch)) = self.decided.get(&number)
            && decided == digest
        {
            return Some(batch.as_ref());
        }
        let mut proposed = self.proposed.get(&number)?.iter();
        proposed.find(|it| it.is_accepted && it.digest == *digest).map(|it| Some(&it.batch))
    }

    /// What to refer to at a position: the lane's decision, or else its owner's proposal, which a
    /// working lane will decide.
    pub(super) fn reference_for(
        &self,
        now: Time,
        number: Slot,
        is_late: bool,
    ) -> Option<(Digest, Option<&Arc<Batch>>)> {
        if let Some((digest, batch)) = self.decided.get(&number) {
            return Some((*digest, batch.as_ref()));
        }
        // A lane whose timeout is extended must not make the order wait that long.
        let works = self.primary == Some(self.owner) && self.large(now).is_none() && !is_late;
        if !works {
            return None;
        }
        let newest = self.proposed.get(&number)?.last()?;
        newest.is_accepted.then_some((newest.digest, Some(&newest.batch)))
    }

    /// The size of a recent large proposal.
    pub(super) fn large(&self, now: Time) -> Option<usize> {
        self.large.filter(|(at, _)| now.since(*at) < LARGE_PROPOSAL_TIME).map(|(_, bytes)| bytes)
    }

    /// Whether the lane has any proposal or decision to refer to.
    pub(super) fn has_any(&self) -> bool {
        !self.decided.is_empty() || !self.proposed.is_empty()
    }

    /// The log's slot when the oldest record that is still needed was written.
    fn oldest_record(&self) -> Slot {
        if self.earlier > Slot(0) {
            return Slot(0);
        }
        let numbered = self.numbered.values().min().copied();
        numbered.map_or(self.slotless, |slot| slot.min(self.slotless))
    }

    /// Whether the lane has ever entered a view. With trusted counters that takes every replica.
    pub(super) fn has_entered_view(&self) -> bool {
        self.engine.voting().has_entered_view()
    }

    /// The first view in which a leader proposes, if nothing fails.
    pub(super) fn first_view(&self) -> View {
        V::first_view(&self.engine.state().config)
    }

    fn enter(&mut self, now: Time, view: View, primary: ReplicaId) {
        self.view = view;
        self.primary = Some(primary);
        if view > self.first_view() {
            self.changed = (view, now);
        }
    }

    /// Notes that the lane started from records of unknown age.
    pub(super) fn started(&mut self) {
        let high = self.engine.window().high().max(self.engine.state().assigned());
        let further = self.engine.window().size().saturating_mul(EARLIER_WINDOWS);
        self.earlier = Slot(high.0.saturating_add(further));
    }
}

impl<V: Voting> Dqbft<V> {
    /// The status of each lane.
    #[must_use]
    pub fn lanes(&self) -> Vec<LaneStatus> {
        let status = |(&Lane { owner, view, primary, .. }, &position): (&Lane<V>, &Slot)| {
            let probation = self.state.probation_of(owner).through.0.saturating_sub(position.0);
            LaneStatus { owner, view, leader: primary, position, probation }
        };
        self.lanes.iter().zip(&self.state.positions).map(status).collect()
    }

    /// The proposal in a message, if a pending verdict waits for it and its signer led the lane.
    pub(super) fn awaited_in(&self, message: &Message) -> Option<(u32, Header, Arc<Batch>)> {
        let pending = self.pending_verdicts.values().next()?;
        let Body::PrePrepare(PrePrepare { vote, command }) = &message.body else { return None };
        let instance = message.instance;
        let Header { view, slot, digest } = vote.header;
        let lane = self.lane(instance)?;
        let reference = Reference { instance, number: slot, digest };
        let is_awaited = vote.signer == lane.engine.state().primary(view)
            && V::can_verify(&lane.engine.state().config, vote)
            && references(Some(&pending.batch)).any(|(it, _)| *it == reference)
            && lane.lacks(slot, digest);
        if is_awaited { Some((instance, vote.header, command.clone()?)) } else { None }
    }

    /// Takes a proposal that a slot waits for, even if its lane ignored it because the lane holds
    /// another proposal or has left the view (rule `reference-needs-proposal`).
    pub(super) fn take_awaited(
        &mut self,
        now: Time,
        instance: u32,
        header: Header,
        batch: Arc<Batch>,
        out: &mut Out<V>,
    ) {
        let Header { view, slot, digest } = header;
        let next = self.state.position(instance).unwrap_or_default().next();
        let Some(lane) = self.lane_mut(instance) else { return };
        if lane.lacks(slot, digest) && (next..=lane.engine.window().high()).contains(&slot) {
            lane.keep_proposal(now, header, Arc::clone(&batch));
            let proposal = Some(batch);
            let fresh = false;
            out.push(Effect::Judge { instance, slot, view, digest, proposal, fresh });
        }
    }

    pub(super) fn on_lane_effect(
        &mut self,
        now: Time,
        instance: u32,
        effect: LaneEffect<V>,
        inputs: &mut Inputs<V>,
        out: &mut Out<V>,
    ) {
        let Some(owner) = self.state.owner(instance) else { return };
        let me = self.config.me;
        let committed = self.committed;
        let Some(lane) = self.lanes.get_mut(owner.position()) else { return };
        match effect {
            // The record is filed under the log's slot, because `Forget` counts in those slots.
            Effect::Persist { slot, record } => {
                slot.map(|number| lane.numbered.entry(number).or_insert(committed));
                let record = Tagged { instance, record };
                out.push(Effect::Persist { slot: Some(committed), record });
            }
            Effect::Note { slot, record } => {
                slot.map(|number| lane.numbered.entry(number).or_insert(committed));
                let record = Tagged { instance, record };
                out.push(Effect::Note { slot: Some(committed), record });
            }
            Effect::Forget { below } => {
                let position = self.state.positions.get(owner.position()).copied();
                let far = self.order.window().size().saturating_mul(EXECUTED_WINDOWS);
                let executed = position.unwrap_or_default().0.saturating_sub(far);
                let below = below.min(Slot(executed).next());
                lane.numbered = lane.numbered.split_off(&below);
                lane.slotless = committed;
                if below > lane.earlier {
                    lane.earlier = Slot(0);
                }
            }
            Effect::Judge { slot, view, digest, proposal, fresh, .. } => {
                let committee = self.config.committee.led_first_by(owner);
                let is_substitute = committee.primary(view) != owner;
                let verdict = match proposal {
                    None => Verdict::Accepted,
                    Some(_) if fresh && is_substitute => Verdict::Refused,
                    // A lane's batch gets its time from the order.
                    Some(batch) => {
                        lane.keep_proposal(now, Header { view, slot, digest }, batch.clone());
                        let proposal = Some(batch);
                        let fresh = false;
                        let judge = Effect::Judge { instance, slot, view, digest, proposal, fresh };
                        return out.push(judge);
                    }
                };
                let verdict = Input::Verdict { instance, slot, view, digest, verdict };
                inputs.push_back((instance, verdict));
            }
            Effect::Commit { slot, digest, command, .. } => {
                lane.decided.insert(slot, (digest, command));
            }
            Effect::Enter { view, primary, .. } => {
                lane.enter(now, view, primary);
                self.must_repropose |= owner == me;
                // The new leader gets the full timeout for the position that a slot waits for.
                self.blocked.take_if(|(of, ..)| *of == owner);
            }
            Effect::Leave { to, .. } => {
                lane.view = to;
                lane.primary = None;
            }
            Effect::Room(room) => {
                if owner == me {
                    self.own_room = room;
                    out.push(Effect::Room(room));
                }
            }
            Effect::Behind { stable } => {
                let certificate = stable.certificate.map(Stable::certified);
                out.extend(certificate.map(|stable| Effect::Behind { stable }));
            }
            other => out.push(tag_effect(instance, other)),
        }
    }

    /// Handles the order's `Forget`. The log keeps the records that lanes still need, and idle
    /// lanes write their old records again.
    pub(super) fn forget(&mut self, below: Slot, inputs: &mut Inputs<V>, out: &mut Out<V>) {
        if self.lanes.is_empty() {
            // The order starts first, before the lanes have said which records they need.
            return;
        }
        while self.positions_at_forget.get(1).is_some_and(|(slot, _)| *slot < below) {
            self.positions_at_forget.pop_front();
        }
        let past = self.positions_at_forget.front().filter(|(slot, _)| *slot < below).cloned();
        self.positions_at_forget.push_back((self.committed, self.state.positions.clone()));
        let far = self.order.window().size().saturating_mul(RECORDS_WINDOWS);
        let executed = self.order.window().size().saturating_mul(EXECUTED_WINDOWS);
        let mut oldest = below.min(Slot(self.committed.0.saturating_sub(executed)).next());
        for lane in &mut self.lanes {
            let since = lane.oldest_record();
            oldest = oldest.min(since);
            if since.0.saturating_add(far) < below.0 {
                let owner = lane.owner;
                let position = past.as_ref().and_then(|(_, all)| all.get(owner.position()));
                let below = position.copied().unwrap_or_default().next();
                // From here on the age of each record is known.
                lane.numbered.clear();
                lane.earlier = Slot(0);
                inputs.push_back((self.state.instance(owner), Input::Renew { below }));
            }
        }
        let below = if seeded(Bug::LaneRecordsForgotten) { below } else { oldest };
        out.push(Effect::Forget { below });
    }
}
