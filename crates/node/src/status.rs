//! The replica's status, readiness and metrics.
//!
//! | module | job |
//! |---|---|
//! | `reachability` | tracks whether the reachable replicas form a quorum |
//! | `readiness` | decides whether the replica is ready, without flapping |
//! | `epoch` | tells when the epoch has begun, and when it has ended |
//! | `evidence` | stores evidence against other replicas |
//! | `reports` | keeps how each member's instance last responded |
//! | `deadlines` | warns if the peers erase requests sooner |
//! | `work` | tracks whether the instances execute a slot |
//! | `disk_use` | measures the data folder and the free space |
//! | `disk_watch` | notices a disk that is full, or does not answer |

pub(crate) mod deadlines;
pub(crate) mod deployments;
pub(crate) mod disk_use;
pub(crate) mod disk_watch;
mod epoch;
pub(crate) mod evidence;
pub(crate) mod reachability;
pub(crate) mod readiness;
mod reports;
mod work;

use crate::{
    link::Links,
    status::{
        disk_watch::DiskWatch, evidence::Evidence, reachability::Reachability, readiness::Readiness,
    },
};
use quorate_gateway::{DivergentReplica, Problem, Timing};
use quorate_host::{InstanceMetrics, InstanceState};
use quorate_protocol::{Accusation, dqbft::LaneStatus};
use quorate_replica::{Comparison, ReplicaStatus};
use quorate_system::{
    locked,
    metrics::{Counter, Exposition},
};
use quorate_types::{Index, ReplicaId, Slot, StableCertificate, View};
use std::{
    collections::VecDeque,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::sync::watch;
use tracing::{info, warn};

/// The status and metrics that the driver publishes after each round.
pub(crate) struct NodeStatus {
    latest: Mutex<LatestStatus>,
    pub(crate) evidence: Evidence,
    pub(crate) epoch: epoch::EpochProgress,
    pub(crate) metrics: NodeMetrics,
    pub(crate) reachability: Reachability,
    pub(crate) deadlines: deadlines::PeerDeadlines,
    pub(crate) barrier: Arc<BarrierMetrics>,
    pub(crate) work: work::InstanceWork,
    /// The size of the newest head whose certificate is in the log.
    pub(crate) stored_size: watch::Sender<u64>,
    executed: Mutex<VecDeque<ExecutedAt>>,
    /// The status of this replica's service instance, if it has one.
    instance: Option<Arc<InstanceMetrics>>,
    pub(crate) reports: reports::Reports,
}

/// How many slots' execution times are kept. This exceeds the slots that wait for certificates.
const EXECUTED_KEPT: usize = 256;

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
    /// The lowest slot in the write-ahead log at its last rotation, or else at its start.
    pub(crate) lowest_slot: AtomicU64,
    pub(crate) disk: Arc<DiskWatch>,
}

/// The replica's counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeMetrics {
    pub(crate) requests: Counter,
    pub(crate) refused: Counter,
    pub(crate) forwarded: Counter,
    pub(crate) forwards_failed: Counter,
    pub(crate) aggregates_missed: Counter,
    pub(crate) reads_proven: Counter,
    pub(crate) reads_ordered: Counter,
    pub(crate) entries: Counter,
    pub(crate) messages: Counter,
    pub(crate) messages_unwanted: Counter,
    pub(crate) messages_forged: Counter,
    pub(crate) messages_malformed: Counter,
    pub(crate) view_changes: Counter,
    pub(crate) certificates: Counter,
}

impl NodeStatus {
    pub(crate) fn new(
        barrier: Arc<BarrierMetrics>,
        evidence: Evidence,
        instance: Option<Arc<InstanceMetrics>>,
        reachability: Reachability,
    ) -> Self {
        Self {
            latest: Mutex::default(),
            epoch: Default::default(),
            evidence,
            metrics: NodeMetrics::default(),
            reachability,
            deadlines: Default::default(),
            barrier,
            work: Default::default(),
            stored_size: watch::Sender::new(0),
            executed: Mutex::default(),
            instance,
            reports: Default::default(),
        }
    }

    /// Continues the counters and the readiness of the previous epoch.
    pub(crate) fn after(self, previous: &Self) -> Self {
        let mut latest = previous.latest();
        latest.replica.iter_mut().for_each(|it| it.proposals = Arc::default());
        latest.works = false;
        Self { latest: latest.into(), metrics: previous.metrics.clone(), ..self }
    }

    /// Returns the status of this replica's service instance, if it has one.
    pub(crate) fn instance(&self) -> Option<&InstanceMetrics> {
        self.instance.as_deref()
    }

