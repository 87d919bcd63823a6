//! The table of modes. A new mode is one row.

use super::session;
use quorate_proof::GroupId;
use quorate_protocol::EngineKind;
use std::process::Command;

/// All modes.
pub(super) static MODES: [Mode; 29] = [
    ordered("pbft-kv", "pbft", Service::Kv),
    ordered("pbft-program", "pbft", Service::Program),
    ordered("dqpbft-kv", "dqpbft", Service::Kv),
    ordered("dqpbft-program", "dqpbft", Service::Program),
    ordered("linear-pbft-kv", "linear-pbft", Service::Kv),
    ordered("linear-pbft-program", "linear-pbft", Service::Program),
    ordered("linear-dqpbft-kv", "linear-dqpbft", Service::Kv),
    ordered("linear-dqpbft-program", "linear-dqpbft", Service::Program),
    ordered("hybster-kv", "hybster", Service::Kv),
    ordered("hybster-program", "hybster", Service::Program),
    ordered("dqhybster-kv", "dqhybster", Service::Kv),
    ordered("dqhybster-program", "dqhybster", Service::Program),
    ordered("linear-hybster-kv", "linear-hybster", Service::Kv),
    ordered("linear-hybster-program", "linear-hybster", Service::Program),
    ordered("destiny-kv", "destiny", Service::Kv),
    ordered("destiny-program", "destiny", Service::Program),
    ordered("cometbft-kv", "cometbft", Service::Kv),
    ordered("cometbft-program", "cometbft", Service::Program),
    layer2("layer2-pbft-kv", "pbft", Service::Kv),
    layer2("layer2-pbft-program", "pbft", Service::Program),
    layer2("layer2-cometbft-kv", "cometbft", Service::Kv),
    layer2("layer2-cometbft-program", "cometbft", Service::Program),
    Mode {
        name: "session",
        tier: Tier::Session,
        engine: None,
        service: Service::Program,
        groups: &[],
    },
    ordered("steward-kv", "steward", Service::Kv),
    ordered("steward-program", "steward", Service::Program),
    Mode { groups: &["g0", "g1"], ..ordered("groups-kv", "dqpbft", Service::Kv) },
    Mode { groups: &["g0", "g1"], ..ordered("groups-program", "pbft", Service::Program) },
    Mode { groups: &["g"], ..ordered("ring-kv", "ring", Service::Kv) },
    Mode { groups: &["g"], ..ordered("ring-program", "ring", Service::Program) },
];

/// One way to run a service.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mode {
    pub(super) name: &'static str,
    pub(super) tier: Tier,
    pub(super) engine: Option<&'static str>,
    pub(super) service: Service,
    pub(super) groups: &'static [&'static str],
}

/// The processes that clients send their requests to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Tier {
    /// The gateways of the replicas.
    Ordered,
    /// The sequencers.
    Layer2,
    /// The client side of the session tier.
    Session,
}

/// The service that executes requests. Both kinds give the same responses.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Service {
    Kv,
    /// `kv.py`, under `--run`.
    Program,
}

/// A kind of process.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Kind {
    Replica,
    /// A replica of the ordering group.
    Orderer,
    /// As a victim, this means the leader.
    Sequencer,
    Standby,
    Database,
    Gate,
    Sidecar,
    ClientSide,
    Instance,
    /// The instance of the sequencer that leads.
    LeaderInstance,
    Counter,
    CometBft,
}

const fn ordered(name: &'static str, engine: &'static str, service: Service) -> Mode {
    Mode { name, tier: Tier::Ordered, engine: Some(engine), service, groups: &[] }
}

const fn layer2(name: &'static str, engine: &'static str, service: Service) -> Mode {
    Mode { name, tier: Tier::Layer2, engine: Some(engine), service, groups: &[] }
}

impl Mode {
    fn engine_kind(&self) -> Option<EngineKind> {
        self.engine.map(|name| EngineKind::from_name(name).expect("an engine"))
    }

    pub(super) fn has_program(&self) -> bool {
        self.service == Service::Program
    }

    pub(super) fn has_cometbft(&self) -> bool {
        self.engine_kind() == Some(EngineKind::CometBft)
    }

    pub(super) fn has_sites(&self) -> bool {
        self.engine_kind().is_some_and(EngineKind::has_sites)
    }

    fn has_counters(&self) -> bool {
        self.engine_kind().is_some_and(EngineKind::has_counters)
    }

    pub(super) fn is_ring(&self) -> bool {
        self.engine_kind() == Some(EngineKind::Ring)
    }

