//! Words each fault of a member once, for its status, its log, `top`, `/ui` and the alerts.

use super::InstanceStatus;
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime};

const OUTPUT_CHARS_MAX: usize = 200;

/// These causes may need a person. The state `restoring` would suggest that waiting is enough.
const LASTING_CAUSES: [&str; 2] = ["deploy-missing", "program-ended"];

/// A fault of this member. Its reason begins with the words that the fault's alert has.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct Problem {
    /// The code, for `quorate explain` and for the metric `quorate_problem`.
    pub code: String,
    /// One line.
    pub reason: String,
    /// Whether the member could not replace another one, so that `status --check` fails.
    pub fails_check: bool,
}

impl Problem {
    pub(crate) const CERTIFICATE_EXPIRED: &str = "tls-expired";

    /// Returns the problem of an instance that is not in step.
    #[must_use]
    pub fn of_instance(instance: &InstanceStatus) -> Option<Self> {
        if instance.state == "in-step" {
            return None;
        }
        let code = instance.code.as_deref().unwrap_or("instance-not-serving").to_owned();
        let mut reason = "the service's instance is not serving".to_owned();
        let mut separator = ':';
        if instance.state != "restoring" || !LASTING_CAUSES.contains(&code.as_str()) {
            reason += &format!(": it is {}", instance.state);
            separator = ';';
        }
        let mut lines = instance.reason.iter().flat_map(|text| text.lines());
        if let Some(cause) = lines.next() {
            reason += &format!("{separator} {cause}");
            // The program's output follows, and usually ends with its error.
            if cause.ends_with(':') {
                reason.push(' ');
                reason.extend(lines.last().unwrap_or("none").trim().chars().take(OUTPUT_CHARS_MAX));
            }
        }
        Some(Self { code, reason, fails_check: true })
    }

    /// Returns the problem of a clock that is this far ahead of a quorum's, or behind it.
    #[must_use]
    pub fn of_clock(ahead_ms: i64) -> Self {
        let seconds = Duration::from_millis(ahead_ms.unsigned_abs()).as_secs_f64();
        let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
        let reason = format!(
            "the clock is wrong: it is about {seconds:.1} s {side} the others, so this replica \
             does not vote"
        );
        Self { code: "clock-wrong".to_owned(), reason, fails_check: true }
    }

    /// Returns the problem of a disk on which a write has waited this long.
    #[must_use]
    pub fn of_stalled_disk(waited: Duration) -> Self {
        let reason = format!("the disk does not answer: a write has waited {} s", waited.as_secs());
        Self { code: "disk-stalled".to_owned(), reason, fails_check: true }
    }

    /// Returns the problem of a disk that refuses writes.
    #[must_use]
    pub fn of_full_disk() -> Self {
        let reason = "the disk is full, or read-only".to_owned();
        Self { code: "disk-unwritable".to_owned(), reason, fails_check: true }
    }

    /// Returns the problem of a gateway's certificate. The member's votes still count.
    pub(crate) fn of_expired_certificate(end: SystemTime) -> Self {
        let end = httpdate::fmt_http_date(end);
        let reason = format!("the gateway's certificate has expired: it ended on {end}");
        Self { code: Self::CERTIFICATE_EXPIRED.to_owned(), reason, fails_check: false }
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.code, self.reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_that_may_wait_for_a_person_is_not_called_restoring() {
        let reason_for = |code: &str| {
            let instance = serde_json::json!({
                "url": "", "standing": "restoring", "code": code, "reason": "why",
            });
            Problem::of_instance(&serde_json::from_value(instance).unwrap()).unwrap().reason
        };
        for code in ["deploy-missing", "program-ended"] {
            assert_eq!(reason_for(code), "the service's instance is not serving: why");
        }
        assert!(reason_for("copy-busy").ends_with("not serving: it is restoring; why"));
    }
}
