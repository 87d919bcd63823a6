//! A deterministic network of engines: virtual time, a seed, loss, duplication, reordering,
//! crashes that lose what was not synced, and checkers that watch every effect.

use super::{Engine, Random, Subject, suite::Output};
use crate::{Accusation, Effect, Input, Outbox, Protocol, Stable, To, Verdict, orderer::ToOrderer};
use quorate_crypto::{Delivery, counter::CertifyRequest};
use quorate_types::{Digest, ReplicaId, Slot, Time, View};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

type Command<S> = <Engine<S> as Protocol>::Command;
type Message<S> = <Engine<S> as Protocol>::Message;
type Record<S> = <Engine<S> as Protocol>::Record;
type Timer<S> = <Engine<S> as Protocol>::Timer;
type Loss<S> = Box<dyn Fn(ReplicaId, &Message<S>) -> bool>;

/// What the network does to messages.
#[derive(Clone, Copy, Debug)]
pub struct Conditions {
    /// Messages lost, in percent.
    pub loss_percent: u64,
    /// Messages delivered twice, in percent.
    pub duplicates_percent: u64,
    /// The longest delay in milliseconds. The shortest is zero.
    pub delay_ms_max: u64,
    /// The longest fsync, in milliseconds.
    pub sync_ms_max: u64,
}

impl Conditions {
    /// Nothing is lost. Messages take up to 2 ms, so they overtake each other.
    pub const RELIABLE: Self =
        Self { loss_percent: 0, duplicates_percent: 0, delay_ms_max: 2, sync_ms_max: 2 };
    /// A fifth of the messages is lost, a fifth comes twice, and all are late and reordered.
    pub const LOSSY: Self =
        Self { loss_percent: 20, duplicates_percent: 20, delay_ms_max: 60, sync_ms_max: 20 };
}

enum Event<S: Subject> {
    Deliver { from: ReplicaId, to: ReplicaId, message: Message<S> },
    Timer { replica: ReplicaId, incarnation: u32, timer: Timer<S>, armed: u64 },
    Synced { replica: ReplicaId, incarnation: u32, effects: usize },
    Input { replica: ReplicaId, incarnation: u32, input: Input<Engine<S>> },
    Installed { replica: ReplicaId, incarnation: u32, stable: Stable },
    RequestTimeout { replica: ReplicaId, incarnation: u32 },
}

/// A command that nobody committed yet.
struct Waiting<C> {
    command: C,
    proposed: bool,
}

/// One replica: its engine, its disk, and the parts of a real replica that an engine needs.
pub struct Node<S: Subject> {
    /// The engine, unless it is down.
    pub engine: Option<Engine<S>>,
    /// Whether all its messages, in both directions, are lost.
    pub cut_off: bool,
    /// Whether it refuses every proposal.
    pub refuses: bool,
    incarnation: u32,
    effects: VecDeque<Effect<Engine<S>>>,
    syncing: bool,
    disk: Vec<(Option<Slot>, Record<S>)>,
    /// The number of unsynced notes at the end of the disk.
    noted: usize,
    forget: Option<(Slot, usize)>,
    timers: BTreeMap<Timer<S>, u64>,
    room: u32,
    committed: Slot,
    state: Stable,
    served_at: Time,
    /// The view that it entered last, unless it has left it.
    pub entered: Option<View>,
    /// Every accusation that it made.
    pub accusations: Vec<Accusation>,
    /// The number of write barriers for each slot.
    pub barriers: BTreeMap<Slot, u32>,
}

impl<S: Subject> Node<S> {
    fn new() -> Self {
        Self {
            engine: None,
            cut_off: false,
            refuses: false,
            incarnation: 0,
            effects: VecDeque::new(),
            syncing: false,
            disk: Vec::new(),
            noted: 0,
            forget: None,
            timers: BTreeMap::new(),
            room: 0,
            committed: Slot(0),
            state: Stable::genesis(),
            served_at: Time(0),
            entered: None,
            accusations: Vec::new(),
            barriers: BTreeMap::new(),
        }
    }

    /// The last slot it committed, or got by a state transfer.
    #[must_use]
    pub fn committed(&self) -> Slot {
        self.committed
    }

    /// The records that would survive a crash now.
    #[must_use]
    pub fn records(&self) -> Vec<Record<S>> {
        self.disk.iter().map(|(_, record)| record.clone()).collect()
    }

