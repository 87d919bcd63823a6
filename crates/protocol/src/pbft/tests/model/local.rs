//! One correct replica: its engine, its disk, and its history.

use super::{
    super::*,
    Setting,
    messages::{self, KnownMessage, MessageId, MessageTable},
};
use crate::{Stable, Verdict};
use std::{
    collections::VecDeque,
    fmt::Write as _,
    panic::{AssertUnwindSafe, catch_unwind},
};

/// An event at one replica.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Event {
    /// A client's command reaches the primary.
    Propose,
    /// The replica times out and leaves for the next view.
    Change,
    /// It crashes between two inputs, and starts again from its records.
    Restart {
        /// Whether records after the last barrier survive.
        notes: bool,
    },
    /// A message arrives, and the replica accepts any proposal in it.
    Deliver(MessageId),
    /// Like `Deliver`, but the replica refuses the proposal.
    Refuse(MessageId),
    /// Like `Deliver`, but the replica crashes after writing this many records, and restarts.
    Crash(MessageId, usize),
}

impl Event {
    const BEFORE_MESSAGES: usize = 4;
    const PER_MESSAGE: usize = 4;

    /// The event's index in a table.
    pub(super) fn id(self) -> usize {
        let of = |number: MessageId| Self::BEFORE_MESSAGES + number as usize * Self::PER_MESSAGE;
        match self {
            Self::Propose => 0,
            Self::Change => 1,
            Self::Restart { notes } => 2 + usize::from(notes),
            Self::Deliver(number) => of(number),
            Self::Refuse(number) => of(number) + 1,
            Self::Crash(number, records) => of(number) + 1 + records,
        }
    }

    pub(super) fn describe(self, table: &MessageTable) -> String {
        let name = |number| table.message(number).name.clone();
        match self {
            Self::Propose | Self::Change => format!("{self:?}"),
            Self::Restart { notes: true } => "Restart".to_owned(),
            Self::Restart { notes: false } => "Restart without notes".to_owned(),
            Self::Deliver(number) => name(number),
            Self::Refuse(number) => format!("{}, refused", name(number)),
            Self::Crash(number, records) => {
                format!("{}, crash after {records} records, restart", name(number))
            }
        }
    }
}

/// A violation of the protocol by a correct replica.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Violation {
    Panics,
    ContradictsItself,
    CommitsUnrecorded,
    AccusesCorrectReplica,
    CommitsConflicting,
    LeavesAGap,
    ExceedsViews,
}

/// How often each bounded event has happened.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct EventCounts {
    pub(super) restarts: u8,
    pub(super) refusals: u8,
    proposals: u8,
}

#[derive(Clone, Debug)]
pub(super) struct ReplicaState {
    pub(super) me: ReplicaId,
    engine: Pbft<TestCommand>,
    records: Vec<Record<TestCommand>>,
    /// The number of records before the last barrier.
    durable: usize,
    /// Every message that it has signed and sent.
    pub(super) sent: BTreeSet<MessageId>,
    /// The digests of its own proposals.
    pub(super) proposed: BTreeSet<Digest>,
    /// The committed commands, each with the view that decided it.
    pub(super) committed: BTreeMap<Slot, (View, Digest)>,
    /// It committed a command that a NewView carried into its view.
    pub(super) carried: bool,
    /// It committed a new slot after a restart.
    pub(super) committed_after_restart: bool,
    pub(super) violation: Option<Violation>,
    pub(super) spent: EventCounts,
}

/// One event in progress.
struct Transition<'a> {
    setting: &'a Setting,
    table: &'a mut MessageTable,
    local: ReplicaState,
    inputs: VecDeque<Input<Pbft<TestCommand>>>,
    verdict: Verdict,
    /// How many records it writes before it crashes.
    records_left: usize,
}

impl ReplicaState {
    pub(super) fn new(setting: &Setting, me: ReplicaId, table: &mut MessageTable) -> Self {
        let local = Self {
            me,
            engine: setting.cluster.pbft(me),
            records: Vec::new(),
            durable: 0,
            sent: BTreeSet::new(),
            proposed: BTreeSet::new(),
            committed: BTreeMap::new(),
            carried: false,
            committed_after_restart: false,
            violation: None,
            spent: EventCounts::default(),
        };
        local.transition(setting, table).start()
    }

