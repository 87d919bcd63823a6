//! An exchange that f + 1 instances signed, saved so that anybody can check it.

use crate::{
    auth::{ClientKey, exchange_digest, request_digest},
    client_side::Reply,
};
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use quorate_types::{Committee, FaultModel, ReplicaId, Tally};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Headers as JSON strings: each byte of a value becomes the character with the same code.
type TextHeaders = Vec<(String, String)>;

/// A request, its reply, and the instances' signatures on both.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SavedExchange {
    /// The name under which the gate's audit log has the request's operations.
    pub request: String,
    /// The request's method.
    pub method: String,
    /// The request's path and query.
    pub target: String,
    asked_fields: TextHeaders,
    asked_body: String,
    /// The reply's status.
    pub status: u16,
    fields: TextHeaders,
    body: String,
    /// The signatures, by instance id.
    pub(crate) signatures: BTreeMap<u16, String>,
}

/// The part of a request that its MAC covers.
#[derive(Clone, Debug)]
pub(crate) struct AuthenticatedRequest {
    pub(crate) method: String,
    pub(crate) target: String,
    pub(crate) headers: Vec<(String, Vec<u8>)>,
    pub(crate) body: bytes::Bytes,
}

fn to_text(headers: &[(String, Vec<u8>)]) -> TextHeaders {
    let text = |value: &[u8]| value.iter().copied().map(char::from).collect();
    headers.iter().map(|(name, value)| (name.clone(), text(value))).collect()
}

fn to_bytes(headers: &TextHeaders) -> Option<Vec<(String, Vec<u8>)>> {
    let bytes =
        |text: &str| -> Option<Vec<u8>> { text.chars().map(|it| u8::try_from(it).ok()).collect() };
    headers.iter().map(|(name, value)| Some((name.clone(), bytes(value)?))).collect()
}

impl SavedExchange {
    pub(crate) fn new(request: &str, authenticated: &AuthenticatedRequest, reply: &Reply) -> Self {
        Self {
            request: request.to_owned(),
            method: authenticated.method.clone(),
            target: authenticated.target.clone(),
            asked_fields: to_text(&authenticated.headers),
            asked_body: BASE64.encode(&authenticated.body),
            status: reply.status,
            fields: to_text(&reply.headers),
            body: BASE64.encode(&reply.body),
            signatures: BTreeMap::new(),
        }
    }

    /// Returns the instances whose signatures are valid, if there are at least f + 1.
    #[must_use]
    pub fn check(&self, keys: &[ClientKey]) -> Option<Vec<u16>> {
        let committee = Committee::new(u16::try_from(keys.len()).ok()?, FaultModel::Hybrid).ok()?;
        let body = BASE64.decode(&self.asked_body).ok()?;
        let fields = to_bytes(&self.asked_fields)?;
        let name = ("quorate-request".to_owned(), self.request.clone().into_bytes());
        if !fields.contains(&name) {
            return None;
        }
        let request_hash = request_digest(&self.method, &self.target, &fields, &body);
        let (status, fields) = (self.status, to_bytes(&self.fields)?);
        let reply = Reply { status, headers: fields, body: BASE64.decode(&self.body).ok()?.into() };
        let digest = exchange_digest(&request_hash, &reply);
        let mut tally = Tally::new(committee);
        for (replica, signature) in &self.signatures {
            let key = keys.get(usize::from(*replica));
            if key.is_some_and(|key| key.check_signature(signature, &digest)) {
                tally.add(ReplicaId(*replica));
            }
        }
        tally.has_one_correct().then(|| tally.members().map(|it| it.0).collect())
    }

    /// Returns the reply's body.
    #[must_use]
    pub fn body(&self) -> Vec<u8> {
        BASE64.decode(&self.body).unwrap_or_default()
    }
}
