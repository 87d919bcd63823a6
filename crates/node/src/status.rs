//! The replica's status, readiness and metrics.
//!
//! | module | job |
//! |---|---|
//! | `reachability` | tracks whether the reachable replicas form a quorum |
//! | `readiness` | decides whether the replica is ready, without flapping |
//! | `evidence` | stores evidence against other replicas |
//! | `disk_use` | measures the data folder and the free space |

pub(crate) mod disk_use;
pub(crate) mod evidence;
pub(crate) mod reachability;
mod readiness;

use crate::{
    link::Links,
    status::{evidence::Evidence, reachability::Reachability, readiness::Readiness},
};
use prometheus_client::{
    encoding::text::encode,
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};
use quorate_gateway::{Divergent, Timing};
use quorate_host::{InstanceFigures, InstanceState};
use quorate_protocol::Accusation;
use quorate_protocol::dqbft::LaneStatus;
use quorate_replica::{Heard, ReplicaStatus};
use quorate_system::metrics::Exposition;
use quorate_types::{Index, ReplicaId, Slot, StableCertificate, View};
use serde_json::json;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tracing::{info, warn};

/// The status and metrics that the driver publishes after each round.
pub(crate) struct NodeStatus {
    latest: Mutex<LatestStatus>,
    pub(crate) evidence: Evidence,
    pub(crate) metrics: NodeMetrics,
    pub(crate) reachability: Reachability,
    barrier: Arc<BarrierMetrics>,
    registry: Registry,
    gauges: Gauges,
    executed: Mutex<VecDeque<ExecutedAt>>,
    /// The status of this replica's service instance, if it has one.
    instance: Option<Arc<InstanceFigures>>,
    /// The replicas whose instances last gave no response, or another one than the agreed one.
    divergent_instances: Mutex<BTreeMap<ReplicaId, (Slot, Heard, Instant)>>,
}

/// How many slots' execution times are kept. This exceeds the slots that wait for certificates.
const EXECUTED_KEPT: usize = 256;

/// How long an instance counts as divergent. Without requests there is no news of it, and it may
/// have recovered.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// When a slot was executed.
struct ExecutedAt {
    entries: Range<u64>,
    at: Instant,
    duration: Duration,
}

/// A copy of the last published status.
#[derive(Clone, Debug, Default)]
pub(crate) struct LatestStatus {
    /// The status that the replica reports; `None` before it has started.
    pub(crate) replica: Option<ReplicaStatus>,
    /// The status of the engine's lanes, if it has any.
    pub(crate) lanes: Vec<LaneStatus>,
    /// Whether the replica reports that it works: it votes, is in a view, and fetches nothing.
    works: bool,
    /// The readiness that follows from `works`.
    pub(crate) readiness: Readiness,
    /// The newest certificate.
    pub(crate) certificate: Option<StableCertificate>,
}

/// The metrics of the barrier.
#[derive(Debug, Default)]
pub(crate) struct BarrierMetrics {
    /// Groups made durable.
    pub(crate) syncs: AtomicU64,
    /// Records in them.
    pub(crate) records: AtomicU64,
    /// Microseconds spent writing and syncing.
    pub(crate) sync_us: AtomicU64,
    /// 1 while the disk refuses writes.
    pub(crate) stuck: AtomicU64,
}

/// The replica's counters.
#[derive(Debug, Default)]
pub(crate) struct NodeMetrics {
    pub(crate) requests: Counter,
    pub(crate) refused: Counter,
    pub(crate) entries: Counter,
    pub(crate) messages: Counter,
    pub(crate) messages_unwanted: Counter,
    pub(crate) messages_forged: Counter,
    pub(crate) messages_malformed: Counter,
    pub(crate) view_changes: Counter,
    pub(crate) certificates: Counter,
}

/// The gauges, which are updated when the metrics are read.
#[derive(Default)]
struct Gauges {
    view: Gauge,
    height: Gauge,
    stable: Gauge,
    lag: Gauge,
    waiting: Gauge,
    ready: Gauge,
    links_up: Gauge,
    links_waiting_bytes: Gauge,
    links_dropped: Gauge,
    wal_syncs: Gauge,
    wal_records: Gauge,
    wal_sync_us: Gauge,
    wal_stuck: Gauge,
    instance_in_step: Gauge,
    copies_divergent: Gauge,
}

