//! Puts the members' own requests into words. The log also holds those that were refused.

use super::masking::masked_command;
use quorate_config::MembershipConfig;
use quorate_host::{CheckpointKind, CheckpointVote};
use quorate_proof::{ChainRules, Entry, EntryKind, PolicyChain, SignatureCheck as _, Strict};
use quorate_replica::{
    acceptance::SignedScope,
    deploy,
    epochs::Approvals,
    mail::{Note, Progress},
};
use quorate_store::versions::ProgramVersions;
use quorate_types::{Acceptance, Exchange};

/// What it takes to understand a log's events.
pub(super) struct Events<'a> {
    pub(super) policies: &'a PolicyChain,
    pub(super) rules: ChainRules,
    pub(super) versions: Option<&'a ProgramVersions>,
    /// Whether credentials are shown.
    pub(super) reveals: bool,
}

impl Events<'_> {
    /// Returns `None` for a client's request, and for what only keeps the cluster going.
    pub(super) fn describe(&self, entry: &Entry, exchange: Option<&Exchange>) -> Option<String> {
        match entry.kind {
            EntryKind::Policy(_) if entry.index.0 == 0 => Some("the log begins".to_owned()),
            EntryKind::Policy(policy) => {
                Some(format!("the policy {:.16} follows", policy.to_string()))
            }
            EntryKind::Rejoin(replica) => {
                Some(format!("{replica} rejoins after the loss of its disk"))
            }
            EntryKind::Mark => None,
            EntryKind::Exchange(_) => self.of_request(entry, exchange?),
        }
    }

    fn of_request(&self, entry: &Entry, exchange: &Exchange) -> Option<String> {
        let request = &exchange.request;
        let policy = self.policies.covering(entry.index.next().0);
        if deploy::is_deployment(self.rules, request) {
            let vote = Acceptance::in_request(request)?;
            let key = MembershipConfig::vote_key(self.policies, policy, vote.replica);
            let doubt =
                if key.is_none() { " (no policy has the key of its signature)" } else { "" };
            return Some(self.of_vote(&vote, exchange) + doubt);
        }
        if let Some(SignedScope { replica, scope, signature }) = SignedScope::in_request(request) {
            let key = &policy.witnesses().get(replica.position())?.key;
            let statement = scope.statement(policy.origin_text(), replica);
            let words = format!("{replica} accepts that a replay differs at entry {}", scope.entry);
            return Strict.check(key, &statement, &signature).then_some(words);
        }
        if let Some(approvals) = Approvals::in_request(request) {
            return Some(match approvals.decides(policy, entry.time, &Strict) {
                true => "a quorum decides a change of members".to_owned(),
                false => "a change of members is refused".to_owned(),
            });
        }
        let Note { member, items } = Note::signed_in(request, policy)?;
        let sent = items.iter().filter(|(_id, progress)| *progress == Progress::Sent).count();
        let slow = items.len() - sent;
        (!items.is_empty()).then(|| format!("{member} notes mail: {sent} sent, {slow} slow"))
    }

    fn of_vote(&self, vote: &Acceptance, exchange: &Exchange) -> String {
        let Acceptance { replica, deployment, version, .. } = *vote;
        if let Some(CheckpointVote { kind, .. }) = CheckpointVote::in_exchange(self.rules, exchange)
        {
            let dump = if kind == CheckpointKind::Dump { " with a dump" } else { "" };
            return format!("{replica} votes for a checkpoint{dump}");
        }
        let command = self.versions.and_then(|versions| versions.rules_of(&version)?.once);
        let subject = match command {
            _ if version == deploy::withdrawal(replica) => "no version".to_owned(),
            Some(command) if self.reveals => format!("the command {:?}", command.words.join(" ")),
            Some(command) => format!("the command {:?}", masked_command(&command.words)),
            None => format!("version {:.16}", version.to_string()),
        };
        let outcome = match deploy::decided(self.rules, exchange) {
            Some(_version) => ", which decides it",
            None if exchange.response.status >= 400 => ", which is refused",
            None => "",
        };
        format!("{replica} accepts {subject} as deployment {deployment}{outcome}")
    }
}
