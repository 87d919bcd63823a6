//! `quorate verify --evidence`: checks evidence offline, in the form that `status` prints.
//!
//! `wrong-result` is a cosignature that contradicts a certificate, and the policy is enough to
//! check it. `equivocation` and `double-vote` are two different votes for one slot and view.
//! `double-report` is two different outcome reports for one slot. These three need the vote keys,
//! which only a replica's configuration lists. Its source must be as trusted as the policy's.

mod layer2;

use super::{PolicyFile, print_unverified};
use crate::{Console, Exit, Failure, files};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_config::Config;
use quorate_crypto::{Domain, Verifier};
use quorate_proof::{Policy, PolicyChain, Strict};
use quorate_protocol::{
    Accusation,
    pbft::evidence::{SignedVote, is_valid_evidence},
    wire::Phase,
};
use quorate_replica::{is_valid_double_report, is_valid_wrong_result, message::Cosign};
use quorate_types::{Epoch, ReplicaId, Report, StableCertificate, Wire as _};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::path::Path;

/// The limit for standard input. A status with evidence against every replica is smaller.
const BYTES_MAX: u64 = 64 << 20;

/// The names of the charges, as replicas write them.
const WRONG_RESULT: &str = "wrong-result";
const DOUBLE_REPORT: &str = "double-report";
const VOTE_CHARGES: [&str; 2] = ["equivocation", "double-vote"];

/// The part of a status document that holds evidence. Nothing proves the other parts.
#[derive(Deserialize)]
struct Status {
    divergent: Vec<Value>,
}

/// One element of a status document's `divergent`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    id: u16,
    evidence: Evidence,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Evidence {
    charge: String,
    #[serde(default)]
    epoch: u64,
    /// The accused member's id in that epoch, if it has another one now.
    id: Option<u16>,
    messages: Vec<String>,
}

/// Proven misbehaviour of a replica or sequencer, for anyone who trusts the policy.
#[derive(Debug, Serialize)]
pub(super) struct Conviction {
    /// Always true, because invalid evidence produces no conviction.
    convicted: bool,
    replica: u16,
    name: String,
    charge: &'static str,
    #[serde(rename = "deed")]
    description: String,
    origin: String,
    development: bool,
}

impl Conviction {
    fn line(&self) -> String {
        let Self { replica, name, charge, description, .. } = self;
        let development = if self.development { " (development keys)" } else { "" };
        if layer2::CHARGES.contains(charge) {
            return format!("convicted: sequencer {name} of {charge}: {description}{development}");
        }
        format!("convicted: r{replica} ({name}) of {charge}: {description}{development}")
    }
}

/// Checks the evidence, and prints each conviction.
pub(super) fn run(
    console: &Console,
    policy: &PolicyFile,
    group: &crate::groups::GroupChoice,
    evidence: &Path,
    config: Option<&Path>,
) -> Result<Exit, Failure> {
    let convicted = (|| {
        let chain = policy.read_chain()?;
        let config = config.map(files::load_config).transpose()?;
        let bytes = files::read_input(evidence, BYTES_MAX)?;
        let status: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
        let origin =
            config.as_ref().map(|it| it.policy().origin_text()).or(status["origin"].as_str());
        let mut chain = group.select_chain(chain, origin)?;
        let pinned = config.as_ref().map(|config| config.pinned_chain());
        chain.add_related(pinned.as_deref(), config.as_ref().and_then(|it| it.policy().group()))?;
        check_all(&bytes, &chain, config.as_ref())
    })();
    for conviction in convicted.inspect_err(|failure| print_unverified(console, failure))? {
        console.result(&conviction, conviction.line());
    }
    Ok(Exit::Done)
}

fn malformed(reason: impl std::fmt::Display) -> Failure {
    Failure::not_verified("evidence-malformed", reason)
}

/// Checks one accusation, or all accusations in a status document.
fn check_all(
    bytes: &[u8],
    chain: &PolicyChain,
    config: Option<&Config>,
) -> Result<Vec<Conviction>, Failure> {
    let documents = match serde_json::from_slice::<Document>(bytes) {
        Ok(document) => vec![document],
        Err(_)
            if serde_json::from_slice(bytes)
                .is_ok_and(|it: serde_json::Value| it["sequencer"].is_string()) =>
        {
            return Err(Failure::not_verified(
                "evidence-none",
                "a sequencer's status has no evidence",
            )
            .hint("a sequencer keeps any evidence in data/evidence.json"));
        }
        Err(error) => {
            let status = serde_json::from_slice::<Status>(bytes).map_err(|_| {
                malformed(format!("expected a status or an element of `divergent`: {error}"))
                    .hint("`quorate status --output json URL` prints the evidence")
            })?;
            let accusations = status.divergent.into_iter().filter(|it| !is_about_an_instance(it));
            accusations
                .map(|it| serde_json::from_value(it).map_err(malformed))
                .collect::<Result<_, _>>()?
        }
    };
    if documents.is_empty() {
        return Err(Failure::not_verified("evidence-none", "the status contains no accusation"));
    }
    documents.iter().map(|document| check(document, chain, config)).collect()
}

/// Whether the element reports a divergent service instance, which is not an accusation.
fn is_about_an_instance(document: &Value) -> bool {
    document.get("evidence").is_some_and(|evidence| evidence.get("copy").is_some())
}