impl NodeStatus {
    pub(crate) fn new(
        barrier: Arc<BarrierMetrics>,
        evidence: Evidence,
        instance: Option<Arc<InstanceFigures>>,
        reachability: Reachability,
    ) -> Self {
        let (metrics, gauges) = (NodeMetrics::default(), Gauges::default());
        let mut registry = registry(&metrics, &gauges);
        register_instance(&mut registry, &instance.clone().unwrap_or_default(), &gauges);
        Self {
            latest: Mutex::default(),
            evidence,
            metrics,
            reachability,
            barrier,
            registry,
            gauges,
            executed: Mutex::default(),
            instance,
            divergent_instances: Mutex::default(),
        }
    }

    /// Returns the status of this replica's service instance, if it has one.
    pub(crate) fn instance(&self) -> Option<&InstanceFigures> {
        self.instance.as_deref()
    }

    /// Logs an accusation, and stores its evidence.
    pub(crate) fn record_accusation(&self, accusation: &Accusation) {
        warn!(replica = %accusation.replica, charge = accusation.charge, "accused");
        self.evidence.keep(accusation);
    }

    /// Records how a replica's instance responded in a slot. Agreement clears an earlier
    /// divergence.
    pub(crate) fn heard(&self, slot: Slot, replica: ReplicaId, heard: Heard) {
        let mut divergent_instances =
            self.divergent_instances.lock().unwrap_or_else(PoisonError::into_inner);
        // An instance that is fenced for a wrong response is silent afterwards. The cause is kept.
        if heard == Heard::Silent
            && let Some((_, Heard::Differs, at)) = divergent_instances.get_mut(&replica)
        {
            *at = Instant::now();
            return;
        }
        let previous = match heard {
            Heard::Agrees => divergent_instances.remove(&replica),
            Heard::Silent | Heard::Differs => {
                divergent_instances.insert(replica, (slot, heard, Instant::now()))
            }
        };
        if previous.map(|(_, previous, _)| previous) != Some(heard) {
            match heard {
                Heard::Agrees if previous.is_none() => {}
                Heard::Agrees => info!(%replica, %slot, "the replica's instance agrees again"),
                Heard::Silent => {
                    warn!(%replica, %slot, code = "copy-silent", "an instance gave no answer");
                }
                Heard::Differs => {
                    let code = "copy-differs";
                    warn!(%replica, %slot, code, "an instance gave a different answer");
                }
            }
        }
    }

    /// Returns two lists. The first has the unacknowledged evidence and the divergent instances.
    /// The second has the acknowledged evidence.
    pub(crate) fn divergent(&self) -> (Vec<Divergent>, Vec<Divergent>) {
        let (mut divergent, acknowledged) = self.evidence.all();
        let divergent_instances =
            self.divergent_instances.lock().unwrap_or_else(PoisonError::into_inner);
        divergent.extend(divergent_instances.iter().map(|(replica, (slot, heard, _))| {
            let how = if *heard == Heard::Silent { "silent" } else { "differs" };
            Divergent { id: replica.0, evidence: json!({ "copy": how, "slot": slot.0 }) }
        }));
        (divergent, acknowledged)
    }

    /// Returns the replicas whose instances recently gave no response, or a different one.
    pub(crate) fn recently_divergent(&self) -> Vec<ReplicaId> {
        let divergent_instances =
            self.divergent_instances.lock().unwrap_or_else(PoisonError::into_inner);
        let late = self.instance().and_then(InstanceFigures::late);
        let recent = divergent_instances.iter().filter(|(_, (slot, heard, at))| {
            let is_harmless = *heard == Heard::Silent && Some(*slot) == late;
            at.elapsed() < DIVERGENCE_TIMEOUT && !is_harmless
        });
        recent.map(|(replica, _)| *replica).collect()
    }

    /// Publishes the status that the replica reports.
    pub(crate) fn update(&self, replica_status: ReplicaStatus, lanes: Vec<LaneStatus>) {
        let mut latest = self.lock();
        let (was_ready, works) = (latest.readiness.is_ready(), latest.works);
        latest.readiness.update(&replica_status, works, Instant::now());
        let ready = latest.readiness.is_ready();
        (latest.replica, latest.lanes) = (Some(replica_status), lanes);
        drop(latest);
        if ready != was_ready {
            info!(ready, "readiness changed");
        }
    }

