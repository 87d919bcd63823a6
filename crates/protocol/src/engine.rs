//! Composes the engines into one type, so that the replica has the same messages, records and
//! timers with each.

use crate::{
    Input, Outbox, Protocol,
    adversary::Equivocates,
    cometbft::{self, CometBft, CometBftConfig},
    dqbft::{Dqbft, DqbftConfig, LaneStatus, Timer},
    hybster::{CounterVoting, Hybster, TrustedCounter},
    ordering::{self, OrderingConfig, VoteRoute},
    pbft::{Pbft, PbftVoting},
    ring::Ring,
    steward::Steward,
    wire::{self, Tagged},
};
use quorate_crypto::VoteSigner;
use quorate_types::{Batch, FaultModel, Moment, QueueUsage, ReplicaId, Slot, View, bug};
use std::convert::identity;

/// PBFT in lanes: every replica proposes.
pub type DqPbft = Dqbft<PbftVoting>;
/// Hybster in lanes.
pub type DqHybster = Dqbft<CounterVoting>;

/// The engine of one replica.
#[derive(Debug)]
pub enum Engine {
    /// `pbft` and `linear-pbft`: one replica proposes.
    Pbft(Box<Pbft<Batch>>),
    /// `dqpbft` and `linear-dqpbft`: every replica proposes.
    DqPbft(Box<DqPbft>),
    /// `hybster` and `linear-hybster`: one replica proposes, and trusted counters certify votes.
    Hybster(Box<Hybster<Batch>>),
    /// `dqhybster` and `destiny`: every replica proposes, and trusted counters certify votes.
    DqHybster(Box<DqHybster>),
    /// `cometbft`: a program beside each replica orders.
    CometBft(Box<CometBft>),
    /// `steward`: replicas form sites, and only certificates travel between sites.
    Steward(Box<Steward<Batch>>),
    /// `ring`: a majority certifies each block, and an ordering group orders it.
    Ring(Box<Ring<Batch>>),
}

/// One expression for all engines, or one for each of their three shapes.
macro_rules! each {
    ($self:ident, $it:ident => $all:expr) => {
        each!($self, $it => one: $all, lanes: $all, program: $all)
    };
    ($self:ident, $it:ident => one: $one:expr, lanes: $lanes:expr, program: $program:expr) => {
        match $self {
            Engine::Pbft($it) => $one,
            Engine::Hybster($it) => $one,
            Engine::Steward($it) => $one,
            Engine::Ring($it) => $one,
            Engine::DqPbft($it) => $lanes,
            Engine::DqHybster($it) => $lanes,
            Engine::CometBft($it) => $program,
        }
    };
}

/// The engine that a cluster was created with. All its replicas must use the same one.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum EngineKind {
    /// See [`Engine::Pbft`].
    #[default]
    Pbft,
    /// See [`Engine::DqPbft`].
    DqPbft,
    /// See [`Engine::Hybster`].
    Hybster,
    /// See [`Engine::DqHybster`].
    DqHybster,
    /// `hybster` with a collector of votes.
    LinearHybster,
    /// `dqhybster` with a collector of votes.
    Destiny,
    /// See [`Engine::CometBft`].
    CometBft,
    /// See [`Engine::Steward`].
    Steward,
    /// See [`Engine::Ring`].
    Ring,
    /// `pbft` with a collector of votes.
    LinearPbft,
    /// `dqpbft` with a collector of votes.
    LinearDqPbft,
}

impl EngineKind {
    /// All engines.
    pub const ALL: [Self; 11] = [
        Self::Pbft,
        Self::DqPbft,
        Self::Hybster,
        Self::DqHybster,
        Self::LinearHybster,
        Self::Destiny,
        Self::CometBft,
        Self::Steward,
        Self::Ring,
        Self::LinearPbft,
        Self::LinearDqPbft,
    ];

    /// The engines that need no external program. The simulator runs these.
    pub const SIMULATED: [Self; 10] = [
        Self::Pbft,
        Self::DqPbft,
        Self::Hybster,
        Self::DqHybster,
        Self::LinearHybster,
        Self::Destiny,
        Self::Steward,
        Self::Ring,
        Self::LinearPbft,
        Self::LinearDqPbft,
    ];

