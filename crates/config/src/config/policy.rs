//! Derives the policy from a configuration, and explains how it differs from the chain's.

use super::{Config, ConfigError, ConfigFile, invalid, layer2, read_text, replay_table, sites};
use crate::{answers::AnswerRules, config::engine_named, member::Member};
use quorate_proof::{
    ChainRules, GroupOrigin, Hardening, Origin, Policy, RequestRules, digest_value, flat_policy,
    group_policy, receipt::LayerSeats, sha256, sites_policy,
};
use quorate_rollup::rules::LayerRules;
use quorate_types::{Chain, Committee, Digest};
use std::path::PathBuf;

impl Config {
    /// Checks that the file named by `policy` equals the policy that this configuration produces.
    pub(crate) fn check_policy(&mut self) -> Result<(), ConfigError> {
        let Some(name) = &self.file.policy else { return Ok(()) };
        let path = self.folder.join(name);
        self.check_policy_text(read_text(&path)?, path)
    }

    pub(super) fn check_policy_text(
        &mut self,
        text: String,
        path: PathBuf,
    ) -> Result<(), ConfigError> {
        let text = self.take_bundle(text, &path)?;
        if text == self.policy.text() {
            return self.check_ring();
        }
        ChainRules::of_policy(&text)
            .map_err(|error| ConfigError::PolicyRules { path: path.clone(), error })?;
        let answers = AnswerRules::from_policy(&text)
            .map_err(|error| ConfigError::PolicyAnswers { path: path.clone(), error })?;
        let digest = sha256(text.as_bytes());
        if let Ok(policy) = Policy::parse(&text) {
            self.check_layer_rules(LayerRules::of(&policy), &digest)?;
        }
        Err(self.mismatch_error(path.display().to_string(), &digest, Some(&answers)))
    }

    /// Checks that entry 0 of the log names the policy that this configuration produces.
    ///
    /// The entry holds only a digest. So the error can name differing answer rules, or
    /// checkpoints of layer 2, only if the log's policy has none.
    pub fn check_genesis(&self, expected: &Digest) -> Result<(), ConfigError> {
        if *expected == self.policies.first().digest() {
            return Ok(());
        }
        if let Some(group) = self
            .pinned_policy()
            .parts()
            .iter()
            .find(|it| it.digest() == *expected)
            .and_then(Policy::group)
        {
            return Err(ConfigError::Groups(format!(
                "the data folder belongs to the group {group}, but this is {}",
                self.label()
            )));
        }
        let no_checkpoints = LayerRules { checkpoint_positions: None, ..layer2::rules(&self.file) };
        self.check_layer_rules(no_checkpoints, expected)?;
        let (text, no_rules) = (self.policy.text(), AnswerRules::default());
        let plain = text.strip_prefix(&self.file.instance.answers().policy_lines()).unwrap_or(text);
        let answers = (sha256(plain.as_bytes()) == *expected).then_some(&no_rules);
        Err(self.mismatch_error("entry 0 of the log".to_owned(), expected, answers))
    }

    pub(super) fn mismatch_error(
        &self,
        location: String,
        expected: &Digest,
        answers: Option<&AnswerRules>,
    ) -> ConfigError {
        let configured = self.file.instance.answers();
        match answers.filter(|answers| **answers != configured) {
            Some(answers) => ConfigError::AnswersDiffer {
                policy: answers.to_string(),
                configured: configured.to_string(),
            },
            None => ConfigError::PolicyDiffers {
                location,
                expected: digest_value(expected),
                configured: digest_value(&self.policy.digest()),
            },
        }
    }

