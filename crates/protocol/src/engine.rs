//! The engines that a cluster can be made with, as one type: what a replica around them sends,
//! keeps and is told is the same.

use crate::{
    Effect, Input, Outbox, Protocol,
    adversary::Equivocates,
    cometbft::{CometBft, CometBftConfig},
    dqbft::{Dqbft, DqbftConfig, Tagged, Timer},
    pbft::{self, Pbft, PbftConfig},
};
use quorate_crypto::VoteSigner;
use quorate_types::{Batch, FaultModel, Moment, QueueUsage, ReplicaId, Slot, View};

/// PBFT in lanes: every replica proposes.
pub type DqPbft = Dqbft<Pbft<Batch>>;

/// The engine of one replica.
#[derive(Debug)]
pub enum Engine {
    /// `pbft`, and with trusted counters `hybster`: one replica proposes.
    Pbft(Box<Pbft<Batch>>),
    /// `dqpbft`, and with trusted counters `dqhybster`: every replica proposes.
    DqPbft(Box<DqPbft>),
    /// `cometbft`: a program beside each replica orders.
    CometBft(Box<CometBft>),
}

/// Which engine a cluster was made with. All its replicas must have the same.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum EngineKind {
    /// See [`Engine::Pbft`].
    #[default]
    Pbft,
    /// See [`Engine::DqPbft`].
    DqPbft,
    /// [`Engine::Pbft`] with trusted counters: see [`pbft::hybster`].
    Hybster,
    /// [`Engine::DqPbft`] with trusted counters.
    DqHybster,
    /// [`Self::Hybster`] with a collector of votes: see [`pbft::hybster::linear`].
    LinearHybster,
    /// [`Self::DqHybster`] with collectors of votes.
    Destiny,
    /// See [`Engine::CometBft`].
    CometBft,
}

impl EngineKind {
    /// All of them.
    pub const ALL: [Self; 7] = [
        Self::Pbft,
        Self::DqPbft,
        Self::Hybster,
        Self::DqHybster,
        Self::LinearHybster,
        Self::Destiny,
        Self::CometBft,
    ];

    /// Those that need no program beside them, which the simulator runs.
    pub const SIMULATED: [Self; 6] = [
        Self::Pbft,
        Self::DqPbft,
        Self::Hybster,
        Self::DqHybster,
        Self::LinearHybster,
        Self::Destiny,
    ];

