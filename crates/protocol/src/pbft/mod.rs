//! PBFT (Castro and Liskov, OSDI 1999; TOCS 2002) with signed votes.
//!
//! n replicas, at most f = floor((n-1)/3) of them faulty in any way. View v is led by replica
//! v mod n, its *primary*. A slot is filled in three steps: the primary proposes, the backups
//! accept (no two commands can be accepted for one slot in one view), everyone commits (no later
//! view can forget it). When the primary stops working, f + 1 replicas say so, all change to the
//! next view, and what may have been committed is proposed there again.
//!
//! # Messages
//!
//! | message | from -> to | signed | when | size |
//! |---|---|---|---|---|
//! | `PrePrepare{view, slot, digest, command}` | primary -> all | header | at once while the window has room | command |
//! | `Prepare{view, slot, digest}` | backup -> all | yes | its proposal was judged good and persisted | 150 B |
//! | `Commit{view, slot, digest}` | each -> all | yes | PrePrepare + Prepares from a quorum, persisted | 150 B |
//! | `Decided{header, command, commits}` | anyone -> who lags | its votes | pulled | command + quorum |
//! | `ViewChange{view, stable, prepared}` | each -> all | yes | it leaves a view | window x quorum |
//! | `NewView{view, view_changes}` | new primary -> all | yes | ViewChanges from a quorum | quorum x that |
//! | `Status{view, stable, committed, stages, suspects}` | each -> all | no | timer: 200 ms while work is open, else 1 s | 100 B |
//! | `Fetch{slot, digest}`, `Payload` | who lacks a command <-> others | no, by digest | a digest is known, its command is not | command |
//! | `Stable(certificate)` | anyone -> who lags | its cosignatures | a Status from below it | 1 kB |
//!
//! # Quorums
//!
//! All counted by [`Tally`](quorate_types::Tally) from the committee: a **quorum** is
//! floor((n+f)/2)+1, so that two share a correct replica; **one correct** is f + 1.
//!
//! | state of a slot | reached by |
//! |---|---|
//! | prepared in v | the PrePrepare of v and Prepares for its digest: a quorum, the primary among it |
//! | committed | a quorum of Commits of one view for one digest |
//! | view v left | f + 1 replicas suspect its primary (`Status.suspects`) or sent ViewChanges beyond v |
//! | view v opened | a NewView with ViewChanges for v from a quorum |
//!
//! # View change
//!
//! A ViewChange carries the newest stable slot and, for every slot above, the prepared certificate
//! of the highest view. From the quorum of them in a NewView *every* replica computes by itself
//! ([`view_change`]): h, the highest stable slot; and for each slot above h, up to the last one
//! with a certificate, the digest with the certificate of the highest view, else the no-op. The
//! primary proposes exactly these again, pulling payloads that it lacks; a PrePrepare that differs
//! is refused. A slot that was committed anywhere has a certificate at f + 1 correct replicas, one
//! of whom is in every quorum: so it is found.
//!
//! # Invariants
//!
//! 1. One vote a phase for each (view, slot), and none in a view below the newest ViewChange sent.
//! 2. A vote, a ViewChange, a NewView is persisted before it is sent, so 1 holds across restarts.
//!    A batch costs a replica two barriers: payload with Prepare (or PrePrepare), then Commit.
//! 3. A Commit is sent only by who persisted the prepared certificate and the payload.
//! 4. Nothing is voted for at or below the stable slot, at or below the h of the view's NewView, or
//!    in a view whose NewView was not checked.
//! 5. A decision is passed on (`Effect::Commit`) in slot order, after its payload is on this disk.
//!    The decision itself is noted beside the votes without a barrier (`Effect::Note`).
//! 6. Everything kept is bounded ([`Pbft::held`]): slots two windows above what is certified or
//!    committed, one below what is stable; one ViewChange a replica; early votes, answers and
//!    payloads by quotas a peer.
//!
//! # Deviations from the paper
//!
//! - Signatures, not MAC vectors: certificates convince third parties, two votes are evidence.
//! - No checkpoint messages: a certified log head *is* the stable checkpoint (`Input::Stable`).
//! - A replica first says that it suspects (`Status.suspects`) and goes on voting; it leaves the
//!   view when f + 1 suspect. One replica with a bad link thus keeps its vote instead of waiting
//!   outside for a view change that nobody else needs (Hybster's REQ-VIEW-CHANGE). ViewChanges from
//!   f + 1 are followed as in the paper. Who left alone all the same is joined after a while, each
//!   time half as soon.
//! - Who prepares another proposal than this replica's is shown this one: an equivocation reaches
//!   both sides and convicts the primary by its two signatures.
//! - The primary re-proposes with payloads; nobody votes for a digest that he cannot read.
//! - A slot decided by others' Commits before this replica's own is not voted for in that view.
//! - No read-only and no tentative execution; replies are the replica's affair.
//!
//! | file | holds |
//! |---|---|
//! | [`message`] | messages, certificates, records, and what of them is signed |
//! | `slot` | one slot: its proposal, its votes, what outlives views |
//! | `order` | the normal case: propose, prepare, commit |
//! | [`view_change`] | leaving a view and opening the next |
//! | `status` | timers, retransmission, catching up |
//! | `restart` | records in, state out |
//! | `held` | how much is kept, and how much may be |
//! | [`evidence`] | what convicts a replica, and how a third party checks it |
//!
//! What replicas do, message by message, is told in `testdata/*.txt`, to be read beside this.

