//! `quorate verify FILE`: checks the file that `quorate log prove` wrote, and prints its exchange.

use super::PolicyFile;
use crate::{
    Console, Exit, Failure,
    exchange_text::{exchange_text, facts_json, facts_text, note_limits},
    files,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    Strict,
    proof_file::{ProofFile, ProofFileError},
};
use quorate_system::text::visible;
use quorate_types::Exchange;
use serde_json::json;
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
        console.note(format_args!(
            "note: the file calls the signer {name}, but only its key is proven; compare that with \
             the key in `quorate status` of a member, or ask {name}"
        ));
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