    /// The stable state from which a restart would begin now.
    #[must_use]
    pub fn state(&self) -> &Stable {
        &self.state
    }
}

/// A cluster on virtual time.
pub struct Network<S: Subject> {
    /// The engine under test.
    pub subject: S,
    /// The replicas.
    pub nodes: Vec<Node<S>>,
    /// The current loss and delay of messages.
    pub conditions: Conditions,
    /// Filters, by receiver and message, for messages that are always lost.
    pub losses: Vec<Loss<S>>,
    /// The Byzantine replicas, which the checkers ignore.
    pub byzantine: BTreeSet<ReplicaId>,
    /// What was committed in each slot.
    pub log: BTreeMap<Slot, Option<Arc<Command<S>>>>,
    /// The engine's state after each slot.
    pub states: BTreeMap<Slot, Arc<str>>,
    /// The number of sent messages of each kind.
    pub sent_by_kind: BTreeMap<&'static str, u64>,
    random: Random,
    now: Time,
    events: BTreeMap<(Time, u64), Event<S>>,
    counter: u64,
    pending: VecDeque<Waiting<Command<S>>>,
    votes: BTreeMap<(ReplicaId, Vec<u8>), Digest>,
    certified: Slot,
    /// A hash of every effect so far, for comparing two runs.
    pub trace: u64,
    /// Whether every `Judge` is first answered by verdicts that do not match it.
    pub stale_verdicts: bool,
    recorded: Option<ReplicaId>,
    outputs: Vec<Output<Engine<S>>>,
    received: Vec<Delivery<Message<S>>>,
}

impl<S: Subject> Network<S> {
    /// Starts all replicas of the subject's committee on empty disks.
    #[must_use]
    pub fn new(subject: S, seed: u64, conditions: Conditions) -> Self {
        let n = subject.committee().n();
        let mut network = Self {
            subject,
            nodes: (0..n).map(|_| Node::new()).collect(),
            conditions,
            losses: Vec::new(),
            byzantine: BTreeSet::new(),
            log: BTreeMap::new(),
            states: BTreeMap::new(),
            sent_by_kind: BTreeMap::new(),
            random: Random::new(seed),
            now: Time(0),
            events: BTreeMap::new(),
            counter: 0,
            pending: VecDeque::new(),
            votes: BTreeMap::new(),
            certified: Slot(0),
            trace: 0,
            stale_verdicts: false,
            recorded: None,
            outputs: Vec::new(),
            received: Vec::new(),
        };
        for replica in network.subject.committee().replicas() {
            network.start(replica);
        }
        network
    }

    /// Returns a replica.
    #[must_use]
    pub fn node(&self, replica: u16) -> &Node<S> {
        &self.nodes[usize::from(replica)]
    }

    /// Returns a replica for changes.
    pub fn node_mut(&mut self, replica: u16) -> &mut Node<S> {
        &mut self.nodes[usize::from(replica)]
    }

    /// The virtual time.
    #[must_use]
    pub fn now(&self) -> Time {
        self.now
    }

    /// Asks for these commands to be ordered.
    pub fn submit(&mut self, commands: impl IntoIterator<Item = u64>) {
        for n in commands {
            let command = self.subject.command(n);
            self.pending.push_back(Waiting { command, proposed: false });
        }
        self.offer();
    }

    /// Records what a replica writes, sends and receives from now on.
    pub fn record(&mut self, replica: ReplicaId) {
        self.recorded = Some(replica);
    }

    pub(super) fn outputs(&self) -> &[Output<Engine<S>>] {
        &self.outputs
    }

    pub(super) fn received(&self) -> &[Delivery<Message<S>>] {
        &self.received
    }

    /// Delivers a message that no engine sent.
    pub fn inject(&mut self, from: ReplicaId, to: ReplicaId, message: Message<S>) {
        self.after(Duration::ZERO, Event::Deliver { from, to, message });
    }

    /// Whether everything submitted was committed somewhere.
    #[must_use]
    pub fn is_served(&self) -> bool {
        self.pending.is_empty()
    }

