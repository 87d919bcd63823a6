//! An HTTP request in the form in which it is ordered.

use crate::digest::{PublicKey, Salt, Signature};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;

/// A request, reduced to the parts that its exchange covers, with the admitting gateway's salt.
///
/// A gateway builds it from the client's request, and every replica checks it again in its `admit`
/// stage. A decoded request is untrusted input.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Request {
    /// The method, as received (`GET`, `POST`, ...).
    pub method: String,
    /// The raw path, as received, never empty (`/orders/a%20b`).
    pub path: String,
    /// The raw query with its leading `?`, or just `?` if there is no query.
    pub query: String,
    /// The covered headers that are present, in coverage order, with lower-case names and trimmed
    /// values. `content-digest` is omitted, because it follows from the body.
    pub fields: Vec<(String, String)>,
    /// The complete body.
    #[borsh(deserialize_with = "crate::wire::read_body")]
    pub body: Bytes,
    /// Sixteen random bytes from the admitting gateway.
    pub salt: Salt,
    /// The client's RFC 9421 signature, if the client signed the request.
    pub signature: Option<ClientSignature>,
}

impl Request {
    /// Returns the value of a header. `name` must be in lower case.
    #[must_use]
    pub fn field(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field, _)| field == name).map(|(_, value)| value.as_str())
    }

    /// Returns the request's approximate size in a batch or a forwarded message, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let fields: usize = self.fields.iter().map(|(n, v)| n.len() + v.len() + 8).sum();
        self.body.len() + self.path.len() + self.query.len() + fields + 160
    }
}

/// A client's RFC 9421 signature, parsed by the gateway and checked by every replica.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ClientSignature {
    /// The client's Ed25519 key, which also identifies the client.
    pub key: PublicKey,
    /// The value of `@signature-params`, byte for byte as the client sent it.
    pub params: String,
    /// The signature over the signature base that `params` describes.
    pub signature: Signature,
}
