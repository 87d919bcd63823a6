//! DQBFT: every replica proposes, and one primary orders short references (arXiv 2109.00097,
//! section 3).
//!
//! The engine consists of many instances of another engine. Each replica owns a *lane*, in which it
//! proposes its own clients' batches, and which it leads while it works. A slot of a lane is called
//! a *position*. Instance 0 is the *order*. Its commands are references to lane positions, so its
//! primary sends 60 bytes per batch. Lanes and the order run at the same time, so an answer takes
//! as many rounds as with one instance. A slot of the log is a slot of the order, filled with the
//! referenced batches.
//!
//! # Rules
//!
//! A proposal is *fresh* unless a view change carried it over.
//!
//! - Only the lane's own decision says what a reference executes. A replica that lacks the decision
//!   waits for it (rule `lane-decides`).
//! - A reference counts only if it names the lane's next position (rule `next-position-only`).
//!   Other references are normal after a view change of the order. A slot refers to each lane at
//!   most once, so a lane needs no more positions than the log has slots, and the order's window
//!   also bounds each lane's.
//! - A backup refuses a fresh slot unless its references continue each lane where the earlier slots
//!   of that view left it. If it lacks one of those slots, it waits (rule `references-continue`).
//! - A backup votes without conditions for the slots that a view change of the order carries over,
//!   because they may have been decided (rule `implied-references`).
//! - A backup votes for a fresh reference only if it has seen that proposal in some view of the
//!   lane, or knows that it was decided (rule `reference-needs-proposal`). If the lane decides
//!   something else, the reference executes nothing, and the owner proposes again.
//! - A lane's proposal counts as seen only if the replica has its whole batch and has accepted it
//!   (rule `accepted-proposals-only`).
//! - The order's primary serves every proposal and decision that it refers to, because a lane's
//!   leader may have sent it to nobody else (rule `primary-serves-references`).
//! - A lane's leader makes the lane decide every position that a decided slot refers to, with a
//!   no-op if necessary. That includes slots that it learns of after its view began (rule
//!   `leader-fills-references`).
//! - A reference that shows a view change in its lane starts a *probation*. During it, backups vote
//!   only for positions that the lane has already decided, so an owner that fails again delays
//!   nobody. They do the same if the primary has not mentioned a lane's new view for half a view
//!   timeout (rule `lane-probation`). [`quorate_types::lanes::Probation`] records it.
//! - The order's primary proposes an outcome of an external service in a slot of its own, without a
//!   lane, and the replica judges it.
//! - The verdict on a lane's batch depends only on the batch, not on clocks or state, so correct
//!   replicas agree on it. A leader that is not the lane's owner proposes only what earlier views
//!   may have decided.
//!
//! # State
//!
//! The lanes' positions after a slot are replicated state ([`Lanes`]). They are certified with the
//! slot, and follow the last entry of every certificate. A lane's window begins at its position in
//! the newest certificate, and its view-change messages carry that certificate.
//!
//! # A lost disk
//!
//! A replica that lost its disk may have voted in any lane. When its rejoin is ordered, all lanes
//! restart under new instance numbers. Every vote signs that number, so no earlier vote counts.
//! Owners propose their unfinished batches again. The retired lanes keep answering lagging replicas
//! until the state after the rejoin is certified. With trusted counters a replica cannot vote
//! twice, so the lanes continue.
//!
//! # Who is suspected
//!
//! | what takes too long | suspect |
//! |---|---|
//! | a lane has an undecided proposal | its leader, by the lane's own timer |
//! | a slot waits for a lane's decision | the lane's leader |
//! | a lane's next position is decided, and no slot refers to it | the order's primary |
//! | a proposed slot stays undecided | the order's primary, by the order's own timer |
//!
//! A request's timeout makes nobody a suspect. A replaced owner gets its lane back after it has
//! been reachable for a while, which doubles each time. Until then its requests go to another
//! replica.
//!
//! | file | holds |
//! |---|---|
//! | `mod` | [`Dqbft`], which routes inputs to the instances |
//! | `lane` | one lane: its decisions, its leader and its records |
//! | `order` | proposing references, judging them, and assembling slots |
//! | `watch` | suspecting a leader that delays others |
//! | `reinstate` | giving a lane back to its owner |
//! | `status` | one `Status` message for all instances |
//!
//! # Deviations from the paper
//!
//! - A slot refers to several lanes, and carries the agreed time.
//! - A backup votes for a reference to a proposal that it has seen, even if the lane has changed
//!   view since. So a failure in a lane never gets the order's primary replaced.
//! - Clients are not assigned to replicas. The replay table removes duplicates.

