//! The report of an audit that found nothing wrong.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_audit::summary::{Audited, Beginning, WalkSummary};
use quorate_proof::{MembershipLine, PolicyChain, digest_value, receipt::layer_members};
use serde::Serialize;
use std::collections::BTreeMap;

/// The report, which is printed as JSON or as text.
#[derive(Serialize)]
pub(crate) struct AuditReport {
    verified: bool,
    /// Whether only former members vouch for the log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    epoch_ended: bool,
    origin: String,
    development: bool,
    size: u64,
    root: String,
    /// The epoch whose members have signed that root.
    epoch: u64,
    /// The size of the earlier head that the log continues.
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<u64>,
    signers: usize,
    replicas: usize,
    from: u64,
    slots: u64,
    heads_checked: u64,
    tiles_checked: u64,
    exchanges_checked: u64,
    /// The clients' signatures.
    signatures_checked: u64,
    entries: BTreeMap<&'static str, u64>,
    state: Option<String>,
    /// Whether the replicas' part of every slot was replayed, with or without the service.
    state_roots_checked: bool,
    re_executed: bool,
    /// The fresh service instance that executed the requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    re_executed_by: Option<String>,
    /// The first version of the program, if the audited backup has supplied it.
    #[serde(skip_serializing_if = "Option::is_none")]
    first_version: Option<String>,
    /// The first entry that the instance executed, if it began from a signed state.
    #[serde(skip_serializing_if = "Option::is_none")]
    re_executed_from: Option<u64>,
    /// The last entry that it covered, if it stopped before the log's end.
    #[serde(skip_serializing_if = "Option::is_none")]
    re_executed_through: Option<u64>,
    /// How many of that instance's responses have a difference that a quorum of operators accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    accepted_differences: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_re_executed: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
    elapsed_s: f64,
}

impl AuditReport {
    /// Builds the report for a log with this certified head.
    pub(crate) fn new(policies: &PolicyChain, audited: Audited) -> Self {
        let Audited { certified, summary, mut notes, elapsed } = audited;
        let (policy, epoch_ended) = (
            policies.covering(certified.head.size),
            certified.head.size <= policies.first_index().0,
        );
        if epoch_ended {
            notes.push(
                "the newest head's epoch has ended, so the log is only as safe as its old keys"
                    .to_owned(),
            );
        }
        let since = summary.since.map(|since| since.head.size);
        notes.extend(
            since.map(|size| format!("the log continues the earlier head of {size} entries")),
        );
        notes.extend(unchecked(policies, &summary));
        notes.extend(summary.beginning.map(describe));
        let (first_version, re_executed_from) = match summary.beginning {
            Some(Beginning::FirstVersion(version)) => (Some(version.to_string()), None),
            Some(Beginning::SignedState { next, .. }) => (None, Some(next.0)),
            None => (None, None),
        };
        let not_executed =
            if summary.executed_by.is_none() { &summary.not_executed } else { &None };
        Self {
            verified: true,
            epoch_ended,
            origin: policy.origin_text().to_owned(),
            development: policy.is_development(),
            size: certified.head.size,
            root: STANDARD.encode(certified.head.root.0),
            epoch: MembershipLine::epoch_of(policies.certifying(certified.head.size))
                .map_or(0, |epoch| epoch.0),
            since,
            signers: certified.signers,
            replicas: certified.replicas,
            from: summary.from,
            slots: summary.slots,
            heads_checked: summary.heads,
            tiles_checked: summary.tiles,
            exchanges_checked: summary.checked.exchanges,
            signatures_checked: summary.checked.signatures,
            state_roots_checked: summary.has_replayed,
            entries: summary.kinds,
            state: summary.state.map(|state| digest_value(&state)),
            re_executed: summary.not_executed.is_none()
                || summary.executed_by.is_some() && summary.executed_through.is_none(),
            first_version,
            re_executed_from,
            re_executed_through: summary.executed_through,
            not_re_executed: not_executed.as_ref().map(ToString::to_string),
            re_executed_by: summary.executed_by,
            accepted_differences: Some(summary.accepted_differences).filter(|count| *count > 0),
            notes: [notes, summary.notes, summary.acceptances].concat(),
            elapsed_s: (elapsed.as_secs_f64() * 1000.0).round() / 1000.0,
        }
    }

