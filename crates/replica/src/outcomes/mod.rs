//! `Ordered -> answered`: the instances of a service that runs outside, and what they agree on.
//!
//! A slot's calls go to every replica's own instance. Each replica then reports, signed and
//! durable, the digests of its answers. Where all n report alike, that is it; else the primary has
//! the reports of a quorum ordered as an [`Outcome`], and everybody computes from them what each
//! answer is ([`crate::outcomes::outcome`]). A replica records what was agreed on, also where its own
//! instance said otherwise; a body that it lacks it fetches by its digest from who reported it.
//!
//! `room` keeps a place in the window for the outcome. `patience` says how long reports are
//! awaited where those of a quorum may be too few.

pub mod acceptance;
pub mod answers;
pub mod deploy;
pub mod difference;
pub mod outcome;
mod patience;
pub mod retries;
mod room;

use crate::{
    message::Message,
    pipeline::{execute::Rules, order::Ordered},
    port::{Effect, Heard, Record, Timer},
    replica::{Effects, Replica},
};
use outcome::Agreed;
use quorate_proof::ChainRules;
use quorate_protocol::{self as protocol, Protocol, To};
use quorate_types::{
    Batch, Call, Committee, Digest, Item, Moment, Outcome, QueueUsage, ReplicaId, Report, Response,
    Slot, Tally, Time, View,
    bug::{Bug, seeded},
};
use room::HeldBack;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How long the primary, with the reports of a quorum, waits for the others: all of them alike
/// spare an ordered outcome. It does not wait for who gave none about the slot before.
const GRACE: Duration = Duration::from_millis(40);

/// How many windows above the stable slot reports are kept.
const KEPT_WINDOWS: u64 = 2;

/// How many slots below the stable one agreed answers are kept: who is a moment behind the quorum,
/// and whose instance gave another answer, asks for them when a slot is certified already, and
/// would have to wait for state transfer else.
const KEPT_BELOW: u64 = 16;

/// What this replica knows about the instances.
#[derive(Debug)]
pub(crate) struct Instances {
    committee: Committee,
    window: u64,
    calls_max: usize,
    /// The slot whose calls execution waits for.
    awaiting: Option<Awaiting>,
    /// The highest slot whose calls the own instance was given.
    called: Slot,
    /// Through here this replica may have reported before it lost its disk, and does not again.
    pub(crate) forgotten: Slot,
    /// Reports and answers, by slot, above the stable one and a little below it.
    known: BTreeMap<Slot, Known>,
    /// Ordered outcomes, by the slot that they are about; of several the first.
    ordered: BTreeMap<Slot, Outcome>,
    /// Who gave no report about the last slot in time.
    absent: BTreeSet<ReplicaId>,
    /// Who signed two reports about one slot.
    accused: BTreeSet<ReplicaId>,
    /// The slots in which outcomes are proposed, in which view, and what they are about.
    proposed: BTreeMap<Slot, (View, Slot)>,
    /// The slots in which anything is proposed, in which view.
    judged: BTreeMap<Slot, View>,
    /// Verdicts on proposals in the window's upper half, until it moves.
    held_back: BTreeMap<Slot, HeldBack>,
}

/// A slot that waits for its answers.
#[derive(Debug)]
struct Awaiting {
    slot: Slot,
    calls: Arc<Vec<Call>>,
    /// What became of each call, once that is known.
    agreed: Option<Vec<Agreed>>,
    /// Agreed answers that the own instance did not give.
    fetched: BTreeMap<Digest, Response>,
    /// How often each of them was asked for.
    asked: BTreeMap<Digest, usize>,
    /// Since when it has the reports of a quorum, and they are not conclusive.
    short_since: Option<Time>,
    /// Whether that lasted long enough to vote for such an outcome.
    waited_in_vain: bool,
    /// Since when an outcome could be ordered.
    owed: Option<Time>,
    /// The view in which this replica proposed one.
    proposed: Option<View>,
}

/// What is known about one slot's answers.
#[derive(Debug, Default)]
struct Known {
    reports: BTreeMap<ReplicaId, Report>,
    /// What the own instance answered, as it was reported.
    own: Option<Vec<Option<Given>>>,
    /// What was agreed on, once it was recorded.
    agreed: Vec<Agreed>,
    /// The agreed answers.
    answers: Vec<Response>,
    /// Whether they were agreed on before this process started.
    settled: bool,
}

