//! `quorate verify FILE`: checks the file that `quorate log prove` wrote, and prints its exchange.

use super::{ENDED, PolicyFile};
use crate::{Console, Exit, Failure, exchange_text::exchange_text, files};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    Strict, digest_value,
    proof_file::{ProofFile, ProofFileError, ProvenExchange},
};
use quorate_system::text::{utc, visible};
use quorate_types::Exchange;
use serde_json::{Value, json};
use std::path::Path;

pub(super) fn run(console: &Console, policy: &PolicyFile, path: &Path) -> Result<Exit, Failure> {
    let trusted = policy.read_chain()?;
    let file = ProofFile::parse(&files::read_text(path)?).map_err(|it| failure(path, &it))?;
    let proven = file.verify(&trusted, &Strict).map_err(|it| failure(path, &it))?;
    let organisation = file.organisation.filter(|_name| proven.signer.is_some());
    if console.is_json() {
        let Exchange { request, response } = &proven.exchange;
        let mut json = facts_json(&proven);
        json["unproven_organisation"] = json!(organisation);
        json["request"] = json!({
            "method": request.method, "path": request.path, "query": request.query,
            "fields": request.fields, "body": STANDARD.encode(&request.body),
        });
        json["response"] = json!({
            "status": response.status, "fields": response.fields,
            "body": STANDARD.encode(&response.body),
        });
        console.json(&json);
    } else {
        console.line(format_args!("{}\n{}", facts_text(&proven), exchange_text(&proven.exchange)));
    }
    if let Some(name) = organisation {
        console
            .note(format_args!("note: the file calls the signer {name}; only its key is proven"));
    }
    note_limits(console, &proven);
    Ok(Exit::Done)
}

fn failure(path: &Path, error: &ProofFileError) -> Failure {
    let message = format!("{}: {}", path.display(), visible(&error.to_string(), ""));
    let failure = Failure::not_verified(error.code(), message);
    match (error, error.code()) {
        (ProofFileError::Policies(_), _) | (_, "quorum-missing") => failure.hint(
            "check that the policy is this service's; `quorate policy chain` gets all epochs",
        ),
        _ => failure,
    }
}

pub(in crate::command) fn facts_json(proven: &ProvenExchange) -> Value {
    let ProvenExchange { verdict, policy, ended, signer, person, .. } = proven;
    json!({
        "verified": true,
        "index": verdict.facts.index.0,
        "time": utc(verdict.facts.time),
        "key": signer.map(|key| STANDARD.encode(key.0)),
        "person": person,
        "signers": verdict.names,
        "replicas": verdict.replicas,
        "origin": policy.origin_text(),
        "policy": digest_value(&policy.digest()),
        "development": verdict.development,
        "ended": ended,
    })
}

pub(in crate::command) fn facts_text(proven: &ProvenExchange) -> String {
    let ProvenExchange { verdict, policy, signer, person, .. } = proven;
    let (signers, replicas, index) = (verdict.signers, verdict.replicas, verdict.facts.index);
    let keys = if verdict.development { " (development keys)" } else { "" };
    let mut lines = vec![
        format!("verified: {signers} of {replicas} replicas, entry {index}{keys}"),
        format!("time      {}", utc(verdict.facts.time)),
    ];
    lines.extend(person.iter().map(|person| format!("person    {person}")));
    lines.push(match signer {
        Some(key) => format!("signer    key {}", STANDARD.encode(key.0)),
        None => "signer    none is proven".to_owned(),
    });
    lines.push(format!("cosigners {}", visible(&verdict.names.join(", "), "")));
    lines.push(format!("policy    {}", digest_value(&policy.digest())));
    lines.join("\n")
}

pub(in crate::command) fn note_limits(console: &Console, proven: &ProvenExchange) {
    if proven.ended {
        console.note(format_args!("note: {ENDED}"));
    }
}
