//! Prints an exchange as HTTP, so that a user's text stays text, and says what is proven about it.

use crate::Console;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{digest_value, proof_file::ProvenExchange};
use quorate_system::text::{utc, visible};
use quorate_types::Exchange;
use serde_json::{Value, json};
use std::fmt::Write as _;

pub(crate) const ENDED: &str = "this epoch has ended, so the proof is only as safe as its old keys";

pub(crate) const HEADERS_AS_SENT: &str = "the headers are those that were sent; under \
    `users`, the application got only the signed person's name";

/// Returns the request and the response, each after an empty line.
pub(crate) fn exchange_text(Exchange { request, response }: &Exchange) -> String {
    let query = if request.query == "?" { "" } else { &request.query };
    let request_line = format!("{} {}{query} HTTP/1.1", request.method, request.path);
    let status_line = format!("HTTP/1.1 {}", response.status);
    let request = message_text(&request_line, &request.fields, &request.body);
    format!("{request}\n{}", message_text(&status_line, &response.fields, &response.body))
}

/// Each line of a body has a margin, so that none can pose as a header or as the response.
fn message_text(first: &str, fields: &[(String, String)], body: &[u8]) -> String {
    let mut text = format!("\n{}", visible(first, ""));
    for (name, value) in fields {
        let _ = write!(text, "\n{}", visible(&format!("{name}: {value}"), ""));
    }
    match str::from_utf8(body) {
        Ok(body) => body.lines().for_each(|line| _ = write!(text, "\n| {}", visible(line, "\t"))),
        Err(_binary) => _ = write!(text, "\n({} bytes; --output json has them)", body.len()),
    }
    text
}

pub(crate) fn facts_json(proven: &ProvenExchange) -> Value {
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

pub(crate) fn facts_text(proven: &ProvenExchange) -> String {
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

pub(crate) fn note_limits(console: &Console, proven: &ProvenExchange) {
    if proven.person.is_some() {
        console.note(format_args!("note: {HEADERS_AS_SENT}"));
    }
    if proven.ended {
        console.note(format_args!("note: {ENDED}"));
    }
}