/// An answer of the own instance under its name: to hash a long one takes a while.
#[derive(Clone, Debug)]
struct Given {
    digest: Digest,
    answer: Response,
}

impl Given {
    fn all(answers: &[Option<Response>]) -> Vec<Option<Self>> {
        let given =
            |answer: &Response| Self { digest: answers::digest(answer), answer: answer.clone() };
        answers.iter().map(|answer| answer.as_ref().map(given)).collect()
    }
}

impl Instances {
    pub(crate) fn new(committee: Committee, window: u64, calls_max: usize) -> Self {
        Self {
            committee,
            window,
            calls_max,
            awaiting: None,
            called: Slot(0),
            forgotten: Slot(0),
            known: BTreeMap::new(),
            ordered: BTreeMap::new(),
            absent: BTreeSet::new(),
            accused: BTreeSet::new(),
            proposed: BTreeMap::new(),
            judged: BTreeMap::new(),
            held_back: BTreeMap::new(),
        }
    }

    /// An outcome that was proposed by itself is not ordered: it will be proposed again. `false` if
    /// the batch is none.
    pub(crate) fn take_back(&mut self, batch: &Batch) -> bool {
        let is_outcome = matches!(batch.items[..], [Item::Outcome(_)]);
        if is_outcome {
            self.propose_again();
        }
        is_outcome
    }

    /// Forgets that an outcome for the awaited slot was proposed.
    pub(crate) fn propose_again(&mut self) {
        if let Some(awaiting) = &mut self.awaiting {
            awaiting.proposed = None;
        }
    }

    /// Whether execution waits for answers.
    pub(crate) fn is_awaiting(&self) -> bool {
        self.awaiting.is_some()
    }

    /// The slot whose calls execution waits for.
    pub(crate) fn awaited(&self) -> Option<Slot> {
        self.awaiting.as_ref().map(|awaiting| awaiting.slot)
    }

    /// Since when the primary could have ordered an outcome that this replica waits for.
    pub(crate) fn owed_since(&self) -> Option<Time> {
        self.awaiting.as_ref().filter(|it| it.agreed.is_none())?.owed
    }

    /// What is kept here, with its bounds.
    pub(crate) fn held(&self) -> [QueueUsage; 8] {
        let n = self.committee.n() as u64;
        let slots = self.window.saturating_mul(KEPT_WINDOWS);
        let reports = self.known.values().map(|known| known.reports.len()).max().unwrap_or(0);
        let fetched = self.awaiting.as_ref().map_or(0, |it| it.fetched.len());
        [
            QueueUsage::new("copies.known", self.known.len(), slots.saturating_add(KEPT_BELOW)),
            QueueUsage::new("copies.reports-of-a-slot", reports, n),
            QueueUsage::new("copies.ordered", self.ordered.len(), slots),
            QueueUsage::new("copies.fetched", fetched, self.calls_max as u64),
            QueueUsage::new("copies.accused", self.accused.len(), n),
            QueueUsage::new("copies.judged", self.judged.len(), slots),
            QueueUsage::new("copies.proposed", self.proposed.len(), slots),
            QueueUsage::new("copies.held-back", self.held_back.len(), slots),
        ]
    }

    /// Whether a report could still matter: to agreement, to tell whose instance differs, or
    /// because its sender asks for the others.
    fn wants(&self, report: &Report, stable: Slot) -> bool {
        self.is_near(report.slot, stable) && (1..=self.calls_max).contains(&report.answers.len())
    }

    /// Whether anything is kept about a slot.
    fn is_near(&self, slot: Slot, stable: Slot) -> bool {
        slot > stable && slot.0 - stable.0 <= self.window.saturating_mul(KEPT_WINDOWS)
    }