    /// Returns the folders of the ordering group.
    pub(super) fn ordering_folders(&self) -> Vec<String> {
        (0..4).filter(|_| self.is_ring()).map(|id| format!("order-r{id}")).collect()
    }

    /// Returns how many replicas tolerate one fault.
    pub(super) fn replicas(&self) -> u16 {
        let sites = if self.has_sites() { 3 } else { 1 };
        sites * if self.has_counters() || self.is_ring() { 3 } else { 4 }
    }

    /// Returns the folders of all replicas.
    pub(super) fn folders(&self) -> Vec<String> {
        let prefixes = self
            .groups
            .iter()
            .map(|it| format!("{it}-"))
            .chain(self.groups.is_empty().then(String::new));
        prefixes.flat_map(|it| (0..self.replicas()).map(move |id| format!("{it}r{id}"))).collect()
    }

    /// Returns a key with this prefix for each group.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let of = |group: &&str| {
            (0..)
                .map(|it| format!("{prefix}{it}"))
                .find(|it| GroupId::parse(group).unwrap().owns(it.as_bytes()))
        };
        self.groups
            .iter()
            .filter_map(of)
            .chain(self.groups.is_empty().then(|| prefix.to_owned()))
            .collect()
    }

    /// Returns the reason why this mode never prunes its log, if any.
    pub(super) fn never_prunes(&self) -> Option<&'static str> {
        (self.tier == Tier::Session).then_some("the session tier has no log to catch up from")
    }

    /// Returns the kinds of processes in this mode. Those that Quorate starts itself come first.
    pub(super) fn kinds(&self) -> Vec<Kind> {
        let started_by_product = [
            (Kind::Counter, self.has_counters()),
            (Kind::CometBft, self.has_cometbft()),
            (Kind::Instance, self.has_program()),
            (Kind::LeaderInstance, self.has_program() && self.tier == Tier::Layer2),
        ];
        let started_by_operators: &[Kind] = match self.tier {
            Tier::Ordered if self.is_ring() => &[Kind::Replica, Kind::Orderer],
            Tier::Ordered => &[Kind::Replica],
            Tier::Layer2 => &[Kind::Replica, Kind::Standby, Kind::Sequencer],
            Tier::Session => &[Kind::Sidecar, Kind::Gate, Kind::ClientSide, Kind::Database],
        };
        let present = started_by_product
            .into_iter()
            .filter_map(|(kind, is_present)| is_present.then_some(kind));
        present.chain(started_by_operators.iter().copied()).collect()
    }

    /// Returns a message if this mode needs a program that is not installed.
    pub(super) fn missing(&self) -> Option<String> {
        if self.has_program() && python().is_none() {
            return Some("python3 is not installed".to_owned());
        }
        if self.tier == Tier::Session && session::postgres().is_none() {
            return Some("PostgreSQL is not installed".to_owned());
        }
        let cometbft = self.has_cometbft().then(|| quorate_node::cometbft::find(None));
        cometbft?.err().map(|error| error.to_string())
    }
}

impl Kind {
    /// Returns whether the service continues while one process of this kind is down.
    pub(super) fn is_redundant(self) -> bool {
        !matches!(self, Self::Database | Self::Gate | Self::ClientSide)
    }

    /// For a kind that Quorate starts itself, returns the texts with which its parent logs its
    /// exit.
    pub(super) fn exit_messages(self) -> &'static [&'static str] {
        match self {
            Self::Counter => &["counter-lost"],
            Self::CometBft => &["cometbft-ended"],
            _ => &["program-ended", "copy-", "instance ended"],
        }
    }

    /// For a kind that Quorate starts itself, returns an argument that identifies its process.
    pub(super) fn child_argument(self) -> Option<&'static str> {
        match self {
            Self::Instance | Self::LeaderInstance => Some("kv.py"),
            Self::Counter => Some("counter"),
            Self::CometBft => Some("--home"),
            _ => None,
        }
    }
}

/// Returns the real interpreter. `python3` may be a wrapper that a sandboxed program cannot run.
pub(super) fn python() -> Option<String> {
    let output = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
    let path = String::from_utf8(output.ok()?.stdout).ok()?;
    Some(path.trim().to_owned()).filter(|path| !path.is_empty())
}

#[test]
fn every_engine_has_a_mode_with_kv_and_one_with_a_program() {
    for (engine, service) in
        EngineKind::ALL.into_iter().flat_map(|it| [(it, Service::Kv), (it, Service::Program)])
    {
        let matches = |mode: &Mode| {
            (mode.tier, mode.engine_kind(), mode.service) == (Tier::Ordered, Some(engine), service)
        };
        assert!(MODES.iter().any(matches), "{engine:?} with {service:?}");
    }
}