mod lane;
mod order;
mod reinstate;
mod status;
#[cfg(test)]
mod tests;
mod watch;

pub use lane::LaneStatus;

use crate::{
    Effect, Input, Outbox, Protocol, Stable, Verdict,
    adversary::Equivocates,
    ordering::{self, SlotEngine, ViewTimeout, Voting, padding},
    wire::{self, Body, Tagged},
};
use lane::Lane;
use order::{Decided, PendingVerdict, is_outcome};
use quorate_crypto::Verified;
use quorate_types::{
    Batch, Committee, Lanes, Moment, QueueUsage, ReplicaId, Slot, Time, View,
    bug::{Bug, seeded},
};
use status::Statuses;
use std::{
    collections::{BTreeMap, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};

/// The configuration of a [`Dqbft`] engine.
#[derive(Clone, Debug)]
pub struct DqbftConfig {
    /// This replica.
    pub me: ReplicaId,
    /// The replicas that take part.
    pub committee: Committee,
    /// The most items in a slot. A single batch may exceed it.
    pub items_max: usize,
    /// Roughly the most bytes of requests in a slot. A single batch may exceed it.
    pub bytes_max: usize,
    /// How far a new slot's time may differ from this replica's clock.
    pub clock_skew_max: Duration,
    /// With this many undecided slots, the order's primary gathers references until they fill a
    /// slot or [`Self::linger`] has passed.
    pub pipeline: u64,
    /// The longest time for which the primary gathers references.
    pub linger: Duration,
    /// How long a decided position may wait for a reference. Each failed view doubles it.
    pub view_timeout: Duration,
    /// Whether the service is an external program. Execution then waits for outcomes. The order's
    /// primary proposes them in slots of their own, and keeps the upper half of its window for
    /// them.
    pub external_service: bool,
}

impl DqbftConfig {
    /// The defaults: four batches of 512 requests and 2 MiB per slot, two undecided slots, and a
    /// timeout of 1 s. Every slot costs all replicas' votes and cosignatures, so a larger cluster
    /// gathers for longer.
    #[must_use]
    pub fn new(me: ReplicaId, committee: Committee) -> Self {
        let linger_ms = u64::try_from(committee.n()).unwrap_or(u64::MAX).clamp(10, 50);
        Self {
            me,
            committee,
            items_max: 512 * BATCHES_PER_SLOT,
            bytes_max: (2 << 20) * BATCHES_PER_SLOT,
            clock_skew_max: Duration::from_secs(2),
            pipeline: 2,
            linger: Duration::from_millis(linger_ms),
            view_timeout: Duration::from_secs(1),
            external_service: false,
        }
    }

    /// Sets a slot's limits from those of a batch. A slot normally takes several batches, to save
    /// cosignatures. With an external service it takes one, because a service instance answers at
    /// most one batch at a time.
    #[must_use]
    pub fn with_batches(self, items: usize, bytes: usize, external_service: bool) -> Self {
        let batches = if external_service { 1 } else { BATCHES_PER_SLOT };
        let items_max = items.saturating_mul(batches);
        let bytes_max = bytes.saturating_mul(batches);
        Self { items_max, bytes_max, external_service, ..self }
    }
}

/// How many full batches a slot refers to.
pub const BATCHES_PER_SLOT: usize = 4;

/// The names of the timers.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Timer<T> {
    /// A timer of this instance.
    Of(u32, T),
    /// Time to check for a leader that delays others.
    Watch,
    /// Time for the instances' statuses.
    Status,
    /// The primary has gathered references for long enough.
    Gather,
}

/// The engine of one instance: a lane, or the order. The order's commands have the form of batches
/// with references as their items, so that one kind of message and of record serves all instances.
pub type LaneEngine<V> = SlotEngine<Batch, V>;

type Message = wire::Message<Batch>;
type Record = wire::Record<Batch>;
type LaneInput<V> = Input<LaneEngine<V>>;
type LaneEffect<V> = Effect<LaneEngine<V>>;
/// The inputs that wait for their instances.
type Inputs<V> = VecDeque<(u32, LaneInput<V>)>;
type Out<V> = Outbox<Dqbft<V>>;

