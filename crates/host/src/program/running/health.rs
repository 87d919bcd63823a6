//! Shows other threads what keeps a running program from doing its job.

use quorate_gateway::{Audience, Problem};
use quorate_sandbox::{Obstacle, descendants::name_of};
use quorate_system::locked;
use quorate_types::UnixMillis;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::time::Instant;
use tracing::warn;

/// The findings about one start of a program.
#[derive(Clone, Debug, Default)]
pub(crate) struct Health(Arc<Mutex<Findings>>);

#[derive(Debug, Default)]
struct Findings {
    unrest: Option<Unrest>,
    /// By their names.
    ended: BTreeMap<String, EndedService>,
    has_failures: bool,
    /// The services with a port that have failed.
    crashed: BTreeSet<String>,
    /// The services whose exits the replica's log has named.
    logged: BTreeSet<String>,
}

/// A service without which the program goes on.
#[derive(Clone, Copy, Debug)]
pub(super) struct EndedService {
    /// When it starts again, if ever.
    pub(super) due: Option<UnixMillis>,
    /// Whether it waits for that, because it has exited repeatedly.
    pub(super) is_delayed: bool,
    pub(super) has_port: bool,
}

/// A series of tests that have found no rest.
#[derive(Debug)]
struct Unrest {
    since: Instant,
    /// Whether it has lasted for as long as a wait may take.
    is_overdue: bool,
    /// How many more tests have found a thread that does no work than one that does.
    stuck_lead: i64,
    /// The process of the last such thread.
    process: String,
}

impl Health {
    /// Notes what a test for rest has found. A wait may take `limit`.
    pub(super) fn note_test(&self, obstacle: Option<Obstacle>, limit: Duration, now: Instant) {
        let unrest = &mut locked(&self.0).unrest;
        let Some(obstacle) = obstacle else { return *unrest = None };
        let first = Unrest { since: now, is_overdue: false, stuck_lead: 0, process: String::new() };
        let unrest = unrest.get_or_insert(first);
        unrest.is_overdue = now >= unrest.since + limit;
        match obstacle {
            Obstacle::Working => unrest.stuck_lead -= 1,
            Obstacle::Stuck { process } => {
                unrest.stuck_lead += 1;
                if unrest.is_overdue {
                    unrest.process = name_of(process);
                }
            }
        }
    }

    /// Notes that a service has ended, or runs again.
    pub(super) fn note_service(&self, name: &str, service: Option<EndedService>) {
        let Findings { ended, logged, .. } = &mut *locked(&self.0);
        if let Some(problem) = service.and_then(|it| it.problem(&format!("the service {name:?}")))
            && logged.insert(name.to_owned())
        {
            warn!(code = problem.code, "{}", problem.reason);
        }
        match service {
            Some(service) => ended.insert(name.to_owned(), service),
            None => ended.remove(name),
        };
    }

    /// Notes that a service has crashed, or exited with an error.
    pub(super) fn note_failure(&self, name: &str, has_port: bool) {
        let mut findings = locked(&self.0);
        findings.has_failures = true;
        findings.crashed.extend(has_port.then(|| name.to_owned()));
    }

    pub(super) fn has_failures(&self) -> bool {
        locked(&self.0).has_failures
    }

    /// Returns the first time at which a service starts again.
    pub(super) fn next_restart(&self) -> Option<UnixMillis> {
        locked(&self.0).ended.values().filter_map(|service| service.due).min()
    }

    /// Forgets all findings, because the program has been stopped.
    pub(super) fn clear(&self) {
        *locked(&self.0) = Findings::default();
    }

    pub(crate) fn problems(&self, audience: Audience) -> Vec<Problem> {
        let Findings { unrest, ended, crashed, .. } = &*locked(&self.0);
        let named = |name: &str| match audience {
            Audience::Public => "a service".to_owned(),
            _ => format!("the service {name:?}"),
        };
        let stalled = unrest.as_ref().and_then(|unrest| unrest.problem(audience));
        let ended = ended.iter().filter_map(|(name, service)| service.problem(&named(name)));
        let crashed = crashed.iter().map(|name| Problem {
            code: "program-server-crashed".to_owned(),
            reason: format!(
                "{} has crashed since the last checkpoint or deployment, and has lost what it had \
                 not saved; `quorate logs` shows why",
                named(name)
            ),
            fails_check: false,
        });
        stalled.into_iter().chain(ended).chain(crashed).collect()
    }
}

impl EndedService {
    fn problem(&self, name: &str) -> Option<Problem> {
        let reason = match self.due {
            Some(_) if !self.is_delayed => return None,
            Some(_) => format!(
                "{name} keeps exiting, so each restart waits for up to a minute; `quorate logs` \
                 shows why. Deploy a version without that fault"
            ),
            None => format!(
                "{name} has exited, and stays ended until the next checkpoint or deployment; \
                 deploy the Compose file with `restart: always` for it, or run `quorate deploy \
                 --again`"
            ),
        };
        Some(Problem {
            code: "program-service-ended".to_owned(),
            reason,
            fails_check: self.has_port,
        })
    }
}

impl Unrest {
    fn problem(&self, audience: Audience) -> Option<Problem> {
        // A program can give its processes any name, also a user's.
        let process = match audience {
            Audience::Operators => format!("its process {:?}", self.process),
            _ => "one of its processes".to_owned(),
        };
        let reason = format!(
            "the program has found no rest for three call timeouts, although {process} does no \
             work, so its timers are late; check this machine's disk, and restart the replica. If \
             that does not help, a quorum of operators runs `quorate deploy --again`"
        );
        let problem = Problem { code: "program-stalled".to_owned(), reason, fails_check: true };
        (self.is_overdue && self.stuck_lead > 0).then_some(problem)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_wait_is_a_problem_unless_the_program_mostly_works_and_only_until_it_rests() {
        let stuck = Some(Obstacle::Stuck { process: std::process::id().cast_signed() });
        let working = Some(Obstacle::Working);
        let start = Instant::now();
        for (tests, is_stalled) in [
            (&[stuck, stuck][..], false),
            (&[stuck, working, stuck], true),
            (&[working, working, stuck], false),
            (&[stuck, stuck, stuck, None], false),
            (&[stuck, None, stuck, stuck], false),
        ] {
            let health = Health::default();
            for (obstacle, seconds) in tests.iter().zip((0..).step_by(10)) {
                let now = start + Duration::from_secs(seconds);
                health.note_test(*obstacle, Duration::from_secs(15), now);
            }
            let problems = health.problems(Audience::Operators);
            assert_eq!(problems.iter().any(|it| it.fails_check), is_stalled, "{tests:?}");
            let names_it = |problem: &Problem| problem.reason.contains("quorate_host");
            assert!(problems.iter().all(names_it));
            assert!(!health.problems(Audience::Public).iter().any(names_it));
        }
    }
}
