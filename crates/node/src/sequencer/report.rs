//! Formats a sequencer's status and metrics.

use super::events::NodeStatus;
use crate::status::disk_use::DiskBytes;
use quorate_gateway::{SequencerDifference, SequencerInstance, SequencerReport};
use quorate_host::DEPLOY_MISSING;
use quorate_rollup::sequencer::{InstanceStatus, Role, SequencerStatus};
use quorate_system::metrics::Exposition;
use quorate_types::Committee;

pub(super) fn role_name(role: Role) -> &'static str {
    match role {
        Role::Looking(_) => "starting",
        Role::Claiming => "taking over",
        Role::Leading => SequencerReport::LEADING,
        Role::Following => "standby",
        Role::Spare => "spare",
        Role::Broken => "broken: the quorum computed something else",
    }
}

/// Returns the body of the page `status`.
pub(super) fn status(
    name: &str,
    origin: &str,
    members_epoch: u64,
    replicas: usize,
    node: &NodeStatus,
) -> SequencerReport {
    let status = &node.sequencer;
    SequencerReport {
        sequencer: name.to_owned(),
        origin: origin.to_owned(),
        role: role_name(status.role).to_owned(),
        term: status.term,
        members_epoch,
        leader: status.leader,
        paired: status.paired,
        soft: status.soft,
        settled: status.settled,
        unposted_bytes: status.unposted_bytes,
        oldest_pending_ms: status.age_ms,
        layer_version: Some(status.version),
        replicas_linked: Some(node.replicas_linked as u64),
        replicas: Some(replicas as u64),
        checkpoint: Some(status.checkpoint),
        records_kept: Some(status.records_kept),
        installs: Some(status.installs),
        instance: status.instance.as_ref().map(|it| instance(it, status.difference.is_some())),
        difference: status.difference.as_ref().map(|it| SequencerDifference {
            position: it.position,
            entry: it.entry.0,
            reason: it.reason(),
        }),
        version: Some(env!("CARGO_PKG_VERSION").to_owned()),
    }
}

fn instance(status: &InstanceStatus, differs: bool) -> SequencerInstance {
    let state = match (status.is_in_step, differs) {
        (true, _) => "in-step",
        (false, false) => "restoring",
        (false, true) => "stopped",
    };
    SequencerInstance {
        state: state.to_owned(),
        next: status.next,
        version: status.version.map(|version| version.to_string()),
        code: status.problem.as_ref().map(|problem| problem.code.to_owned()),
        reason: status.problem.as_ref().map(|problem| problem.reason.clone()),
        deployment_pending: status.is_deployment_pending,
        rules: None,
    }
}

/// Returns the body of the page `metrics`.
pub(super) fn metrics(replicas: Committee, node: &NodeStatus, disk: DiskBytes) -> String {
    let SequencerStatus { role, term, paired, soft, settled, unposted_bytes, age_ms, .. } =
        node.sequencer;
    let SequencerStatus { checkpoint, records_kept, installs, ref instance, .. } = node.sequencer;
    let is_down = instance.as_ref().is_some_and(|instance| !instance.is_in_step);
    let next = instance.as_ref().and_then(|instance| instance.next).unwrap_or(0);
    let problem = instance.as_ref().and_then(|instance| instance.problem.as_ref());
    let is_missing = problem.is_some_and(|problem| problem.code == DEPLOY_MISSING);
    let gauges = [
        ("leading", "Whether this sequencer orders requests", u64::from(role == Role::Leading)),
        ("paired", "Whether a standby also has every answered request", u64::from(paired)),
        ("broken", "1 once the quorum has computed another answer", (role == Role::Broken).into()),
        ("epoch", "The leader's term", term),
        ("soft_height", "Positions that are ordered", soft),
        ("final_height", "Positions that a quorum has executed", settled),
        ("unposted_bytes", "Bytes of records that no quorum has executed yet", unposted_bytes),
        ("oldest_pending_milliseconds", "Age of the oldest position that is not final", age_ms),
        ("replicas", "Replicas in the cluster", replicas.n() as u64),
        ("faults_tolerated", "Replicas that may be faulty", replicas.f() as u64),
        ("replicas_linked", "Replicas whose links are up", node.replicas_linked as u64),
        ("checkpoint_height", "Positions that the newest snapshot covers", checkpoint),
        ("records_kept", "Records that are kept in memory", records_kept),
        ("instance_down", "1 while the program's instance is not in step", u64::from(is_down)),
        ("instance_height", "Positions that the program's instance has executed", next),
        ("version_missing", "1 while it lacks the version that must run", is_missing.into()),
    ];
    let mut metrics = Exposition::default();
    for (name, help, value) in gauges {
        metrics.gauge(&format!("layer2_{name}"), &format!("{help}."), value);
    }
    metrics.counter("layer2_installs_total", "Snapshots installed from the replicas.", installs);
    let unconfirmed = instance.as_ref().map_or(0, |it| it.unconfirmed);
    metrics.counter(
        "layer2_unconfirmed_total",
        "Its responses as the leader that the replicas' instances did not confirm.",
        unconfirmed,
    );
    let version = ("version", env!("CARGO_PKG_VERSION"));
    metrics.labelled_gauge(
        "layer2_build_info",
        "Always 1; the label `version` names the release.",
        version,
        1,
    );
    metrics.gauge("data_bytes", "Bytes that the data folder takes", disk.used);
    metrics.gauge("disk_free_bytes", "Free bytes on the data folder's disk", disk.free);
    metrics.into_text()
}