/// How many statuses one message may bundle per replica: a few for each lane, including retired
/// lanes.
const STATUSES_PER_REPLICA_MAX: usize = 16;

/// A cluster cannot survive a lost disk until every lane has entered a view, so it does not report
/// readiness before that. This bounds the wait, because a Byzantine replica can hold a lane back.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(15);

/// How many generations of lanes are kept beside the present one.
const RETIRED_MAX: usize = 4;

/// The lanes of an earlier generation. They only answer replicas that lack their decisions.
struct Retired<V: Voting> {
    /// The last slot that refers to any of them.
    last: Slot,
    engines: BTreeMap<u32, LaneEngine<V>>,
}

/// One replica's engine: each lane spreads batches, and the order orders them. All vote by `V`.
pub struct Dqbft<V: Voting> {
    config: DqbftConfig,
    order: LaneEngine<V>,
    /// Indexed by owner. Empty before the start.
    lanes: Vec<Lane<V>>,
    /// Lanes of earlier generations, for lagging replicas.
    retired: VecDeque<Retired<V>>,
    /// Records of lanes whose generation the log has not reached yet.
    saved: BTreeMap<u32, Vec<Record>>,

    /// The lanes' positions after the last committed slot.
    state: Lanes,
    committed: Slot,
    committed_at: Time,
    /// Decided slots that wait for lanes.
    decided: BTreeMap<Slot, Decided>,
    /// The proposals in the order's current view.
    proposed: BTreeMap<Slot, Option<Arc<Batch>>>,
    /// When this replica last proposed references.
    proposed_at: Time,
    /// Whether [`Timer::Gather`] is armed.
    gather_is_armed: bool,
    /// The lane and position that the next slot waits for, and since when.
    blocked: Option<(ReplicaId, Slot, Time)>,
    /// Proposals of the order that wait for a verdict.
    pending_verdicts: BTreeMap<Slot, PendingVerdict>,
    /// The lanes' positions at the order's recent `Forget` effects.
    positions_at_forget: VecDeque<(Slot, Vec<Slot>)>,

    view: View,
    primary: Option<ReplicaId>,
    /// How many more proposals the order and this replica's lane take.
    room: u32,
    own_room: u32,
    view_timeout: ViewTimeout,
    watch_is_armed: bool,
    /// For each replica: when it was last heard, and since when without a long gap.
    last_heard: Vec<(Time, Time)>,
    /// How often this replica has switched proposers while another replica leads its lane.
    turn: usize,
    announced: Option<(View, ReplicaId, ReplicaId)>,
    /// Whether the replica must propose all waiting requests again.
    must_repropose: bool,
    /// For a new cluster: the end of the wait for every lane to enter a view.
    bootstrap_deadline: Option<Time>,
    statuses: Statuses,
    /// Whether the current message caused any effect. Most votes cause none.
    had_effects: bool,
    /// The instances that the last input reached, for [`Self::check_invariants`].
    touched: Vec<u32>,
}

impl<V: Voting> Dqbft<V> {
    /// An engine that waits for [`Input::Start`]. Each lane gets an engine like `order`.
    #[must_use]
    pub fn new(config: DqbftConfig, order: LaneEngine<V>) -> Self {
        let committee = config.committee;
        let view_timeout = ViewTimeout::new(config.view_timeout);
        Self {
            order,
            lanes: Vec::new(),
            retired: VecDeque::new(),
            saved: BTreeMap::new(),
            state: Lanes::new(committee),
            committed: Slot(0),
            committed_at: Time(0),
            decided: BTreeMap::new(),
            proposed: BTreeMap::new(),
            proposed_at: Time(0),
            gather_is_armed: false,
            blocked: None,
            pending_verdicts: BTreeMap::new(),
            positions_at_forget: VecDeque::new(),
            view: View(0),
            primary: None,
            room: 0,
            own_room: 0,
            view_timeout,
            watch_is_armed: false,
            last_heard: vec![(Time(0), Time(0)); committee.n()],
            turn: 0,
            announced: None,
            must_repropose: false,
            bootstrap_deadline: None,
            statuses: Statuses::default(),
            had_effects: false,
            touched: Vec::new(),
            config,
        }
    }

