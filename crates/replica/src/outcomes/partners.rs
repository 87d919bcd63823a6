//! Lets restored instances resume together (rule `return-together`).
//!
//! A request that too few instances answer counts as not executed, so those that did execute it
//! must be restored again. Instances that return one by one could thus take turns forever. So a
//! returning instance announces a slot with [`Message::Ready`], and executes it only once it has
//! enough *partners*: members that have announced the slot too, or have reported answers to it.
//!
//! # Rule `return-together`
//!
//! While the log's last call is unanswered, a restored instance executes a slot only once f other
//! members have announced that slot, or have reported an answer to it. Otherwise instances could
//! execute alone in turn, and be restored forever.

use super::slot::SlotReports;
use crate::{
    instance::Return,
    message::Message,
    port::{Effect, Effects},
};
use quorate_protocol::{Protocol, To};
use quorate_types::{Committee, Outcome, ReplicaId, Report, Slot, Tally, Time};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long an instance waits for members that neither announce the slot nor report on it. One that
/// is being restored reports after ten seconds, and one that never failed after its calls.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(25);

/// The least time for which a partner that has failed is ignored.
const IGNORED_MIN: Duration = Duration::from_millis(250);

/// What the members have announced, and whom this replica's instance relies on.
pub(super) struct Partners {
    me: ReplicaId,
    committee: Committee,
    /// The newest announcement of each member. It may come before its slot.
    announced: BTreeMap<ReplicaId, Slot>,
    /// The slot for which the instance waits, and since when.
    waiting: Option<(Slot, Time)>,
    /// The partners with which it has last resumed, until a call goes unanswered.
    relied_on: BTreeSet<ReplicaId>,
    /// Those of them that did not answer then.
    failed: BTreeSet<ReplicaId>,
    /// The partners that have cost the instance its state, and the end of their exclusion.
    ignored: BTreeSet<ReplicaId>,
    ignored_until: Time,
}

impl Partners {
    pub(super) fn new(me: ReplicaId, committee: Committee) -> Self {
        Self {
            me,
            committee,
            announced: BTreeMap::new(),
            waiting: None,
            relied_on: BTreeSet::new(),
            failed: BTreeSet::new(),
            ignored: BTreeSet::new(),
            ignored_until: Time::default(),
        }
    }

    pub(super) fn is_new(&self, member: ReplicaId, slot: Slot) -> bool {
        self.committee.contains(member) && self.announced.get(&member) < Some(&slot)
    }

    pub(super) fn on_ready(&mut self, member: ReplicaId, slot: Slot) {
        self.announced.insert(member, slot);
    }

    /// Begins the wait of this replica's instance. Partners that have failed it are ignored for
    /// twice its restore's time. So the slowest correct instance outwaits all the others.
    pub(super) fn begin<P: Protocol>(&mut self, now: Time, back: Return, out: &mut Effects<P>) {
        let failed = std::mem::take(&mut self.failed);
        if let Some(restore_time) = back.wasted_restore {
            self.ignored.extend(failed);
            self.ignored_until = now.plus(restore_time.saturating_mul(2).max(IGNORED_MIN));
        } else if now >= self.ignored_until {
            self.ignored.clear();
        }
        self.waiting = Some((back.slot, now));
        self.announced.insert(self.me, back.slot);
        self.announce(back.slot, out);
    }

    /// Sends the announcement of a slot, if there is one. An ignored member gets none, or it would
    /// execute alone.
    pub(super) fn announce<P: Protocol>(&self, slot: Slot, out: &mut Effects<P>) {
        if self.announced.get(&self.me) == Some(&slot) {
            let others = self.committee.replicas().filter(|it| *it != self.me);
            let to = To::Group(others.filter(|it| !self.ignored.contains(it)).collect());
            out.push(Effect::Send { to, message: Message::Ready { slot } });
        }
    }

    /// Ends the wait once the instance has enough partners, or cannot get them any more. `open` is
    /// the slot whose answers are not agreed yet.
    pub(super) fn decide<P: Protocol>(
        &mut self,
        now: Time,
        open: Option<(Slot, Option<&SlotReports>)>,
        unreachable: &BTreeSet<ReplicaId>,
        out: &mut Effects<P>,
    ) {
        let Some((slot, since)) = self.waiting else { return };
        let mut may_execute = false;
        if let Some((_, known)) = open.filter(|(open, _)| *open == slot) {
            let report_of = |member| known.and_then(|known| known.reports.get(&member));
            let trusted = || self.committee.replicas().filter(|it| !self.ignored.contains(it));
            let partners = trusted().filter(|it| self.executes(*it, slot, report_of(*it)));
            let partners = Tally::of(self.committee, partners);
            let mut possible = partners.clone();
            possible.extend(
                trusted().filter(|it| report_of(*it).is_none() && !unreachable.contains(it)),
            );
            may_execute = partners.has_one_correct();
            if may_execute {
                self.relied_on = partners.members().filter(|it| *it != self.me).collect();
            } else if possible.has_one_correct() && now.since(since) < WAIT_MAX {
                return;
            }
        }
        self.waiting = None;
        out.push(Effect::Resume { slot, may_execute });
    }

    /// Whether a member has executed a slot, or has announced that it will.
    fn executes(&self, member: ReplicaId, slot: Slot, report: Option<&Report>) -> bool {
        match report {
            Some(report) => report.answers.iter().any(Option::is_some),
            None => self.announced.get(&member) == Some(&slot),
        }
    }

    /// Returns the members whose announced answers an outcome lacks, if they would be enough. So f
    /// members alone delay no outcome.
    pub(super) fn missed_by(&self, outcome: &Outcome) -> Vec<ReplicaId> {
        let report_of = |member| outcome.reports.iter().find(|it| it.reporter == member);
        let executes = |it: &ReplicaId| self.executes(*it, outcome.slot, report_of(*it));
        let partners = Tally::of(self.committee, self.committee.replicas().filter(executes));
        if !partners.has_one_correct() {
            return Vec::new();
        }
        partners.members().filter(|it| report_of(*it).is_none()).collect()
    }

    /// Notes an ordered outcome in which a call is unanswered.
    pub(super) fn on_unanswered(&mut self, outcome: &Outcome) {
        let answered = outcome.reports.iter().filter(|it| !it.answers.contains(&None));
        for report in answered {
            self.relied_on.remove(&report.reporter);
        }
        self.failed.append(&mut self.relied_on);
    }
}
