//! The answer rules, which change what proofs cover of a service's requests and responses. All
//! members share them, and clients find them in the policy that they pin.
//!
//! The rules are comment lines of the policy, so a verifier that does not know them can still parse
//! it. Each line holds one rule, in exactly one of these forms:
//!
//! ```text
//! # quorate-answers/1 not-covered json-spelling
//! # quorate-answers/1 not-covered field NAME
//! # quorate-answers/1 covered request-field NAME
//! # quorate-answers/1 covered response-field NAME
//! ```
//!
//! Entry 0 of the log holds the policy's hash, so the rules cannot change later.

use quorate_gateway::AnswerStatus;
use quorate_proof::{CommentKind, Coverage, passing};
use std::{collections::BTreeSet, fmt};

const CANONICAL_JSON_RULE: &str = "not-covered json-spelling";
const VOLATILE_PREFIX: &str = "not-covered field ";
const REQUEST_PREFIX: &str = "covered request-field ";
const RESPONSE_PREFIX: &str = "covered response-field ";

/// The maximum number of extra request headers, and of extra response headers.
const HEADERS_MAX: usize = 32;

/// The differences between what a cluster's proofs cover and the default.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct AnswerRules {
    /// Whether JSON bodies are canonicalised, so that proofs do not cover their formatting.
    pub canonical_json: bool,
    /// The response headers that are dropped. Proofs do not cover them, and clients never see them.
    pub volatile_fields: BTreeSet<String>,
    /// The extra request headers that proofs cover, in order.
    pub request_fields: Vec<String>,
    /// The extra response headers that proofs cover, in order.
    pub response_fields: Vec<String>,
}

/// The reason why answer rules are invalid.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum AnswerRulesError {
    /// The line with this number has the prefix of a rule, but no known form.
    #[error("line {0} is an answer rule that this build does not know")]
    UnknownRule(usize),
    /// The line with this number repeats an earlier rule.
    #[error("line {0} repeats an earlier answer rule")]
    DuplicateRule(usize),
    /// The rules name too many extra headers.
    #[error("{0} extra headers are listed, but at most {HEADERS_MAX} are allowed")]
    TooManyHeaders(usize),
    /// The extra headers cannot be covered.
    #[error("{0}: extra headers must be in lower case, listed once, and not already covered")]
    InvalidCovered(String),
    /// The volatile header would never reach a client anyway, or is `quorate-covers`.
    #[error("{0}: a volatile header must be a lower-case response header that clients would get")]
    InvalidVolatile(String),
}

impl AnswerRulesError {
    /// Returns the stable code for `quorate explain`.
    pub fn code(&self) -> &'static str {
        "policy-answers"
    }
}

impl AnswerRules {
    /// Parses the rules in a policy, which may have none.
    ///
    /// # Errors
    /// [`AnswerRulesError`]. An unknown rule is an error, because ignoring it could turn a dropped
    /// header into a difference, or hide a real one.
    pub fn from_policy(text: &str) -> Result<Self, AnswerRulesError> {
        let mut rules = Self::default();
        for comment in CommentKind::ANSWERS.find(text) {
            let number = comment.number;
            let unknown = || AnswerRulesError::UnknownRule(number);
            if !rules.add_rule(comment.value().ok_or_else(unknown)?).ok_or_else(unknown)? {
                return Err(AnswerRulesError::DuplicateRule(number));
            }
        }
        rules.check()?;
        Ok(rules)
    }

    /// Adds a rule. Returns whether it is new, or `None` if its form is unknown.
    fn add_rule(&mut self, rule: &str) -> Option<bool> {
        let push = |fields: &mut Vec<String>, name: &str| {
            let is_new = fields.iter().all(|field| field != name);
            fields.push(name.to_owned());
            is_new
        };
        Some(if rule == CANONICAL_JSON_RULE {
            !std::mem::replace(&mut self.canonical_json, true)
        } else if let Some(name) = rule.strip_prefix(VOLATILE_PREFIX) {
            self.volatile_fields.insert(name.to_owned())
        } else if let Some(name) = rule.strip_prefix(REQUEST_PREFIX) {
            push(&mut self.request_fields, name)
        } else {
            push(&mut self.response_fields, rule.strip_prefix(RESPONSE_PREFIX)?)
        })
    }

    /// Checks that the rules are valid.
    pub fn check(&self) -> Result<(), AnswerRulesError> {
        let counts = [self.request_fields.len(), self.response_fields.len()];
        if let Some(count) = counts.into_iter().find(|count| *count > HEADERS_MAX) {
            return Err(AnswerRulesError::TooManyHeaders(count));
        }
        let coverage = self.coverage();
        if coverage.check().is_err() {
            let names = [&self.request_fields[..], &self.response_fields].concat();
            return Err(AnswerRulesError::InvalidCovered(names.join(", ")));
        }
        let is_covered = |name: &str| coverage.response_fields().any(|covered| covered == name);
        let mut volatile = self.volatile_fields.iter();
        // Under chain rules 2, most headers pass without being listed.
        let passes = |name: &str| is_covered(name) || passing::response_field_passes(name);
        match volatile.find(|name| *name == "quorate-covers" || !passes(name)) {
            Some(name) => Err(AnswerRulesError::InvalidVolatile(name.clone())),
            None => Ok(()),
        }
    }

