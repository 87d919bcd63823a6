//! One replica: the stages, the engine, and who hands what to whom.

use crate::{
    config::Config,
    message::{Message, Progress},
    outcomes::Instances,
    pipeline::{
        admit::Admission,
        batch::Batcher,
        certify::{Answer, Certifier, OwnHeadWrong, Stabilised, wrong_result},
        collect::Collectors,
        demand::Offer,
        execute::{Execution, Rules},
        order::Ordered,
        record::{Recorded, Recorder},
    },
    port::{Effect, Input, Record, Recovered, Reply, Ticket, Timer},
    recovery::{
        bootstrap::Bootstrap,
        candidates::Candidate,
        rejoin::{self, Rejoining},
        snapshot::Snapshot,
        sync::Syncer,
    },
};
use quorate_crypto::{Cosigner, Delivery, Verifier, VoteSigner};
use quorate_proof::{Frontier, leaf_hash};
use quorate_protocol::{self as protocol, Accusation, Outbox, Protocol, Stable, window::padding};
use quorate_service::Service;
use quorate_types::{
    Asked, Batch, Digest, Index, Item, Moment, Refusal, ReplicaId, Slot, StableCertificate, Time,
    UnixMillis, View,
    bug::{Bug, seeded},
};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

/// Of so many lanes each waits as long for more requests as one primary.
const LINGERS: u32 = 4;

/// Where no body is longer than a batch may be, a window needs no padding to bound it.
const UNPADDED_BYTES_MAX: usize = 8 << 20;

/// Requests in one forward, at most.
pub(crate) const FORWARD_MAX: usize = 512;

/// Snapshots, and candidates for one, that are kept.
pub(crate) const SNAPSHOTS_MAX: usize = 2;

/// The pipeline around one engine.
pub struct Replica<P: Protocol<Command = Batch>> {
    pub(crate) config: Config,
    pub(crate) signer: VoteSigner,
    pub(crate) verifier: Verifier,
    engine: P,
    /// Whether the engine was started: not while a lost disk forbids to vote.
    pub(crate) votes: bool,
    pub(crate) admission: Admission,
    pub(crate) batcher: Batcher,
    pub(crate) execution: Option<Execution>,
    pub(crate) recorder: Recorder,
    pub(crate) certifier: Certifier,
    pub(crate) collectors: Collectors,
    pub(crate) instances: Instances,
    pub(crate) syncer: Syncer,
    /// How much longer answers may take in this state transfer, which has brought large bodies.
    pub(crate) sync_carriage: Duration,
    pub(crate) rejoining: Option<Rejoining>,
    /// Where the members made their files by themselves.
    pub(crate) bootstrap: Option<Bootstrap>,
    /// Snapshots taken at slots that are not stable yet, newest last.
    pub(crate) candidates: VecDeque<Candidate>,
    /// The newest snapshots, at most two, for peers that transfer one.
    pub(crate) snapshots: VecDeque<Arc<Snapshot>>,
    pub(crate) bytes_since_snapshot: u64,
    pub(crate) view: View,
    /// Who leads the order.
    pub(crate) primary: Option<ReplicaId>,
    /// Who takes this replica's requests.
    pub(crate) proposer: Option<ReplicaId>,
    /// Since when the proposer is who it is.
    pub(crate) entered: Time,
    /// Since when the primary is.
    pub(crate) order_entered: Time,
    pub(crate) patience_armed: bool,
    /// Peers to which the link is down.
    pub(crate) unreachable: BTreeSet<ReplicaId>,
    pub(crate) peers: BTreeMap<ReplicaId, Progress>,
    /// How far the engine knows this replica's state: what it committed, or was told.
    engine_at: Slot,
    /// Decided slots that cannot be executed yet.
    pub(crate) decided: BTreeMap<Slot, Ordered>,
    /// The slot through which no-ops are to be ordered, so that a replica can rejoin.
    pub(crate) fill: Slot,
    /// The first slot that the primary owes for that, and since when it is the first.
    pub(crate) unfilled: Option<(Slot, Time)>,
    /// The slot through which no-ops follow large bodies, and whether the engine is yet to hear it.
    padding: (Slot, bool),
    /// The nonce of each replica's last ordered rejoin: a repeated offer is not ordered again.
    pub(crate) rejoined: BTreeMap<ReplicaId, Digest>,
    /// Replicas that lost their disks and wait to be ordered back in.
    pub(crate) offers: BTreeMap<ReplicaId, Offer>,
    /// How many questions of state transfer each peer was answered since the last tick.
    pub(crate) served: BTreeMap<ReplicaId, u32>,
    /// The question of each replica that this one answered last, and when.
    pub(crate) reported: BTreeMap<ReplicaId, (Digest, Time)>,
    /// Gateways that wait for entries which came by state transfer.
    pub(crate) transferred: Vec<(Ticket, Index)>,
    pub(crate) at_last_tick: (Slot, Slot),
    /// Ticks without any progress of this replica.
    pub(crate) ticks_unmoved: u32,
    /// Those among them in which f + 1 others claimed to be ahead.
    pub(crate) ticks_behind: u32,
    /// The log's right edge before anything was stored ahead of execution.
    pub(crate) before_store: Option<Frontier>,
    pub(crate) ready: bool,
}

