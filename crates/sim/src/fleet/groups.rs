//! The clusters of a load run, their tenants, and the delay of their blocks.

use super::{FleetConfig, machine::Machine, weight::Weight};
use crate::world::{
    cluster::{Cluster, CommitteeSize, Tuning},
    keys::Signatures,
    process::PeerMessage,
    rng::Rng,
};
use quorate_proof::GroupId;
use quorate_protocol::{EngineKind, ordering::window_max, ring::rules::RingSettings, wire::Body};
use quorate_replica::Message;
use quorate_types::{Slot, Tally, Time};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

const TENANTS: u64 = 10_000;

/// Equal groups that share the tenants.
#[derive(Clone, Copy, Debug)]
pub struct Groups {
    /// Their number. A run needs a power of two; an estimate does not.
    pub count: u16,
    /// Whether clients use any gateway, instead of one in the tenant's group.
    pub routes: bool,
}

impl Groups {
    /// Returns the tenant of a request at a gateway of `own`, and the tenant's group.
    pub(super) fn draw_tenant(self, number: u64, own: GroupId) -> (String, GroupId) {
        let (mut rng, all) = (Rng::new(number), GroupId::equal_shares(self.count));
        loop {
            let tenant = format!("{:016}", rng.below(TENANTS));
            let owner = all.iter().flatten().copied().find(|it| it.owns(tenant.as_bytes()));
            if let Some(owner) = owner.filter(|it| self.routes || *it == own) {
                return (tenant, owner);
            }
        }
    }
}

/// Returns the clusters of a run. An ordering group comes last.
pub(super) fn clusters(config: &FleetConfig) -> Option<Vec<Arc<Cluster>>> {
    let FleetConfig { engine, replicas, view_timeout, .. } = *config;
    let tuning = Tuning {
        window: if engine == EngineKind::Ring {
            RingSettings::WINDOW
        } else {
            window_max(replicas).min(128)
        },
        replay_window: 600_000,
        replay_signed_max: 1 << 20,
        snapshot_bytes: 1 << 40,
        snapshot_lag: 20_000,
        kept: None,
        batch_items_max: config.simulated(config.batch),
        view_timeout,
        term_blocks: None,
    };
    let wan = config.wan.as_ref().filter(|_| engine.has_sites());
    let sites = wan.and_then(|wan| u16::try_from(wan.sizes.len()).ok());
    let size = CommitteeSize { sites, ..replicas.into() };
    let mut all = match config.groups {
        Some(it) => Cluster::groups(it.count, replicas, engine, Signatures::Macs, 0, tuning)?,
        None => vec![Cluster::new(size, engine, Signatures::Macs, 0, tuning)?],
    };
    // In the paper's experiment a block waits on the leader's link for many seconds. With the
    // limits of production, members would refuse it as too old, and believe that they lag.
    for Cluster { limits, .. } in
        all.iter_mut().filter(|_| config.groups.is_some_and(|it| !it.routes))
    {
        (limits.clock_skew_max, limits.progress) = (view_timeout, view_timeout);
    }
    for cluster in &mut all {
        cluster.instances = config.program.is_some();
        for limit in [&mut cluster.limits.batch_bytes_max, &mut cluster.limits.undecided_bytes_max]
        {
            *limit = Weight::of(config).scale_limit(*limit);
        }
        // Agreeing on the keys takes a view change in every lane, which is slow to simulate.
        let key = |it: u16| Some(cluster.keys.counter(cluster.domain.origin(), it.into()).key());
        cluster.first_counters = engine.has_counters().then(|| (0..replicas).map(key).collect());
        if config.warm_up.is_some() {
            // In a saturated run, a proposal may wait for longer than production allows.
            cluster.limits.clock_skew_max = view_timeout;
            // Budgets count bytes, which no weight scales, so they would throttle only light runs.
            cluster.limits.has_budgets = false;
        }
        if config.program.is_some_and(|it| !it.has_even_batches) {
            cluster.limits.even_batch_items_min = usize::MAX;
        }
    }
    let ordering = all.first()?.ordering.clone();
    Some(all.into_iter().map(Arc::new).chain(ordering).collect())
}

/// Times each block from its proposal until three quarters of its group have executed it.
#[derive(Default)]
pub(super) struct BlockDelays {
    open: BTreeMap<(GroupId, Slot), (Time, Tally)>,
    delays: Vec<Duration>,
}

impl BlockDelays {
    pub(super) fn note(&mut self, now: Time, sender: &Machine, message: &PeerMessage) {
        let Cluster { policy, committee, .. } = &*sender.cluster;
        let Some(group) = policy.group().filter(|it| *it != GroupId::ORDER) else { return };
        if let Message::Engine(message) = message
            && let Body::PrePrepare(it) = &message.body
        {
            self.open.entry((group, it.vote.header.slot)).or_insert((now, Tally::new(*committee)));
        } else if let Message::Cosign(it) = message
            && let Some((proposed, executed)) = self.open.get_mut(&(group, it.slot))
            && executed.add(sender.me)
            && executed.count() == (3 * committee.n()).div_ceil(4)
        {
            self.delays.push(now.since(*proposed));
        }
    }

    pub(super) fn upper_decile(mut self) -> Duration {
        self.delays.sort_unstable();
        self.delays.get(self.delays.len() * 9 / 10).copied().unwrap_or_default()
    }
}
