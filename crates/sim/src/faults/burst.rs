//! Bursts on slow links, with a node's limits and timers, and primaries that hide behind a queue.

use crate::{
    checks::violation::Check,
    faults::{
        adversary::Outgoing,
        plan::{Fault, Plan},
        roles::Roles,
    },
    world::{
        World,
        cluster::{CommitteeSize, Tuning},
        cost::Costs,
        machine_id::MachineId,
        network::{Bandwidth, Delay, Network},
        regions::Region,
        rng::Rng,
    },
};
use quorate_protocol::ordering::distant_timeout;
use quorate_replica::{Limits, Message};
use quorate_types::{ReplicaId, Time};
use serde::{Deserialize, Serialize};
use std::{sync::Arc, time::Duration};

/// A node's default for both its view timeout and its request timeout.
const TIMEOUT: Duration = Duration::from_millis(800);

/// With sites, a node's default timeout is 2f + 2 turns of this length.
const TURN: Duration = Duration::from_millis(600);

/// The pause between two requests that a slow primary takes. No request timer notices it.
const SLOW_PAUSE: Duration = Duration::from_millis(350);

/// A gateway whose links return answers within this many timeouts.
const RECONNECT_TIMEOUTS: u32 = 4;

/// All clients write at once, and each waits for its answer.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Burst {
    /// The size of each value, which is random.
    pub bytes: usize,
    /// The gateway of all clients, if they use only one.
    pub gateway: Option<u16>,
    /// The uplinks' bits per second from the time of healing, if they change then.
    pub later_uplink: Option<u64>,
    /// How the first primary misbehaves.
    pub primary: Option<FaultyPrimary>,
    /// Whether the gateway is cut off until the time of healing, and must answer soon afterwards.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub reconnects: bool,
    /// Whether the first primary must stay, if the engine's timeouts follow the distance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_primary: bool,
}

/// A primary that keeps committing, and must be replaced all the same.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum FaultyPrimary {
    /// It ignores the first client.
    Censors,
    /// It orders just enough to look alive.
    Slow,
    /// It begins at full speed, and becomes slow within seven seconds.
    SlowsDown,
}

impl FaultyPrimary {
    /// `base` is the timeout, raised for the distance.
    fn wait_max(self, base: Duration) -> Duration {
        match self {
            Self::Censors => base * 4,
            Self::Slow => TIMEOUT * 18 + base * 2,
            Self::SlowsDown => TIMEOUT * 24 + base * 2,
        }
    }
}

impl Plan {
    /// Returns a plan without faults, in which each client writes once.
    #[must_use]
    pub fn burst(
        seed: u64,
        size: impl Into<CommitteeSize>,
        clients: usize,
        up: u64,
        burst: Burst,
    ) -> Self {
        let bandwidth =
            Bandwidth { up, down: 1_000_000_000, inside: None, overseas: None, site: None };
        let network = Network::even(Duration::from_millis(4), Duration::from_millis(2));
        let Limits {
            replay_window,
            replay_signed_max,
            snapshot_bytes,
            snapshot_lag,
            batch_items_max,
            ..
        } = Limits::default();
        Self {
            network: Network { in_order: true, bandwidth: Some(bandwidth), ..network },
            tuning: Tuning {
                window: 128,
                replay_window,
                replay_signed_max,
                snapshot_bytes,
                snapshot_lag,
                kept: None,
                batch_items_max,
                view_timeout: TIMEOUT,
                term_blocks: None,
            },
            costs: Costs::free(),
            faults: Vec::new(),
            roles: Roles::default(),
            healed: Time(0).plus(Duration::from_millis(150)),
            end: Time(0).plus(TIMEOUT * 400),
            clients,
            requests: 1,
            burst: Some(burst),
            fsync_max: Duration::from_millis(1),
            skew_ms_max: 50,
            link_notice: Some(Duration::from_millis(20)),
            ..Self::draw(seed, size)
        }
    }