    /// The instance that orders.
    #[must_use]
    pub fn order(&self) -> &LaneEngine<V> {
        &self.order
    }

    /// The last committed slot.
    #[must_use]
    pub fn committed(&self) -> Slot {
        self.committed
    }

    /// The size of each queue with its bound, for the instance in which it is fullest.
    #[must_use]
    pub fn queue_usage(&self) -> Vec<QueueUsage> {
        let mut usage = self.order.queue_usage();
        for lane in &self.lanes {
            let pairs = usage.iter_mut().zip(lane.engine.queue_usage());
            pairs.filter(|(max, it)| it.count > max.count).for_each(|(max, it)| *max = it);
        }
        usage
    }

    /// Checks the engine's invariants. Of the instances it checks only those that the last input
    /// reached, so that the cost grows only with that input's own work.
    ///
    /// # Panics
    /// If an invariant is broken.
    pub fn check_invariants(&self) {
        if self.lanes.is_empty() {
            return;
        }
        assert!(self.lanes.len() == self.config.committee.n(), "a replica has no lane");
        assert!(self.retired.len() <= RETIRED_MAX, "too many generations of lanes");
        let first_decided = self.decided.first_key_value().map(|(slot, _)| *slot);
        assert!(first_decided.is_none_or(|it| it > self.committed), "a committed slot still waits");
        let is_in_view = self.primary.is_some() || self.pending_verdicts.is_empty();
        assert!(is_in_view, "a proposal of a view that was left waits for a verdict");
        for &instance in &self.touched {
            if let Some(engine) = self.engine(instance) {
                engine.check_invariants();
            }
            if let Some((lane, position)) = self.lane(instance).zip(self.state.position(instance)) {
                let is_ahead = lane.decided.first_key_value().is_none_or(|it| *it.0 > position);
                assert!(is_ahead, "a committed lane position still waits");
            }
        }
    }

    /// The current lane with this instance number.
    fn lane(&self, instance: u32) -> Option<&Lane<V>> {
        self.lanes.get(self.state.owner(instance)?.position())
    }

    fn lane_mut(&mut self, instance: u32) -> Option<&mut Lane<V>> {
        self.lanes.get_mut(self.state.owner(instance)?.position())
    }

    /// The engine of the order, or of a current or retired lane.
    fn engine(&self, instance: u32) -> Option<&LaneEngine<V>> {
        let current = self.lane(instance).map(|lane| &lane.engine);
        let retired = || self.retired.iter().find_map(|it| it.engines.get(&instance));
        if instance == 0 { Some(&self.order) } else { current.or_else(retired) }
    }

    fn engine_mut(&mut self, instance: u32) -> Option<&mut LaneEngine<V>> {
        match self.state.owner(instance) {
            _ if instance == 0 => Some(&mut self.order),
            Some(owner) => Some(&mut self.lanes.get_mut(owner.position())?.engine),
            None => self.retired.iter_mut().find_map(|it| it.engines.get_mut(&instance)),
        }
    }

    /// This replica's lane, if it leads that lane.
    fn own_lane(&self) -> Option<u32> {
        let me = self.config.me;
        let leads = self.lanes.get(me.position())?.primary == Some(me);
        leads.then(|| self.state.instance(me))
    }

    /// Passes an input to an instance and handles its effects, until they cause no further input.
    fn dispatch(&mut self, at: Moment, instance: u32, input: LaneInput<V>, out: &mut Out<V>) {
        let mut inputs = VecDeque::new();
        let mut next = Some((instance, input));
        let mut outbox = Outbox::new();
        while let Some((instance, input)) = next {
            if self.touched.last() != Some(&instance) {
                self.touched.push(instance);
            }
            if let Some(engine) = self.engine_mut(instance) {
                engine.handle(at, input, &mut outbox);
            }
            for effect in outbox.drain() {
                let Some(effect) = self.intercept_status(at.now, instance, effect, out) else {
                    continue;
                };
                self.had_effects = true;
                match effect {
                    effect if instance == 0 => self.on_order_effect(at, effect, &mut inputs, out),
                    effect if self.state.owner(instance).is_some() => {
                        self.on_lane_effect(at.now, instance, effect, &mut inputs, out);
                    }
                    Effect::Send { to, message } => out.push(Effect::Send { to, message }),
                    Effect::Attest(request) => out.push(Effect::Attest(request)),
                    _ => {}
                }
            }
            next = inputs.pop_front();
        }
    }

