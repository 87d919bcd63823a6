//! Turns the response to a fetch into the call that it describes (rule `agreed-destinations`).
//!
//! # Rule `agreed-destinations`
//!
//! A call goes only to its destination's URL, followed by an unambiguous path. It sets no header
//! that the replica sets, or that gateways never pass. Redirects are not followed.

use super::{CALL_PROOF, DestinationUrl};
use crate::{
    SentRequest, idempotency, passing::request_header_passes, path::is_ambiguous, split_target,
};
use quorate_types::Response;
use thiserror::Error;

/// The largest body of a call.
pub const CALL_BODY_BYTES_MAX: usize = 1 << 20;

const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];

/// Why a call may not be sent. The messages are public, so they quote no path and no value.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum InvalidCall {
    /// The response is no 200.
    #[error("the service answered its fetch with {0}")]
    Status(u16),
    /// The header `Call` is missing, or has another method.
    #[error("the header `Call` must hold GET, HEAD, POST, PUT, PATCH or DELETE, and a path")]
    Method,
    /// The path could lead out of the destination's URL.
    #[error("its path must begin with one `/`, be percent-encoded, and have no dot segments")]
    Path,
    /// The replica sets this header, or gateways never pass it.
    #[error("it may not set the header `{0}`")]
    Header(String),
    /// The body is too large.
    #[error("its body is larger than 1 MiB")]
    Body,
}

/// Returns the call that a logged response describes, without the headers that a replica adds.
///
/// # Errors
/// [`InvalidCall`] for the first problem found.
pub fn outgoing_call(to: &DestinationUrl, fetched: &Response) -> Result<SentRequest, InvalidCall> {
    if fetched.status != 200 {
        return Err(InvalidCall::Status(fetched.status));
    }
    let line = fetched.field("call").and_then(|it| it.split_once(' '));
    let (method, target) = line.filter(|it| METHODS.contains(&it.0)).ok_or(InvalidCall::Method)?;
    let (path, query) = split_target(target).ok_or(InvalidCall::Path)?;
    if is_ambiguous(path) || target.contains(['"', '<', '>', '\\', '`']) {
        return Err(InvalidCall::Path);
    }
    if fetched.body.len() > CALL_BODY_BYTES_MAX {
        return Err(InvalidCall::Body);
    }
    let mut fields = Vec::new();
    for (name, value) in &fetched.fields {
        let name = match name.strip_prefix("call-header-") {
            Some(name) if may_set(name) => name,
            Some(name) => return Err(InvalidCall::Header(name.to_owned())),
            None if name == "content-type" => name,
            None => continue,
        };
        fields.push((name.to_owned(), value.clone()));
    }
    Ok(SentRequest {
        method: method.to_owned(),
        path: format!("{}{path}", to.path()),
        query: query.to_owned(),
        fields,
        body: fetched.body.clone(),
    })
}

/// Whether a service or an operator may add this header to a call. `name` must be in lower case.
#[must_use]
pub fn may_set(name: &str) -> bool {
    request_header_passes(name)
        && !matches!(name, "content-type" | idempotency::HEADER | CALL_PROOF)
}