    /// Returns the extra headers that proofs cover.
    pub fn coverage(&self) -> Coverage {
        Coverage { request: self.request_fields.clone(), response: self.response_fields.clone() }
    }

    /// Returns the rules as lines for a policy.
    pub fn policy_lines(&self) -> String {
        self.rule_texts().map(|rule| CommentKind::ANSWERS.line(rule)).collect()
    }

    /// Returns the rules in the form that status reports use.
    pub fn status(&self) -> AnswerStatus {
        AnswerStatus {
            canonical_json: self.canonical_json,
            volatile_fields: self.volatile_fields.iter().cloned().collect(),
            request_fields: self.request_fields.clone(),
            response_fields: self.response_fields.clone(),
        }
    }

    fn rule_texts(&self) -> impl Iterator<Item = String> + '_ {
        let spelling = self.canonical_json.then(|| CANONICAL_JSON_RULE.to_owned());
        let prefixed = |prefix: &'static str| move |name: &String| format!("{prefix}{name}");
        spelling
            .into_iter()
            .chain(self.volatile_fields.iter().map(prefixed(VOLATILE_PREFIX)))
            .chain(self.request_fields.iter().map(prefixed(REQUEST_PREFIX)))
            .chain(self.response_fields.iter().map(prefixed(RESPONSE_PREFIX)))
    }
}

impl From<&AnswerStatus> for AnswerRules {
    fn from(status: &AnswerStatus) -> Self {
        Self {
            canonical_json: status.canonical_json,
            volatile_fields: status.volatile_fields.iter().cloned().collect(),
            request_fields: status.request_fields.clone(),
            response_fields: status.response_fields.clone(),
        }
    }
}

impl fmt::Display for AnswerRules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules: Vec<String> = self.rule_texts().collect();
        f.write_str(if rules.is_empty() { "no comparison options" } else { "" })?;
        f.write_str(&rules.join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules() -> AnswerRules {
        AnswerRules {
            canonical_json: true,
            volatile_fields: ["etag", "x-total"].map(str::to_owned).into(),
            request_fields: vec!["x-api-key".to_owned()],
            response_fields: vec!["x-total".to_owned(), "x-page".to_owned()],
        }
    }

    #[test]
    fn rules_round_trip_through_a_policy() {
        let text = "# quorate-answers/1 not-covered json-spelling\n\
                    # quorate-answers/1 not-covered field etag\n\
                    # quorate-answers/1 not-covered field x-total\n\
                    # quorate-answers/1 covered request-field x-api-key\n\
                    # quorate-answers/1 covered response-field x-total\n\
                    # quorate-answers/1 covered response-field x-page\n";
        assert_eq!(rules().policy_lines(), text);
        let policy = format!("# another comment\n{text}# quorate answers nothing\nlog x\n");
        assert_eq!(AnswerRules::from_policy(&policy), Ok(rules()));
        assert_eq!(AnswerRules::from_policy("log x\n"), Ok(AnswerRules::default()));
        assert_eq!(AnswerRules::default().policy_lines(), "");
        assert_eq!(AnswerRules::default().to_string(), "no comparison options");
        assert_eq!(AnswerRules::from(&rules().status()), rules());
        let shown = rules().to_string();
        assert!(shown.starts_with("not-covered json-spelling, not-covered field etag"), "{shown}");
    }

    #[test]
    fn an_unknown_or_invalid_rule_is_an_error() {
        let error = |rule: &str| {
            let text = format!("# a comment\n# quorate-answers/{rule}\n");
            AnswerRules::from_policy(&text).unwrap_err()
        };
        for rule in [
            "2 not-covered json-spelling",
            "1",
            "1  not-covered json-spelling",
            "1 not-covered json-spelling ",
            "1 not-covered",
            "1 covered field etag",
        ] {
            assert_eq!(error(rule), AnswerRulesError::UnknownRule(2), "{rule}");
        }
        let twice = "1 not-covered field etag\n# quorate-answers/1 not-covered field etag";
        assert_eq!(error(twice), AnswerRulesError::DuplicateRule(3));
        let expected = AnswerRulesError::InvalidVolatile("date".to_owned());
        assert_eq!(error("1 not-covered field date"), expected);
        let expected = AnswerRulesError::InvalidCovered("etag".to_owned());
        assert_eq!(error("1 covered response-field etag"), expected);
        let expected = AnswerRulesError::InvalidVolatile(String::new());
        assert_eq!(error("1 not-covered field "), expected);
    }
}