    /// Logs an accusation, and stores its evidence.
    pub(crate) fn record_accusation(&self, accusation: &Accusation) {
        warn!(replica = %accusation.replica, charge = accusation.charge, "accused");
        self.evidence.keep(accusation);
    }

    /// Records how a replica's instance responded in a slot. Agreement clears a divergence.
    pub(crate) fn record_response(&self, slot: Slot, replica: ReplicaId, comparison: Comparison) {
        self.reports.record(slot, replica, comparison, || self.late_slot());
    }

    /// Returns the slot whose requests were at fault for its silence.
    fn late_slot(&self) -> Option<Slot> {
        self.instance()?.late_slot()
    }

    /// Returns two lists. The first has the unacknowledged evidence and the divergent instances.
    /// The second has the acknowledged evidence.
    pub(crate) fn divergent(&self) -> (Vec<DivergentReplica>, Vec<DivergentReplica>) {
        let (mut divergent, acknowledged) = self.evidence.all();
        divergent.extend(self.reports.divergent());
        (divergent, acknowledged)
    }

    /// Returns the replicas whose instances recently gave no response, or a different one.
    pub(crate) fn recently_divergent(&self) -> Vec<ReplicaId> {
        self.reports.recently_divergent(self.late_slot())
    }

    /// Publishes the status that the replica reports.
    pub(crate) fn update(&self, replica: ReplicaStatus, lanes: Vec<LaneStatus>) {
        let mut latest = locked(&self.latest);
        let was_ready = latest.readiness.is_ready();
        let works = latest.works;
        latest.readiness.update(&replica, works, Instant::now());
        let ready = latest.readiness.is_ready();
        (latest.replica, latest.lanes) = (Some(replica), lanes);
        drop(latest);
        if ready != was_ready {
            info!(ready, "readiness changed");
        }
    }

    /// Records whether the replica reports that it works.
    pub(crate) fn set_works(&self, works: bool) {
        locked(&self.latest).works = works;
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
        locked(&self.latest).certificate = certificate.cloned();
        self.stored_size.send_replace(certificate.map_or(0, |stored| stored.head.size));
    }

    /// Publishes a certificate.
    pub(crate) fn certified(&self, certificate: &StableCertificate) {
        self.metrics.certificates.inc();
        locked(&self.latest).certificate = Some(certificate.clone());
    }

    /// Records that entries were executed between `started` and now.
    pub(crate) fn executed(&self, from: Index, entries: u64, started: Instant) {
        self.metrics.entries.inc_by(entries);
        let at = Instant::now();
        let duration = at.saturating_duration_since(started);
        let entries = from.0..from.0.saturating_add(entries);
        let mut executed = locked(&self.executed);
        executed.push_back(ExecutedAt { entries, at, duration });
        if executed.len() > EXECUTED_KEPT {
            executed.pop_front();
        }
    }

