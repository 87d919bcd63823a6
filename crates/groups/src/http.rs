//! The members' requests to the ordering group, as HTTP.

use quorate_proof::GroupId;
use quorate_protocol::wire::RingRequest;
use quorate_types::{Request, Salt, Wire};

/// The path that lists the last rounds.
pub const ROUNDS_PATH: &str = "/rounds";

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
