//! Agreement on the answers of service instances, for a service that runs outside the replica.
//!
//! Each replica passes a slot's calls to its own instance. It then persists and sends a signed
//! **outcome report** with the digests of the answers. If all n reports are equal, they settle the
//! slot. Otherwise the primary orders the reports of a quorum as an [`Outcome`], and every replica
//! computes the answers from it ([`outcome`]). A replica records the agreed answer even if its own
//! instance gave another. It fetches a missing answer by digest from a replica that reported it.
//!
//! With trusted counters there are only 2f + 1 replicas, so a quorum's reports may be inconclusive:
//! two of three differ, and the third may never come. Replicas wait for it for a while, and then
//! order the no-agreement error. A backup votes for that only after it has waited itself. So a
//! primary that leaves out a report to spoil an answer loses its view. The same holds for any
//! committee if a call is unanswered, and a returning instance has announced an answer.
//!
//! | file | holds |
//! |---|---|
//! | `slot` | the reports and answers of one slot |
//! | `partners` | how restored instances resume together |
//! | [`outcome`] | how the answers follow from reports |
//! | [`answers`] | which answers an instance may give, and the errors that replace others |
//! | [`deploy`] | operators' approvals of a new version of the service's program |
//! | [`difference`], [`acceptance`], [`retries`], [`shed`] | replays of the log that differ from it |

pub mod acceptance;
pub mod answers;
pub mod deploy;
pub mod difference;
pub mod outcome;
mod partners;
pub mod retries;
pub mod shed;
mod slot;

use crate::{
    config::Config,
    instance::{Hint, Return},
    message::{Message, Progress},
    pipeline::{batch::Backlog, execute::ExecutionRules, log::Log},
    port::{Effect, Effects, Record, Timer},
    quota::Quota,
};
use outcome::Agreed;
use partners::Partners;
use quorate_crypto::VoteSigner;
use quorate_proof::ChainRules;
use quorate_protocol::{Protocol, To};
use quorate_types::{
    Batch, Call, Digest, Item, Outcome, QueueUsage, ReplicaId, Report, Response, Slot, Time, View,
    bug::{Bug, seeded},
};
use slot::{Awaited, SlotReports};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How long the primary waits before it proposes an inconclusive outcome.
const INCONCLUSIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The same if too few instances have answered. A returning one's first call may be much slower.
const PARTNER_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest that a slot waits for a member that is down, while instances return: first for its
/// announcement, and then for its report.
pub const RETURN_WAIT_MAX: Duration = partners::WAIT_MAX.saturating_add(PARTNER_TIMEOUT);

/// For how many windows above the stable slot a replica keeps reports.
const KEPT_WINDOWS: u64 = 2;

/// For how many slots below the stable one a replica keeps agreed answers. A peer that lags a
/// little may still ask for them, and would otherwise need a state transfer.
const KEPT_BELOW_STABLE: u64 = 16;

/// The agreed answers to a slot's calls.
#[derive(Debug, Default)]
pub(crate) struct SlotAnswers {
    pub(crate) responses: Vec<Response>,
    /// Whether the replicas agreed on them just now.
    pub(crate) is_new: bool,
}

/// Calls the service instance, exchanges outcome reports, and yields the agreed answers.
pub(crate) struct Outcomes {
    config: Arc<Config>,
    rules: ExecutionRules,
    signer: VoteSigner,
    /// The slot whose answers execution waits for.
    awaited: Option<Awaited>,
    /// The highest slot whose calls went to this replica's instance.
    called: Slot,
    /// This replica may have reported up to this slot before it lost its disk, and must not again.
    silent_through: Slot,
    slots: BTreeMap<Slot, SlotReports>,
    /// The first ordered outcome for each slot.
    ordered: BTreeMap<Slot, Outcome>,
    /// The replicas that did not report on the last slot in time.
    absent: BTreeSet<ReplicaId>,
    /// The replicas that signed two different reports on one slot.
    accused: BTreeSet<ReplicaId>,
    partners: Partners,
}

impl Outcomes {
    pub(crate) fn new(config: Arc<Config>, signer: VoteSigner) -> Self {
        Self {
            rules: ExecutionRules::from(&*config),
            signer,
            awaited: None,
            called: Slot(0),
            silent_through: Slot(0),
            slots: BTreeMap::new(),
            ordered: BTreeMap::new(),
            absent: BTreeSet::new(),
            accused: BTreeSet::new(),
            partners: Partners::new(config.me, config.committee),
            config,
        }
    }