    /// Records whether the replica reports that it works.
    pub(crate) fn set_works(&self, works: bool) {
        self.lock().works = works;
    }

    /// Records that the replica entered a view under a primary, or left it.
    pub(crate) fn record_view(&self, view: View, primary: Option<ReplicaId>) {
        match primary {
            Some(primary) => info!(%view, %primary, "entered a view"),
            None => info!(%view, "left a view"),
        }
        self.metrics.view_changes.inc();
    }

    /// Publishes the certificate from the disk, until a newer one arrives.
    pub(crate) fn recovered(&self, certificate: Option<&StableCertificate>) {
        self.lock().certificate = certificate.cloned();
    }

    /// Publishes a certificate.
    pub(crate) fn certified(&self, certificate: &StableCertificate) {
        self.metrics.certificates.inc();
        self.lock().certificate = Some(certificate.clone());
    }

    /// Records that entries were executed between `started` and now.
    pub(crate) fn executed(&self, from: Index, entries: u64, started: Instant) {
        self.metrics.entries.inc_by(entries);
        let at = Instant::now();
        let duration = at.saturating_duration_since(started);
        let entries = from.0..from.0.saturating_add(entries);
        let mut executed = self.executed.lock().unwrap_or_else(PoisonError::into_inner);
        executed.push_back(ExecutedAt { entries, at, duration });
        if executed.len() > EXECUTED_KEPT {
            executed.pop_front();
        }
    }

    /// Splits the latency of a request into ordering, execution and signing.
    pub(crate) fn timing(&self, index: Index, submitted: Instant, answered: Instant) -> Timing {
        let executed = self.executed.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = executed.iter().rev().find(|slot| slot.entries.contains(&index.0));
        let Some(slot) = slot else { return Timing::default() };
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let ordered = slot.at.saturating_duration_since(submitted);
        Timing {
            order_us: micros(ordered.saturating_sub(slot.duration)),
            exec_us: micros(slot.duration),
            sign_us: micros(answered.saturating_duration_since(slot.at)),
        }
    }

    pub(crate) fn latest(&self) -> LatestStatus {
        self.lock().clone()
    }

    pub(crate) fn disk_takes_writes(&self) -> bool {
        self.barrier.stuck.load(Relaxed) == 0
    }

    /// Collects all metrics.
    pub(crate) fn exposition(&self, links: &Links, ready: bool) -> Exposition {
        let latest = self.latest();
        let set = |gauge: &Gauge, value: u64| gauge.set(i64::try_from(value).unwrap_or(i64::MAX));
        let gauges = &self.gauges;
        if let Some(replica_status) = latest.replica {
            set(&gauges.view, replica_status.view.0);
            set(&gauges.height, replica_status.executed.0);
            set(&gauges.stable, replica_status.stable.0);
            set(&gauges.lag, replica_status.highest.0.saturating_sub(replica_status.executed.0));
            set(&gauges.waiting, replica_status.waiting as u64);
        }
        set(&gauges.ready, u64::from(ready));
        let (mut up, mut waiting, mut dropped) = (0, 0, 0);
        for link in links.states() {
            up += u64::from(link.up);
            waiting += link.waiting_bytes as u64;
            dropped += link.dropped;
        }
        set(&gauges.links_up, up);
        set(&gauges.links_waiting_bytes, waiting);
        set(&gauges.links_dropped, dropped);
        set(&gauges.wal_syncs, self.barrier.syncs.load(Relaxed));
        set(&gauges.wal_records, self.barrier.records.load(Relaxed));
        set(&gauges.wal_sync_us, self.barrier.sync_us.load(Relaxed));
        set(&gauges.wal_stuck, self.barrier.stuck.load(Relaxed));
        if let Some(instance) = self.instance() {
            let in_step = matches!(instance.standing(), InstanceState::InStep { .. });
            set(&gauges.instance_in_step, u64::from(in_step));
        }
        let divergent_instances =
            self.divergent_instances.lock().unwrap_or_else(PoisonError::into_inner).len();
        set(&gauges.copies_divergent, divergent_instances as u64);
        let mut text = String::new();
        // Writing to a String cannot fail.
        let _ = encode(&mut text, &self.registry);
        let mut metrics = Exposition::from_openmetrics(&text);
        self.write_counters(&mut metrics, dropped);
        let found = self.evidence.counts();
        let help = "Replicas against which there is evidence";
        metrics.gauge("replicas_convicted", help, found.convicted);
        let help = "Pieces of evidence that nobody acknowledged";
        metrics.gauge("evidence_unacknowledged", help, found.unacknowledged);
        let help = "Pieces of evidence that could not be written to the disk";
        metrics.gauge("evidence_unsaved", help, found.unsaved);
        metrics
    }

