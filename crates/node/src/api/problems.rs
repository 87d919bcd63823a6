//! Lists the faults of this member, for its status, its metrics and its log.

use super::backend::Node;
use quorate_gateway::{Audience, InstanceStatus, Problem, Tls};
use quorate_system::metrics::Exposition;
use std::time::{Duration, Instant, UNIX_EPOCH};
use tokio::time::sleep;
use tracing::{info, warn};

const LOG_PERIOD: Duration = Duration::from_secs(1);

impl Node {
    pub(super) fn problems(
        &self,
        instance: Option<&InstanceStatus>,
        audience: Audience,
    ) -> Vec<Problem> {
        let instance = instance.and_then(Problem::of_instance);
        let certificate = self.tls.as_ref().and_then(Tls::problem);
        let hold = self.status.instance().and_then(|instance| instance.votes.problem(audience));
        let outage = self.status.instance().map(|it| it.program_problems(audience));
        let problems =
            outage.into_iter().flatten().chain(instance).chain(self.problems_of_machine());
        problems.chain(certificate).chain(hold).collect()
    }

    fn problems_of_machine(&self) -> impl Iterator<Item = Problem> {
        let clock = self.status.clock_error_ms().map(|ahead_ms| {
            // CometBFT accepts older blocks after each failed round. So a clock that is ahead only
            // slows it down, and a proposer could feign one.
            let fails_check = ahead_ms < 0 || self.cometbft.is_none();
            Problem { fails_check, ..Problem::of_clock(ahead_ms) }
        });
        let own = self.config.file().log.erase_after_days;
        let erasure = self.status.deadlines.problem(own, self.config.committee(), Instant::now());
        self.status.disk_problem().into_iter().chain(clock).chain(erasure)
    }

    /// Logs when a problem of the machine begins and ends. The instance and the certificate have
    /// their own messages. Never returns.
    pub(crate) async fn log_problems(self) {
        let mut logged = Vec::new();
        loop {
            sleep(LOG_PERIOD).await;
            let problems = Vec::from_iter(self.problems_of_machine());
            for Problem { code, reason, .. } in &problems {
                if !logged.contains(code) {
                    warn!(code, "{reason}");
                }
            }
            let codes = Vec::from_iter(problems.into_iter().map(|problem| problem.code));
            for ended in logged.iter().filter(|code| !codes.contains(code)) {
                info!(problem = ended, "the problem has ended");
            }
            logged = codes;
        }
    }

    pub(super) fn write_problem_metrics(&self, metrics: &mut Exposition) {
        let audience = Audience::Operators;
        let problems = self.problems(self.instance(audience).as_ref(), audience);
        let samples = problems.iter().map(|problem| (problem.code.as_str(), 1));
        metrics.gauges("problem", "1 for each problem in the status, by `code`", "code", samples);
        let error_s = self.status.clock_error_ms().unwrap_or(0) as f64 / 1e3;
        let help = "How far a wrong clock is ahead of the others; negative if it is behind; else 0";
        metrics.gauge("clock_error_seconds", help, error_s);
        let end = self.tls.as_ref().and_then(|tls| tls.end()?.duration_since(UNIX_EPOCH).ok());
        let help = "The Unix time at which the gateway's certificate ends; 0 without one, or if \
                    its date is unreadable";
        metrics.gauge("certificate_end_seconds", help, end.unwrap_or_default().as_secs());
    }
}