    /// The number of slots above the stable one for which a replica keeps reports.
    pub(crate) fn slots_max(config: &Config) -> u64 {
        config.window.saturating_mul(KEPT_WINDOWS)
    }

    /// Whether a slot is one of those.
    pub(crate) fn is_in_range(&self, slot: Slot, stable: Slot) -> bool {
        slot > stable && slot.0 - stable.0 <= Self::slots_max(&self.config)
    }

    /// The slot whose answers execution waits for.
    pub(crate) fn awaited(&self) -> Option<Slot> {
        self.awaited.as_ref().map(|awaited| awaited.slot)
    }

    /// That slot, until the instance has answered it.
    pub(crate) fn unanswered(&self) -> Option<Slot> {
        self.awaited().filter(|slot| !self.slots.get(slot).is_some_and(SlotReports::has_own))
    }

    /// The first outcome that was ordered for a slot.
    pub(crate) fn ordered(&self, slot: Slot) -> Option<&Outcome> {
        self.ordered.get(&slot)
    }

    /// Since when the primary could have ordered the outcome that this replica waits for.
    pub(crate) fn owed_since(&self) -> Option<Time> {
        self.awaited.as_ref().filter(|it| it.agreed.is_none())?.owed_since
    }

    /// Whether a further report could turn an outcome's error into an answer.
    pub(crate) fn is_inconclusive(&self, outcome: &Outcome) -> bool {
        !outcome::is_conclusive(outcome, self.config.committee)
            || self.has_unanswered_call(outcome) && !self.partners.missed_by(outcome).is_empty()
    }

    fn has_unanswered_call(&self, outcome: &Outcome) -> bool {
        let Config { committee, rules, .. } = *self.config;
        outcome.reports.iter().any(|report| report.answers.contains(&None))
            && outcome::results(outcome, committee, rules).contains(&Agreed::Silent)
    }

    /// How long an outcome waits for the reports that it lacks, or `None` if none could matter.
    fn report_timeout(
        &self,
        outcome: &Outcome,
        unreachable: &BTreeSet<ReplicaId>,
    ) -> Option<Duration> {
        let committee = self.config.committee;
        let may_come = |member: ReplicaId| {
            !unreachable.contains(&member) && outcome.reports.iter().all(|it| it.reporter != member)
        };
        let has_unanswered_call = self.has_unanswered_call(outcome);
        if has_unanswered_call {
            // A partner may have told only the primary, which must not lose its view for waiting.
            let has_answer = outcome.reports.iter().flat_map(|it| &it.answers).any(Option::is_some);
            if has_answer && committee.replicas().any(may_come)
                || self.partners.missed_by(outcome).into_iter().any(may_come)
            {
                return Some(PARTNER_TIMEOUT);
            }
        }
        if outcome::is_conclusive(outcome, committee) {
            return has_unanswered_call.then_some(Duration::ZERO);
        }
        Some(if committee.replicas().any(may_come) { INCONCLUSIVE_TIMEOUT } else { Duration::ZERO })
    }

    /// Whether this replica has waited long enough to vote for an inconclusive outcome.
    pub(crate) fn has_waited_for_reports(&self, slot: Slot) -> bool {
        self.awaited.as_ref().is_some_and(|it| it.slot == slot && it.has_waited)
    }

    /// The decided slots that the instances still have to answer.
    pub(crate) fn backlog(&self, log: &Log) -> Option<Backlog> {
        let first = self.awaited()?;
        let later = log.decided().range(first.next()..).filter(|(_, it)| it.has_requests());
        let (last, slots) = later.fold((first, 1), |(_, count), (slot, _)| (*slot, count + 1));
        Some(Backlog { first, last, slots })
    }

    /// Whether the backlog leaves no room for requests. That is not the primary's fault.
    pub(crate) fn is_backlogged(&self, log: &Log) -> bool {
        // A backup does not know how many of the primary's batches are undecided, and estimates.
        let undecided = (self.config.limits.pipeline as u64).min(self.config.window / 4);
        let decided = log.decided().len() as u64;
        self.awaited.is_some() && decided.saturating_add(undecided) >= self.config.window / 2
    }