    /// Proposes in this replica's lane, with the no-ops that follow a large request.
    fn propose(&mut self, at: Moment, instance: u32, batch: Batch, out: &mut Out<V>) {
        let noops: u64 = batch.items.iter().map(|item| padding(item.bytes())).sum();
        self.dispatch(at, instance, Input::Propose(batch), out);
        if let Some(lane) = self.engine(instance)
            && noops > 0
        {
            let through = Slot(lane.state().assigned().0.saturating_add(noops));
            self.dispatch(at, instance, Input::Fill { through }, out);
        }
    }

    /// Passes a message to its instances. Returns whether other instances may now make progress.
    fn on_message(
        &mut self,
        at: Moment,
        signer: ReplicaId,
        via: ReplicaId,
        message: Verified<Message>,
        out: &mut Out<V>,
    ) -> bool {
        self.note_heard(at.now, via);
        self.had_effects = false;
        let high = self.order.window().high();
        if let Body::ReinstateVotes(votes) = &message.get().body {
            votes.iter().for_each(|vote| self.on_reinstate_vote(at, *vote, out));
        }
        let awaited = self.awaited_in(message.get());
        let mut dispatch = |message: Verified<Message>| {
            self.dispatch(at, message.get().instance, Input::Message { signer, via, message }, out);
        };
        if let Body::Statuses(all) = &message.get().body {
            for (instance, status) in all.iter().cloned() {
                dispatch(message.clone().map(|_| Message { instance, body: Body::Status(status) }));
            }
        } else {
            dispatch(message);
        }
        if let Some((instance, header, batch)) = awaited
            && !seeded(Bug::ReferenceNeedsLaneVote)
        {
            self.take_awaited(at.now, instance, header, batch, out);
        }
        self.had_effects || high != self.order.window().high()
    }

    fn set_round_trip(&mut self, at: Moment, round_trip: Duration) {
        self.view_timeout.set_round_trip(round_trip);
        let lanes = self.lanes.iter_mut().map(|lane| &mut lane.engine);
        for engine in lanes.chain([&mut self.order]) {
            engine.handle(at, Input::RoundTrip(round_trip), &mut Outbox::new());
        }
    }

    /// Starts all instances from their records, at the replica's own state.
    fn start(
        &mut self,
        at: Moment,
        records: Vec<Tagged<Record>>,
        stable: Stable,
        out: &mut Out<V>,
    ) {
        for Tagged { instance, record } in records {
            self.saved.entry(instance).or_default().push(record);
        }
        let is_new =
            stable.certificate.as_ref().map_or(stable.slot == Slot(0), |it| it.lanes().is_none());
        self.bootstrap_deadline = is_new.then(|| at.now.plus(BOOTSTRAP_TIMEOUT));
        self.last_heard.fill((at.now, at.now));
        self.adopt_state(&stable);
        let records = self.saved.remove(&0).unwrap_or_default();
        self.dispatch(at, 0, Input::Start { records, stable: stable.clone() }, out);
        self.start_lanes(at, &stable, out);
    }

    /// Takes over the state after a slot.
    fn adopt_state(&mut self, stable: &Stable) {
        let lanes = stable.certificate.as_ref().and_then(|certificate| certificate.lanes());
        self.state = lanes.unwrap_or_else(|| Lanes::new(self.config.committee));
        self.committed = stable.slot;
        self.decided = self.decided.split_off(&stable.slot.next());
    }

    /// Starts the lanes of the generation that the state names.
    fn start_lanes(&mut self, at: Moment, stable: &Stable, out: &mut Out<V>) {
        let owners = self.config.committee.replicas();
        let lane = |owner| Lane::new(self.order.new_lane(self.state.instance(owner), owner), owner);
        self.lanes = owners.map(lane).collect();
        let of_lane = lane_positions(stable);
        for owner in self.config.committee.replicas() {
            let instance = self.state.instance(owner);
            let records = self.saved.remove(&instance).unwrap_or_default();
            let had_records = !records.is_empty();
            self.dispatch(at, instance, Input::Start { records, stable: of_lane(instance) }, out);
            if had_records && let Some(lane) = self.lane_mut(instance) {
                lane.started();
            }
        }
        // Records of earlier generations are no longer needed.
        let first = self.state.instance(ReplicaId(0));
        self.saved = self.saved.split_off(&first);
        self.must_repropose = true;
    }