    /// The engine's name in a configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Pbft => "pbft",
            Self::DqPbft => "dqpbft",
            Self::Hybster => "hybster",
            Self::DqHybster => "dqhybster",
            Self::LinearHybster => "linear-hybster",
            Self::Destiny => "destiny",
            Self::CometBft => "cometbft",
            Self::Steward => "steward",
            Self::Ring => "ring",
            Self::LinearPbft => "linear-pbft",
            Self::LinearDqPbft => "linear-dqpbft",
        }
    }

    /// Whether every replica proposes, in a lane of its own.
    #[must_use]
    pub fn has_lanes(self) -> bool {
        matches!(self, Self::DqPbft | Self::LinearDqPbft | Self::DqHybster | Self::Destiny)
    }

    /// Whether every replica has a trusted counter.
    #[must_use]
    pub fn has_counters(self) -> bool {
        matches!(self, Self::Hybster | Self::DqHybster | Self::LinearHybster | Self::Destiny)
    }

    /// Whether the replicas form sites.
    #[must_use]
    pub fn has_sites(self) -> bool {
        self == Self::Steward
    }

    /// Whether votes go to a collector, which forwards a quorum of them to all replicas.
    #[must_use]
    pub fn is_linear(self) -> bool {
        match self {
            Self::LinearPbft | Self::LinearDqPbft | Self::LinearHybster | Self::Destiny => true,
            Self::Pbft
            | Self::DqPbft
            | Self::Hybster
            | Self::DqHybster
            | Self::CometBft
            | Self::Steward
            | Self::Ring => false,
        }
    }

    /// Whether another group orders the requests.
    #[must_use]
    pub fn has_ordering_group(self) -> bool {
        self == Self::Ring
    }

    /// Whether its timeouts follow the distance that the replicas measure.
    #[must_use]
    pub fn follows_distance(self) -> bool {
        !matches!(self, Self::CometBft | Self::Steward | Self::Ring)
    }

    /// Whether its clusters can be groups.
    #[must_use]
    pub fn has_groups(self) -> bool {
        matches!(
            self,
            Self::Pbft | Self::DqPbft | Self::LinearPbft | Self::LinearDqPbft | Self::Ring
        )
    }

    /// Whether a cluster of this size sends its cosignatures to collectors. With lanes that costs a
    /// client no extra step, and pays off once there are more replicas than a slot has batches.
    #[must_use]
    pub fn collects_cosignatures(self, replicas: usize) -> bool {
        self.is_linear() || self.has_lanes() && replicas >= 7
    }

    /// How quorums are counted. A majority is enough with trusted counters or an ordering group.
    #[must_use]
    pub fn fault_model(self) -> FaultModel {
        match self {
            Self::Pbft
            | Self::DqPbft
            | Self::LinearPbft
            | Self::LinearDqPbft
            | Self::CometBft
            | Self::Steward => FaultModel::Bft,
            Self::Hybster | Self::DqHybster | Self::LinearHybster | Self::Destiny | Self::Ring => {
                FaultModel::Hybrid
            }
        }
    }

    /// The engine of that name, if the simulator runs it.
    #[must_use]
    pub fn simulated(name: &str) -> Option<Self> {
        Self::SIMULATED.into_iter().find(|kind| kind.name() == name)
    }

    /// The engine of that name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl Engine {
    /// Builds an engine of this kind from the parts of the two configurations that it needs.
    /// Returns `None` if it needs a trusted counter and `counter` is `None`.
    #[must_use]
    pub fn new(
        kind: EngineKind,
        order: OrderingConfig,
        lanes: DqbftConfig,
        key: VoteSigner,
        counter: Option<TrustedCounter>,
    ) -> Option<Self> {
        let OrderingConfig { me, committee, window, .. } = order;
        let route = if kind.is_linear() { VoteRoute::Collector } else { VoteRoute::All };
        Some(match kind {
            EngineKind::Pbft | EngineKind::LinearPbft => {
                Self::Pbft(Pbft::with_route(order, key, route).into())
            }
            EngineKind::Steward => Self::Steward(Steward::new(order, key).into()),
            EngineKind::Ring => Self::Ring(Ring::new(order, key).into()),
            EngineKind::DqPbft | EngineKind::LinearDqPbft => {
                Self::DqPbft(Dqbft::new(lanes, Pbft::with_route(order, key, route)).into())
            }
            EngineKind::Hybster | EngineKind::LinearHybster => {
                Self::Hybster(Hybster::new(order, key, counter?, route).into())
            }
            EngineKind::DqHybster | EngineKind::Destiny => {
                let hybster = Hybster::new(order, key, counter?, route);
                Self::DqHybster(Dqbft::new(lanes, hybster).into())
            }
            EngineKind::CometBft => {
                Self::CometBft(CometBft::new(CometBftConfig { me, committee, window }).into())
            }
        })
    }

    /// The view of the log's order that this replica is in or waits for.
    #[must_use]
    pub fn view(&self) -> View {
        each!(self, it => one: it.view(), lanes: it.order().view(), program: it.view())
    }

    /// The last slot that the engine committed.
    #[must_use]
    pub fn committed(&self) -> Slot {
        each!(self, it => one: it.committed(), lanes: it.committed(), program: it.committed())
    }

    /// The status of each lane, if the engine has lanes.
    #[must_use]
    pub fn lanes(&self) -> Vec<LaneStatus> {
        each!(self, _it => one: Vec::new(), lanes: _it.lanes(), program: Vec::new())
    }

    /// The replicas whose trusted counters have new keys that do not count yet.
    #[must_use]
    pub fn restarted_counters(&self) -> Vec<ReplicaId> {
        match self {
            Self::Hybster(engine) => engine.restarted_counters(),
            Self::DqHybster(engine) => engine.order().restarted_counters(),
            Self::Pbft(_)
            | Self::DqPbft(_)
            | Self::CometBft(_)
            | Self::Steward(_)
            | Self::Ring(_) => Vec::new(),
        }
    }

    /// The size of each queue, map and set, with its bound.
    #[must_use]
    pub fn queue_usage(&self) -> Vec<QueueUsage> {
        each!(self, it => it.queue_usage())
    }

    /// Checks the engine's invariants. It allocates nothing and verifies no signature, so it is
    /// cheap enough to follow every input, which it does in a build with debug assertions.
    ///
    /// # Panics
    /// If an invariant is broken.
    pub fn check_invariants(&self) {
        each!(self, it => it.check_invariants());
    }
}