    /// The name that a configuration has.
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
        }
    }

    /// Whether every replica proposes, in a lane of its own.
    #[must_use]
    pub fn has_lanes(self) -> bool {
        matches!(self, Self::DqPbft | Self::DqHybster | Self::Destiny)
    }

    /// Whether votes go to a collector, which shows them to all.
    #[must_use]
    pub fn is_linear(self) -> bool {
        matches!(self, Self::LinearHybster | Self::Destiny)
    }

    /// Whether so many replicas send their cosignatures to collectors. With lanes that costs a
    /// client no further step, and pays once there are more replicas than a slot has batches.
    #[must_use]
    pub fn collects_cosignatures(self, replicas: usize) -> bool {
        self.is_linear() || self.has_lanes() && replicas >= 7
    }

    /// What a faulty replica may do. Where that leaves out what a trusted counter forbids, each
    /// replica has one.
    #[must_use]
    pub fn fault_model(self) -> FaultModel {
        match self {
            Self::Pbft | Self::DqPbft | Self::CometBft => FaultModel::Bft,
            Self::Hybster | Self::DqHybster | Self::LinearHybster | Self::Destiny => {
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
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

impl Engine {
    /// PBFT.
    #[must_use]
    pub fn pbft(config: PbftConfig, key: VoteSigner) -> Self {
        Self::Pbft(Box::new(Pbft::new(config, key)))
    }

    /// PBFT in lanes.
    #[must_use]
    pub fn dqpbft(config: DqbftConfig, order: PbftConfig, key: VoteSigner) -> Self {
        Self::DqPbft(Box::new(Dqbft::new(config, Pbft::new(order, key))))
    }

    /// CometBFT.
    #[must_use]
    pub fn cometbft(config: CometBftConfig) -> Self {
        Self::CometBft(Box::new(CometBft::new(config)))
    }

    /// The view in which slots are ordered, or that the replica is on its way to.
    #[must_use]
    pub fn view(&self) -> View {
        match self {
            Self::Pbft(engine) => engine.view(),
            Self::DqPbft(engine) => engine.order().view(),
            Self::CometBft(engine) => engine.view(),
        }
    }

    /// The last slot that was passed on.
    #[must_use]
    pub fn committed(&self) -> Slot {
        match self {
            Self::Pbft(engine) => engine.committed(),
            Self::DqPbft(engine) => engine.passed(),
            Self::CometBft(engine) => engine.committed(),
        }
    }

    /// How much is kept, with its bounds.
    #[must_use]
    pub fn held(&self) -> Vec<QueueUsage> {
        match self {
            Self::Pbft(engine) => engine.held(),
            Self::DqPbft(engine) => engine.held(),
            Self::CometBft(engine) => engine.held(),
        }
    }
}

impl Protocol for Engine {
    type Command = Batch;
    type Message = pbft::Message<Batch>;
    type Record = Tagged<pbft::Record<Batch>>;
    type Timer = Timer<pbft::Timer>;

    fn wants(&self, from: ReplicaId, message: &Self::Message) -> bool {
        match self {
            Self::Pbft(engine) => engine.wants(from, message),
            Self::DqPbft(engine) => engine.wants(from, message),
            Self::CometBft(engine) => engine.wants(from, message),
        }
    }

    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Outbox<Self>) {
        match self {
            Self::Pbft(engine) => {
                let untag = |tagged: Tagged<_>| tagged.record;
                let timer = |timer| match timer {
                    Timer::Of(_, timer) => Some(timer),
                    Timer::Watch | Timer::Status | Timer::Gather => None,
                };
                let Some(input) = input.map(untag, timer) else { return };
                let mut inner = Outbox::new();
                engine.handle(at, input, &mut inner);
                let tag = |record| Tagged { instance: 0, record };
                out.extend(inner.drain().map(|it| it.map(tag, |timer| Timer::Of(0, timer))));
            }
            Self::DqPbft(engine) => {
                let Some(input) = input.map(|record| record, Some) else { return };
                let mut inner = Outbox::new();
                engine.handle(at, input, &mut inner);
                out.extend(inner.drain().map(|it| it.map(|record| record, |timer| timer)));
            }
            Self::CometBft(engine) => {
                let Some(input) = input.map(|record| record, Some) else { return };
                let mut inner = Outbox::new();
                engine.handle(at, input, &mut inner);
                out.extend(inner.drain().map(|it| it.map(|record| record, |timer| timer)));
            }
        }
    }
}

impl Equivocates for Engine {
    fn contradiction(&self, message: &Self::Message) -> Option<Self::Message> {
        match self {
            Self::Pbft(engine) => engine.contradiction(message),
            Self::DqPbft(engine) => engine.contradiction(message),
            Self::CometBft(_) => None,
        }
    }
}

impl<P: Protocol> Input<P> {
    /// The same for an engine with other records and timers; `None` for a timer that it has not.
    pub fn map<Q: Protocol<Command = P::Command, Message = P::Message>>(
        self,
        record: impl Fn(P::Record) -> Q::Record,
        timer: impl Fn(P::Timer) -> Option<Q::Timer>,
    ) -> Option<Input<Q>> {
        Some(match self {
            Self::Start { records, stable } => {
                Input::Start { records: records.into_iter().map(record).collect(), stable }
            }
            Self::Message { signer, via, message } => Input::Message { signer, via, message },
            Self::Timer(of) => Input::Timer(timer(of)?),
            Self::Propose(command) => Input::Propose(command),
            Self::Verdict { instance, slot, view, digest, verdict } => {
                Input::Verdict { instance, slot, view, digest, verdict }
            }
            Self::Attested { request, answer } => Input::Attested { request, answer },
            Self::Stable(stable) => Input::Stable(stable),
            Self::Installed(stable) => Input::Installed(stable),
            Self::Suspect => Input::Suspect,
            Self::SuspectPrimary => Input::SuspectPrimary,
            Self::Change { to } => Input::Change { to },
            Self::Fill { through } => Input::Fill { through },
            Self::Renew { below } => Input::Renew { below },
            Self::FromOrderer(said) => Input::FromOrderer(said),
        })
    }
}

impl<P: Protocol> Effect<P> {
    /// The same of an engine with other records and timers.
    pub fn map<Q: Protocol<Command = P::Command, Message = P::Message>>(
        self,
        record: impl Fn(P::Record) -> Q::Record,
        timer: impl Fn(P::Timer) -> Q::Timer,
    ) -> Effect<Q> {
        match self {
            Self::Persist { slot, record: it } => Effect::Persist { slot, record: record(it) },
            Self::Note { slot, record: it } => Effect::Note { slot, record: record(it) },
            Self::Forget { below } => Effect::Forget { below },
            Self::Send { to, message } => Effect::Send { to, message },
            Self::Attest(request) => Effect::Attest(request),
            Self::Timer { timer: it, after } => Effect::Timer { timer: timer(it), after },
            Self::Judge { instance, slot, view, digest, proposal, fresh } => {
                Effect::Judge { instance, slot, view, digest, proposal, fresh }
            }
            Self::Commit { slot, digest, command, state, own, decided } => {
                Effect::Commit { slot, digest, command, state, own, decided }
            }
            Self::Enter { view, primary, proposer } => Effect::Enter { view, primary, proposer },
            Self::Leave { to, proposer } => Effect::Leave { to, proposer },
            Self::Room(room) => Effect::Room(room),
            Self::Returned(command) => Effect::Returned(command),
            Self::Behind { stable } => Effect::Behind { stable },
            Self::Accuse(accusation) => Effect::Accuse(accusation),
            Self::ToOrderer(asked) => Effect::ToOrderer(asked),
        }
    }
}