    fn transition<'a>(&self, setting: &'a Setting, table: &'a mut MessageTable) -> Transition<'a> {
        Transition {
            setting,
            table,
            local: self.clone(),
            inputs: VecDeque::new(),
            verdict: Verdict::Accepted,
            records_left: usize::MAX,
        }
    }

    /// The state after an event; `None` if the event cannot happen.
    pub(super) fn after(
        &self,
        event: Event,
        setting: &Setting,
        table: &mut MessageTable,
    ) -> Option<Self> {
        if self.violation.is_some() {
            return None;
        }
        #[cfg(feature = "seeded-bugs")]
        let _made = quorate_types::bug::seed(setting.bug);
        match event {
            Event::Propose => self.propose(setting, table),
            Event::Change => {
                let to = self.engine.view().next();
                (to.0 < setting.views).then(|| {
                    let mut transition = self.transition(setting, table);
                    transition.inputs.push_back(Input::Change { to });
                    let _ = transition.run();
                    transition.local
                })
            }
            Event::Restart { notes } => {
                // If all records are durable, there is only one way to restart.
                if notes && self.durable == self.records.len() {
                    return None;
                }
                let mut transition = self.transition(setting, table);
                if !notes {
                    transition.local.records.truncate(self.durable);
                }
                Some(transition.restart())
            }
            Event::Deliver(number) => {
                let mut transition = self.receive(number, setting, table)?;
                let _ = transition.run();
                Some(transition.local)
            }
            Event::Refuse(number) => {
                let mut transition = self.receive(number, setting, table)?;
                transition.verdict = Verdict::Refused;
                let judged = transition.run();
                transition.local.spent.refusals += 1;
                judged.ok()?.then_some(transition.local)
            }
            Event::Crash(number, records) => {
                let mut transition = self.receive(number, setting, table)?;
                transition.records_left = records;
                let crash = transition.run();
                crash.is_err().then(|| transition.restart())
            }
        }
    }

    /// A primary with room takes one command for each slot and view.
    fn propose(&self, setting: &Setting, table: &mut MessageTable) -> Option<Self> {
        if self.engine.state().room() == 0 || u64::from(self.spent.proposals) >= setting.slots {
            return None;
        }
        let mut transition = self.transition(setting, table);
        let command = TestCommand(1 + self.engine.view().0 % 2);
        transition.local.spent.proposals += 1;
        transition.inputs.push_back(Input::Propose(command));
        let _ = transition.run();
        Some(transition.local)
    }