    pub(crate) fn queue_usage(&self) -> [QueueUsage; 5] {
        let n = self.config.committee.n() as u64;
        let slots = Self::slots_max(&self.config);
        let reports = self.slots.values().map(|it| it.reports.len()).max().unwrap_or(0);
        let fetched = self.awaited.as_ref().map_or(0, |it| it.fetched.len());
        let known_max = slots.saturating_add(KEPT_BELOW_STABLE);
        [
            QueueUsage::new("outcomes.known", self.slots.len(), known_max),
            QueueUsage::new("outcomes.reports-of-a-slot", reports, n),
            QueueUsage::new("outcomes.ordered", self.ordered.len(), slots),
            QueueUsage::new("outcomes.fetched", fetched, self.config.limits.batch_items_max as u64),
            QueueUsage::new("outcomes.accused", self.accused.len(), n),
        ]
    }

    pub(crate) fn check_invariants(&self, own: Progress) {
        let ordered_max = Self::slots_max(&self.config);
        assert!(self.ordered.len() as u64 <= ordered_max, "ordered outcomes are bounded");
        let first = self.ordered.first_key_value();
        assert!(first.is_none_or(|(slot, _)| *slot > own.stable), "stable slots are forgotten");
        let next = own.executed.next();
        assert!(self.called <= next, "the instance gets a slot only after all earlier ones");
        if let Some(awaited) = &self.awaited {
            assert!(self.config.has_instances, "only a service instance is awaited");
            assert!(awaited.slot <= next, "a slot is awaited only after all earlier ones");
            awaited.check_invariants();
        }
    }

    /// The reports on a slot that have arrived.
    pub(crate) fn reports(&self, slot: Slot) -> impl Iterator<Item = &Report> {
        self.slots.get(&slot).into_iter().flat_map(|known| known.reports.values())
    }

    /// Whether this is the first report of its reporter on its slot.
    pub(crate) fn is_new(&self, report: &Report) -> bool {
        self.slots.get(&report.slot).is_none_or(|it| !it.reports.contains_key(&report.reporter))
    }

    fn site(&self) -> To {
        To::site_of(self.config.me, self.config.committee)
    }

    // --- the log -------------------------------------------------------------------------------

    /// Makes the agreed answers durable before the end slot is. No later vote would, and recovery
    /// does not cut that slot, so nobody would order its outcome for a peer (rule `durable-end`).
    pub(crate) fn persist_settled<P: Protocol>(out: &mut Effects<P>) {
        for effect in out {
            if let Effect::Note { slot, record: record @ Record::Settled { .. } } = effect {
                *effect = Effect::Persist { slot: *slot, record: record.clone() };
            }
        }
    }

    /// Restores one of this replica's reports, or agreed answers, from the write-ahead log.
    pub(crate) fn restore<R>(&mut self, record: Record<R>, stable: Slot) {
        match record {
            Record::Report { report, answers } if report.slot > stable => {
                let slot = self.slots.entry(report.slot).or_default();
                slot.reports.insert(report.reporter, report);
                slot.set_own(&answers);
            }
            Record::Settled { slot, answers, reports } if slot > stable => {
                self.slots.entry(slot).or_default().restore(answers, reports);
            }
            _ => {}
        }
    }

    /// Keeps this replica from reporting on slots that it may have reported on with a lost disk.
    pub(crate) fn stay_silent_through(&mut self, slot: Slot) {
        self.silent_through = slot;
    }

    /// Notes the outcomes in a decided slot, however far ahead it is. The engine commits the slot
    /// only once, and a later outcome for the same slot must not count as the first.
    pub(crate) fn on_decided(&mut self, slot: Slot, batch: &Batch, stable: Slot) {
        for outcome in outcome::in_batch(batch).filter(|it| it.slot > stable && it.slot < slot) {
            self.ordered.entry(outcome.slot).or_insert_with(|| outcome.clone());
            // The decided slots have the same bound, and each holds at most one outcome.
            while self.ordered.len() as u64 > Self::slots_max(&self.config) {
                self.ordered.pop_first();
            }
        }
    }