pub mod evidence;
mod held;
pub mod hybster;
mod order;
mod restart;
mod slot;
mod status;
#[cfg(test)]
pub(crate) mod tests;
pub mod view_change;

pub use evidence::evidence_holds;
pub use held::SLOTS_WINDOWS;

use crate::{
    Effect, Input, Outbox, Protocol, Stable, To,
    adversary::Equivocates,
    dqbft::LaneEngine,
    ordering::{ViewChanges, ViewTimeout, Window},
    wire::{self as message, Body, Command, Message, Record, ReinstateVote},
};
use hybster::{Trusted, vote::UNSIGNED};
use message::{Fetch, Header, NewView, Phase, PrePrepare, ViewChange, Vote};
use quorate_crypto::{Claims, Domain, Verified, VoteSigner};
use quorate_types::{
    Batch, Committee, Digest, Moment, PublicKey, QueueUsage, Reference, ReplicaId, Signature, Slot,
    Time, View,
};
use slot::SlotState;
use status::{Early, Peer, Pull};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Debug,
    sync::Arc,
    time::Duration,
};

/// Statuses in one message, for each replica: a few of each lane, of earlier generations too.
const STATUSES_MAX: usize = 16;

/// What one replica of one instance is told once.
#[derive(Clone, Debug)]
pub struct OrderingConfig {
    /// Which replica this is.
    pub me: ReplicaId,
    /// Who takes part.
    pub committee: Committee,
    /// The chain.
    pub domain: Domain,
    /// Which instance of the protocol on this chain; signed with every vote.
    pub instance: u32,
    /// How many slots above the stable one may be open; the same at all replicas.
    pub window: u64,
    /// How long a known proposal may stay uncommitted before its primary is suspected, at first.
    pub view_timeout: Duration,
    /// Between two Statuses while something is open.
    pub status_busy: Duration,
    /// Between two Statuses while nothing is.
    pub status_idle: Duration,
    /// The key of this replica's trusted counter. With it this is Hybster ([`hybster`]): all
    /// replicas must have one, and the committee's model is the hybrid one.
    pub counter: Option<PublicKey>,
    /// The signature of the counter's identity over that key, where it has one.
    pub endorsement: Option<Signature>,
    /// With a counter: whether backups vote to the primary alone, which shows all others a quorum
    /// of votes ([`hybster::linear`]). The same at all replicas.
    pub linear: bool,
}