    /// Returns the text form: `audited: 617 entries, ..`, followed by the notes.
    pub(crate) fn text(&self) -> String {
        let executed = match (&self.not_re_executed, &self.re_executed_by) {
            (Some(reason), _) => format!("not re-executed: {reason}"),
            (None, Some(instance)) => {
                let from = self.re_executed_from.map(|entry| format!(" from entry {entry}"));
                let verdict = verdict(self.re_executed, self.accepted_differences);
                format!("re-executed{} by {instance}{verdict}", from.unwrap_or_default())
            }
            (None, None) => "re-executed, all state roots equal".to_owned(),
        };
        let development = if self.development { " (development keys)" } else { "" };
        let mut text = format!(
            "audited: {} entries in {} slots, {} heads, {} tiles, {} exchanges, {} clients' \
             signatures; newest head by {} of {} replicas; {executed}{development}",
            self.size - self.from,
            self.slots,
            self.heads_checked,
            self.tiles_checked,
            self.exchanges_checked,
            self.signatures_checked,
            self.signers,
            self.replicas,
        );
        for note in &self.notes {
            text.push_str("\nnote: ");
            text.push_str(note);
        }
        text
    }
}

/// Operators look for `all answers equal`, so only an execution to the log's end says that.
fn verdict(has_reached_end: bool, accepted_differences: Option<u64>) -> String {
    match (has_reached_end, accepted_differences) {
        (true, None) => ", all answers equal".to_owned(),
        (true, Some(count)) => {
            format!(", all answers equal except for {count} accepted differences")
        }
        (false, None) => "; the later requests were not executed".to_owned(),
        (false, Some(count)) => {
            format!(", with {count} accepted differences; the later requests were not executed")
        }
    }
}

fn describe(beginning: Beginning) -> String {
    match beginning {
        Beginning::FirstVersion(version) => format!(
            "no entry names the first version, {version}; compare it with \
             `copy.rules.first_version` in the status that f + 1 operators get"
        ),
        Beginning::SignedState { next, missing_from: None } => format!(
            "the log is pruned or its first version is missing, so the execution began at entry \
             {next}, from a state that f + 1 members have signed"
        ),
        Beginning::SignedState { next, missing_from: Some(first) } => format!(
            "the version of entry {first} is missing, so the execution skipped to entry {next}, \
             and a state that f + 1 members have signed"
        ),
    }
}

/// Names what the audit could not verify in the exchanges that it has checked.
fn unchecked(policies: &PolicyChain, summary: &WalkSummary) -> Vec<String> {
    let mut notes = Vec::new();
    let count = summary.checked.unchecked_acceptances;
    if count > 0 {
        notes.push(format!(
            "the signatures of {count} acceptances of versions are not checked, which is normal \
             before the first change of members: only later policies have the operators' vote keys"
        ));
    }
    let count = summary.checked.repeated;
    if count > 0 && !summary.has_replayed {
        notes.push(format!("only the whole log can confirm {count} responses with First-Answer"));
    }
    let count = summary.checked.substitutes;
    if count > 0 && summary.executed_by.is_some() {
        notes.push(format!("{count} responses are errors of the replicas, and were not compared"));
    }
    let has_layer2 = layer_members(policies.first().text()).is_ok_and(|all| !all.is_empty());
    if has_layer2 && summary.not_executed.is_some() && summary.executed_by.is_none() {
        notes.push("only an execution checks the signatures in the sequencers' batches".to_owned());
    }
    notes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_execution_that_has_stopped_early_never_says_that_all_answers_are_equal() {
        for accepted in [None, Some(2)] {
            assert!(verdict(true, accepted).contains("all answers equal"));
            assert!(!verdict(false, accepted).contains("equal"));
        }
    }
}
