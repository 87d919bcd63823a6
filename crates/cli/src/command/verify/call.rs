//! `quorate verify --call`: checks that a service's quorum has certified a call.

use super::{ENDED, SavedMessage, Verify, suggest_chain};
use crate::{
    Console, Exit, Failure,
    verdict::{VerdictReport, check_age},
};
use quorate_proof::{
    Strict, VerifyError,
    call::{CALL_AGE_MS_MAX, CallError, DestinationUrl, ProvenCall, ReceivedCall},
    parse_request,
};
use serde_json::json;
use std::path::Path;

pub(super) fn run(
    options: &Verify,
    path: &Path,
    to: &DestinationUrl,
    console: &Console,
) -> Result<Exit, Failure> {
    let saved = SavedMessage::read(path)?;
    let (ProvenCall { origin, name, verdict, .. }, has_ended) = check(options, &saved, to)
        .map_err(|failure| match saved.edit {
            Some(edit) => {
                failure.hint(format!("the file was saved {edit}; keep the bytes as they came"))
            }
            None => suggest_chain(failure),
        })?;
    check_age(verdict.facts.time, options.max_age.or(Some(CALL_AGE_MS_MAX / 1_000)))
        .map_err(|it| it.hint("to check a call from the past, raise --max-age"))?;
    // Its age and its ID make a call fresh, although a fetch has no idempotency key.
    let report = VerdictReport::new(&quorate_proof::Verdict { fresh: true, ..verdict }, &origin);
    let mut result = json!(report);
    (result["destination"], result["id"]) = (name.destination().into(), name.id().into());
    result["ended"] = has_ended.into();
    if has_ended {
        console.note(format_args!("note: {ENDED}"));
    }
    console.result(&result, format!("{}; call {} of {origin}", report.line(), name.id()));
    Ok(Exit::Done)
}

/// Returns the call, and whether the epoch of its signers has ended.
fn check(
    options: &Verify,
    saved: &SavedMessage,
    to: &DestinationUrl,
) -> Result<(ProvenCall, bool), Failure> {
    let mut tree = options.policy.read_chain()?;
    if options.group.group.is_some() {
        tree = options.group.select_chain(tree, None)?.into();
    }
    let unverified = |error: CallError| match error {
        CallError::Verify(VerifyError::ResponseDigest) => {
            Failure::not_verified(error.code(), "the proof is for a call with another body")
        }
        _ => Failure::not_verified(error.code(), error),
    };
    let sent = parse_request(&saved.bytes).map_err(|it| {
        Failure::not_verified(it.code(), format!("{}: {it}", saved.path.display()))
    })?;
    let call = ReceivedCall::parse(&sent).map_err(unverified)?;
    let chain =
        tree.for_origin(call.origin()).ok_or_else(|| unverified(VerifyError::Origin.into()))?;
    let is_from_past = options.max_age.is_some_and(|it| it > CALL_AGE_MS_MAX / 1_000);
    let policy = if is_from_past { chain.for_response(call.response()) } else { chain.newest() };
    let proven = call.verify_at_any_age(policy, &Strict, to).map_err(unverified)?;
    let end = chain
        .check_end(policy, &proven.verdict.facts)
        .map_err(|error| Failure::not_verified(error.code(), error))?;
    Ok((proven, end.is_some()))
}