impl OrderingConfig {
    /// The usual values: instance 0, a window of 64, 1 s of patience, Statuses every 200 ms or 1 s.
    #[must_use]
    pub fn new(me: ReplicaId, committee: Committee, domain: Domain) -> Self {
        Self {
            me,
            committee,
            domain,
            instance: 0,
            window: 64,
            view_timeout: Duration::from_secs(1),
            status_busy: Duration::from_millis(200),
            status_idle: Duration::from_secs(1),
            counter: None,
            endorsement: None,
            linear: false,
        }
    }

    /// The same with trusted counters, of which this replica's has this key. The domain is given
    /// the keys of all counters by the engine.
    #[must_use]
    pub fn trusting(self, counter: PublicKey) -> Self {
        debug_assert!(self.domain.counters().is_some(), "votes could not be checked");
        Self { counter: Some(counter), ..self }
    }

    /// The same for a lane, which its owner leads first.
    #[must_use]
    pub fn of_lane(&self, instance: u32, owner: ReplicaId) -> Self {
        Self { instance, committee: self.committee.led_first_by(owner), ..self.clone() }
    }

    /// Nothing is repeated to anyone sooner: what was sent may still be on its way.
    fn pause(&self) -> Duration {
        self.status_busy.checked_div(2).unwrap_or_default()
    }

    /// After so long, what a peer lacks of a slot counts as lost. Every replica helps in every
    /// lane, so in a large cluster help that comes too soon would crowd out the work.
    fn loss_after(&self) -> Duration {
        let lanes = if self.instance == 0 { 0 } else { self.committee.n() };
        self.pause().saturating_mul(u32::try_from(lanes / 4).unwrap_or(u32::MAX).clamp(1, 4))
    }
}

/// The timers.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Timer {
    /// Something is open for too long.
    Progress,
    /// Time for a Status.
    Status,
}

type Out<C> = Outbox<Pbft<C>>;

/// One replica's engine.
#[derive(Clone)]
pub struct Pbft<C: Clone> {
    config: OrderingConfig,
    key: VoteSigner,
    noop: Digest,
    now: Time,
    started: bool,

    /// The view that this replica is in, or, when not `active`, on its way to.
    view: View,
    active: bool,
    window: Window,
    /// In boxes, so that a step of the window moves pointers.
    slots: BTreeMap<Slot, Box<SlotState<C>>>,
    /// What the view's NewView says must be proposed again.
    implied: BTreeMap<Slot, Digest>,
    opening: Option<Arc<NewView>>,
    own_report: Option<ViewChange>,
    reports: ViewChanges<ViewChange>,
    early: Early<C>,
    accused: BTreeSet<(ReplicaId, Phase)>,

    /// The highest slot that this replica gave a proposal to, as primary.
    assigned: Slot,
    fill: Slot,
    room: Option<u32>,

    view_timeout: ViewTimeout,
    /// See [`LaneEngine::allow`].
    allowed: Duration,
    waiting_since: Option<Time>,
    progress_is_armed: bool,
    status_armed: Option<Duration>,
    suspects_until: Option<Time>,
    /// Whether this replica had a reason of its own to suspect the primary of this view.
    complained: bool,
    committed_at: Time,
    /// How often it asked for a state transfer in vain.
    stuck: u32,
    round: u32,
    peers: BTreeMap<ReplicaId, Peer>,
    pull: Pull,
    /// Where votes are certified by trusted counters.
    trusted: Option<Box<Trusted>>,
}