fn check(
    document: &Document,
    chain: &PolicyChain,
    config: Option<&Config>,
) -> Result<Conviction, Failure> {
    let messages: Result<Vec<_>, _> =
        document.evidence.messages.iter().map(|text| STANDARD.decode(text)).collect();
    let messages =
        messages.map_err(|error| malformed(format!("a message is not base64: {error}")))?;
    let messages = <[Vec<u8>; 2]>::try_from(messages)
        .map_err(|_| malformed("the evidence must contain exactly two messages"))?;
    let (charge, [first, second]) = (document.evidence.charge.as_str(), &messages);
    if layer2::CHARGES.contains(&charge) {
        // The keys of an ended epoch could invent a batch that contradicts an honest receipt.
        return layer2::check(document.id, charge, &messages, chain.newest());
    }
    let epoch = Epoch(document.evidence.epoch);
    let policy = chain.at(epoch).ok_or_else(|| {
        Failure::not_verified("evidence-wrong", format!("the policy is not that of epoch {epoch}"))
            .hint("get all policies with `quorate policy chain`")
    })?;
    let accused = ReplicaId(document.evidence.id.unwrap_or(document.id));
    let witness = policy.witnesses().get(accused.position());
    let witness = witness.ok_or_else(|| {
        Failure::not_verified("evidence-wrong", format!("the policy has no {accused}"))
    })?;
    let (charge, description) = match VOTE_CHARGES.into_iter().find(|known| *known == charge) {
        Some(charge) => {
            let accusation = Accusation { replica: accused, charge, evidence: messages.to_vec() };
            (charge, check_two_votes(accusation, policy, config)?)
        }
        None if charge == WRONG_RESULT => {
            (WRONG_RESULT, check_wrong_result(accused, first, second, policy)?)
        }
        None if charge == DOUBLE_REPORT => {
            (DOUBLE_REPORT, check_two_reports(accused, first, second, policy, config)?)
        }
        None => return Err(malformed(format!("unknown charge {charge:?}"))),
    };
    Ok(Conviction {
        convicted: true,
        replica: accused.0,
        name: witness.name.clone(),
        charge,
        description,
        origin: policy.origin_text().to_owned(),
        development: policy.is_development(),
    })
}

fn check_wrong_result(
    accused: ReplicaId,
    cosign: &[u8],
    certificate: &[u8],
    policy: &Policy,
) -> Result<String, Failure> {
    let holds = is_valid_wrong_result(policy, &Strict, accused, cosign, certificate);
    let parts =
        (Cosign::from_wire(cosign, 4096), StableCertificate::from_wire(certificate, 1 << 20));
    let (true, (Ok(cosign), Ok(certificate))) = (holds, parts) else {
        let message = format!(
            "the evidence is invalid: {accused} did not sign the first message, or no quorum of \
             this policy signed the second, or they do not contradict each other"
        );
        return Err(Failure::not_verified("evidence-wrong", message));
    };
    Ok(format!(
        "after slot {} it cosigned a log of {} entries that differs from the one that {} of {} \
         replicas certified",
        cosign.slot,
        cosign.head.size,
        certificate.cosignatures.len(),
        policy.witnesses().len(),
    ))
}

fn check_two_votes(
    accusation: Accusation,
    policy: &Policy,
    config: Option<&Config>,
) -> Result<String, Failure> {
    let verifier = vote_verifier(policy, config)?;
    let domain = Domain::of(policy);
    let holds = is_valid_evidence(&accusation, &domain, |claims| verifier.check(claims));
    let first = accusation.evidence.first();
    let vote = first.and_then(|it| SignedVote::from_wire(it, SignedVote::BYTES_MAX).ok());
    let (true, Some(SignedVote { phase, vote, .. })) = (holds, vote) else {
        let message = format!(
            "the evidence is invalid: {} did not sign both messages, or they are not conflicting \
             votes for one slot",
            accusation.replica
        );
        return Err(Failure::not_verified("evidence-wrong", message));
    };
    let what = match phase {
        Phase::PrePrepare => "proposals",
        Phase::Prepare => "prepare votes",
        Phase::Commit => "commit votes",
    };
    let header = vote.header;
    Ok(format!("it signed two different {what} for slot {} in view {}", header.slot, header.view))
}

fn check_two_reports(
    accused: ReplicaId,
    first: &[u8],
    second: &[u8],
    policy: &Policy,
    config: Option<&Config>,
) -> Result<String, Failure> {
    let verifier = vote_verifier(policy, config)?;
    let domain = Domain::of(policy);
    let holds =
        is_valid_double_report(&domain, accused, (first, second), |claims| verifier.check(claims));
    let (true, Ok(report)) = (holds, Report::from_wire(first, 1 << 20)) else {
        let message = format!(
            "the evidence is invalid: {accused} did not sign both messages, or they are not \
             conflicting outcome reports for one slot"
        );
        return Err(Failure::not_verified("evidence-wrong", message));
    };
    Ok(format!("it signed two different outcome reports for slot {}", report.slot))
}

/// Builds a verifier from the vote keys in `config`, which must belong to the policy's cluster.
fn vote_verifier(policy: &Policy, config: Option<&Config>) -> Result<Verifier, Failure> {
    let config = config.ok_or_else(|| {
        let message = "this evidence needs the vote keys, which are not in the policy";
        Failure::usage("evidence-needs-config", message).hint(
            "pass a replica's quorate.toml with --config; it must be as trusted as the policy",
        )
    })?;
    let Some(members) = config.members_under(policy) else {
        let message = "the configuration and the policy belong to different clusters";
        return Err(Failure::not_verified("evidence-config-differs", message));
    };
    let votes: Vec<_> = members.iter().map(|member| member.keys.vote).collect();
    Verifier::new(config.committee(), &votes, policy.clone())
        .map_err(|error| Failure::not_verified(error.code(), error))
}

#[cfg(test)]
mod tests;