pub(crate) type Effects<P> = Vec<Effect<P>>;

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// A replica that was not started yet.
    #[must_use]
    pub fn new(
        config: Config,
        engine: P,
        service: Box<dyn Service>,
        signer: VoteSigner,
        cosigner: Cosigner,
        verifier: Verifier,
    ) -> Self {
        let (me, committee, window) = (config.me, config.committee, config.window);
        let origin = config.domain.origin().to_owned();
        let execution = Execution::genesis(service, Rules::from(&config));
        let mut limits = config.limits.clone();
        limits.undecided_bytes_max /= committee.n().saturating_sub(1).max(1);
        if config.lanes {
            // Together lanes bring no more batches than one primary: each costs everybody's votes.
            let lanes = u32::try_from(committee.n()).unwrap_or(u32::MAX);
            limits.linger = limits.linger.saturating_mul(lanes) / LINGERS;
        }
        Self {
            engine,
            signer,
            verifier,
            votes: false,
            admission: Admission::new(&config),
            batcher: Batcher::new(limits),
            instances: Instances::new(committee, window, config.limits.batch_items_max),
            execution: Some(execution),
            recorder: Recorder::new(Frontier::new()),
            certifier: Certifier::new(me, committee, cosigner, origin, window),
            collectors: Collectors::new(committee),
            syncer: Syncer::new(me, committee, config.limits.snapshot_lag),
            sync_carriage: Duration::ZERO,
            rejoining: None,
            bootstrap: None,
            candidates: VecDeque::new(),
            snapshots: VecDeque::new(),
            bytes_since_snapshot: 0,
            view: View(0),
            primary: None,
            proposer: None,
            entered: Time::default(),
            order_entered: Time::default(),
            patience_armed: false,
            unreachable: BTreeSet::new(),
            peers: BTreeMap::new(),
            engine_at: Slot(0),
            decided: BTreeMap::new(),
            fill: Slot(0),
            unfilled: None,
            padding: (Slot(0), false),
            rejoined: BTreeMap::new(),
            offers: BTreeMap::new(),
            served: BTreeMap::new(),
            reported: BTreeMap::new(),
            transferred: Vec::new(),
            at_last_tick: (Slot(0), Slot(0)),
            ticks_unmoved: 0,
            ticks_behind: 0,
            before_store: None,
            ready: false,
            config,
        }
    }

    /// Whether it may vote: a lost disk keeps it from that until it rejoined.
    #[must_use]
    pub fn may_vote(&self) -> bool {
        self.votes
    }

    /// Whether state transfer runs.
    #[must_use]
    pub fn is_transferring(&self) -> bool {
        self.syncer.is_running()
    }

    /// The engine, for checkers.
    #[must_use]
    pub fn engine(&self) -> &P {
        &self.engine
    }

    /// The newest certificate.
    #[must_use]
    pub fn stable(&self) -> Option<&Arc<StableCertificate>> {
        self.certifier.stable()
    }

    /// The replicated state, for checkers; `None` only after [`Effect::Halt`].
    #[must_use]
    pub fn execution(&self) -> Option<&Execution> {
        self.execution.as_ref()
    }

    /// The state as a snapshot holds it, for checkers; `None` unless the last executed slot is
    /// certified.
    #[must_use]
    pub fn standing(&self) -> Option<Snapshot> {
        let certificate = self.certifier.stable()?.clone();
        let execution = self.execution.as_ref()?;
        let frontier = self.recorder.frontier().clone();
        let here = certificate.record == *execution.record();
        (here && frontier.size() == certificate.head.size).then(|| Snapshot {
            certificate,
            frontier,
            service: execution.state().clone(),
            replay: execution.replay().map().clone(),
            signatures: execution.signatures(),
        })
    }

    /// Whether a message is worth the price of its signatures.
    #[must_use]
    pub fn wants(&self, from: ReplicaId, message: &Message<P::Message>) -> bool {
        match message {
            Message::Engine(message) => self.votes && self.engine.wants(from, message),
            Message::Cosign(cosign) => self.certifier.wants(from, cosign),
            Message::ExecProof(proof) => self.certifier.wants_proof(proof),
            Message::Forward(requests) => self.votes && requests.len() <= FORWARD_MAX,
            Message::RejoinAsk { .. } | Message::RejoinOffer(_) => self.votes,
            Message::RejoinReport { .. } => self.rejoining.is_some(),
            Message::Greeting(_) => self.bootstrap.is_some(),
            Message::Progress(_) | Message::Sync(_) => true,
            Message::Report(_)
            | Message::Told(_)
            | Message::AskAnswer { .. }
            | Message::Answer { .. } => {
                self.config.instances
                    && self.instances.wants_message(message, self.certifier.stable_slot())
            }
        }
    }

    /// Advances by one input. `now` is local and never decreases; `clock` is the wall clock.
    /// Effects are carried out in the order in which they are pushed.
    pub fn handle(
        &mut self,
        now: Time,
        clock: UnixMillis,
        input: Input<P>,
        out: &mut Vec<Effect<P>>,
    ) {
        let at = Moment { now, clock };
        match input {
            Input::Start(recovered) => self.start(at, *recovered, out),
            Input::Deliver(delivery) => self.deliver(at, delivery, out),
            Input::Submit(submissions) => self.submit(at, submissions, out),
            Input::Abandon(ticket) => {
                self.batcher.abandon(ticket);
                self.transferred.retain(|(waits, _)| *waits != ticket);
            }
            Input::Timer(Timer::Engine(it)) => self.drive(at, protocol::Input::Timer(it), out),
            Input::Attested { request, answer } => {
                self.drive(at, protocol::Input::Attested { request, answer }, out);
            }
            Input::Timer(Timer::Batch) => self.batcher.end_pause(),
            Input::Timer(Timer::Patience) => self.on_request_timeout(at, out),
            Input::Answered { slot, answers } => self.answered(slot, answers, out),
            Input::Timer(Timer::Progress) => self.tick(at, out),
            // What it is for is looked at after every input.
            Input::Timer(Timer::Reports) => {}
            Input::Timer(Timer::Sync) => {
                self.syncer.retry();
                self.go_on(at, out);
            }
            Input::Link { peer, up } => self.link(at, peer, up, out),
            Input::FromOrderer(it) => self.drive(at, protocol::Input::FromOrderer(it), out),
        }
        self.execute_waiting(at, out);
        if std::mem::take(&mut self.padding.1)
            && let Some(through) = self.filling()
        {
            self.drive(at, protocol::Input::Fill { through }, out);
        }
        self.propose(at, out);
        self.mind_instances(at, out);
        self.arm_patience(out);
        self.tell_ready(out);
    }

    /// The last slot executed.
    pub(crate) fn executed(&self) -> Slot {
        self.execution.as_ref().map_or(Slot(0), |execution| execution.record().slot)
    }

    fn start(&mut self, at: Moment, recovered: Recovered<P::Record>, out: &mut Effects<P>) {
        let Recovered { records, lost, has_voted, log_size, snapshot, items, certificate, nonce } =
            recovered;
        (self.entered, self.order_entered) = (at.now, at.now);
        if let Err(reason) = self.recover(log_size, snapshot, items, certificate, out) {
            self.halt(reason, out);
            return;
        }
        let after = Some(self.config.limits.progress);
        out.push(Effect::Timer { timer: Timer::Progress, after });
        let stable = self.certifier.stable_slot();
        let (mut votes, mut disks) = (Vec::with_capacity(records.len()), None);
        for record in records {
            match record {
                Record::Engine(record) => votes.push(record),
                Record::Disks(known) => disks = Some(known),
                record => self.instances.recall(record, stable),
            }
        }
        let may_be_first = self.set_out(disks, (lost && !has_voted, log_size), nonce, out);
        if lost {
            self.rejoining = (!may_be_first).then(|| Rejoining::new(nonce));
            self.tick(at, out);
        } else {
            self.begin_to_vote(at, votes, out);
        }
    }

    /// Starts the engine: from here on this replica votes.
    pub(crate) fn begin_to_vote(
        &mut self,
        at: Moment,
        records: Vec<P::Record>,
        out: &mut Effects<P>,
    ) {
        self.votes = true;
        let stable = match self.certifier.stable() {
            Some(certificate) => Stable::certified(certificate.clone()),
            None => Stable::genesis(),
        };
        self.drive(at, protocol::Input::Start { records, stable }, out);
    }

    fn deliver(
        &mut self,
        at: Moment,
        delivery: Delivery<Message<P::Message>>,
        out: &mut Effects<P>,
    ) {
        let Delivery { signer, via, message } = delivery;
        if !self.wants(via, message.get()) {
            return;
        }
        let message = match message.split(Message::into_engine) {
            Ok(message) => {
                return self.drive(at, protocol::Input::Message { signer, via, message }, out);
            }
            Err(message) => message.into_inner(),
        };
        match message {
            Message::Engine(_) => {}
            Message::Forward(requests) => self.forwarded(at, via, requests, out),
            Message::Cosign(cosign) => self.cosigned(at, via, cosign, out),
            Message::ExecProof(proof) => self.collected(at, via, proof, out),
            Message::Progress(progress) => self.progressed(via, progress, out),
            Message::Sync(sync) => self.sync(at, via, sync, out),
            Message::Report(report) => self.take_report(via, report, out),
            Message::Told(reports) => self.take_told(reports, out),
            Message::AskAnswer { slot, digest } => self.serve_answer(via, slot, digest, out),
            Message::Answer { response, .. } => self.take_answer(*response),
            Message::RejoinAsk { nonce } => self.report(at, via, nonce, out),
            Message::RejoinReport { nonce, report } => self.reported(&nonce, *report, out),
            Message::RejoinOffer(rejoin) => self.offered(at, via, rejoin, out),
            Message::Greeting(greeting) => self.greeted(at, via, greeting, out),
        }
    }

    /// Whether this replica proposes what waits here.
    pub(crate) fn leads(&self) -> bool {
        self.votes && self.proposer == Some(self.config.me)
    }

    /// Whether this replica leads the order.
    pub(crate) fn leads_order(&self) -> bool {
        self.votes && self.primary == Some(self.config.me)
    }

    // --- order ---------------------------------------------------------------------------------

    /// Hands an input to the engine, and carries its effects up, until it asks for nothing more.
    pub(crate) fn drive(&mut self, at: Moment, first: protocol::Input<P>, out: &mut Effects<P>) {
        if !self.votes {
            return;
        }
        // Most inputs lead to no other: then nothing is queued.
        let (mut inputs, mut next) = (VecDeque::new(), Some(first));
        let mut outbox = Outbox::new();
        while let Some(input) = next {
            let input = self.noting(input);
            self.engine.handle(at, input, &mut outbox);
            for effect in outbox.drain() {
                self.lift(at, effect, &mut inputs, out);
            }
            next = inputs.pop_front();
        }
    }

    /// Keeps up with what the engine knows of this replica's state. The log may have brought the
    /// state to a slot that the engine did not commit: then a stable slot is news of that, too.
    fn noting(&mut self, input: protocol::Input<P>) -> protocol::Input<P> {
        match input {
            protocol::Input::Start { records, stable } => {
                self.engine_at = stable.slot;
                protocol::Input::Start { records, stable }
            }
            protocol::Input::Stable(stable) if stable.slot > self.engine_at => {
                self.engine_at = stable.slot;
                protocol::Input::Installed(stable)
            }
            protocol::Input::Installed(stable) => {
                self.engine_at = self.engine_at.max(stable.slot);
                protocol::Input::Installed(stable)
            }
            other => other,
        }
    }

    fn lift(
        &mut self,
        at: Moment,
        effect: protocol::Effect<P>,
        inputs: &mut VecDeque<protocol::Input<P>>,
        out: &mut Effects<P>,
    ) {
        use protocol::Effect as Engine;
        match effect {
            Engine::Persist { slot, record } => {
                out.push(Effect::Persist { slot, record: Record::Engine(record) });
            }
            Engine::Note { slot, record } => {
                out.push(Effect::Note { slot, record: Record::Engine(record) });
            }
            Engine::Forget { below } => {
                out.push(Effect::Forget { below });
                self.write_disks_down(out);
            }
            Engine::Send { to, message } => {
                out.push(Effect::Send { to, message: Message::Engine(message) });
            }
            Engine::Attest(request) => out.push(Effect::Attest(request)),
            Engine::Timer { timer, after } => {
                out.push(Effect::Timer { timer: Timer::Engine(timer), after });
            }
            asked @ (Engine::Judge { .. } | Engine::Vet { .. }) => {
                inputs.extend(self.judge(at, asked))
            }
            Engine::Commit { slot, command, state, own, .. } => {
                if own {
                    self.batcher.decided(at.now);
                }
                let decided = Ordered::new(slot, command.clone()).with_state(state);
                let stable = self.commit(decided, out);
                inputs.extend(stable.map(protocol::Input::Stable));
                let to = self.rejoins_ordered(command.as_deref());
                inputs.extend(to.map(|to| protocol::Input::Change { to }));
                inputs.extend(self.filling().map(|through| protocol::Input::Fill { through }));
            }
            Engine::Enter { view, primary, proposer } => {
                self.enter(at, view, (primary, proposer), out);
                inputs.extend(self.filling().map(|through| protocol::Input::Fill { through }));
            }
            Engine::Leave { to, proposer } => {
                (self.view, self.primary) = (to, None);
                if self.proposer != proposer {
                    self.proposer = None;
                    self.batcher.stop_leading();
                }
                out.push(Effect::View { view: to, primary: None });
            }
            Engine::Room(room) => self.batcher.set_room(room),
            Engine::Returned(batch) if self.config.lanes && self.instances.take_back(&batch) => {}
            Engine::Returned(batch) => self.batcher.take_back(batch),
            Engine::Behind { stable } => {
                if let Some(certificate) = stable.certificate {
                    let stable = self.believe(certificate, true, out);
                    inputs.extend(stable.map(protocol::Input::Stable));
                }
            }
            Engine::Accuse(Accusation { replica, .. }) if replica == self.config.me => {
                let reason = "rolled back: others hold votes of this replica that its own vote \
                              log does not; remove its data folder, and it will rejoin";
                self.halt(reason.to_owned(), out);
            }
            Engine::Accuse(accusation) => out.push(Effect::Accuse(accusation)),
            Engine::ToOrderer(asked) => self.tell_orderer(asked, out),
        }
    }

    fn enter(
        &mut self,
        at: Moment,
        view: View,
        (primary, proposer): (ReplicaId, ReplicaId),
        out: &mut Effects<P>,
    ) {
        if (self.view, self.primary) != (view, Some(primary)) {
            self.order_entered = at.now;
        }
        (self.view, self.primary) = (view, Some(primary));
        out.push(Effect::View { view, primary: Some(primary) });
        if self.proposer == Some(proposer) && proposer != primary {
            // Who takes the requests holds them still, whoever orders.
            return;
        }
        self.proposer = Some(proposer);
        self.entered = at.now;
        self.expect_anew(at.now);
        if proposer == self.config.me {
            if !self.config.lanes {
                // The batcher dropped its outcome when another replica took over, perhaps in this
                // same view.
                self.instances.propose_again();
            }
            if !seeded(Bug::RequestsLostOnViewChange) {
                self.batcher.enqueue_all();
            }
            let offers = self.offers.values().map(|offer| offer.rejoin.clone());
            offers.for_each(|rejoin| self.batcher.enqueue_rejoin(rejoin));
        } else {
            self.batcher.stop_leading();
            let own = self.batcher.oldest(self.config.limits.waiting_per_peer_max);
            self.forward_to_primary(own, out);
        }
    }

    /// Takes a decided slot, and executes, records and cosigns it when its turn has come. `Some` if
    /// that completed a certificate.
    fn commit(&mut self, ordered: Ordered, out: &mut Effects<P>) -> Option<Stable> {
        let slot = ordered.slot();
        self.engine_at = self.engine_at.max(slot);
        if slot <= self.executed() {
            // Executed from the log, by state transfer or after a restart. The log does not tell
            // the engine's state, without which there is no certificate.
            let result = self.certifier.complete(&self.verifier, slot, ordered.state());
            return self.stabilised(result, out);
        }
        if self.config.instances
            && let Some(batch) = ordered.batch()
        {
            self.batcher.ordered(batch);
            for item in &batch.items {
                if let Item::Outcome(outcome) = item {
                    self.instances.decided(slot, self.certifier.stable_slot(), outcome);
                }
            }
        }
        self.decided.insert(slot, ordered);
        self.execute_decided(out)
    }

    /// Executes decided slots as far as they follow each other, and not too far beyond what is
    /// certified. While state transfer replaces the state they wait: the engine commits each slot
    /// once.
    pub(crate) fn execute_decided(&mut self, out: &mut Effects<P>) -> Option<Stable> {
        let mut stable = None;
        let next = self.executed().next();
        while self.decided.first_key_value().is_some_and(|(slot, _)| *slot < next) {
            self.decided.pop_first();
        }
        while !self.syncer.replaces_state()
            && self.certifier.has_room()
            && let next = self.executed().next()
            && let Some(batch) = self.decided.get(&next).map(|ordered| ordered.shared().cloned())
            && let Some(answers) = self.agreed_answers(next, batch.as_ref(), out)
            && let Some(mut ordered) = self.decided.remove(&next)
        {
            if seeded(Bug::BatchOrderDiffers) && self.config.me.0 % 2 == 1 {
                ordered.batch_mut().into_iter().for_each(|batch| batch.items.reverse());
            }
            let executed = self.execution.as_mut()?.execute_answered(&ordered, answers);
            let recorded = self.recorder.record(executed);
            stable = self.publish(recorded, out).or(stable);
        }
        // The engine runs one window at most ahead of what it knows to be certified. What lies
        // below that, others hold and state transfer brings. What lies above, perhaps nobody can
        // certify without this replica, and the engine does not commit it again.
        let too_many = self.decided.len() as u64 > self.decided_max();
        while self.decided.len() as u64 > self.decided_max() {
            self.decided.pop_first();
        }
        if too_many {
            self.mark_ordered();
        }
        stable
    }

    /// Executes what waited for a certificate, if it came.
    fn execute_waiting(&mut self, at: Moment, out: &mut Effects<P>) {
        while self.decided.contains_key(&self.executed().next())
            && let Some(stable) = self.execute_decided(out)
        {
            self.drive(at, protocol::Input::Stable(stable), out);
        }
    }

    /// How many decided slots may wait to be executed.
    pub(crate) fn decided_max(&self) -> u64 {
        self.config.window.saturating_mul(2)
    }

    /// Appends a recorded slot, cosigns it, and opens it for the others' cosignatures.
    fn publish(&mut self, recorded: Recorded, out: &mut Effects<P>) -> Option<Stable> {
        let slot = recorded.slot();
        let (from, items) = (recorded.from, recorded.items.clone());
        let tickets = self.release(&recorded);
        self.refuse_expired(&recorded.expired, out);
        self.consider_snapshot(&recorded);
        self.pad(&recorded);
        out.push(Effect::Append { from, items });
        let engine = recorded.engine.clone();
        let cosign = self.certifier.open(recorded, tickets);
        self.send_cosign(cosign, engine.as_deref(), out);
        let mut stable = None;
        for (replica, early) in self.certifier.take_early(slot) {
            let result = self.certifier.add(&self.verifier, replica, early);
            stable = self.stabilised(result, out).or(stable);
        }
        let result = self.certifier.take_proof(&self.verifier);
        self.stabilised(result, out).or(stable)
    }

    /// Has no-ops follow the large bodies that the order's window keeps: requests, unless lanes
    /// hold them, and what instances answered.
    fn pad(&mut self, recorded: &Recorded) {
        let Config { lanes, instances, window, .. } = self.config;
        if self.config.limits.body_max <= UNPADDED_BYTES_MAX {
            return;
        }
        for exchange in recorded.items.iter().filter_map(|item| item.exchange.as_ref()) {
            let request = if lanes { 0 } else { exchange.request.body.len() };
            let answer = if instances { exchange.response.body.len() } else { 0 };
            let (slot, noops) = (recorded.slot(), padding(request + answer));
            if noops > 0 {
                let through = self.padding.0.max(slot).0.saturating_add(noops);
                self.padding = (Slot(through.min(slot.0.saturating_add(window))), true);
            }
        }
    }

    /// The gateways that wait for a slot's requests, which wait no longer to be ordered.
    pub(crate) fn release(&mut self, recorded: &Recorded) -> Vec<(Ticket, Index, bool)> {
        let mut tickets = Vec::new();
        for outcome in &recorded.outcomes {
            let Some(waiting) = self.batcher.remove(&outcome.request) else { continue };
            let Some(ticket) = waiting.ticket else { continue };
            tickets.push((ticket, outcome.index, outcome.fresh));
        }
        tickets
    }

    /// Whose requests came too late to be executed: whether they were before, nobody remembers.
    pub(crate) fn refuse_expired(&mut self, expired: &[Asked], out: &mut Effects<P>) {
        for asked in expired {
            let waiting = self.batcher.expire(asked);
            let Some(ticket) = waiting.and_then(|waiting| waiting.ticket) else { continue };
            let reply = Reply::Refused(Refusal::new(
                504,
                "request-expired",
                "the request waited longer than answers are remembered; nothing is known of it",
            ));
            out.push(Effect::Reply { ticket, reply });
        }
    }

    /// Notes which replicas a batch lets rejoin, and how far the log must go for that. `Some` is
    /// the view in which they begin.
    fn rejoins_ordered(&mut self, batch: Option<&Batch>) -> Option<View> {
        let mut to = None;
        for item in batch.map_or(&[][..], |batch| &batch.items) {
            if let Item::Rejoin(rejoin) = item {
                self.rejoined.insert(rejoin.replica, rejoin.nonce);
                // A primary that orders an older one again has not done what it owes.
                let offer = self.offers.get(&rejoin.replica);
                if offer.is_some_and(|offer| offer.rejoin.nonce == rejoin.nonce) {
                    self.offers.remove(&rejoin.replica);
                }
                self.fill = self.fill.max(rejoin::bound(rejoin, self.config.window));
                to = to.max(Some(rejoin::view(rejoin, self.config.committee)));
            }
        }
        to
    }

    /// The slot that this replica must still fill up to, if it leads. Said again in every view,
    /// since a leader may have been replaced before it got there.
    pub(crate) fn filling(&self) -> Option<Slot> {
        let through = self.fill.max(self.padding.0).min(self.last_for_all());
        (self.leads_order() && through > self.executed()).then_some(through)
    }

    // --- certify -------------------------------------------------------------------------------

    /// Carries out what a certificate brings. `Some` if it is news to the engine.
    pub(crate) fn stabilised(
        &mut self,
        result: Result<Option<Stabilised>, OwnHeadWrong>,
        out: &mut Effects<P>,
    ) -> Option<Stable> {
        if let Some(replica) = self.certifier.take_bad_share() {
            let (charge, evidence) = ("malformed", Vec::new());
            out.push(Effect::Accuse(Accusation { replica, charge, evidence }));
        }
        let Stabilised { certificate, new, answers, wrong } = match result {
            Ok(stabilised) => stabilised?,
            Err(OwnHeadWrong(slot)) => {
                self.halt(format!("slot {slot}: a quorum executed something else"), out);
                return None;
            }
        };
        for (replica, cosign) in wrong {
            let evidence = wrong_result(cosign, &certificate);
            out.push(Effect::Accuse(Accusation { replica, charge: "wrong-result", evidence }));
        }
        if !new {
            return None;
        }
        out.push(Effect::Certify(certificate.clone()));
        self.show_proof(&certificate, out);
        self.instances.forget(certificate.slot());
        for (ticket, answer) in answers {
            let reply = match answer {
                Answer::Certified(certified) => Reply::Certified(certified),
                Answer::Earlier(index) => Reply::Earlier(index),
            };
            out.push(Effect::Reply { ticket, reply });
        }
        self.keep_snapshot(&certificate, out);
        Some(Stable::certified(certificate))
    }

    /// Ends this replica's part in anything: what happened cannot be masked (P8).
    pub(crate) fn halt(&mut self, reason: String, out: &mut Effects<P>) {
        self.votes = false;
        (self.primary, self.proposer) = (None, None);
        out.push(Effect::Halt(reason));
    }

    /// The leaf hashes of items, appended to the log's right edge.
    pub(crate) fn extend_frontier(&mut self, items: &[quorate_types::LogItem]) {
        let mut frontier = self.recorder.frontier().clone();
        items.iter().for_each(|item| frontier.push(leaf_hash(item.entry.as_bytes())));
        self.recorder = Recorder::new(frontier);
    }
}