    /// Forgets certified slots. A peer that still lacks their answers fetches the log.
    pub(crate) fn forget(&mut self, stable: Slot) {
        // State transfer may have executed the awaited slot.
        self.awaited.take_if(|awaited| awaited.slot <= stable);
        self.slots = self.slots.split_off(&Slot(stable.0.saturating_sub(KEPT_BELOW_STABLE)).next());
        self.ordered = self.ordered.split_off(&stable.next());
    }

    /// The agreed answers for the next slot to execute, or `None` while some are missing. `calls`
    /// lists the slot's calls, and runs only when the slot is new.
    pub(crate) fn answers<P: Protocol>(
        &mut self,
        slot: Slot,
        calls: impl FnOnce() -> Option<Vec<Call>>,
        votes: bool,
        out: &mut Effects<P>,
    ) -> Option<SlotAnswers> {
        if !self.config.has_instances {
            return Some(SlotAnswers::default());
        }
        if let Some(restored) = self.slots.get(&slot).filter(|it| it.is_restored) {
            return Some(SlotAnswers { responses: restored.answers.clone(), is_new: false });
        }
        if self.awaited() != Some(slot) {
            let calls = calls()?;
            if calls.is_empty() {
                self.awaited = None;
                return Some(SlotAnswers::default());
            }
            self.call(slot, Arc::new(calls), votes, out);
        }
        self.try_to_agree();
        let Some(responses) = self.awaited.as_ref()?.answers(self.slots.get(&slot), &self.rules)
        else {
            self.request_answers(false, out);
            return None;
        };
        self.settle(slot, responses.clone(), votes, out);
        Some(SlotAnswers { responses, is_new: true })
    }

    /// Passes a slot's calls to the instance. If it has answered them before, resends the report.
    fn call<P: Protocol>(
        &mut self,
        slot: Slot,
        calls: Arc<Vec<Call>>,
        votes: bool,
        out: &mut Effects<P>,
    ) {
        self.awaited = Some(Awaited::new(slot, calls.clone()));
        if self.slots.get(&slot).is_some_and(SlotReports::has_own) {
            self.resend_report(slot, votes, out);
        } else if slot > self.called {
            self.called = slot;
            out.push(Effect::Call { slot, calls });
        }
    }

    /// Tells the instance which calls follow the awaited ones, as soon as they are decided.
    pub(crate) fn call_ahead<P: Protocol>(&mut self, log: &mut Log, out: &mut Effects<P>) {
        let Some(awaited) = &mut self.awaited else { return };
        if awaited.slot != self.called || awaited.slot != log.executed().next() {
            return;
        }
        // Listing calls is as expensive as executing them, so only new requests repeat it.
        let Some(searched) = awaited.searched_through else { return };
        let later = log.upcoming().filter(|it| it.slot() > searched && it.has_requests());
        let Some(newest) = later.last().map(|ordered| ordered.slot()) else { return };
        awaited.searched_through = Some(newest);
        if let Some((slot, calls)) = log.calls_ahead() {
            awaited.searched_through = None;
            out.push(Effect::CallAhead(Hint { after: awaited.slot, slot, calls: Arc::new(calls) }));
        }
    }

    /// Computes the results of the awaited calls, from an ordered outcome or from n equal reports.
    fn try_to_agree(&mut self) {
        let Some(awaited) = self.awaited.as_mut().filter(|it| it.agreed.is_none()) else { return };
        let committee = self.config.committee;
        let agreed = match self.ordered.get(&awaited.slot) {
            Some(outcome) => {
                let slot = self.slots.entry(outcome.slot).or_default();
                for report in &outcome.reports {
                    slot.reports.entry(report.reporter).or_insert_with(|| report.clone());
                }
                Some(outcome::results(outcome, committee, self.config.rules))
            }
            None => {
                let slot = self.slots.get(&awaited.slot);
                slot.and_then(|it| outcome::unanimous(it.reports.values(), committee))
            }
        };
        awaited.agreed = agreed.filter(|agreed| agreed.len() == awaited.calls.len());
    }