impl<C: Command> Pbft<C> {
    /// An engine that waits for [`Input::Start`].
    #[must_use]
    pub fn new(config: OrderingConfig, key: VoteSigner) -> Self {
        Self {
            noop: message::digest_of::<C>(None),
            now: Time(0),
            started: false,
            view: View(0),
            active: true,
            window: Window::new(config.window),
            slots: BTreeMap::new(),
            implied: BTreeMap::new(),
            opening: None,
            own_report: None,
            reports: ViewChanges::new(config.committee),
            early: Early::default(),
            accused: BTreeSet::new(),
            assigned: Slot(0),
            fill: Slot(0),
            room: None,
            view_timeout: ViewTimeout::new(config.view_timeout),
            allowed: Duration::ZERO,
            waiting_since: None,
            progress_is_armed: false,
            status_armed: None,
            suspects_until: None,
            complained: false,
            committed_at: Time(0),
            stuck: 0,
            round: 0,
            peers: BTreeMap::new(),
            pull: Pull::default(),
            trusted: config.counter.map(|key| Box::new(Trusted::new(key, config.committee))),
            key,
            config,
        }
    }

    /// The view that this replica is in, or on its way to.
    #[must_use]
    pub fn view(&self) -> View {
        self.view
    }

    /// Whether it is in that view.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.active
    }

    /// The last slot that it committed.
    #[must_use]
    pub fn committed(&self) -> Slot {
        self.window.committed()
    }

    fn primary(&self, view: View) -> ReplicaId {
        self.config.committee.primary(view)
    }

    fn leads(&self) -> bool {
        self.started
            && self.active
            && self.primary(self.view) == self.config.me
            && self.has_counter()
    }

    fn is_current(&self, view: View) -> bool {
        self.active && view == self.view
    }

    /// Whether the view may be entered later.
    fn is_ahead(&self, view: View) -> bool {
        view > self.view || (view == self.view && !self.active)
    }

    fn slot(&mut self, slot: Slot) -> &mut SlotState<C> {
        let committee = self.config.committee;
        self.slots.entry(slot).or_insert_with(|| Box::new(SlotState::new(committee)))
    }

    fn message(&self, body: Body<C>) -> Message<C> {
        Message { instance: self.config.instance, body }
    }

    fn send(&self, to: To, body: Body<C>, out: &mut Out<C>) {
        out.send(to, self.message(body));
    }

    fn sign(&self, phase: Phase, header: Header) -> Vote {
        let OrderingConfig { me, domain, instance, counter, .. } = &self.config;
        if counter.is_some() {
            // The counter certifies it later.
            return Vote { header, signer: *me, signature: UNSIGNED };
        }
        Vote::sign(header, phase, *me, &self.key, domain, *instance)
    }

    fn on_message(&mut self, via: ReplicaId, message: Message<C>, out: &mut Out<C>) {
        let me = self.config.me;
        let signer = message.signer().unwrap_or(via);
        let known = self.config.committee.contains(signer) && self.config.committee.contains(via);
        if message.instance != self.config.instance || signer == me || via == me || !known {
            return;
        }
        match message.body {
            // Section 4.2, pre-prepare and prepare phases.
            Body::PrePrepare(proposal) => self.on_preprepare(proposal, out),
            Body::Prepare(vote) => self.on_vote(Phase::Prepare, vote, out),
            // Section 4.2, commit phase.
            Body::Commit(vote) => self.on_vote(Phase::Commit, vote, out),
            Body::Decided(decided) => self.on_decided(via, decided, out),
            // Section 4.4.
            Body::HybsterViewChange(leave) => self.on_leave(leave, out),
            Body::HybsterNewView(opening) => self.on_opening(opening, out),
            Body::Ack(ack) => self.on_ack(ack, out),
            Body::Collected(collected) => self.on_collected(via, collected, out),
            Body::Established(established) => self.on_established(established, out),
            Body::ViewChange(_) | Body::NewView(_) if self.trusted.is_some() => {}
            Body::ViewChange(report) => self.on_view_change(report, out),
            Body::NewView(opening) => self.on_new_view(opening, out),
            Body::Status(status) => self.on_status(via, status, out),
            // Who owns the instances takes them apart.
            Body::Statuses(_) | Body::ReinstateVotes(_) => {}
            Body::Fetch(fetch) => self.on_fetch(via, fetch, out),
            Body::Payload(payload) => self.on_payload(payload, out),
            Body::Stable(certificate) => {
                if let Some(stable) = Stable::of(certificate, self.config.instance) {
                    self.raise_stable(stable, out);
                }
            }
        }
    }
}

