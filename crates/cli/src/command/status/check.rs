//! `status --check`: decides whether a member does its whole job, so that the next may restart.

use serde_json::Value;

/// Returns why the member with this status does not.
pub(super) fn obstacle(status: &Value) -> Option<String> {
    let text = |value: &Value| value.as_str().unwrap_or("unknown").to_owned();
    let (instance, state) = if crate::status::is_sequencer(status) {
        let role = text(&status["role"]);
        let serves =
            role == "leading" || role == "spare" || role == "standby" && status["paired"] == true;
        if !serves || !status["difference"].is_null() {
            return Some(format!("the sequencer does not serve; its role is {role}"));
        }
        (&status["instance"], "state")
    } else {
        if status["ready"] != true {
            return Some(format!("the replica is not ready: {}", text(&status["reason"])));
        }
        let mut problems = status["problems"].as_array().into_iter().flatten();
        if let Some(problem) = problems.find(|problem| problem["fails_check"] == true) {
            return Some(format!("{} ({})", text(&problem["reason"]), text(&problem["code"])));
        }
        // Earlier releases list no problems.
        (&status["copy"], "standing")
    };
    if instance.is_null() || instance[state] == "in-step" {
        return None;
    }
    let code = instance["code"].as_str().map(|code| format!(" ({code})")).unwrap_or_default();
    Some(format!("the instance is {}{code}", text(&instance[state])))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_replica_must_be_ready_and_its_instance_in_step() {
        assert_eq!(obstacle(&json!({ "ready": true })), None);
        assert!(obstacle(&json!({ "ready": false })).is_some() && obstacle(&json!([])).is_some());
        for state in ["in-step", "restoring", "stopped", "fenced"] {
            let status = json!({ "ready": true, "copy": { "standing": state } });
            assert_eq!(obstacle(&status).is_none(), state == "in-step");
        }
    }

    #[test]
    fn a_ready_replica_fails_only_for_a_problem_that_says_so() {
        for fails in [true, false] {
            let status = json!({ "ready": true, "problems": [{ "fails_check": fails }] });
            assert_eq!(obstacle(&status).is_some(), fails);
        }
    }

    #[test]
    fn a_standby_must_be_paired_and_its_instance_in_step() {
        let mut status = json!({ "sequencer": "s1", "role": "standby", "paired": false });
        assert!(obstacle(&status).is_some());
        status["paired"] = true.into();
        assert_eq!(obstacle(&status), None);
        status["instance"] = json!({ "state": "restoring" });
        assert!(obstacle(&status).is_some());
    }
}