    /// Splits the latency of a request into ordering, execution and signing.
    pub(crate) fn timing(&self, index: Index, submitted: Instant, answered: Instant) -> Timing {
        let executed = locked(&self.executed);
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

    pub(crate) fn certified_size(&self) -> u64 {
        locked(&self.latest).certificate.as_ref().map_or(0, |it| it.head.size)
    }

    pub(crate) fn round_trip(&self) -> Duration {
        locked(&self.latest).replica.as_ref().map(|it| it.round_trip).unwrap_or_default()
    }

    pub(crate) fn clock_error_ms(&self) -> Option<i64> {
        locked(&self.latest).replica.as_ref()?.clock_error_ms
    }

    pub(crate) fn latest(&self) -> LatestStatus {
        locked(&self.latest).clone()
    }

    pub(crate) fn is_disk_stalled(&self) -> bool {
        self.barrier.disk.stalled_for(Instant::now()).is_some()
    }

    pub(crate) fn disk_problem(&self) -> Option<Problem> {
        self.barrier.disk_problem()
    }

    /// Collects all metrics.
    pub(crate) fn exposition(&self, links: &Links, ready: bool) -> Exposition {
        let mut out = Exposition::default();
        self.metrics.write(&mut out);
        self.write_replica(&mut out, ready);
        write_links(&mut out, links);
        self.barrier.write(&mut out);
        self.write_instances(&mut out);
        let found = self.evidence.counts();
        let help = "Replicas against which there is evidence";
        out.gauge("replicas_convicted", help, found.convicted);
        let help = "Pieces of evidence that nobody acknowledged";
        out.gauge("evidence_unacknowledged", help, found.unacknowledged);
        let help = "Pieces of evidence that could not be written to the disk";
        out.gauge("evidence_unsaved", help, found.unsaved);
        out
    }

    fn write_replica(&self, out: &mut Exposition, ready: bool) {
        let replica = self.latest().replica;
        let read = |value: fn(&ReplicaStatus) -> u64| replica.as_ref().map_or(0, value);
        out.gauge("view", "The current view; under `ring`, the term", read(|it| it.view.0));
        out.gauge("height", "The last slot executed", read(|it| it.executed.0));
        out.gauge("stable", "The newest slot with a certified state", read(|it| it.stable.0));
        let lag = read(|it| it.highest.0.saturating_sub(it.executed.0));
        out.gauge("lag", "Slots certified elsewhere above the height", lag);
        out.gauge("waiting", "Requests that wait to be ordered", read(|it| it.waiting as u64));
        out.gauge("ready", "1 if a request would be ordered", u8::from(ready));
    }

    fn write_instances(&self, out: &mut Exposition) {
        let instance = self.instance();
        let (calls, failures) = instance.map_or((0, 0), |it| (it.calls.get(), it.failures.get()));
        out.counter(
            "copy_calls_total",
            "Requests passed to the instance, including replays",
            calls,
        );
        out.counter("copy_failures_total", "Requests that this instance did not answer", failures);
        let in_step = instance.is_some_and(|it| matches!(it.state(), InstanceState::InStep { .. }));
        out.gauge("copy_in_step", "1 if this instance executed everything", u8::from(in_step));
        let help = "Replicas whose instances did not give the agreed response";
        out.gauge("copies_divergent", help, self.reports.divergent().len());
    }
}

impl NodeMetrics {
    fn write(&self, out: &mut Exposition) {
        let counters = [
            ("requests", "Requests handed to the replica", &self.requests),
            ("requests_refused", "Requests that the replica refused", &self.refused),
            ("requests_forwarded", "Requests passed to other groups", &self.forwarded),
            (
                "forwards_failed",
                "Forwarded requests that ended in a refusal",
                &self.forwards_failed,
            ),
            (
                "aggregates_missed",
                "Requests for an aggregate proof that got an ordinary one",
                &self.aggregates_missed,
            ),
            ("reads_proven", "Reads answered without ordering", &self.reads_proven),
            (
                "reads_ordered",
                "Requests that asked for that, and were ordered",
                &self.reads_ordered,
            ),
            ("entries", "Entries appended to the log", &self.entries),
            ("messages", "Messages from peers that were verified", &self.messages),
            ("messages_unwanted", "Messages dropped as unneeded", &self.messages_unwanted),
            ("messages_forged", "Messages with a wrong signature", &self.messages_forged),
            ("messages_malformed", "Frames that could not be decoded", &self.messages_malformed),
            (
                "view_changes",
                "Views entered or left; under `ring`, only terms that complaints ended",
                &self.view_changes,
            ),
            ("certificates", "Heads certified", &self.certificates),
        ];
        for (name, help, counter) in counters {
            out.counter(&format!("{name}_total"), help, counter.get());
        }
    }
}

impl BarrierMetrics {
    fn disk_problem(&self) -> Option<Problem> {
        if self.disk.is_full() {
            return Some(Problem::of_full_disk());
        }
        self.disk.stalled_for(Instant::now()).map(Problem::of_stalled_disk)
    }

    fn write(&self, out: &mut Exposition) {
        out.counter("wal_syncs_total", "Groups of records made durable", self.syncs.load(Relaxed));
        out.counter("wal_records_total", "Records made durable", self.records.load(Relaxed));
        let syncing = Duration::from_micros(self.sync_us.load(Relaxed)).as_secs_f64();
        out.counter("wal_sync_seconds_total", "Time spent writing and syncing", syncing);
        let help = "1 while the disk refuses writes, or has not answered one for 10 s";
        out.gauge("wal_stuck", help, u8::from(self.disk_problem().is_some()));
    }
}

fn write_links(out: &mut Exposition, links: &Links) {
    let links: Vec<_> = links.states().collect();
    out.gauge(
        "links_up",
        "Peers whose links work in both directions",
        links.iter().filter(|it| it.up).count(),
    );
    let waiting: usize = links.iter().map(|link| link.waiting_bytes).sum();
    out.gauge("links_waiting_bytes", "Bytes that wait for peers", waiting);
    let dropped: u64 = links.iter().map(|link| link.dropped).sum();
    out.counter("links_dropped_total", "Frames dropped from the send queues", dropped);
}