type Message = wire::Message<Batch>;

impl Protocol for Engine {
    type Command = Batch;
    type Message = Message;
    type Record = Tagged<wire::Record<Batch>>;
    type Timer = Timer<ordering::Timer>;

    fn wants(&self, from: ReplicaId, message: &Message) -> bool {
        each!(self, it => it.wants(from, message))
    }

    fn votes(&self) -> bool {
        each!(self, it => it.votes())
    }

    fn highest_ordered(&self) -> Slot {
        each!(self, it => it.highest_ordered())
    }

    fn highest_proposed(&self) -> Slot {
        each!(self, it => it.highest_proposed())
    }

    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Outbox<Self>) {
        each!(self, it =>
            one: handle_without_lanes(&mut **it, at, input, out),
            lanes: {
                let mut effects = run(&mut **it, at, input.map(identity, Some));
                out.extend(effects.drain().map(|effect| effect.map(identity, identity)));
            },
            program: {
                // CometBFT's engine has only one timer, which is `Timer::Watch` here.
                let input = input.map(identity, |_| Some(cometbft::Timer));
                let mut effects = run(&mut **it, at, input);
                out.extend(effects.drain().map(|effect| effect.map(identity, |_| Timer::Watch)));
            }
        );
        // A seeded bug must reach the harm that it does, so that the outer checks are tested.
        if cfg!(debug_assertions) && !bug::is_any_seeded() {
            self.check_invariants();
        }
    }
}

impl Equivocates for Engine {
    fn contradiction(&self, message: &Message) -> Option<Message> {
        match self {
            Self::Pbft(engine) => engine.contradiction(message),
            Self::Steward(engine) => engine.contradiction(message),
            Self::Ring(engine) => engine.contradiction(message),
            Self::DqPbft(engine) => engine.contradiction(message),
            // In these engines a replica does not sign its own votes.
            Self::Hybster(_) | Self::DqHybster(_) | Self::CometBft(_) => None,
        }
    }
}

/// Passes an input to an engine without lanes, whose records and timers are those of instance 0.
fn handle_without_lanes(
    engine: &mut impl Protocol<
        Command = Batch,
        Message = Message,
        Record = wire::Record<Batch>,
        Timer = ordering::Timer,
    >,
    at: Moment,
    input: Input<Engine>,
    out: &mut Outbox<Engine>,
) {
    let timer = |timer| match timer {
        Timer::Of(_, timer) => Some(timer),
        Timer::Watch | Timer::Status | Timer::Gather => None,
    };
    let mut effects = run(engine, at, input.map(|tagged| tagged.record, timer));
    let tag = |record| Tagged { instance: 0, record };
    out.extend(effects.drain().map(|it| it.map(tag, |timer| Timer::Of(0, timer))));
}

/// Passes a converted input to an engine, and returns the effects.
fn run<P: Protocol>(engine: &mut P, at: Moment, input: Option<Input<P>>) -> Outbox<P> {
    let mut effects = Outbox::new();
    if let Some(input) = input {
        engine.handle(at, input, &mut effects);
    }
    effects
}