impl<C: Command> Debug for Pbft<C> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pbft")
            .field("me", &self.config.me)
            .field("view", &self.view)
            .field("active", &self.active)
            .field("stable", &self.window.stable().slot)
            .field("committed", &self.window.committed())
            .finish_non_exhaustive()
    }
}

impl<C: Command> Equivocates for Pbft<C> {
    /// Another proposal in place of this one, or this vote for it.
    fn contradiction(&self, message: &Message<C>) -> Option<Message<C>> {
        let other = |phase, vote: &Vote| {
            let known = vote.header.digest;
            let digest = if known == self.noop { Digest([0xee; 32]) } else { self.noop };
            self.sign(phase, Header { digest, ..vote.header })
        };
        let own = message.signer() == Some(self.config.me);
        let body = match &message.body {
            // A trusted counter does not certify it.
            _ if !own || self.trusted.is_some() => return None,
            Body::PrePrepare(it) if it.command.is_some() => {
                let vote = other(Phase::PrePrepare, &it.vote);
                Body::PrePrepare(PrePrepare { vote, command: None })
            }
            Body::Prepare(vote) => Body::Prepare(other(Phase::Prepare, vote)),
            Body::Commit(vote) => Body::Commit(other(Phase::Commit, vote)),
            _ => return None,
        };
        Some(self.message(body))
    }
}

impl<C: Command> Protocol for Pbft<C> {
    type Command = C;
    type Message = Message<C>;
    type Record = Record<C>;
    type Timer = Timer;

    fn wants(&self, from: ReplicaId, message: &Message<C>) -> bool {
        let committee = self.config.committee;
        let signer = message.signer().unwrap_or(from);
        self.started
            && message.instance == self.config.instance
            && committee.contains(from)
            && committee.contains(signer)
            && signer != self.config.me
            && match &message.body {
                Body::PrePrepare(proposal) => self.wants_vote(Phase::PrePrepare, &proposal.vote),
                Body::Prepare(vote) => self.wants_vote(Phase::Prepare, vote),
                Body::Commit(vote) => self.wants_vote(Phase::Commit, vote),
                Body::Decided(decided) => self.wants_decided(decided),
                Body::HybsterViewChange(leave) => self.wants_leave(leave),
                Body::HybsterNewView(opening) => self.wants_hybster_new_view(opening),
                Body::Ack(ack) => self.wants_ack(ack),
                Body::Collected(collected) => self.wants_collected(collected),
                Body::Established(established) => self.wants_established(established),
                Body::ViewChange(_) | Body::NewView(_) if self.trusted.is_some() => false,
                Body::ViewChange(report) => self.wants_report(report),
                Body::NewView(opening) => self.wants_new_view(opening),
                Body::Payload(payload) => self.lacks(payload.slot, &payload.digest),
                Body::Stable(certificate) => {
                    certificate.position(self.config.instance) > Some(self.window.known().slot)
                }
                Body::Status(_) | Body::Fetch(_) => true,
                Body::Statuses(all) => all.len() <= committee.n().saturating_mul(STATUSES_MAX),
                Body::ReinstateVotes(votes) => votes.len() <= committee.n(),
            }
    }

    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Outbox<Self>) {
        self.now = self.now.max(at.now);
        match input {
            Input::Start { records, stable } if !self.started => self.start(records, stable, out),
            Input::Propose(command) if !self.started => {
                return out.push(Effect::Returned(command));
            }
            _ if !self.started => return,
            Input::Start { .. } => {}
            Input::Message { via, message, .. } => self.on_message(via, message.into_inner(), out),
            Input::Attested { request, .. } if request.instance != self.config.instance => return,
            Input::Attested { request, answer } => self.on_attested(&request, answer, out),
            Input::Timer(Timer::Progress) => self.on_progress_timer(out),
            Input::Timer(Timer::Status) => self.on_status_timer(out),
            Input::Propose(command) => self.on_propose(command, out),
            Input::Verdict { instance, .. } if instance != self.config.instance => return,
            Input::Verdict { slot, view, digest, verdict, .. } => {
                self.on_verdict(Header { view, slot, digest }, verdict, out);
            }
            Input::Stable(stable) => self.raise_stable(stable, out),
            Input::Installed(stable) => self.on_installed(stable, out),
            Input::Suspect | Input::SuspectPrimary => self.suspect(out),
            Input::Change { to } => self.leave(to, out),
            Input::Fill { through } => self.on_fill(through, out),
            Input::Renew { below } => self.renew(below, out),
            Input::FromOrderer(_) => {}
        }
        self.settle(out);
    }
}