    /// A slot is certified, or the replica's state was replaced by that of a certified one.
    fn on_stable(&mut self, at: Moment, stable: &Stable, installed: bool, out: &mut Out<V>) {
        let input = |stable| match installed {
            true => Input::Installed(stable),
            false => Input::Stable(stable),
        };
        self.dispatch(at, 0, input(stable.clone()), out);
        // A lagging replica now needs the certified state, not the decisions that led to it.
        self.retired.retain(|it| it.last > stable.slot);
        if installed && stable.slot > self.committed {
            let generation = self.state.generation;
            self.adopt_state(stable);
            if generation != self.state.generation {
                return self.start_lanes(at, stable, out);
            }
        }
        let of_lane = lane_positions(stable);
        for owner in self.config.committee.replicas() {
            let instance = self.state.instance(owner);
            let stable = of_lane(instance);
            if let Some(lane) = self.lanes.get_mut(owner.position())
                && installed
            {
                lane.drop_through(stable.slot);
            }
            if stable.certificate.is_some() {
                self.dispatch(at, instance, input(stable), out);
            }
        }
    }

    /// Tells the replica who takes its requests, and who leads the order.
    fn announce(&mut self, out: &mut Out<V>) {
        let primary = if self.bootstrap_deadline.is_none() { self.primary } else { None };
        let now = primary.and_then(|primary| Some((self.view, primary, self.proposer()?)));
        let must_repropose = now.is_some() && std::mem::take(&mut self.must_repropose);
        if now == self.announced && !must_repropose {
            return;
        }
        if must_repropose || now.is_none() {
            let proposer = if must_repropose { None } else { self.proposer() };
            out.push(Effect::Leave { to: self.view, proposer });
        }
        if let Some((view, primary, proposer)) = now {
            out.push(Effect::Enter { view, primary, proposer });
            if proposer == self.config.me {
                out.push(Effect::Room(self.own_room));
            }
        }
        self.announced = now;
    }

    /// This replica if it leads its lane, and otherwise another replica that leads its own.
    fn proposer(&self) -> Option<ReplicaId> {
        let leads = |owner: &ReplicaId| {
            self.lanes.get(owner.position()).is_some_and(|lane| lane.primary == Some(*owner))
        };
        let me = self.config.me;
        if leads(&me) {
            return Some(me);
        }
        let able: Vec<ReplicaId> = self.config.committee.replicas().filter(leads).collect();
        let turn = me.position().saturating_add(self.turn).checked_rem(able.len())?;
        able.get(turn).copied()
    }

    fn settle(&mut self, at: Moment, out: &mut Out<V>) {
        while self.commit_next(at, out)
            || self.give_next_verdict(at, out)
            || self.propose_references(at, out)
        {}
        self.fill_referenced(at, out);
        self.arm_watch_timer(out);
        self.bootstrap_deadline
            .take_if(|until| at.now >= *until || self.lanes.iter().all(Lane::has_entered_view));
        self.announce(out);
        self.send_statuses(out);
    }
}

