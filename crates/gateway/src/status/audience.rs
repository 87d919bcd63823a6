//! Decides what the readers of a status may see.
//!
//! A reason can quote a command line, a program's output or a client's request. So the public gets
//! its code, and its text only if that is known to quote nothing. It gets no hash that covers
//! variables or a command line, with which it could test guesses of a password.

use super::{Audience, InstanceStatus, Problem, ProgramRules, SequencerReport, Status};

/// What the public reads instead of a reason.
const OPERATORS_ONLY: &str =
    "the reason is in this member's log, and `quorate status` shows it to the replica's user";

/// What the public reads instead of the hash of a version's variables.
pub const HIDDEN_VARIABLES: &str =
    "0000000000000000000000000000000000000000000000000000000000000000";

/// What the public reads instead of the rules of `users`.
const HIDDEN_USERS: &str = r#"users-{"header":"","organisations":{}}"#;

/// The codes whose reasons consist only of our own words, numbers and names of headers.
const PUBLIC_REASONS: [&str; 3] = ["replay-differs", "log-needed", "log-kept"];

impl Status {
    /// Removes what the audience must not see.
    #[must_use]
    pub fn shown_to(mut self, audience: Audience) -> Self {
        if audience != Audience::Public {
            return self;
        }
        self.is_public = true;
        self.activity.commands.clear();
        if let Some(deployment) = &mut self.deployment {
            deployment.version = None;
            deployment.accepted.iter_mut().for_each(|accepted| accepted.version.clear());
        }
        let detailed = self.instance.as_ref().and_then(Problem::of_instance);
        self.instance = self.instance.map(|instance| instance.in_public(&self.service));
        self.problems.retain(|problem| Some(problem) != detailed.as_ref());
        self.problems.splice(..0, self.instance.as_ref().and_then(Problem::of_instance));
        if let Some(log) = &mut self.log {
            hide(log.code.as_deref(), log.reason.as_mut());
        }
        if let Some(outbox) = &mut self.outbox {
            let of_calls = outbox.destinations.iter_mut().map(|destination| &mut destination.error);
            for error in of_calls.chain([&mut outbox.error]).flatten() {
                hide(Some(&error.code), Some(&mut error.reason));
            }
        }
        self
    }
}

impl InstanceStatus {
    /// Returns the status without the text of its problem, its hashes and the program's port.
    fn in_public(mut self, service: &str) -> Self {
        hide(self.code.as_deref(), self.reason.as_mut());
        self.rules.iter_mut().for_each(ProgramRules::hide_hashes);
        Self { url: service.to_owned(), version: None, ..self }
    }
}

impl ProgramRules {
    fn hide_hashes(&mut self) {
        self.first_version = None;
        self.agree.iter_mut().for_each(hide_variables);
        // They name the organisations' addresses, and the routes that need no login.
        let of_users = self.agree.iter_mut().filter(|rule| rule.starts_with("users-"));
        of_users.for_each(|rule| HIDDEN_USERS.clone_into(rule));
    }
}

/// Replaces the hash in the name of a rule, if it is that of the variables or of a bundle.
pub fn hide_variables(rule: &mut String) {
    if let Some(prefix) = ["env-file-", "bundle-"].iter().find(|it| rule.starts_with(**it)) {
        rule.replace_range(prefix.len().., HIDDEN_VARIABLES);
    }
}

impl SequencerReport {
    /// Removes what the audience must not see.
    #[must_use]
    pub fn shown_to(mut self, audience: Audience) -> Self {
        if audience == Audience::Public
            && let Some(instance) = &mut self.instance
        {
            hide(instance.code.as_deref(), instance.reason.as_mut());
            instance.version = None;
            instance.rules.iter_mut().for_each(ProgramRules::hide_hashes);
        }
        self
    }
}

fn hide(code: Option<&str>, reason: Option<&mut String>) {
    if let Some(reason) = reason
        && !code.is_some_and(|code| PUBLIC_REASONS.contains(&code))
    {
        OPERATORS_ONLY.clone_into(reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, from_value, json};

    fn count_secrets(page: &Value) -> usize {
        page.to_string().matches("SECRET").count()
    }

    fn rules() -> Value {
        let agree = ["trace", "env-file-SECRET", "bundle-SECRET", "users-SECRET"];
        json!({ "agree": agree, "first_version": "SECRET", "warnings": [] })
    }

    #[test]
    fn the_public_gets_a_replicas_codes_without_their_reasons() {
        let error = json!({ "code": "outbox-call-invalid", "reason": "SECRET" });
        let destination =
            json!({ "name": "bank", "listed": 1, "oldest_seconds": 0, "error": error });
        let mut status: Status = from_value(json!({
            "replica": 0, "replicas": 4, "origin": "shop", "engine": "pbft", "service": "program",
            "fault_model": "bft", "development": false, "ready": true, "view": 0, "primary": 0,
            "height": 0, "lag": 0, "peers": [], "divergent": [], "version": "1",
            "copy": {
                "url": "SECRET", "standing": "restoring", "code": "program-ended",
                "reason": "SECRET", "version": "SECRET", "rules": rules(),
            },
            "deployment": {
                "count": 1, "version": "SECRET", "needed": 3,
                "accepted": [{ "replica": 1, "version": "SECRET" }],
            },
            "log": { "kept_from": 0, "code": "archive-failed", "reason": "SECRET" },
            "outbox": { "destinations": [destination], "error": error },
        }))
        .unwrap();
        status.problems.extend(status.instance.as_ref().and_then(Problem::of_instance));
        let [public, developers, operators] =
            [Audience::Public, Audience::Developers, Audience::Operators]
                .map(|audience| json!(status.clone().shown_to(audience)));
        assert_eq!([&public, &developers, &operators].map(count_secrets), [0, 13, 13]);
        assert_eq!(public["problems"][0]["code"], "program-ended");
        assert_eq!([&public["copy"]["code"], &public["copy"]["url"]], ["program-ended", "program"]);
    }

    #[test]
    fn the_public_gets_a_sequencers_code_without_its_reason() {
        let instance = json!({
            "code": "program-ended", "reason": "SECRET", "version": "SECRET", "rules": rules(),
        });
        let instance = from_value(instance).unwrap();
        let report = SequencerReport { instance, ..SequencerReport::default() };
        let [public, operators] = [Audience::Public, Audience::Operators]
            .map(|audience| json!(report.clone().shown_to(audience)));
        assert_eq!([&public, &operators].map(count_secrets), [0, 6]);
        assert_eq!(public["instance"]["code"], "program-ended");
    }
}