impl LaneEngine for Pbft<Batch> {
    const STATUS: Timer = Timer::Status;

    fn is_status(message: &Message<Batch>) -> bool {
        matches!(message.body, Body::Status(_))
    }

    fn bundle(statuses: Vec<Message<Batch>>) -> Message<Batch> {
        let named = statuses.into_iter().filter_map(|message| match message.body {
            Body::Status(status) => Some((message.instance, status)),
            _ => None,
        });
        Message { instance: 0, body: Body::Statuses(Arc::new(named.collect())) }
    }

    fn sign_reinstate_vote(&self, view: View) -> ReinstateVote {
        let OrderingConfig { me, domain, instance, .. } = &self.config;
        ReinstateVote::sign((*instance, view), *me, &self.key, domain)
    }

    fn bundle_reinstate_votes(votes: Vec<ReinstateVote>) -> Message<Batch> {
        Message { instance: 0, body: Body::ReinstateVotes(votes.into()) }
    }

    fn reinstate_votes_in(message: &Message<Batch>) -> &[ReinstateVote] {
        if let Body::ReinstateVotes(votes) = &message.body { votes } else { &[] }
    }

    fn unbundle(message: &Verified<Message<Batch>>) -> Option<Vec<Verified<Message<Batch>>>> {
        let Body::Statuses(all) = &message.get().body else { return None };
        let part = |(instance, status)| {
            message.clone().map(|_| Message { instance, body: Body::Status(status) })
        };
        Some(all.iter().cloned().map(part).collect())
    }

    fn instance_of(message: &Message<Batch>) -> u32 {
        message.instance
    }

    fn for_lane(&self, instance: u32, owner: ReplicaId) -> Self {
        Self::new(self.config.of_lane(instance, owner), self.key.clone())
    }

    fn assigned(&self) -> Slot {
        self.assigned
    }

    fn high(&self) -> Slot {
        self.window.high()
    }

    fn window(&self) -> u64 {
        self.window.size()
    }

    fn fetch_message(&self, slot: Slot, digest: Digest) -> Message<Batch> {
        self.message(Body::Fetch(Fetch { slot, digest }))
    }

    fn proposal_in(&self, message: &Message<Batch>) -> Option<(Reference, View, Arc<Batch>)> {
        let Body::PrePrepare(PrePrepare { vote, command }) = &message.body else { return None };
        let Header { view, slot: number, digest } = vote.header;
        let counts = vote.signer == self.primary(view) && self.knows_counter(vote);
        let reference = Reference { instance: message.instance, number, digest };
        Some((reference, view, command.clone().filter(|_| counts)?))
    }

    fn pull_message(&self) -> Message<Batch> {
        self.message(Body::Status(self.status(true)))
    }

    fn held(&self) -> Vec<QueueUsage> {
        self.held()
    }

    fn extend_timeout(&mut self, transfer_time: Duration) {
        self.allowed = transfer_time;
    }
}