impl<V: Voting> fmt::Debug for Dqbft<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lanes = self.lanes.iter().map(|lane| &lane.engine);
        f.debug_struct("Dqbft")
            .field("state", &self.state.to_string())
            .field("committed", &self.committed)
            .field("announced", &self.announced)
            .field("order", &self.order)
            .field("lanes", &lanes.collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

/// Converts an instance's effect to an effect of the whole engine.
fn tag_effect<V: Voting>(instance: u32, effect: LaneEffect<V>) -> Effect<Dqbft<V>> {
    effect.map(|record| Tagged { instance, record }, |timer| Timer::Of(instance, timer))
}

/// Maps a lane to the position that a certified slot proves, or to genesis if it proves none.
fn lane_positions(stable: &Stable) -> impl Fn(u32) -> Stable {
    let lanes = stable.certificate.as_ref().and_then(|certificate| certificate.lanes());
    move |instance| match lanes.as_ref().and_then(|lanes| lanes.position(instance)) {
        None | Some(Slot(0)) => Stable::genesis(),
        Some(slot) => Stable { slot, certificate: stable.certificate.clone() },
    }
}

impl<V: Voting> Protocol for Dqbft<V> {
    type Command = Batch;
    type Message = Message;
    type Record = Tagged<Record>;
    type Timer = Timer<ordering::Timer>;

    fn wants(&self, from: ReplicaId, message: &Message) -> bool {
        let Some(engine) = self.engine(message.instance) else { return false };
        let n = self.config.committee.n();
        let is_useful = match &message.body {
            Body::Statuses(all) => all.len() <= n.saturating_mul(STATUSES_PER_REPLICA_MAX),
            Body::ReinstateVotes(votes) => {
                let is_new = || votes.is_empty() || votes.iter().any(|vote| self.is_new(vote));
                votes.len() <= n && (message.instance != 0 || is_new())
            }
            _ => return engine.wants(from, message) || self.awaited_in(message).is_some(),
        };
        is_useful && engine.listens_to(from, message)
    }

    fn highest_proposed(&self) -> Slot {
        self.order.highest_proposed()
    }

    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Outbox<Self>) {
        self.touched.clear();
        match input {
            Input::Start { records, stable } if self.lanes.is_empty() => {
                self.start(at, records, stable, out);
            }
            Input::Propose(batch) if self.lanes.is_empty() => {
                return out.push(Effect::Returned(batch));
            }
            Input::RoundTrip(round_trip) => return self.set_round_trip(at, round_trip),
            _ if self.lanes.is_empty() => return,
            Input::Start { .. }
            | Input::Renew { .. }
            | Input::FromOrderer(_)
            | Input::Missed(_) => {}
            Input::Message { signer, via, message } => {
                if !self.on_message(at, signer, via, message, out) {
                    return self.send_statuses(out);
                }
            }
            Input::Timer(Timer::Of(instance, timer)) => {
                let transfer_time = self.transfer_time(at.now);
                self.order.set_timeout_extension(transfer_time);
                if let Some(engine) = self.engine_mut(instance) {
                    engine.set_timeout_extension(transfer_time);
                }
                self.dispatch(at, instance, Input::Timer(timer), out);
            }
            Input::Timer(Timer::Status) => self.on_status_timer(at, out),
            Input::Timer(Timer::Gather) => self.gather_is_armed = false,
            Input::Timer(Timer::Watch) => self.on_watch_timer(at, out),
            Input::Propose(batch) if is_outcome(&batch) => {
                match self.primary == Some(self.config.me) && self.room > 0 {
                    true => self.dispatch(at, 0, Input::Propose(batch), out),
                    false => out.push(Effect::Returned(batch)),
                }
            }
            Input::Propose(batch) => match self.own_lane() {
                Some(instance) => self.propose(at, instance, batch, out),
                None => out.push(Effect::Returned(batch)),
            },
            Input::Verdict { instance, slot, view, digest, verdict } => {
                if let Some(lane) = self.lane_mut(instance)
                    && verdict == Verdict::Accepted
                {
                    lane.approve(slot, view, digest);
                }
                let input = Input::Verdict { instance, slot, view, digest, verdict };
                self.dispatch(at, instance, input, out);
            }
            Input::Attested { request, answer } => {
                let instance = request.instance;
                self.dispatch(at, instance, Input::Attested { request, answer }, out);
            }
            Input::Stable(stable) => self.on_stable(at, &stable, false, out),
            Input::Installed(stable) => self.on_stable(at, &stable, true, out),
            // The replica that takes this one's requests has not proposed them, so try the next.
            Input::Suspect => self.turn = self.turn.wrapping_add(1),
            Input::SuspectPrimary => self.dispatch(at, 0, Input::SuspectPrimary, out),
            Input::Reconnected(peer) => {
                for instance in self.own_lane().into_iter().chain([0]) {
                    self.dispatch(at, instance, Input::Reconnected(peer), out);
                }
            }
            Input::Change { to } => self.dispatch(at, 0, Input::Change { to }, out),
            Input::Fill { through } => self.dispatch(at, 0, Input::Fill { through }, out),
        }
        self.settle(at, out);
        #[cfg(test)]
        self.check_invariants();
    }
}

impl<V: Voting> Equivocates for Dqbft<V>
where
    LaneEngine<V>: Equivocates<Message = Message>,
{
    fn contradiction(&self, message: &Message) -> Option<Message> {
        self.engine(message.instance)?.contradiction(message)
    }
}