    /// Keeps the awaited slot's agreed answers, and tells the driver how each instance compares.
    fn settle<P: Protocol>(
        &mut self,
        slot: Slot,
        responses: Vec<Response>,
        votes: bool,
        out: &mut Effects<P>,
    ) {
        let Some(awaited) = self.awaited.take() else { return };
        let known = self.slots.entry(slot).or_default();
        known.agreed = awaited.agreed.unwrap_or_default();
        known.answers = responses;
        if known.agreed.contains(&Agreed::Silent)
            && let Some(outcome) = self.ordered.get(&slot)
        {
            self.partners.on_unanswered(outcome);
        }
        let replicas = self.config.committee.replicas();
        self.absent = replicas.filter(|it| !known.reports.contains_key(it)).collect();
        for report in known.reports.values() {
            out.push(known.compare(slot, report));
        }
        let answers = known.answers_of_others();
        // The reports prove the answers to a peer that asks after a power loss, when no instance
        // answers. The record is durable with this replica's next vote, on which later slots build.
        let is_ordered = self.ordered.contains_key(&slot);
        let reports =
            if is_ordered { Vec::new() } else { known.reports.values().cloned().collect() };
        // The answers of several instances may not fit one record. Their reporters have kept them.
        let bytes: usize = answers.iter().flatten().map(|answer| answer.body.len()).sum();
        if votes && bytes <= answers::slot_bytes_max(ChainRules::NEWEST) {
            let record = Record::Settled { slot, answers, reports };
            out.push(Effect::Note { slot: Some(slot), record });
        }
        out.push(Effect::Agreed { slot, matched: known.own_matches() });
    }

    // --- returning instances -------------------------------------------------------------------

    /// Announces the slot of a returning instance. It has no partners if it cannot report.
    pub(crate) fn on_return<P: Protocol>(
        &mut self,
        now: Time,
        back: Return,
        votes: bool,
        out: &mut Effects<P>,
    ) {
        if votes && back.slot > self.silent_through && self.awaited() == Some(back.slot) {
            self.partners.begin(now, back, out);
        } else {
            out.push(Effect::Resume { slot: back.slot, may_execute: false });
        }
    }

    /// Checks, after each input, whether a returning instance may stop waiting.
    pub(crate) fn resume_instance<P: Protocol>(
        &mut self,
        now: Time,
        unreachable: &BTreeSet<ReplicaId>,
        out: &mut Effects<P>,
    ) {
        let open = self.awaited.as_ref().filter(|it| it.agreed.is_none());
        let open = open.map(|it| (it.slot, self.slots.get(&it.slot)));
        self.partners.decide(now, open, unreachable, out);
    }

    // --- reports and answers -------------------------------------------------------------------

    /// Persists the answers of this replica's instance, and reports them to all.
    pub(crate) fn on_answers<P: Protocol>(
        &mut self,
        slot: Slot,
        answers: Vec<Option<Response>>,
        votes: bool,
        out: &mut Effects<P>,
    ) {
        let Some(awaited) = self.awaited.as_ref().filter(|it| it.slot == slot) else { return };
        let answers = answers::admitted(&self.rules, &awaited.calls, answers);
        let known = self.slots.entry(slot).or_default();
        // A replica without its vote log could contradict an earlier report.
        if known.has_own() || !votes || slot <= self.silent_through {
            return;
        }
        let me = self.config.me;
        let digests = known.set_own(&answers);
        let report = outcome::report(&self.config.domain, &self.signer, me, slot, digests);
        known.reports.insert(me, report.clone());
        if !seeded(Bug::ReportNotKept) {
            let record = Record::Report { report: report.clone(), answers };
            out.push(Effect::Persist { slot: Some(slot), record });
        }
        out.push(Effect::Send { to: self.site(), message: Message::Report(report) });
    }

    /// Whether a message about outcomes could still be useful.
    pub(crate) fn wants<M>(&self, from: ReplicaId, message: &Message<M>, stable: Slot) -> bool {
        let is_awaited = |slot: Slot| self.awaited() == Some(slot);
        // A report on a settled slot still shows whose instance differs, or that its sender lags.
        let is_useful = |report: &Report| {
            self.is_in_range(report.slot, stable)
                && (1..=self.config.limits.batch_items_max).contains(&report.answers.len())
        };
        match message {
            Message::Report(report) => is_useful(report),
            Message::OutcomeReports(reports) => {
                // Another site may be ahead, and sends its reports only once.
                let is_early =
                    self.config.committee.has_sites() && reports.iter().any(|it| self.is_new(it));
                reports.len() <= self.config.committee.n()
                    && reports.is_sorted_by(|one, other| one.slot == other.slot)
                    && reports.iter().all(|it| (is_awaited(it.slot) || is_early) && is_useful(it))
            }
            Message::AskAnswer { slot, .. } => self.slots.contains_key(slot),
            Message::Answer { slot, .. } => is_awaited(*slot),
            Message::Ready { slot } => {
                self.is_in_range(*slot, stable) && self.partners.is_new(from, *slot)
            }
            _ => false,
        }
    }