    /// Writes as counters the values that older names export as gauges.
    fn write_counters(&self, metrics: &mut Exposition, dropped: u64) {
        let help = "Frames dropped from the send queues";
        metrics.counter("links_dropped_total", help, dropped);
        let syncs = self.barrier.syncs.load(Relaxed);
        metrics.counter("wal_syncs_total", "Groups of records made durable", syncs);
        let records = self.barrier.records.load(Relaxed);
        metrics.counter("wal_records_total", "Records made durable", records);
        let seconds = Duration::from_micros(self.barrier.sync_us.load(Relaxed)).as_secs_f64();
        metrics.counter("wal_sync_seconds_total", "Time spent writing and syncing", seconds);
    }

    fn lock(&self) -> MutexGuard<'_, LatestStatus> {
        self.latest.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn register_instance(registry: &mut Registry, instance: &InstanceFigures, gauges: &Gauges) {
    let calls = "Requests passed to this replica's instance";
    registry.register("copy_calls", calls, instance.calls.clone());
    let failures = "Requests that this replica's instance did not answer";
    registry.register("copy_failures", failures, instance.failures.clone());
    let in_step = "1 if this replica's instance executed everything";
    registry.register("copy_in_step", in_step, gauges.instance_in_step.clone());
    let divergent = "Replicas whose instances did not give the agreed response";
    registry.register("copies_divergent", divergent, gauges.copies_divergent.clone());
}

fn registry(metrics: &NodeMetrics, gauges: &Gauges) -> Registry {
    let mut registry = Registry::with_prefix("quorate");
    let counters = [
        ("requests", "Requests handed to the replica", &metrics.requests),
        ("requests_refused", "Requests that the replica refused", &metrics.refused),
        ("entries", "Entries appended to the log", &metrics.entries),
        ("messages", "Messages from peers that were verified", &metrics.messages),
        ("messages_unwanted", "Messages dropped as unneeded", &metrics.messages_unwanted),
        ("messages_forged", "Messages with a wrong signature", &metrics.messages_forged),
        ("messages_malformed", "Frames that could not be decoded", &metrics.messages_malformed),
        ("view_changes", "Views entered or left", &metrics.view_changes),
        ("certificates", "Heads certified", &metrics.certificates),
    ];
    for (name, help, counter) in counters {
        registry.register(name, help, counter.clone());
    }
    let readings = [
        ("view", "The view", &gauges.view),
        ("height", "The last slot executed", &gauges.height),
        ("stable", "The newest stable slot", &gauges.stable),
        ("lag", "Slots certified elsewhere above the height", &gauges.lag),
        ("waiting", "Requests that wait to be ordered", &gauges.waiting),
        ("ready", "1 if a request would be ordered", &gauges.ready),
        ("links_up", "Peers that can be reached", &gauges.links_up),
        ("links_waiting_bytes", "Bytes that wait for peers", &gauges.links_waiting_bytes),
        ("links_dropped", "Frames dropped from the send queues", &gauges.links_dropped),
        ("wal_syncs", "Groups of records made durable", &gauges.wal_syncs),
        ("wal_records", "Records made durable", &gauges.wal_records),
        ("wal_sync_microseconds", "Time spent writing and syncing", &gauges.wal_sync_us),
        ("wal_stuck", "1 while the disk refuses writes", &gauges.wal_stuck),
    ];
    for (name, help, gauge) in readings {
        registry.register(name, help, gauge.clone());
    }
    registry
}
