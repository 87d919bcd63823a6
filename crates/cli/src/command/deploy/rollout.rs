//! Decides whether a replica that does not run a decided version yet is worth waiting for.

use super::{NOT_READY, ROLLOUT_TIMEOUT, start_failure};
use crate::Failure;
use quorate_gateway::{InstanceStatus, Status};
use quorate_host::DEPLOY_MISSING;
use std::time::Duration;

/// How long a replica may take to skip an obstacle, or to fetch a small state beyond it.
const RESCUE_TIME: Duration = Duration::from_secs(12);

/// Whether the command stops waiting for an instance. A slow start or a large dump takes longer
/// than usual, and the replica itself limits that time.
pub(super) fn is_overdue(instance: Option<&InstanceStatus>, waited: Duration) -> bool {
    let is_switching =
        instance.is_some_and(|instance| instance.switching && instance.code.is_none());
    waited >= ROLLOUT_TIMEOUT && !is_switching
}

#[derive(Clone, Copy)]
pub(super) struct Rollout<'a> {
    pub(super) version: &'a str,
    /// Whether the version was decided before this command.
    pub(super) is_old: bool,
}

impl Rollout<'_> {
    /// Fails unless more waiting may help.
    pub(super) fn check(&self, status: &Status, waited: Duration) -> Result<(), Failure> {
        let name = format!("r{}", status.replica);
        if let Some(instance) = &status.instance {
            self.check_instance(&name, instance, waited)?;
        }
        if !is_overdue(status.instance.as_ref(), waited) {
            return Ok(());
        }
        let message = format!("{name} does not run the new version yet");
        Err(Failure::failed("deploy-unanswered", message)
            .hint("`quorate status` shows the progress"))
    }

    fn check_instance(
        &self,
        name: &str,
        instance: &InstanceStatus,
        waited: Duration,
    ) -> Result<(), Failure> {
        let (Some(code), Some(reason)) = (instance.code.clone(), &instance.reason) else {
            return Ok(());
        };
        let current = instance.version.as_deref().unwrap_or_default();
        if waited >= RESCUE_TIME && code == DEPLOY_MISSING && current != self.version {
            let message = format!("the version is stored, but {name} first needs {current}");
            let hint =
                "deploy that version too, or wait until the replica has fetched a later state";
            return Err(Failure::failed(code, message).hint(hint));
        }
        // The old version must replay its part of the log before the new one can start.
        if current != self.version && instance.difference.is_none() {
            return Ok(());
        }
        if waited >= RESCUE_TIME && instance.state == "stopped" {
            let message = format!("the new version waits at {name}: {reason}");
            let hint = "the deployment is decided, so do not repeat it; `quorate status` shows \
                        whether the replica gets its peers' files";
            return Err(Failure::failed(code, message).hint(hint));
        }
        // The failure may date from before the readiness settings were corrected.
        let has_failed = code.starts_with("program-") || code == "dump-failed";
        let is_final = has_failed && !(self.is_old && code == NOT_READY);
        if is_final || waited >= ROLLOUT_TIMEOUT {
            return Err(start_failure(name, code, reason));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_switch_is_awaited_until_it_fails() {
        let instance = serde_json::json!({ "url": "", "standing": "restoring", "switching": true });
        let switching: InstanceStatus = serde_json::from_value(instance).unwrap();
        assert!(!is_overdue(Some(&switching), ROLLOUT_TIMEOUT * 10));

        let failed = InstanceStatus { code: Some("dump-failed".into()), ..switching.clone() };
        let replaying = InstanceStatus { switching: false, ..switching };
        for instance in [Some(&failed), Some(&replaying), None] {
            assert!(!is_overdue(instance, ROLLOUT_TIMEOUT / 2));
            assert!(is_overdue(instance, ROLLOUT_TIMEOUT));
        }
    }

    #[test]
    fn another_missing_version_is_named_long_before_the_timeout() {
        let instance = serde_json::json!({
            "url": "", "standing": "restoring", "version": "old",
            "code": DEPLOY_MISSING, "reason": "",
        });
        let instance = serde_json::from_value(instance).unwrap();
        let check = |waited| {
            Rollout { version: "new", is_old: true }.check_instance("r3", &instance, waited)
        };
        assert!(check(Duration::ZERO).is_ok());
        assert!(check(RESCUE_TIME).unwrap_err().message.ends_with("r3 first needs old"));
    }
}