    /// The engine handles even an unwanted message, because it may have wanted it during
    /// verification.
    fn receive<'a>(
        &self,
        number: MessageId,
        setting: &'a Setting,
        table: &'a mut MessageTable,
    ) -> Option<Transition<'a>> {
        let KnownMessage { via, signer, message, .. } = table.message(number).clone();
        let heard = via != self.me
            && signer != self.me
            && self.engine.state().is_started()
            && (setting.early || !self.is_early(message.get()));
        heard.then(|| {
            let mut transition = self.transition(setting, table);
            transition.inputs.push_back(Input::Message { signer, via, message });
            transition
        })
    }

    /// Whether the engine would only keep the message until its view opens.
    fn is_early(&self, message: &Message<TestCommand>) -> bool {
        let vote = match &message.body {
            Body::PrePrepare(proposal) => &proposal.vote,
            Body::Prepare(vote) | Body::Commit(vote) => vote,
            _ => return false,
        };
        self.engine.state().is_ahead(vote.header.view)
    }

    /// What other replicas can observe, and the counts of bounded events. A step that changes this
    /// cannot be postponed.
    pub(super) fn observation(&self, table: &MessageTable) -> String {
        let slots = self.engine.state().slots.iter();
        let decided = slots.filter_map(|(slot, state)| Some((*slot, state.decided_digest()?)));
        // Uses names, because the numbers differ between checks.
        let sent: BTreeSet<&str> =
            self.sent.iter().map(|number| table.message(*number).name.as_str()).collect();
        let state_text = (
            self.me,
            self.engine.view(),
            self.engine.state().is_active(),
            decided.collect::<Vec<_>>(),
        );
        let history = (
            &self.committed,
            self.violation,
            self.spent,
            self.carried,
            self.committed_after_restart,
        );
        format!("{sent:?} {state_text:?} {history:?}")
    }

    /// Everything that can affect its later behaviour. This omits clocks, because no timer fires
    /// and no status arrives, and the signers of certificates, which nothing reads.
    pub(super) fn text(&self, setting: &Setting) -> String {
        let engine = &self.engine;
        let config = &self.engine.state().config;
        let mut text = String::new();
        let plain = (
            (
                self.me,
                &self.sent,
                &self.committed,
                self.carried,
                self.committed_after_restart,
                self.violation,
            ),
            (self.spent, engine.state().fingerprint()),
        );
        let _ = write!(text, "{plain:?}");
        if let Some(new_view) = engine.voting().views.new_view() {
            let chosen = choose(&new_view.view_changes, engine.state().noop);
            let _ = write!(text, "new view {} {chosen:?}", new_view.view);
        }
        for view_change in setting
            .cluster
            .committee
            .replicas()
            .filter_map(|it| engine.voting().views.received().of(it))
        {
            // Only a view's primary reads these messages.
            let collects =
                engine.state().primary(view_change.view) == self.me && !engine.state().is_active();
            if view_change.view > engine.view() || (view_change.view == engine.view() && collects) {
                let _ = write!(text, "{}", messages::view_change(view_change));
            }
        }
        for (slot, state) in &engine.state().slots {
            let _ = write!(text, "{slot} {}", self.slot_text(state));
        }
        if self.spent.restarts < setting.restarts {
            let _ = write!(text, "{}", self.durable);
            for record in &self.records {
                text.push_str(&match record {
                    Record::Proposal(it) => messages::name(config, &Body::PrePrepare(it.clone())),
                    Record::Prepared(it) => messages::certified(it),
                    Record::Decided(header, _) => format!("{header:?}"),
                    Record::Payload(it) => messages::name(config, &Body::Payload(it.clone())),
                    Record::ViewChange(it) => messages::view_change(it),
                    Record::NewView(it) => messages::name(config, &Body::NewView(it.clone())),
                    it => format!("{it:?}"),
                });
            }
        }
        text
    }

    fn slot_text(&self, state: &SlotState<TestCommand, PhaseVotes>) -> String {
        let view = self.engine.view();
        let mut plain = state.clone();
        plain.leave_view(self.engine.state().config.committee);
        let prepared = plain.prepared.take().as_ref().map(messages::certified);
        let decided = plain.decided.take().map(|(header, _)| header);
        // Only Prepares that can still form a certificate matter, and Commits that can still
        // decide.
        let waits = decided.is_none_or(|header| header.view < view) && !state.is_prepared_in(view);
        let prepares = waits.then_some(&state.votes.prepares);
        let commits = decided.is_none().then_some(&state.votes.commits);
        let proposal = &state.proposal;
        let primary = self.engine.state().primary(view);
        let proposed =
            state.votes.prepares.vote_of(primary, view, Slot(0)).map(|it| it.header.digest);
        let settled = format!("{prepared:?} {decided:?} {proposal:?} {proposed:?}");
        let collected =
            if waits { state.votes.collected.as_deref().map(messages::certified) } else { None };
        format!("{settled} {collected:?} {prepares:?} {commits:?} {plain:?}")
    }
}

/// The replica stopped before one more record was written.
struct Crashed;

