//! An exchange that f + 1 instances signed, saved so that anybody can check it.

use crate::{
    auth::{ClientKey, CoveredRequest, exchange_digest},
    client_side::Reply,
    exchange::Header,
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
    /// The request's headers and body. These names, and `fields` below, are part of the format.
    asked_fields: TextHeaders,
    asked_body: String,
    /// The reply's status.
    pub status: u16,
    fields: TextHeaders,
    body: String,
    /// The signatures, by instance id.
    pub(crate) signatures: BTreeMap<u16, String>,
}

fn to_text(headers: &[Header]) -> TextHeaders {
    let text = |value: &[u8]| value.iter().copied().map(char::from).collect();
    headers.iter().map(|(name, value)| (name.clone(), text(value))).collect()
}

fn to_bytes(headers: &TextHeaders) -> Option<Vec<Header>> {
    let bytes = |text: &str| text.chars().map(|it| it.try_into().ok()).collect::<Option<_>>();
    headers.iter().map(|(name, value)| Some((name.clone(), bytes(value)?))).collect()
}

impl SavedExchange {
    pub(crate) fn new(request: &str, covered: &CoveredRequest, reply: &Reply) -> Self {
        Self {
            request: request.to_owned(),
            method: covered.method.clone(),
            target: covered.target.clone(),
            asked_fields: to_text(&covered.headers),
            asked_body: BASE64.encode(&covered.body),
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
        let body = BASE64.decode(&self.asked_body).ok()?.into();
        let headers = to_bytes(&self.asked_fields)?;
        let name = ("quorate-request".to_owned(), self.request.clone().into_bytes());
        if !headers.contains(&name) {
            return None;
        }
        let (method, target) = (self.method.clone(), self.target.clone());
        let request = CoveredRequest { method, target, headers, body };
        let (headers, body) = (to_bytes(&self.fields)?, BASE64.decode(&self.body).ok()?.into());
        let digest =
            exchange_digest(&request.digest(), &Reply { status: self.status, headers, body });
        let mut tally = Tally::new(committee);
        for (replica, signature) in &self.signatures {
            let key = keys.get(usize::from(*replica));
            if key.is_some_and(|key| key.public.check(signature, &digest)) {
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
