//! Keeps how each member's instance last responded.

use quorate_gateway::{DivergentReplica, LastReport};
use quorate_replica::Comparison;
use quorate_system::locked;
use quorate_types::{ReplicaId, Slot};
use serde_json::json;
use std::{
    collections::BTreeMap,
    sync::Mutex,
    time::{Duration, Instant},
};
use tracing::{info, warn};

/// How long an instance counts as divergent. Without requests there is no news of it, and it may
/// have recovered.
const DIVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Reports(Mutex<BTreeMap<ReplicaId, Report>>);

struct Report {
    slot: Slot,
    comparison: Comparison,
    at: Instant,
}

impl Report {
    fn outcome(&self) -> &'static str {
        match self.comparison {
            Comparison::Agrees => "agrees",
            Comparison::Differs => "differs",
            Comparison::Silent => "silent",
        }
    }
}

impl Reports {
    /// Logs a change. Silence in the `late` slot is the fault of its requests.
    pub(super) fn record(
        &self,
        slot: Slot,
        replica: ReplicaId,
        comparison: Comparison,
        late: impl FnOnce() -> Option<Slot>,
    ) {
        let mut reports = locked(&self.0);
        // An instance that is fenced for a wrong response is silent afterwards. The cause is kept.
        if comparison == Comparison::Silent
            && let Some(Report { comparison: Comparison::Differs, at, .. }) =
                reports.get_mut(&replica)
        {
            *at = Instant::now();
            return;
        }
        let previous = reports.insert(replica, Report { slot, comparison, at: Instant::now() });
        match comparison {
            _ if previous.map_or(Comparison::Agrees, |it| it.comparison) == comparison => {}
            Comparison::Agrees => info!(%replica, %slot, "the replica's instance agrees again"),
            Comparison::Silent if late() == Some(slot) => {}
            Comparison::Silent => {
                warn!(%replica, %slot, code = "copy-silent", "an instance gave no answer");
            }
            Comparison::Differs => {
                let code = "copy-differs";
                warn!(%replica, %slot, code, "an instance gave a different answer");
            }
        }
    }

    pub(crate) fn all(&self) -> Vec<LastReport> {
        let describe = |(replica, report): (&ReplicaId, &Report)| LastReport {
            id: replica.0,
            outcome: report.outcome().to_owned(),
            slot: report.slot.0,
            seconds: report.at.elapsed().as_secs(),
        };
        locked(&self.0).iter().map(describe).collect()
    }

    /// Returns the instances that last gave no response, or another one than the agreed one.
    pub(super) fn divergent(&self) -> Vec<DivergentReplica> {
        let reports = locked(&self.0);
        let divergent = reports.iter().filter(|(_replica, it)| it.comparison != Comparison::Agrees);
        let describe = |(replica, report): (&ReplicaId, &Report)| DivergentReplica {
            id: replica.0,
            evidence: json!({ "copy": report.outcome(), "slot": report.slot.0 }),
        };
        divergent.map(describe).collect()
    }

    pub(super) fn recently_divergent(&self, late: Option<Slot>) -> Vec<ReplicaId> {
        let counts = |report: &Report| match report.comparison {
            _ if report.at.elapsed() >= DIVERGENCE_TIMEOUT => false,
            Comparison::Agrees => false,
            Comparison::Differs => true,
            Comparison::Silent => Some(report.slot) != late,
        };
        let reports = locked(&self.0);
        reports.iter().filter(|(_replica, it)| counts(it)).map(|(replica, _it)| *replica).collect()
    }
}