    /// Draws a burst that takes one uplink 4 to 10 s. A steady link must drain it in three times
    /// that, plus a few timeouts, if one request's copies fit into a timeout. In one seed of eight,
    /// a gateway is cut off instead, and in another one members are distant and down.
    #[must_use]
    pub fn draw_burst(seed: u64, size: CommitteeSize) -> Self {
        if seed % 8 == 7 {
            return Self::with_cut_gateway(seed, size);
        }
        if seed % 8 == 6 && size.sites.is_none() {
            return Self::with_distant_members_down(seed, size);
        }
        let mut rng = Rng::new(seed.rotate_left(11));
        let (clients, bytes) = rng
            .pick(&[(300, 4_000), (100, 16_000), (30, 64_000), (6, 225_000)])
            .copied()
            .unwrap_or_default();
        let seconds = rng.range(4, 10);
        let up = (clients * bytes * 8) as u64 * u64::from(size.n.max(2) - 1) / seconds;
        let gateway =
            rng.permille(300).then(|| u16::try_from(rng.below(size.n.into())).unwrap_or(0));
        let burst = Burst { bytes, gateway, ..Burst::default() };
        if rng.permille(200) {
            return Self::burst(
                seed,
                size,
                clients,
                up * 20,
                Burst { later_uplink: Some(up), ..burst },
            );
        }
        let (mut plan, transmission) =
            (Self::burst(seed, size, clients, up, burst), Duration::from_secs(seconds));
        if let Some(sites) = size.sites {
            plan.share_uplinks(size, sites);
        }
        let timeout = plan.tuning.view_timeout;
        // With sites, the copies must fit into a turn, which is much shorter than the view timeout.
        if transmission / u32::try_from(clients).unwrap_or(1) < TIMEOUT / 2 {
            plan.end = plan.healed.plus(transmission * 3 + timeout * 8);
        }
        plan
    }

    /// Draws a plan on fast links in which the clients' gateway loses its links for up to 3 s.
    #[must_use]
    pub fn with_cut_gateway(seed: u64, size: CommitteeSize) -> Self {
        let mut rng = Rng::new(seed.rotate_left(13));
        let gateway = u16::try_from(rng.below(size.n.into())).unwrap_or(0);
        let burst =
            Burst { bytes: 2_000, gateway: Some(gateway), reconnects: true, ..Burst::default() };
        let mut plan = Self { requests: 20, ..Self::burst(seed, size, 20, 1_000_000_000, burst) };
        if let Some(sites) = size.sites {
            plan.share_uplinks(size, sites);
        }
        let (own, peers) = (MachineId(gateway), (0..size.n).filter(|peer| *peer != gateway));
        let links = peers.map(MachineId).flat_map(|peer| [(own, peer), (peer, own)]).collect();
        let at = Time(0).plus(Duration::from_millis(rng.range(600, 1_500)));
        let duration = Duration::from_millis(rng.range(50, 3_000));
        Self {
            faults: vec![(at, Fault::Cut { links, duration })],
            healed: at.plus(duration),
            ..plan
        }
    }

    /// Draws a plan on fast links between distant members, of which f neighbours of the primary are
    /// down. The members are all far apart, or in two regions.
    #[must_use]
    pub fn with_distant_members_down(seed: u64, size: CommitteeSize) -> Self {
        let mut rng = Rng::new(seed.rotate_left(17));
        let burst =
            Burst { bytes: 16_000, gateway: Some(1), keeps_primary: true, ..Burst::default() };
        let clients = usize::try_from(rng.range(20, 200)).unwrap_or(1);
        let mut plan = Self::burst(seed, size, clients, 1_000_000_000, burst);
        if rng.permille(500) {
            plan = plan.with_delay(Duration::from_millis(rng.range(100, 210)));
        } else {
            let regions = Region::farthest_pair().into();
            plan.network.delay = Delay::Regions { regions, jitter_permille: 20 };
        }
        let machines = (2..size.n).step_by(2).take(size.f).map(MachineId).collect();
        let down = Duration::from_secs(15);
        plan.faults = vec![(Time(1), Fault::Crash { machines, power: false, down, empty: false })];
        plan.healed = Time(0).plus(down);
        plan
    }

    /// Returns the plan with this delay between all machines.
    #[must_use]
    pub fn with_delay(mut self, least: Duration) -> Self {
        self.network.delay = Delay::Even { least, jitter: Duration::from_millis(2) };
        self
    }

