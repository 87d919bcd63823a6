//! An ordered request and its proven response, as a client has them.

use crate::{
    ReceivedResponse, SentRequest, content_digest, digest_value,
    read::{READ_PROOF, is_read_proof},
    response_content, salt_value,
    text::base64,
};
use bytes::Bytes;
use quorate_types::{Proven, Request};

impl From<&Request> for SentRequest {
    fn from(request: &Request) -> Self {
        let Request { method, path, query, fields, body, .. } = request.clone();
        Self { method, path, query, fields, body }
    }
}

impl ReceivedResponse {
    /// Adds the headers that prove a response to a request with this method.
    #[must_use]
    pub fn of_proven(method: &str, Proven { response, facts, proof }: Proven) -> Self {
        let body = Bytes::copy_from_slice(response_content(method, &response));
        let proof_name = if is_read_proof(&proof) { READ_PROOF } else { "quorate-proof" };
        let added = [
            ("content-digest", content_digest(&body)),
            ("quorate-index", facts.index.to_string()),
            ("quorate-epoch", facts.epoch.to_string()),
            ("quorate-time", facts.time.to_string()),
            ("quorate-state", digest_value(&facts.state)),
            ("quorate-salt", salt_value(&facts.salt)),
            (proof_name, format!(":{}:", base64(proof))),
        ];
        let mut fields = response.fields;
        fields.extend(added.map(|(name, value)| (name.to_owned(), value)));
        Self { status: response.status, fields, body }
    }
}
