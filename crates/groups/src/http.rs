//! The members' requests to the ordering group, as HTTP.
//!
//! # Requests
//!
//! Bodies are in Borsh.
//!
//! - **`POST /groups/GROUP/polls`** has this body: a list of at most WINDOW polls, each in the form
//!   of a prepared certificate. The response is the group record.
//! - **`POST /groups/GROUP/complaints`** has this body: (term, member, signature); the vote key
//!   signs `quorate-ring-complaint/1` over the term. The response is the group record.
//! - **`POST /groups/GROUP/epochs`** has this body: as text, a policy chain of the ended policy and
//!   one epoch proof; at most 5 MiB. The response is 204.
//! - **`GET /groups/GROUP`** has no body. The response is the group record.
//! - **`GET /rounds`** has no body. The response is the last rounds in JSON, oldest first.
//!
//! Gateways refuse an invalid signature, a `GET` with a body, and any other request with 400
//! `order-request`, without ordering it. If a Byzantine replica orders an invalid signature or an
//! unknown request, that error is proven. A stale poll or complaint changes nothing, so only the
//! gateway checks its signatures. A closed group's record can only be read, and a group that has
//! split has none.
//!
//! **A group record** has the type `application/vnd.quorate.group-record`. It is the Borsh encoding
//! of the group's origin, the term, its leader, the members that have led in this cycle, the term's
//! last height, the ordered height, the last WINDOW digests with the oldest first, and the members
//! that complain (`crates/protocol/src/wire/ring.rs`). From epoch 1 on, a space and the policy's
//! digest in hex follow the origin. An epoch's first record has the end slot as its height, and no
//! digests.

use quorate_proof::{GroupId, PolicyChain};
use quorate_protocol::wire::RingRequest;
use quorate_types::{Epoch, Request, Salt, Wire};

/// The path that lists the last rounds.
pub const ROUNDS_PATH: &str = "/rounds";

const STEP_BYTES_MAX: usize = 5 << 20;
const STEP_LINES_MAX: usize = 8;

/// Encodes a request of a group's member. The gateway replaces the salt.
#[must_use]
pub fn request(group: GroupId, request: &RingRequest) -> Request {
    let (method, resource, body) = match request {
        RingRequest::Polls(polls) => ("POST", "/polls", polls.to_wire()),
        RingRequest::Complaint(complaint) => ("POST", "/complaints", complaint.to_wire()),
        RingRequest::Read => ("GET", "", Vec::new()),
    };
    Request {
        method: method.to_owned(),
        path: format!("/groups/{group}{resource}"),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: body.into(),
        salt: Salt([0; 16]),
        signature: None,
    }
}

/// Encodes the proof that the newest epoch of a chain has begun, unless that is the first.
#[must_use]
pub fn epoch_request(chain: &PolicyChain) -> Option<Request> {
    let step = chain.since(Epoch(chain.epoch().0.checked_sub(1)?))?;
    let read = request(step.first().group()?, &RingRequest::Read);
    Some(Request {
        method: "POST".to_owned(),
        path: format!("{}/epochs", read.path),
        body: step.text().into(),
        ..read
    })
}

/// Returns the group that has ended an epoch, and a text that has room for only one proof.
pub(crate) fn parse_epoch_request(request: &Request) -> Option<(GroupId, &str)> {
    let group = request.path.strip_prefix("/groups/")?.strip_suffix("/epochs")?;
    let text = str::from_utf8(&request.body)
        .ok()
        .filter(|it| it.len() <= STEP_BYTES_MAX && it.lines().count() <= STEP_LINES_MAX);
    GroupId::parse(group).zip(text).filter(|_| request.method == "POST")
}

/// Reads what [`request`] writes.
#[must_use]
pub fn parse_request(request: &Request) -> Option<(GroupId, RingRequest)> {
    let (rest, body) = (request.path.strip_prefix("/groups/")?, &request.body);
    let (group, resource) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let request = match (request.method.as_str(), resource) {
        ("POST", "/polls") => RingRequest::Polls(Wire::from_wire(body, body.len()).ok()?),
        ("POST", "/complaints") => RingRequest::Complaint(Wire::from_wire(body, body.len()).ok()?),
        ("GET", "") if body.is_empty() => RingRequest::Read,
        _ => return None,
    };
    Some((GroupId::parse(group)?, request))
}