    /// Gives each site one uplink, which needs as long for its copies as a replica's did.
    fn share_uplinks(&mut self, size: CommitteeSize, sites: u16) {
        let regions = Region::all()
            .take(sites.into())
            .flat_map(|region| vec![region; (size.n / sites).into()]);
        self.network.delay = Delay::Regions { regions: regions.collect(), jitter_permille: 100 };
        if let Some(bandwidth) = &mut self.network.bandwidth {
            bandwidth.site = Some(bandwidth.up * u64::from(sites - 1) / u64::from(size.n - 1));
            bandwidth.up = bandwidth.down;
        }
        self.tuning.view_timeout = TURN * u32::try_from(2 * size.f + 2).unwrap_or(1);
    }

    /// Draws a plan on fast links in which the first primary censors, is slow, or slows down. In
    /// the last case the requests are so large that their gateway refuses most of them.
    #[must_use]
    pub fn with_faulty_primary(seed: u64) -> Self {
        let (primary, clients, requests, bytes) = match seed % 4 {
            1 => (FaultyPrimary::Slow, 100, 1, 16),
            3 => (FaultyPrimary::SlowsDown, 100, 3, 4_000),
            _ => (FaultyPrimary::Censors, 3, 200, 16),
        };
        let burst = Burst { bytes, gateway: Some(2), primary: Some(primary), ..Burst::default() };
        Self { requests, ..Self::burst(seed, 4, clients, 1_000_000_000, burst) }
    }
}

impl World {
    fn faulty_primary(&self) -> Option<FaultyPrimary> {
        self.plan.burst?.primary
    }

    /// Drops or delays the forwards that a faulty primary would ignore or put off.
    pub(crate) fn filter_forwards(&mut self, outgoing: Vec<Outgoing>) -> Vec<Outgoing> {
        let Some(primary) = self.faulty_primary() else { return outgoing };
        let mut kept = Vec::new();
        for sent in outgoing {
            let (ReplicaId(0), Message::Forward(requests)) = (sent.to, &*sent.message) else {
                kept.push(sent);
                continue;
            };
            for asked in requests {
                let after = match primary {
                    FaultyPrimary::Censors if asked.request.path == "/kv/burst-0" => continue,
                    FaultyPrimary::Censors => Duration::ZERO,
                    FaultyPrimary::Slow => self.delay_forward(SLOW_PAUSE),
                    FaultyPrimary::SlowsDown => {
                        self.delay_forward((self.now.since(Time(0)) / 20).min(SLOW_PAUSE))
                    }
                };
                kept.push(Outgoing {
                    to: sent.to,
                    message: Arc::new(Message::Forward(vec![asked.clone()])),
                    after,
                });
            }
        }
        kept
    }

    /// Returns how long a request waits for a primary that pauses before each.
    fn delay_forward(&mut self, pause: Duration) -> Duration {
        self.primary_busy_until = self.primary_busy_until.max(self.now).plus(pause);
        self.primary_busy_until.since(self.now)
    }

    /// Checks that distance alone has not replaced the primary.
    pub(crate) fn check_primary_kept(&mut self) {
        let must_stay = self.plan.burst.is_some_and(|burst| burst.keeps_primary)
            && self.plan.engine.follows_distance();
        // Engines with counters begin with a change to the first primary's next view.
        let first_view = if self.plan.engine.has_counters() { self.plan.n.into() } else { 0 };
        if must_stay && self.outcome.views > first_view {
            self.fail(Check::Progress.broken("a healthy primary was replaced"));
        }
    }

    /// Checks that neither a faulty primary nor a past cut has delayed a request for long.
    pub(crate) fn check_wait(&mut self, called: Time) {
        let since_healed = self.now.since(called.max(self.plan.healed));
        if self.plan.burst.is_some_and(|burst| burst.reconnects)
            && since_healed > self.plan.tuning.view_timeout * RECONNECT_TIMEOUTS
        {
            let reason = format!("a reconnected gateway delayed a request by {since_healed:?}");
            self.fail(Check::Progress.broken(reason));
        }
        let waited = self.now.since(called);
        let Some(primary) = self.faulty_primary() else { return };
        if waited > primary.wait_max(distant_timeout(TIMEOUT, self.transport.round_trip(0, 1))) {
            self.fail(
                Check::Progress.broken(format!("a faulty primary delayed a request by {waited:?}")),
            );
        }
    }
}
