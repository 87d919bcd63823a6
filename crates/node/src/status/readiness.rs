//! Decides, without flapping, whether this replica would answer a request.
//!
//! Load balancers and rolling restarts depend on readiness. So a replica that was behind becomes
//! ready only after it has kept up for a while, and a ready replica stays ready in a view change.

use quorate_replica::ReplicaStatus;
use std::time::{Duration, Instant};

/// How many slots a replica may lag and still count as caught up. Under load the peers'
/// certificates are always a little ahead.
const BEHIND_MAX: u64 = 16;

/// How long a replica that was behind must keep up. Peers report their progress twice per second.
const KEPT_UP_MIN: Duration = Duration::from_millis(1_200);

/// How long a ready replica may fail to work before it is no longer ready: a view change and a
/// short transfer only delay requests.
const TROUBLE_MAX: Duration = Duration::from_secs(3);

/// A replica does not work once this many views in a row have ordered no waiting request.
pub(crate) const FAILED_VIEWS_MAX: u32 = 3;

/// The readiness of a replica, with the history that delays its changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Readiness {
    ready: bool,
    /// Whether the replica has been behind, or unable to vote, since it was last ready.
    was_behind: bool,
    /// The time since which `ready` has disagreed with whether the replica works.
    changed_at: Option<Instant>,
}

impl Readiness {
    /// Updates the readiness from the replica's status, and whether it reports that it works.
    pub(crate) fn update(&mut self, status: &ReplicaStatus, works: bool, now: Instant) {
        let behind = status.behind.is_none_or(|slots| slots > BEHIND_MAX);
        let works = works && !behind && status.failed_views < FAILED_VIEWS_MAX;
        if !self.ready && (status.syncing || !status.votes || status.behind > Some(BEHIND_MAX)) {
            self.was_behind = true;
        }
        if works == self.ready && status.votes {
            self.changed_at = None;
            return;
        }
        let since = *self.changed_at.get_or_insert(now);
        let delay = match (self.ready, self.was_behind) {
            (true, _) if !status.votes && !status.is_between_epochs => Duration::ZERO,
            (true, _) => TROUBLE_MAX,
            (false, true) => KEPT_UP_MIN,
            (false, false) => Duration::ZERO,
        };
        if now.saturating_duration_since(since) >= delay && (works || self.ready) {
            *self = Self { ready: works, was_behind: false, changed_at: None };
        }
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.ready
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::Deployments;
    use quorate_types::{ReplicaId, Slot, View};

    /// Returns the status of a replica that is this many slots behind.
    fn status(behind: Option<u64>) -> ReplicaStatus {
        ReplicaStatus {
            proposals: Default::default(),
            round_trip: Duration::ZERO,
            round_trips: Default::default(),
            sites: Vec::new(),
            view: View(0),
            primary: Some(ReplicaId(0)),
            executed: Slot(100),
            stable: Slot(100),
            highest: Slot(100),
            behind,
            waiting: 0,
            failed_views: 0,
            votes: true,
            is_between_epochs: false,
            clock_error_ms: None,
            syncing: false,
            first_start: None,
            deployments: Deployments::default(),
        }
    }

    /// Applies each status the given number of times, 100 ms apart, and returns each readiness.
    fn simulate(steps: &[(ReplicaStatus, bool, usize)]) -> Vec<bool> {
        let (mut readiness, mut now) = (Readiness::default(), Instant::now());
        let mut samples = Vec::new();
        for (status, works, times) in steps {
            for _ in 0..*times {
                readiness.update(status, *works, now);
                samples.push(readiness.is_ready());
                now += Duration::from_millis(100);
            }
        }
        samples
    }

    #[test]
    fn a_new_cluster_is_ready_as_soon_as_its_replicas_exchange_progress() {
        let samples = simulate(&[(status(None), true, 3), (status(Some(0)), true, 1)]);
        assert_eq!(samples, [false, false, false, true]);
    }

    #[test]
    fn a_replica_that_was_down_becomes_ready_once_after_it_catches_up() {
        let syncing = ReplicaStatus { syncing: true, ..status(Some(300)) };
        let samples = simulate(&[
            (status(None), true, 2),
            (status(Some(500)), true, 5),
            (syncing, false, 5),
            // The transfer reaches its target. The replica then learns that the peers are further.
            (status(Some(3)), true, 4),
            (status(Some(200)), true, 4),
            (status(Some(0)), true, 40),
        ]);
        let first = samples.iter().position(|ready| *ready).unwrap();
        assert!((30..34).contains(&first), "{first}");
        assert!(samples[first..].iter().all(|ready| *ready));
    }

    #[test]
    fn readiness_survives_a_view_change_but_not_a_long_failure() {
        let healthy = (status(Some(0)), true, 1);
        let view_change = (status(Some(0)), false, 20);
        assert!(
            simulate(&[healthy.clone(), view_change, healthy.clone()]).iter().all(|ready| *ready)
        );
        assert_eq!(simulate(&[healthy.clone(), (status(Some(0)), false, 40)]).last(), Some(&false));
        let stuck = ReplicaStatus { failed_views: 3, ..status(Some(0)) };
        assert_eq!(simulate(&[healthy.clone(), (stuck, true, 40)]).last(), Some(&false));
        let lost = ReplicaStatus { votes: false, ..status(Some(0)) };
        assert_eq!(simulate(&[healthy, (lost, false, 1)]), [true, false]);
    }
}