    /// Names the setting of layer 2 that differs, if the policy with this digest is the configured
    /// one with the rules `stated`.
    fn check_layer_rules(&self, stated: LayerRules, expected: &Digest) -> Result<(), ConfigError> {
        let (configured, sequencers) = (layer2::rules(&self.file), self.layer2.lines());
        let lines = |rules: LayerRules| format!("{sequencers}{}", rules.lines());
        let text = self.policy.text().replacen(&lines(configured), &lines(stated), 1);
        if self.layer2.all.is_empty() || sha256(text.as_bytes()) != *expected {
            return Ok(());
        }
        let (field, values) = if configured.version_max == stated.version_max {
            ("copy.checkpoint_entries", [configured, stated].map(|it| it.checkpoint_positions))
        } else {
            ("layer2_rules", [configured, stated].map(|it| it.version_max.map(u64::from)))
        };
        let [configured, policy] =
            values.map(|value| value.map_or("not set".to_owned(), |value| value.to_string()));
        Err(ConfigError::LayerRulesDiffer { field, configured, policy })
    }
}

fn request_rules(file: &ConfigFile, rules: ChainRules) -> Result<RequestRules, ConfigError> {
    match file.request_rules {
        None => Ok(RequestRules::None),
        Some(1) if rules >= ChainRules::V2 => Ok(RequestRules::V1),
        Some(other) => {
            Err(invalid("request_rules", other.to_string(), "expected 1, with `rules` of 2"))
        }
    }
}

fn hardening(file: &ConfigFile) -> Result<Hardening, ConfigError> {
    match file.hardening {
        None => Ok(Hardening::None),
        Some(1) => Ok(Hardening::V1),
        Some(2) => Ok(Hardening::V2),
        Some(other) => Err(invalid("hardening", other.to_string(), "expected 1 or 2")),
    }
}

/// Builds a cluster's policy, with comment lines for the answer rules, the chain's rules,
/// layer 2 and the replay table.
pub(super) fn build_policy(
    file: &ConfigFile,
    chain: Chain,
    rules: ChainRules,
    committee: Committee,
    members: &[Member],
    layer2: &LayerSeats,
) -> Result<Policy, ConfigError> {
    let origin = Origin { name: file.name.clone(), chain, model: committee.model() };
    let keys =
        members.iter().map(|Member { name, keys, .. }| (name.clone(), keys.cosign, keys.log));
    let keys: Vec<_> = keys.collect();
    let comments = file.instance.answers().policy_lines() + rules.policy_line() + &layer2.lines();
    let comments = comments + &layer2::rules(file).lines();
    let comments = comments + &replay_table::policy_line(file, rules)?;
    let comments = comments + request_rules(file, rules)?.policy_line();
    let comments = comments + hardening(file)?.policy_line();
    let comments = comments + &aggregate_lines(file, members)?;
    let signers = match file.groups.as_ref().map(|it| it.check(file)).transpose()? {
        Some((group, lines)) => {
            lines + &group_policy(&GroupOrigin { base: origin, group }, &keys, committee.quorum())
        }
        None if engine_named(&file.engine)?.has_ordering_group() => {
            return Err(ConfigError::Groups("the engine ring needs the table [groups]".to_owned()));
        }
        None if committee.has_sites() => {
            sites_policy(&origin, &keys, &sites::names(members), committee.site().quorum())
        }
        None => flat_policy(&origin, &keys, committee.quorum()),
    };
    let text = comments + &signers;
    Policy::parse(&text).map_err(|error| ConfigError::Policy(error.to_string()))
}

/// All members have distinct aggregate keys, or none has any.
fn aggregate_lines(file: &ConfigFile, members: &[Member]) -> Result<String, ConfigError> {
    if members.iter().all(|it| it.aggregate.is_none()) {
        return Ok(String::new());
    }
    if file.groups.is_some()
        || !file.layer2.is_empty()
        || members.iter().any(|it| it.site.is_some())
    {
        return Err(invalid(
            "aggregate",
            "on",
            "aggregate proofs do not work with sites, groups or layer 2",
        ));
    }
    let (mut lines, mut seen) = (String::new(), std::collections::BTreeSet::new());
    for Member { name, aggregate, .. } in members {
        let key = aggregate.map(|it| it.key).filter(|it| seen.insert(it.key));
        lines += &key
            .ok_or_else(|| {
                invalid("aggregate", name, "this member needs an aggregate key of its own")
            })?
            .policy_line(name);
    }
    Ok(lines)
}