    /// Handles a message that [`Self::wants`] has accepted.
    pub(crate) fn on_message<P: Protocol>(
        &mut self,
        via: ReplicaId,
        message: Message<P::Message>,
        executed: Slot,
        quota: &mut Quota,
        out: &mut Effects<P>,
    ) {
        match message {
            Message::Report(report) => self.on_report(via, report, executed, quota, out),
            Message::OutcomeReports(reports) => {
                let is_unanimous =
                    outcome::unanimous(reports.iter(), self.config.committee).is_some();
                for report in reports {
                    // The sender has these reports already, so it gets no reply.
                    self.on_report(self.config.me, report.clone(), executed, quota, out);
                    // A Byzantine replica may have sent this replica a different report. The n
                    // equal ones still settle the slot, and their holders wait for no outcome.
                    let is_open = |it: &Awaited| it.slot == report.slot && it.agreed.is_none();
                    if is_unanimous && self.awaited.as_ref().is_some_and(is_open) {
                        let slot = self.slots.entry(report.slot).or_default();
                        slot.reports.insert(report.reporter, report);
                    }
                }
            }
            Message::AskAnswer { slot, digest } => self.serve_answer(via, slot, digest, quota, out),
            Message::Answer { response, .. } => self.on_fetched(*response),
            Message::Ready { slot } => self.partners.on_ready(via, slot),
            _ => {}
        }
    }

    fn on_report<P: Protocol>(
        &mut self,
        via: ReplicaId,
        report: Report,
        executed: Slot,
        quota: &mut Quota,
        out: &mut Effects<P>,
    ) {
        let reporter = report.reporter;
        let slot = report.slot;
        self.absent.remove(&reporter);
        let known = self.slots.entry(slot).or_default();
        match known.reports.get(&reporter) {
            Some(first) if first.answers != report.answers => {
                if self.accused.insert(reporter) {
                    out.push(Effect::Accuse(outcome::charge(first, &report)));
                }
            }
            Some(_) => {}
            None => {
                if !known.agreed.is_empty() {
                    out.push(known.compare(slot, &report));
                }
                known.reports.insert(reporter, report);
            }
        }
        // A peer that repeats its report on an executed slot lacks the other reports.
        if via == reporter && slot <= executed && quota.take(via) {
            let message = Message::OutcomeReports(known.reports.values().cloned().collect());
            out.push(Effect::Send { to: To::One(via), message });
        }
    }

    fn serve_answer<P: Protocol>(
        &self,
        to: ReplicaId,
        slot: Slot,
        digest: Digest,
        quota: &mut Quota,
        out: &mut Effects<P>,
    ) {
        if !quota.take(to) {
            return;
        }
        let Some(known) = self.slots.get(&slot) else { return };
        // Searching large answers costs as much as many requests.
        let mebibytes = known.answers.iter().map(|it| it.body.len() >> 20).sum::<usize>();
        quota.charge(to, u32::try_from(mebibytes).unwrap_or(0));
        if let Some(response) = known.find_answer(digest) {
            let message = Message::Answer { slot, response: Box::new(response.clone()) };
            out.push(Effect::Send { to: To::One(to), message });
        }
    }

    /// Keeps a fetched answer if it has an agreed digest.
    fn on_fetched(&mut self, response: Response) {
        let digest = answers::digest(&response);
        let Some(awaited) = &mut self.awaited else { return };
        let agreed = || awaited.agreed.iter().flatten().filter_map(Agreed::digest);
        let key = match agreed().any(|it| it == digest) {
            true => digest,
            false if seeded(Bug::AnswerUnchecked) => agreed().next().unwrap_or(digest),
            false => return,
        };
        awaited.fetched.insert(key, response);
    }

