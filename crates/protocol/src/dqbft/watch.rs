//! Who keeps others waiting, and who gets its lane back.

use super::{Dqbft, Instances, Out, Timer};
use crate::{Effect, Input, To, view_change::carriage};
use quorate_types::{Moment, ReplicaId, Slot, Time, View};
use std::time::Duration;

/// Who was not heard of for so long was away.
const PAUSE: Duration = Duration::from_secs(3);
/// An owner gets its lane back after so long, at first.
const RETURN: Duration = Duration::from_secs(2);
/// Each time within an hour it takes twice as long, at most so often.
const RETURN_DOUBLINGS_MAX: u32 = 7;
const HOUR: Duration = Duration::from_secs(3600);

impl<E: Instances> Dqbft<E> {
    pub(super) fn hear_of(&mut self, now: Time, peer: ReplicaId) {
        if let Some((last, since)) = self.heard.get_mut(peer.position()) {
            if now.since(*last) > PAUSE {
                *since = now;
            }
            *last = now;
        }
    }

    /// How much longer than usual anything may take, because lanes had large proposals just now.
    pub(super) fn carriage(&self, now: Time) -> Duration {
        carriage(self.lanes.iter().filter_map(|lane| lane.large(now)))
    }

    /// Whether anything has to be looked at after a while.
    fn is_due(&self) -> bool {
        let is_open = |lane: &super::Lane<E>| lane.has_any() || lane.primary != Some(lane.owner);
        !self.asked.is_empty() || !self.decided.is_empty() || self.lanes.iter().any(is_open)
    }

    pub(super) fn keep_watch(&mut self, out: &mut Out<E>) {
        if !self.watches && self.is_due() {
            self.watches = true;
            let after = self.config.patience.checked_div(4);
            out.push(Effect::Timer { timer: Timer::Watch, after });
        }
    }

    pub(super) fn watch(&mut self, at: Moment, out: &mut Out<E>) {
        self.watches = false;
        if self.is_order_ignored(at.now) {
            self.tell(at, 0, Input::Suspect, out);
        }
        self.press(at, out);
        self.ask_for_proposals(out);
        self.give_back(at, out);
    }

    /// A slot waits for a lane for too long: the lane's leader is to be replaced.
    fn press(&mut self, at: Moment, out: &mut Out<E>) {
        let known = self.blocked.take();
        let Some((owner, number)) = self.waits_for() else { return };
        let known = known.filter(|it| (it.0, it.1) == (owner, number));
        let since = known.map_or(at.now, |(.., since)| since);
        let patience = self.config.patience.saturating_add(self.carriage(at.now));
        let is_late = at.now.since(since) >= patience;
        self.blocked = Some((owner, number, if is_late { at.now } else { since }));
        let leads =
            self.lanes.get(owner.position()).is_some_and(|it| it.primary == Some(self.config.me));
        if is_late && !leads {
            self.tell(at, self.state.instance(owner), Input::Suspect, out);
        }
    }

    /// R5: a lane's leader may have sent its proposal to the order's primary alone, who serves what
    /// it relies on.
    fn ask_for_proposals(&self, out: &mut Out<E>) {
        let Some(primary) = self.primary.filter(|primary| *primary != self.config.me) else {
            return;
        };
        let Some(question) = self.asked.values().next() else { return };
        for reference in super::order::references(Some(&question.batch)) {
            let owner = self.state.owner(reference.instance).map(ReplicaId::position);
            let Some(lane) = owner.and_then(|at| self.lanes.get(at)) else { continue };
            if lane.known(reference.number, &reference.digest).is_none() {
                let message = lane.engine.question(reference.number, reference.digest);
                out.push(Effect::Send { to: To::One(primary), message });
            }
        }
    }

    /// Whether a decided place waits to be named for longer than the order's primary may take. One
    /// that is busy names the lanes in turn: then it is so many slots that count.
    fn is_order_ignored(&mut self, now: Time) -> bool {
        // A full window waits for certificates, not for the primary.
        let last = self.proposed.last_key_value().map_or(self.passed, |(slot, _)| *slot);
        let unnamed = self.unnamed().filter(|_| last < self.last_for_references());
        let timeout = self.patience.timeout().saturating_add(self.carriage(now));
        let leads = self.primary.is_none_or(|primary| primary == self.config.me);
        let (passed, turns) = (self.passed, self.lanes.len().saturating_mul(2));
        let turns = u64::try_from(turns).unwrap_or(u64::MAX);
        let idle = now.since(self.passed_at) >= timeout;
        let mut ignored = false;
        for (at, lane) in self.lanes.iter_mut().enumerate() {
            let next: Option<Slot> =
                unnamed.as_ref().and_then(|unnamed| unnamed.get(at)).copied().flatten();
            lane.owed = next.map(|next| match lane.owed {
                Some(owed) if owed.0 == next => owed,
                _ => (next, now, passed),
            });
            let is_ignored = |(_, since, then): (Slot, Time, Slot)| {
                let passed_over = passed.0.saturating_sub(then.0) > turns;
                now.since(since) >= timeout && (idle || passed_over)
            };
            if !leads && lane.owed.is_some_and(is_ignored) {
                (ignored, lane.owed) = (true, None);
            }
        }
        ignored
    }

    /// Lanes that others lead go back to their owners, once these are there again.
    fn give_back(&mut self, at: Moment, out: &mut Out<E>) {
        let n = u64::try_from(self.config.committee.n()).unwrap_or(u64::MAX);
        let mut changes = Vec::new();
        for lane in &mut self.lanes {
            let (times, last) = lane.returned;
            let times = if at.now.since(last) > HOUR { 0 } else { times };
            let wait = RETURN.saturating_mul(1 << times.min(RETURN_DOUBLINGS_MAX));
            let is_me = lane.owner == self.config.me;
            let heard = self.heard.get(lane.owner.position()).copied().unwrap_or_default();
            let is_there = is_me || at.now.since(heard.0) <= PAUSE && at.now.since(heard.1) >= wait;
            let acts = lane.primary.is_some_and(|primary| primary != lane.owner);
            if acts && is_there && at.now.since(last) >= wait {
                lane.returned = (times.saturating_add(1), at.now);
                let rounds = lane.view.0.checked_div(n).unwrap_or(0).saturating_add(1);
                changes.push((lane.owner, View(rounds.saturating_mul(n))));
            }
        }
        for (owner, to) in changes {
            self.tell(at, self.state.instance(owner), Input::Change { to }, out);
        }
    }
}