    /// Starts a replica from its disk.
    pub fn start(&mut self, replica: ReplicaId) {
        let engine = self.subject.engine(replica);
        let now = self.now;
        let node = &mut self.nodes[replica.position()];
        if node.engine.is_some() {
            return;
        }
        node.engine = Some(engine);
        node.committed = node.state.slot;
        node.served_at = now;
        let input = Input::Start { records: node.records(), stable: node.state.clone() };
        let incarnation = node.incarnation;
        self.feed(replica, input);
        self.after(Duration::from_millis(100), Event::RequestTimeout { replica, incarnation });
    }

    /// Crashes a replica. It loses its unsynced records, except for a random prefix.
    pub fn crash(&mut self, replica: ReplicaId) {
        let survivors = self.random.below(4);
        let node = &mut self.nodes[replica.position()];
        node.engine = None;
        node.incarnation += 1;
        node.noted = node.noted.saturating_sub(usize::try_from(survivors).unwrap_or(0));
        node.disk.truncate(node.disk.len().saturating_sub(node.noted));
        node.noted = 0;
        node.forget = None;
        let mut kept = 0;
        for effect in std::mem::take(&mut node.effects) {
            if let Effect::Persist { slot, record } | Effect::Note { slot, record } = effect
                && kept < survivors
            {
                node.disk.push((slot, record));
                kept += 1;
            }
        }
        node.syncing = false;
        node.timers.clear();
        node.room = 0;
        node.entered = None;
    }

    /// Hands one input to an engine, now.
    pub fn feed(&mut self, replica: ReplicaId, input: Input<Engine<S>>) {
        let mut out = Outbox::new();
        let now = self.now;
        let node = &mut self.nodes[replica.position()];
        let Some(engine) = &mut node.engine else { return };
        engine.handle(now.into(), input, &mut out);
        for effect in out.drain() {
            self.trace = super::mix(self.trace, &format!("{effect:?}"));
            node.effects.push_back(effect);
        }
        self.carry_out(replica, 0);
    }

    /// Runs all events that are due within this time.
    pub fn run_for(&mut self, time: Duration) {
        let end = self.now.plus(time);
        while let Some(entry) = self.events.first_entry() {
            if entry.key().0 > end {
                break;
            }
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            self.handle_event(event);
        }
        self.now = end;
    }

    /// Runs this many events.
    pub fn step(&mut self, events: usize) {
        for _ in 0..events {
            let Some(((at, _), event)) = self.events.pop_first() else { return };
            self.now = at;
            self.handle_event(event);
        }
    }