impl Transition<'_> {
    fn start(mut self) -> ReplicaState {
        let records = self.local.records.clone();
        self.inputs.push_back(Input::Start { records, stable: Stable::genesis() });
        let _ = self.run();
        self.local
    }

    fn restart(mut self) -> ReplicaState {
        self.inputs.clear();
        self.records_left = usize::MAX;
        self.verdict = Verdict::Accepted;
        self.local.engine = self.setting.cluster.pbft(self.local.me);
        self.local.durable = self.local.records.len();
        self.local.spent.restarts += 1;
        self.start()
    }

    /// Handles all inputs, including the verdicts that the engine asks for. Returns whether it
    /// asked.
    fn run(&mut self) -> Result<bool, Crashed> {
        let mut asked = false;
        while let Some(input) = self.inputs.pop_front() {
            let mut out = Outbox::new();
            // Time does not pass. Whatever a timer would cause may happen at any moment instead.
            let handled = catch_unwind(AssertUnwindSafe(|| {
                self.local.engine.handle(Time(0).into(), input, &mut out);
            }));
            if handled.is_err() {
                self.local.violation = Some(Violation::Panics);
                return Ok(asked);
            }
            for effect in out.drain() {
                asked |= matches!(effect, Effect::Judge { .. });
                self.carry_out(effect)?;
            }
        }
        if self.local.engine.view().0 >= self.setting.views {
            self.local.violation = Some(Violation::ExceedsViews);
        }
        Ok(asked)
    }

    fn carry_out(&mut self, effect: Effect<Pbft<TestCommand>>) -> Result<(), Crashed> {
        match effect {
            Effect::Persist { record, .. } => {
                self.records_left = self.records_left.checked_sub(1).ok_or(Crashed)?;
                self.local.records.push(record);
                self.local.durable = self.local.records.len();
            }
            Effect::Note { record, .. } => self.local.records.push(record),
            Effect::Send { message, .. } => self.record_sent(message),
            Effect::Judge { slot, view, digest, .. } => {
                let verdict = self.verdict;
                self.inputs.push_back(Input::Verdict { instance: 0, slot, view, digest, verdict });
            }
            Effect::Commit { slot, command, .. } => self.commit(slot, command.as_deref()),
            Effect::Accuse(accusation) => {
                let convicted = accusation.replica == self.setting.byzantine;
                let cluster = &self.setting.cluster;
                let holds =
                    is_valid_evidence(&accusation, &cluster.domain, |claims| cluster.holds(claims));
                // Valid evidence is enough, because no correct replica signs conflicting votes.
                if !(holds || convicted && accusation.evidence.is_empty()) {
                    self.local.violation = Some(Violation::AccusesCorrectReplica);
                }
            }
            Effect::Attest(_)
            | Effect::Vet { .. }
            | Effect::Forget { .. }
            | Effect::Timer { .. }
            | Effect::Enter { .. }
            | Effect::Leave { .. }
            | Effect::Room(_)
            | Effect::Returned(_)
            | Effect::Behind { .. }
            | Effect::ToOrderer(_)
            | Effect::Halt(_)
            | Effect::Representatives(_) => {}
        }
        Ok(())
    }

    /// Makes a message that this replica signed available to all. Relayed messages are already
    /// available, and the Byzantine replica can forge unsigned ones.
    fn record_sent(&mut self, message: Message<TestCommand>) {
        let me = self.local.me;
        if message.signer() != Some(me) {
            return;
        }
        if let Body::PrePrepare(proposal) = &message.body {
            self.local.proposed.insert(proposal.vote.header.digest);
        }
        if let Body::Commit(vote) = &message.body {
            let is_its =
                |it: &_| matches!(it, Record::Proposal(it) if it.vote.header == vote.header);
            if !self.local.records.iter().any(is_its) {
                self.local.violation = Some(Violation::CommitsUnrecorded);
            }
        }
        let id = Subject::vote(&self.setting.cluster, me, &message);
        let number = self.table.number(&self.setting.cluster, me, message.body);
        let others = self.local.sent.iter().filter(|other| **other != number);
        let contradicts = others.into_iter().any(|other| {
            let other = self.table.message(*other).message.get();
            let sent = Subject::vote(&self.setting.cluster, me, other);
            sent.zip(id.as_ref()).is_some_and(|(sent, id)| sent.0 == id.0)
        });
        if contradicts {
            self.local.violation = Some(Violation::ContradictsItself);
        }
        self.local.sent.insert(number);
    }

    fn commit(&mut self, slot: Slot, command: Option<&TestCommand>) {
        let decided = self.local.records.iter().rev().find_map(|record| match record {
            Record::Decided(header, _) if header.slot == slot => Some(*header),
            _ => None,
        });
        let decided = decided.expect("the engine records a decision before it commits the slot");
        let view = decided.view;
        let digest = digest_of(command);
        let local = &mut self.local;
        let last = local.committed.last_key_value().map_or(Slot(0), |(slot, _)| *slot);
        match local.committed.get(&slot) {
            // The replica restarts.
            Some((_, known)) if *known == digest => return,
            Some(_) => local.violation = Some(Violation::CommitsConflicting),
            None if slot != last.next() || decided.digest != digest => {
                local.violation = Some(Violation::LeavesAGap);
            }
            None => {}
        }
        local.committed.insert(slot, (view, digest));
        local.committed_after_restart |= local.spent.restarts > 0;
        let implied = local.engine.state().implied(slot) == Some(digest);
        local.carried |= implied && command.is_some() && view > View(0);
    }
}