    /// Whether the message could still be of use.
    pub(crate) fn wants_message<M>(&self, message: &Message<M>, stable: Slot) -> bool {
        let awaited = |slot: Slot| self.awaiting.as_ref().is_some_and(|it| it.slot == slot);
        match message {
            Message::Report(report) => self.wants(report, stable),
            Message::Told(reports) => {
                reports.len() <= self.committee.n()
                    && reports.iter().all(|it| awaited(it.slot) && self.wants(it, stable))
            }
            Message::AskAnswer { slot, .. } => self.known.contains_key(slot),
            Message::Answer { slot, .. } => awaited(*slot),
            _ => false,
        }
    }

    /// Forgets what was certified some slots ago: who lacks it now takes it from the log.
    pub(crate) fn forget(&mut self, stable: Slot) {
        // State transfer executed what this replica still awaited.
        self.awaiting.take_if(|awaiting| awaiting.slot <= stable);
        self.known = self.known.split_off(&Slot(stable.0.saturating_sub(KEPT_BELOW)).next());
        self.ordered = self.ordered.split_off(&stable.next());
        self.proposed = self.proposed.split_off(&stable.next());
        self.judged = self.judged.split_off(&stable.next());
        self.held_back = self.held_back.split_off(&stable.next());
    }

    /// Takes back what the write-ahead log holds: own reports, and what was agreed on.
    pub(crate) fn recall<R>(&mut self, record: Record<R>, stable: Slot) {
        match record {
            Record::Report { report, answers } if report.slot > stable => {
                let known = self.known.entry(report.slot).or_default();
                known.reports.insert(report.reporter, report);
                known.own = Some(Given::all(&answers));
            }
            Record::Settled { slot, answers, reports } if slot > stable => {
                let known = self.known.entry(slot).or_default();
                known.reports.extend(reports.into_iter().map(|it| (it.reporter, it)));
                let own = known.own.as_deref().unwrap_or_default();
                let own = |call: usize| Some(own.get(call)?.as_ref()?.answer.clone());
                let answers = answers.into_iter().enumerate();
                let all = answers.map(|(call, answer)| answer.or_else(|| own(call)));
                if let Some(answers) = all.collect() {
                    (known.answers, known.settled) = (answers, true);
                }
            }
            Record::Engine(_)
            | Record::Report { .. }
            | Record::Settled { .. }
            | Record::Disks(_) => {}
        }
    }

    /// What was agreed about a slot before this process started.
    fn settled(&self, slot: Slot) -> Option<&Vec<Response>> {
        self.known.get(&slot).filter(|known| known.settled).map(|known| &known.answers)
    }

    /// Notes an outcome that was decided in a slot, however far ahead of this replica: the engine
    /// says so once, and a later one for the same slot must not pass for the first.
    pub(crate) fn decided(&mut self, at: Slot, stable: Slot, outcome: &Outcome) {
        if outcome.slot > stable && outcome.slot < at {
            self.ordered.entry(outcome.slot).or_insert_with(|| outcome.clone());
        }
        // Like the decided slots that wait to be executed, of which each holds one at most.
        while self.ordered.len() as u64 > self.window.saturating_mul(KEPT_WINDOWS) {
            self.ordered.pop_first();
        }
    }

    /// The outcome that was ordered for a slot.
    #[cfg(test)]
    pub(crate) fn ordered(&self, slot: Slot) -> Option<&Outcome> {
        self.ordered.get(&slot)
    }

    /// Whether it is known what became of a slot's calls.
    fn is_agreed(&self, slot: Slot) -> bool {
        let awaited = self.awaiting.as_ref().filter(|it| it.slot == slot);
        awaited.is_none_or(|it| it.agreed.is_some())
    }

    /// Sees whether what became of the awaited calls is known by now.
    fn agree(&mut self, rules: ChainRules) {
        let Some(awaiting) = self.awaiting.as_mut().filter(|it| it.agreed.is_none()) else {
            return;
        };
        let calls = awaiting.calls.len();
        let agreed = match self.ordered.get(&awaiting.slot) {
            Some(outcome) => {
                let known = self.known.entry(outcome.slot).or_default();
                for report in &outcome.reports {
                    known.reports.entry(report.reporter).or_insert_with(|| report.clone());
                }
                Some(outcome::results(outcome, self.committee, rules))
            }
            None => self
                .known
                .get(&awaiting.slot)
                .and_then(|known| outcome::unanimous(known.reports.values(), self.committee)),
        };
        awaiting.agreed = agreed.filter(|agreed| agreed.len() == calls);
    }