    /// Runs until the condition holds. Returns `false` if it does not within this time.
    pub fn run_until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now.plus(limit);
        while !done(self) {
            let Some(entry) = self.events.first_entry() else { return false };
            if entry.key().0 > end {
                return false;
            }
            let ((at, _), event) = entry.remove_entry();
            self.now = at;
            self.handle_event(event);
        }
        true
    }

    /// Whether all replicas that are up and correct are at the end of the log.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        let last = self.log.last_key_value().map_or(Slot(0), |(slot, _)| *slot);
        let replicas = self.subject.committee().replicas();
        replicas.filter(|it| !self.byzantine.contains(it)).all(|replica| {
            let node = &self.nodes[replica.position()];
            node.engine.is_none() || node.cut_off || node.committed == last
        })
    }

    fn handle_event(&mut self, event: Event<S>) {
        match event {
            Event::Deliver { from, to, message } => self.deliver(from, to, message),
            Event::Timer { replica, incarnation, timer, armed } => {
                let node = &mut self.nodes[replica.position()];
                if node.incarnation == incarnation && node.timers.get(&timer) == Some(&armed) {
                    node.timers.remove(&timer);
                    self.feed(replica, Input::Timer(timer));
                }
            }
            Event::Synced { replica, incarnation, effects } => {
                if self.nodes[replica.position()].incarnation == incarnation {
                    self.nodes[replica.position()].syncing = false;
                    self.carry_out(replica, effects);
                }
            }
            Event::Input { replica, incarnation, input } => {
                if self.nodes[replica.position()].incarnation == incarnation {
                    self.feed(replica, input);
                }
            }
            Event::Installed { replica, incarnation, stable } => {
                let node = &mut self.nodes[replica.position()];
                if node.incarnation == incarnation && stable.slot > node.committed {
                    node.committed = stable.slot;
                    node.state = stable.clone();
                    self.feed(replica, Input::Installed(stable));
                }
            }
            Event::RequestTimeout { replica, incarnation } => {
                self.on_request_timeout(replica, incarnation)
            }
        }
    }

    /// Acts like a replica whose primary ignores its requests.
    fn on_request_timeout(&mut self, replica: ReplicaId, incarnation: u32) {
        let waits = !self.pending.is_empty();
        let now = self.now;
        let node = &mut self.nodes[replica.position()];
        if node.incarnation != incarnation {
            return;
        }
        let ignored = waits && now.since(node.served_at) > Duration::from_secs(2);
        if !waits || ignored {
            node.served_at = now;
        }
        if ignored {
            self.pending.iter_mut().for_each(|waiting| waiting.proposed = false);
            self.feed(replica, Input::Suspect);
            self.offer();
        }
        self.after(Duration::from_millis(100), Event::RequestTimeout { replica, incarnation });
    }

    fn deliver(&mut self, from: ReplicaId, to: ReplicaId, message: Message<S>) {
        let node = &self.nodes[to.position()];
        let Some(engine) = &node.engine else { return };
        if node.cut_off || self.nodes[from.position()].cut_off || !engine.wants(from, &message) {
            return;
        }
        if let Some(delivery) = self.subject.verify(from, message) {
            let signer = delivery.signer;
            let via = delivery.via;
            if self.recorded == Some(to) {
                self.received.push(delivery.clone());
            }
            self.feed(to, Input::Message { signer, via, message: delivery.message });
        }
    }

    /// Carries out effects in order. The first `durable` of them are synced. Later ones run until
    /// the next `Persist`.
    fn carry_out(&mut self, replica: ReplicaId, mut durable: usize) {
        loop {
            let node = &mut self.nodes[replica.position()];
            let blocked = matches!(node.effects.front(), Some(Effect::Persist { .. }));
            if durable == 0 && blocked {
                if !node.syncing {
                    node.syncing = true;
                    let incarnation = node.incarnation;
                    let effects = node.effects.len();
                    let after = Duration::from_micros(
                        self.random.below(self.conditions.sync_ms_max * 1000 + 1),
                    );
                    self.after(after, Event::Synced { replica, incarnation, effects });
                }
                return;
            }
            let Some(effect) = node.effects.pop_front() else {
                self.drop_forgotten(replica);
                return;
            };
            durable = durable.saturating_sub(1);
            self.carry_out_one(replica, effect);
        }
    }

    /// No sync is pending, so forgotten records can be deleted.
    fn drop_forgotten(&mut self, replica: ReplicaId) {
        let node = &mut self.nodes[replica.position()];
        if let Some((below, written)) = node.forget.take() {
            let mut at = 0;
            node.noted = 0;
            node.disk.retain(|(slot, _)| {
                at += 1;
                slot.map_or(at > written, |slot| slot >= below)
            });
        }
    }

    fn note_output(&mut self, effect: &Effect<Engine<S>>) {
        match effect {
            Effect::Persist { record, .. } | Effect::Note { record, .. } => {
                self.outputs.push(Output::Persisted(record.clone()));
            }
            Effect::Send { message, .. } => self.outputs.push(Output::Sent(message.clone())),
            _ => {}
        }
    }

    fn carry_out_one(&mut self, replica: ReplicaId, effect: Effect<Engine<S>>) {
        let now = self.now;
        if self.recorded == Some(replica) {
            self.note_output(&effect);
        }
        let node = &mut self.nodes[replica.position()];
        match effect {
            Effect::Persist { slot, record } => {
                if let Some(slot) = slot {
                    *node.barriers.entry(slot).or_default() += 1;
                }
                node.disk.push((slot, record));
                node.noted = 0;
            }
            Effect::Note { slot, record } => {
                node.disk.push((slot, record));
                node.noted += 1;
            }
            Effect::Forget { below } => node.forget = Some((below, node.disk.len())),
            Effect::Send { to, message } => self.transmit(replica, &to, &message),
            Effect::Attest(request) => self.attest(replica, request),
            Effect::Timer { timer, after } => self.arm(replica, timer, after),
            Effect::Judge { instance, slot, view, digest, .. }
            | Effect::Vet { instance, slot, view, digest, .. } => {
                if self.stale_verdicts {
                    stale_verdicts(node, now, instance, slot, view, digest);
                }
                let verdict = if node.refuses { Verdict::Refused } else { Verdict::Accepted };
                let input = Input::Verdict { instance, slot, view, digest, verdict };
                let incarnation = node.incarnation;
                let after = Duration::from_micros(self.random.below(500));
                self.after(after, Event::Input { replica, incarnation, input });
            }
            Effect::Commit { slot, command, state, .. } => {
                self.commit(replica, slot, command, state);
            }
            Effect::Enter { view, .. } => {
                node.entered = Some(view);
                node.served_at = now;
                self.pending.iter_mut().for_each(|waiting| waiting.proposed = false);
            }
            Effect::Leave { proposer, .. } => {
                node.entered = None;
                if proposer.is_none() {
                    node.room = 0;
                }
            }
            Effect::Room(room) => {
                node.room = room;
                self.offer();
            }
            Effect::Returned(command) => {
                let same = self.pending.iter_mut().filter(|waiting| waiting.command == command);
                same.for_each(|waiting| waiting.proposed = false);
            }
            Effect::Behind { stable } => {
                let incarnation = node.incarnation;
                let after = Duration::from_millis(50);
                self.after(after, Event::Installed { replica, incarnation, stable });
            }
            Effect::Accuse(accusation) => node.accusations.push(accusation),
            Effect::ToOrderer(request) => self.order(replica, request),
            Effect::Halt(_) => self.crash(replica),
            Effect::Representatives(_) => {}
        }
    }

    fn order(&mut self, replica: ReplicaId, request: ToOrderer<Command<S>>) {
        let Node { incarnation, cut_off, .. } = self.nodes[replica.position()];
        if !cut_off
            && self.random.below(100) >= self.conditions.loss_percent
            && let Some(answer) = self.subject.order(replica, request)
            && self.random.below(100) >= self.conditions.loss_percent
        {
            let after = Duration::from_millis(1 + self.random.below(self.conditions.delay_ms_max));
            self.after(
                after,
                Event::Input { replica, incarnation, input: Input::FromOrderer(answer) },
            );
        }
    }

    fn attest(&mut self, replica: ReplicaId, request: CertifyRequest) {
        let answer = self.subject.attest(replica, &request);
        let incarnation = self.nodes[replica.position()].incarnation;
        let input = Input::Attested { request, answer };
        self.after(Duration::from_micros(5), Event::Input { replica, incarnation, input });
    }

    fn transmit(&mut self, from: ReplicaId, to: &To, message: &Message<S>) {
        if !self.byzantine.contains(&from) {
            self.assert_consistent(from, message);
        }
        let receivers: Vec<ReplicaId> = match to {
            To::All => self.subject.committee().replicas().collect(),
            To::Group(group) => group.to_vec(),
            To::One(replica) => vec![*replica],
        };
        for receiver in receivers.into_iter().filter(|receiver| *receiver != from) {
            *self.sent_by_kind.entry(self.subject.kind_name(message)).or_default() += 1;
            let is_chosen = self.losses.iter().any(|is_lost| is_lost(receiver, message));
            if is_chosen || self.random.below(100) < self.conditions.loss_percent {
                continue;
            }
            let instances =
                1 + u64::from(self.random.below(100) < self.conditions.duplicates_percent);
            for _ in 0..instances {
                let delay = self.random.below(self.conditions.delay_ms_max * 1000 + 1);
                let message = message.clone();
                let event = Event::Deliver { from, to: receiver, message };
                self.after(Duration::from_micros(delay), event);
            }
        }
    }

    /// Asserts that no correct replica votes twice in one phase, view and slot, even across
    /// restarts.
    fn assert_consistent(&mut self, from: ReplicaId, message: &Message<S>) {
        if let Some((position, digest)) = self.subject.vote(from, message) {
            let known = *self.votes.entry((from, position)).or_insert(digest);
            assert_eq!(known, digest, "{from} contradicts itself by {message:?}");
        }
    }

    fn arm(&mut self, replica: ReplicaId, timer: Timer<S>, after: Option<Duration>) {
        self.counter += 1;
        let armed = self.counter;
        let node = &mut self.nodes[replica.position()];
        let Some(after) = after else {
            node.timers.remove(&timer);
            return;
        };
        node.timers.insert(timer, armed);
        let incarnation = node.incarnation;
        self.after(after, Event::Timer { replica, incarnation, timer, armed });
    }

    fn commit(
        &mut self,
        replica: ReplicaId,
        slot: Slot,
        command: Option<Arc<Command<S>>>,
        state: Arc<str>,
    ) {
        let now = self.now;
        let node = &mut self.nodes[replica.position()];
        if self.byzantine.contains(&replica) {
            node.committed = slot;
            return;
        }
        // A state transfer may overtake a commit that waits for a sync.
        if slot > node.committed {
            assert_eq!(slot, node.committed.next(), "{replica} leaves a gap");
            node.committed = slot;
            node.served_at = now;
        }
        let known = self.log.entry(slot).or_insert_with(|| command.clone());
        assert_eq!(*known, command, "{replica} disagrees at slot {slot}");
        let known = self.states.entry(slot).or_insert_with(|| Arc::clone(&state));
        assert_eq!(*known, state, "{replica} has another state after slot {slot}");
        if let Some(command) = command {
            let subject = &self.subject;
            self.pending.retain(|waiting| !subject.contains_command(&command, &waiting.command));
        }
        self.certify();
    }

    /// Makes a slot stable once a quorum has committed it, and notifies all replicas.
    fn certify(&mut self) {
        let committee = self.subject.committee();
        let is_held = |slot: &Slot| {
            let holders = committee.replicas().filter(|it| self.node(it.0).committed >= *slot);
            quorate_types::Tally::of(committee, holders).is_quorum()
        };
        let held =
            self.nodes.iter().map(|node| node.committed).filter(is_held).max().unwrap_or_default();
        if held.0 < self.certified.0 + self.subject.stable_interval() {
            return;
        }
        self.certified = held;
        for replica in committee.replicas() {
            let state = self.states.get(&held).map_or("", |state| state);
            let certificate = super::certificate_with(held, state);
            let stable = Stable::certified(Arc::new(certificate));
            let node = &mut self.nodes[replica.position()];
            let incarnation = node.incarnation;
            if node.committed >= held {
                node.state = stable.clone();
            }
            if self.random.below(100) >= self.conditions.loss_percent {
                let after = Duration::from_micros(self.random.below(20_000));
                let input = Input::Stable(stable);
                self.after(after, Event::Input { replica, incarnation, input });
            }
        }
    }

    /// Gives waiting commands to every proposer that has room.
    fn offer(&mut self) {
        // Several proposers share the commands.
        let able = self.nodes.iter().filter(|node| node.room > 0 && node.engine.is_some()).count();
        let fresh = self.pending.iter().filter(|waiting| !waiting.proposed).count();
        let share = fresh.div_ceil(able.max(1));
        for replica in self.subject.committee().replicas() {
            let node = &mut self.nodes[replica.position()];
            let room = usize::try_from(node.room).unwrap_or(usize::MAX).min(share);
            if room == 0 || node.engine.is_none() {
                continue;
            }
            let incarnation = node.incarnation;
            let fresh = self.pending.iter_mut().filter(|waiting| !waiting.proposed).take(room);
            let commands = fresh.map(|waiting| {
                waiting.proposed = true;
                waiting.command.clone()
            });
            let commands: Vec<_> = commands.collect();
            node.room -= u32::try_from(commands.len()).unwrap_or(0);
            for command in commands {
                let input = Input::Propose(command);
                self.after(Duration::from_micros(10), Event::Input { replica, incarnation, input });
            }
        }
    }

    fn after(&mut self, after: Duration, event: Event<S>) {
        self.counter += 1;
        self.events.insert((self.now.plus(after), self.counter), event);
    }
}

fn stale_verdicts<S: Subject>(
    node: &mut Node<S>,
    now: Time,
    instance: u32,
    slot: Slot,
    view: View,
    digest: Digest,
) {
    let other = Digest([7; 32]);
    let positions = [(slot.next(), view, digest), (slot, view.next(), digest), (slot, view, other)];
    let verdicts = [Verdict::Accepted, Verdict::Refused, Verdict::Untimely];
    for (verdict, (slot, view, digest)) in verdicts
        .into_iter()
        .flat_map(|verdict| positions.into_iter().map(move |position| (verdict, position)))
    {
        // The next slot may hold the same command, and then that verdict would match.
        let Some(engine) = &mut node.engine else { return };
        let mut out = Outbox::new();
        let input = Input::Verdict { instance, slot, view, digest, verdict };
        engine.handle(now.into(), input, &mut out);
        assert!(out.effects().is_empty(), "a stale verdict has effects: {:?}", out.effects());
    }
}
