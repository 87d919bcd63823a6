//! Decides when a member posts polls, complains, or asks for the group record.

use super::{Out, member::Member, term::Term};
use crate::{
    Effect,
    orderer::ToOrderer,
    ordering::ViewTimeout,
    wire::{Command, Complaint, RingRequest},
};
use quorate_types::{Slot, Time};
use std::time::Duration;

/// The pause between two questions grows to eight view timeouts.
const PAUSE_DOUBLINGS_MAX: u32 = 5;

/// This member's open business with the ordering group.
#[derive(Default)]
pub(super) struct Requests {
    timeout: ViewTimeout,
    /// Since when this member has expected a block that has not been ordered.
    waits_since: Option<Time>,
    /// When it last acted on that wait.
    retried_at: Time,
    /// The last height that it has posted in this term.
    posted: Slot,
    complains: bool,
    /// Whether the ordering group has answered since this member last had a reason to read.
    is_answered: bool,
    asked_at: Time,
    /// How many answers in a row had no news. Each doubles the pause, because all are logged.
    stale_answers: u32,
    /// Whether a request has waited too long in this term.
    has_suspected: bool,
}

impl Requests {
    pub(super) fn new(view_timeout: Duration) -> Self {
        Self { timeout: ViewTimeout::new(view_timeout), ..Self::default() }
    }

    pub(super) fn on_answer(&mut self) {
        self.is_answered = true;
        self.stale_answers = self.stale_answers.saturating_add(1);
    }

    pub(super) fn on_news(&mut self) {
        self.stale_answers = 0;
    }

    pub(super) fn suspect<C: Command>(&mut self, member: &Member<C>, out: &mut Out<C>) {
        self.has_suspected = true;
        self.complain(member, out);
    }

    pub(super) fn on_ordered(&mut self) {
        // A term may be shorter than a gradual return would take.
        self.timeout.reset();
        self.waits_since = None;
    }

    pub(super) fn on_new_term(&mut self) {
        // A term in which nothing waited has not failed.
        if std::mem::take(&mut self.has_suspected) || self.waits_since.is_some() {
            self.timeout.on_leave();
        }
        self.waits_since = None;
        self.posted = Slot(0);
        self.complains = false;
    }

    /// Whether a timer must run.
    pub(super) fn is_busy<C: Command>(&self, member: &Member<C>) -> bool {
        self.waits_since.is_some() || !self.is_answered || self.owes_complaint(member)
    }

    fn owes_complaint<C: Command>(&self, member: &Member<C>) -> bool {
        let record = member.order.newest();
        self.complains && record.is_some_and(|it| !it.complaints.contains(&member.config.me))
    }

    /// Votes to end the term. If it has done so, the term may have ended without its knowledge.
    pub(super) fn complain<C: Command>(&mut self, member: &Member<C>, out: &mut Out<C>) {
        self.is_answered = false;
        if !std::mem::replace(&mut self.complains, true) {
            self.stale_answers = 0;
            self.ask(member, out);
        }
    }

    /// Sends the complaint that the record lacks, or else reads the record.
    pub(super) fn ask<C: Command>(&mut self, member: &Member<C>, out: &mut Out<C>) {
        let Member { config, key, order, .. } = member;
        let request = match order.term() {
            Some(term) if self.owes_complaint(member) => {
                RingRequest::Complaint(Complaint::sign(term, config.me, key, &config.domain))
            }
            _ => RingRequest::Read,
        };
        self.asked_at = member.now;
        out.push(Effect::ToOrderer(ToOrderer::Ring(request)));
    }

    /// Follows every input. Polls are posted one request at a time.
    pub(super) fn settle<C: Command>(&mut self, member: &Member<C>, term: &Term, out: &mut Out<C>) {
        let Some(record) = member.order.newest() else { return };
        if self.posted <= record.height
            && let polls = term.complete(member)
            && let Some(last) = polls.last()
        {
            self.posted = last.header.slot;
            self.asked_at = member.now;
            out.push(Effect::ToOrderer(ToOrderer::Ring(RingRequest::Polls(polls))));
        }
        if term.is_leader_faulty() && !self.complains {
            self.complain(member, out);
        }
        // With f members down, the others cannot end a term without the leader. They may wait for
        // something that never reached it.
        let quorum = member.config.committee.quorum();
        let is_needed = member.leads() && record.complaints.len().saturating_add(1) >= quorum;
        let waits = term.len() > 0 || is_needed && !record.complaints.contains(&record.leader);
        self.waits_since = waits.then(|| self.waits_since.unwrap_or(member.now));
    }

    /// Repeats and escalates. Returns whether the members should send their votes and blocks again.
    pub(super) fn on_tick<C: Command>(&mut self, member: &Member<C>, out: &mut Out<C>) -> bool {
        let now = member.now;
        let wait_time = member.wait_time();
        let extra = member.transfer_time();
        let waited = |since: Time| now.since(since).saturating_sub(extra);
        let total = self.waits_since.map_or(Duration::ZERO, waited);
        let has_news = self.posted > member.order.height() || self.owes_complaint(member);
        let doublings = if has_news { 0 } else { self.stale_answers.min(PAUSE_DOUBLINGS_MAX) };
        let pause = wait_time.saturating_mul(1 << doublings);
        let is_unanswered = now.since(self.asked_at) >= pause;
        if total >= wait_time.saturating_mul(2) || member.order.height() < member.window.low() {
            self.is_answered = false;
        }
        if total >= self.timeout.timeout() {
            self.complain(member, out);
        }
        if is_unanswered {
            self.posted = Slot(0);
            if self.asked_at != now && (!self.is_answered || self.owes_complaint(member)) {
                self.ask(member, out);
            }
        }
        let is_late = total.min(waited(self.retried_at)) >= wait_time;
        if is_late {
            self.retried_at = now;
        }
        is_late
    }
}