    /// The answers of the awaited slot, if all are here.
    fn complete(&self, rules: &Rules) -> Option<Vec<Response>> {
        let awaiting = self.awaiting.as_ref()?;
        let known = self.known.get(&awaiting.slot);
        let agreed = awaiting.agreed.as_ref()?.iter().enumerate();
        let own = known.and_then(|known| known.own.as_deref()).unwrap_or_default();
        let own_of = |call: usize| own.get(call)?.as_ref().map(|own| &own.answer);
        let kept = |call: usize| own_of(call).filter(|_| seeded(Bug::OwnAnswerKept));
        // It may be the own answer to another call: what is known by its digest is not fetched.
        let of: BTreeMap<Digest, &Response> =
            own.iter().flatten().map(|it| (it.digest, &it.answer)).collect();
        let request = |call: usize| awaiting.calls.get(call).map(|call| &call.request);
        agreed
            .map(|(call, agreed)| match agreed {
                Agreed::Answer(digest) => kept(call)
                    .or_else(|| of.get(digest).copied())
                    .or_else(|| awaiting.fetched.get(digest))
                    .cloned(),
                void => answers::void(rules, request(call)?, *void),
            })
            .collect()
    }

    /// The agreed answers that are not here, with those who reported them.
    fn missing(&self) -> Vec<(Digest, Vec<ReplicaId>)> {
        let Some(awaiting) = &self.awaiting else { return Vec::new() };
        let Some(known) = self.known.get(&awaiting.slot) else { return Vec::new() };
        let agreed = awaiting.agreed.iter().flatten();
        let own: BTreeSet<Digest> =
            known.own.iter().flatten().flatten().map(|own| own.digest).collect();
        let wanted: BTreeSet<Digest> = agreed
            .filter_map(|agreed| match agreed {
                Agreed::Answer(digest) => Some(*digest),
                Agreed::Disagree | Agreed::Silent => None,
            })
            .filter(|digest| !own.contains(digest) && !awaiting.fetched.contains_key(digest))
            .collect();
        let who = |digest: &Digest| {
            let gave = |report: &&Report| report.answers.contains(&Some(*digest));
            known.reports.values().filter(gave).map(|report| report.reporter).collect()
        };
        wanted.iter().map(|digest| (*digest, who(digest))).collect()
    }

    /// The reports to have ordered: a quorum of fitting ones.
    fn proposal(&self) -> Option<Outcome> {
        let awaiting = self.awaiting.as_ref().filter(|it| it.agreed.is_none())?;
        let fits = |report: &&Report| report.answers.len() == awaiting.calls.len();
        let known = self.known.get(&awaiting.slot)?;
        let reports: Vec<_> = known.reports.values().filter(fits).cloned().collect();
        let mut reporters = Tally::new(self.committee);
        reporters.extend(reports.iter().map(|report| report.reporter));
        reporters.is_quorum().then_some(Outcome { slot: awaiting.slot, reports })
    }

    /// Whether everybody from whom a report may be expected soon has given one.
    fn all_reported(&self, unreachable: &BTreeSet<ReplicaId>) -> bool {
        let Some(awaiting) = &self.awaiting else { return false };
        let Some(known) = self.known.get(&awaiting.slot) else { return false };
        self.committee.replicas().all(|replica| {
            known.reports.contains_key(&replica)
                || self.absent.contains(&replica)
                || unreachable.contains(&replica)
        })
    }
}