    /// Requests each missing answer once. With `again`, requests it from the next reporter.
    fn request_answers<P: Protocol>(&mut self, again: bool, out: &mut Effects<P>) {
        let Some(awaited) = &mut self.awaited else { return };
        let Some(known) = self.slots.get(&awaited.slot) else { return };
        for digest in awaited.missing(known) {
            let requests = awaited.requests.entry(digest).or_insert(0);
            if *requests > 0 && !again {
                continue;
            }
            let mut holders: Vec<_> =
                known.reporters_of(digest).filter(|it| *it != self.config.me).collect();
            holders.sort_by_key(|it| self.config.committee.are_apart(self.config.me, *it));
            let holder = requests.checked_rem(holders.len()).and_then(|turn| holders.get(turn));
            *requests = requests.saturating_add(1);
            if let Some(to) = holder {
                let message = Message::AskAnswer { slot: awaited.slot, digest };
                out.push(Effect::Send { to: To::One(*to), message });
            }
        }
    }

    /// Repeats this replica's report or announcement for the awaited slot, and its requests.
    pub(crate) fn retransmit<P: Protocol>(&mut self, votes: bool, out: &mut Effects<P>) {
        if let Some(slot) = self.awaited() {
            self.resend_report(slot, votes, out);
            if !self.slots.get(&slot).is_some_and(SlotReports::has_own) {
                self.partners.announce(slot, out);
            }
            self.request_answers(true, out);
        }
    }

    fn resend_report<P: Protocol>(&self, slot: Slot, votes: bool, out: &mut Effects<P>) {
        let own = self.slots.get(&slot).and_then(|known| known.reports.get(&self.config.me));
        if let Some(report) = own
            && votes
        {
            out.push(Effect::Send { to: self.site(), message: Message::Report(report.clone()) });
        }
    }

    // --- proposing an outcome ------------------------------------------------------------------

    /// Returns the outcome that this replica must propose now. `led` is the current view if this
    /// replica is its primary. `is_proposed` tells whether a view has an outcome for a slot.
    pub(crate) fn take_due<P: Protocol>(
        &mut self,
        now: Time,
        led: Option<View>,
        is_proposed: impl FnOnce(View, Slot) -> bool,
        unreachable: &BTreeSet<ReplicaId>,
        out: &mut Effects<P>,
    ) -> Option<Outcome> {
        let committee = self.config.committee;
        let awaited = self.awaited.as_ref().filter(|it| it.agreed.is_none())?;
        let known = self.slots.get(&awaited.slot)?;
        let outcome = awaited.outcome(known, committee)?;
        let timeout = self.report_timeout(&outcome, unreachable);
        let awaited = self.awaited.as_mut()?;
        if timeout.is_some_and(|timeout| awaited.waits_for_reports(now, timeout, out)) {
            return None;
        }
        let is_newly_owed = awaited.owed_since.is_none();
        let owed_since = *awaited.owed_since.get_or_insert(now);
        let view = led.filter(|view| awaited.proposed_in != Some(*view))?;
        if is_proposed(view, awaited.slot) || seeded(Bug::OutcomeWithheld) {
            return None;
        }
        let expects_no_more = committee.replicas().all(|it| {
            known.reports.contains_key(&it)
                || self.absent.contains(&it)
                || unreachable.contains(&it)
        });
        if expects_no_more || now.since(owed_since) >= self.config.limits.report_grace {
            awaited.proposed_in = Some(view);
            return Some(outcome);
        }
        if is_newly_owed {
            out.push(Effect::Timer {
                timer: Timer::Reports,
                after: Some(self.config.limits.report_grace),
            });
        }
        None
    }

    /// Takes back a batch that the engine returned, if it holds only an outcome. Returns whether it
    /// does.
    pub(crate) fn take_back(&mut self, batch: &Batch) -> bool {
        let is_outcome = matches!(batch.items[..], [Item::Outcome(_)]);
        if is_outcome {
            self.propose_again();
        }
        is_outcome
    }

    /// Forgets that this replica has proposed an outcome for the awaited slot.
    pub(crate) fn propose_again(&mut self) {
        if let Some(awaited) = &mut self.awaited {
            awaited.proposed_in = None;
        }
    }
}