impl Known {
    /// How a reporter's instance stands to what was agreed on.
    fn heard(&self, report: &Report) -> Heard {
        let pairs = || self.agreed.iter().zip(&report.answers);
        let differs = |(agreed, answer): (&Agreed, &Option<Digest>)| match (agreed, answer) {
            (Agreed::Answer(agreed), Some(answer)) => agreed != answer,
            _ => false,
        };
        // Also where so few answered that nothing was agreed on: whoever is silent is named.
        let silent = |(_, answer): (&Agreed, &Option<Digest>)| answer.is_none();
        if report.answers.len() != self.agreed.len() || pairs().any(differs) {
            Heard::Differs
        } else if pairs().any(silent) {
            Heard::Silent
        } else {
            Heard::Agrees
        }
    }
}

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// The answers to a decided slot's calls: none where it has none, nothing while they are not
    /// agreed on and here.
    pub(crate) fn agreed_answers(
        &mut self,
        slot: Slot,
        batch: Option<&Arc<Batch>>,
        out: &mut Effects<P>,
    ) -> Option<Vec<Response>> {
        if !self.config.instances {
            return Some(Vec::new());
        }
        if let Some(answers) = self.instances.settled(slot) {
            return Some(answers.clone());
        }
        if self.instances.awaiting.as_ref().is_none_or(|it| it.slot != slot) {
            let ordered = Ordered::new(slot, batch.cloned());
            let calls = self.execution.as_mut()?.calls(&ordered);
            if calls.is_empty() {
                self.instances.awaiting = None;
                return Some(Vec::new());
            }
            self.call(slot, Arc::new(calls), out);
        }
        self.instances.agree(self.config.rules);
        let rules = Rules::from(&self.config);
        let Some(answers) = self.instances.complete(&rules) else {
            self.ask_for_answers(false, out);
            return None;
        };
        self.adopt(slot, answers.clone(), out);
        Some(answers)
    }

    /// Gives a slot's calls to the own instance, unless it had them: then its report goes out
    /// again.
    fn call(&mut self, slot: Slot, calls: Arc<Vec<Call>>, out: &mut Effects<P>) {
        self.instances.awaiting = Some(Awaiting {
            slot,
            calls: calls.clone(),
            agreed: None,
            fetched: BTreeMap::new(),
            asked: BTreeMap::new(),
            short_since: None,
            waited_in_vain: false,
            owed: None,
            proposed: None,
        });
        let reported = self.instances.known.get(&slot).is_some_and(|known| known.own.is_some());
        if reported {
            self.repeat_report(slot, out);
        } else if slot > self.instances.called {
            self.instances.called = slot;
            out.push(Effect::Call { slot, calls });
        }
    }

    /// What the own instance answered: reported to all, durably.
    pub(crate) fn answered(
        &mut self,
        slot: Slot,
        answers: Vec<Option<Response>>,
        out: &mut Effects<P>,
    ) {
        let me = self.config.me;
        let Some(awaiting) = self.instances.awaiting.as_ref().filter(|it| it.slot == slot) else {
            return;
        };
        let answers = answers::admitted(&Rules::from(&self.config), &awaiting.calls, answers);
        let known = self.instances.known.entry(slot).or_default();
        // Without a vote log nothing binds this replica to what it says.
        if known.own.is_some() || !self.votes || slot <= self.instances.forgotten {
            return;
        }
        let own = Given::all(&answers);
        let digests = own.iter().map(|own| own.as_ref().map(|own| own.digest)).collect();
        known.own = Some(own);
        let report = outcome::report(&self.config.domain, &self.signer, me, slot, digests);
        known.reports.insert(me, report.clone());
        if !seeded(Bug::ReportNotKept) {
            let record = Record::Report { report: report.clone(), answers };
            out.push(Effect::Persist { slot: Some(slot), record });
        }
        out.push(Effect::Send { to: To::All, message: Message::Report(report) });
    }

    /// Reports reached this replica.
    pub(crate) fn take_report(&mut self, via: ReplicaId, report: Report, out: &mut Effects<P>) {
        let (reporter, slot) = (report.reporter, report.slot);
        self.instances.absent.remove(&reporter);
        let known = self.instances.known.entry(slot).or_default();
        match known.reports.get(&reporter) {
            Some(first) if first.answers != report.answers => {
                if self.instances.accused.insert(reporter) {
                    out.push(Effect::Accuse(outcome::charge(first, &report)));
                }
            }
            Some(_) => {}
            None => {
                if !known.agreed.is_empty() {
                    let heard = known.heard(&report);
                    out.push(Effect::Heard { slot, replica: reporter, heard });
                }
                known.reports.insert(reporter, report);
            }
        }
        // Who repeats a report that is of no use here any more lacks others'.
        if via == reporter && slot <= self.executed() && self.serves(via) {
            let known = self.instances.known.get(&slot);
            let told: Vec<_> = known.iter().flat_map(|it| it.reports.values()).cloned().collect();
            out.push(Effect::Send { to: To::One(via), message: Message::Told(told) });
        }
    }

    /// A peer told what it knows of the reports about the awaited slot.
    pub(crate) fn take_told(&mut self, told: Vec<Report>, out: &mut Effects<P>) {
        let whole = outcome::unanimous(told.iter(), self.instances.committee).is_some();
        for report in told {
            let (reporter, slot) = (report.reporter, report.slot);
            // Who told them has them already: to its own no answer is due.
            self.take_report(self.config.me, report.clone(), out);
            // A Byzantine replica may have reported otherwise to this replica. Equal reports of all
            // settle the slot all the same, and whoever holds them waits for no outcome.
            if whole && !self.instances.is_agreed(slot) {
                self.instances.known.entry(slot).or_default().reports.insert(reporter, report);
            }
        }
    }

    /// A peer asks for an answer that it lacks.
    pub(crate) fn serve_answer(
        &mut self,
        to: ReplicaId,
        slot: Slot,
        digest: Digest,
        out: &mut Effects<P>,
    ) {
        if !self.serves(to) {
            return;
        }
        let Some(known) = self.instances.known.get(&slot) else { return };
        // Looking through large answers counts as many questions.
        let mebibytes = known.answers.iter().map(|it| it.body.len() >> 20).sum::<usize>();
        *self.served.entry(to).or_default() += u32::try_from(mebibytes).unwrap_or(0);
        let mut own = known.own.iter().flatten().flatten();
        let own = own.find(|own| own.digest == digest).map(|own| &own.answer);
        let agreed = || known.answers.iter().find(|it| answers::digest(it) == digest);
        if let Some(response) = own.or_else(agreed) {
            let message = Message::Answer { slot, response: Box::new(response.clone()) };
            out.push(Effect::Send { to: To::One(to), message });
        }
    }

    /// An answer that was asked for, if it is the one that was agreed on.
    pub(crate) fn take_answer(&mut self, response: Response) {
        let digest = answers::digest(&response);
        let Some(awaiting) = &mut self.instances.awaiting else { return };
        let agreed = Agreed::Answer(digest);
        let wanted = awaiting.agreed.iter().flatten().any(|it| *it == agreed);
        if wanted || seeded(Bug::AnswerUnchecked) {
            let wrong = awaiting.agreed.iter().flatten().find_map(|it| match it {
                Agreed::Answer(digest) if !wanted => Some(*digest),
                _ => None,
            });
            awaiting.fetched.insert(wrong.unwrap_or(digest), response);
        }
    }

    /// Asks for the agreed answers that are not here: once, and at each tick elsewhere.
    pub(crate) fn ask_for_answers(&mut self, again: bool, out: &mut Effects<P>) {
        let (me, missing) = (self.config.me, self.instances.missing());
        let Some(awaiting) = &mut self.instances.awaiting else { return };
        let slot = awaiting.slot;
        for (digest, mut who) in missing {
            who.retain(|replica| *replica != me);
            let asked = awaiting.asked.entry(digest).or_insert(0);
            if *asked > 0 && !again {
                continue;
            }
            let turn = asked.checked_rem(who.len()).and_then(|turn| who.get(turn));
            *asked = asked.saturating_add(1);
            if let Some(to) = turn {
                let message = Message::AskAnswer { slot, digest };
                out.push(Effect::Send { to: To::One(*to), message });
            }
        }
    }

    /// Says again what others may have missed, as long as it holds this replica up.
    pub(crate) fn repeat_awaited(&mut self, out: &mut Effects<P>) {
        if let Some(slot) = self.instances.awaiting.as_ref().map(|it| it.slot) {
            self.repeat_report(slot, out);
            self.ask_for_answers(true, out);
        }
    }

    fn repeat_report(&self, slot: Slot, out: &mut Effects<P>) {
        let known = self.instances.known.get(&slot);
        let own = known.and_then(|known| known.reports.get(&self.config.me));
        if let Some(report) = own.filter(|_| self.votes) {
            out.push(Effect::Send { to: To::All, message: Message::Report(report.clone()) });
        }
    }

    /// Everything of a slot is here: it can be recorded.
    fn adopt(&mut self, slot: Slot, answers: Vec<Response>, out: &mut Effects<P>) {
        let Some(awaiting) = self.instances.awaiting.take() else { return };
        let agreed = awaiting.agreed.unwrap_or_default();
        self.batcher.answered(&answers);
        let known = self.instances.known.entry(slot).or_default();
        (known.agreed, known.answers) = (agreed, answers);
        let reporters = || known.reports.keys().copied();
        self.instances.absent = self
            .instances
            .committee
            .replicas()
            .filter(|it| !reporters().any(|r| r == *it))
            .collect();
        for report in known.reports.values() {
            let heard = known.heard(report);
            out.push(Effect::Heard { slot, replica: report.reporter, heard });
        }
        let own = known.own.as_deref().unwrap_or_default();
        let others = known.answers.iter().enumerate().map(|(call, answer)| {
            let given =
                own.get(call).and_then(Option::as_ref).map(|own| &own.answer) == Some(answer);
            (!given).then(|| answer.clone())
        });
        let (about, answers) = (Some(slot), others.collect::<Vec<_>>());
        // What proves it to others goes along: who lost power may ask when no instance answers. It
        // is durable with this replica's next vote, on which later slots build.
        let is_ordered = self.instances.ordered.contains_key(&slot);
        let reports = known.reports.values().filter(|_| !is_ordered).cloned().collect();
        // Answers of several instances may not fit into a record. Who gave them has written them.
        let bytes: usize = answers.iter().flatten().map(|answer| answer.body.len()).sum();
        if self.votes && bytes <= answers::slot_bytes_max(ChainRules::NEWEST) {
            let record = Record::Settled { slot, answers, reports };
            out.push(Effect::Note { slot: about, record });
        }
        let kept = |(call, agreed): (usize, &Agreed)| {
            let own = own.get(call).and_then(Option::as_ref);
            match agreed {
                Agreed::Answer(digest) => own.is_some_and(|own| own.digest == *digest),
                Agreed::Disagree => own.is_some(),
                Agreed::Silent => own.is_none(),
            }
        };
        let kept_up = known.agreed.iter().enumerate().map(kept).collect();
        out.push(Effect::Agreed { slot, kept_up });
    }

    /// At the end of every input: whether an outcome is owed, and by whom.
    pub(crate) fn mind_instances(&mut self, at: Moment, out: &mut Effects<P>) {
        if !self.config.instances {
            return;
        }
        self.execute_answered(at, out);
        self.release_held_back(at, out);
        let Some(outcome) = self.instances.proposal() else { return };
        if self.waits_for_more(at.now, &outcome, out) {
            return;
        }
        let all = self.instances.all_reported(&self.unreachable);
        let (leads, view) = (self.leads_order(), self.view);
        let Some(awaiting) = &mut self.instances.awaiting else { return };
        let new = awaiting.owed.is_none();
        let owed = *awaiting.owed.get_or_insert(at.now);
        let slot = awaiting.slot;
        let under_way =
            || self.instances.proposed.values().any(|proposed| *proposed == (view, slot));
        if !leads || awaiting.proposed == Some(view) || under_way() || seeded(Bug::OutcomeWithheld)
        {
            return;
        }
        if all || at.now.since(owed) >= GRACE {
            awaiting.proposed = Some(view);
            if self.config.lanes {
                let batch = Batch { time: at.clock, items: vec![Item::Outcome(outcome)] };
                return self.drive(at, protocol::Input::Propose(batch), out);
            }
            self.batcher.enqueue_outcome(outcome);
            self.propose(at, out);
        } else if new {
            out.push(Effect::Timer { timer: Timer::Reports, after: Some(GRACE) });
        }
    }

    /// Executes what waited for answers, if they came.
    fn execute_answered(&mut self, at: Moment, out: &mut Effects<P>) {
        let before = self.executed();
        if self.instances.is_awaiting()
            && let Some(stable) = self.execute_decided(out)
        {
            self.drive(at, protocol::Input::Stable(stable), out);
        }
        if self.executed() > before {
            self.propose(at, out);
        }
    }
}
