//! Client identities and request fingerprints, which at-most-once execution uses to detect retries.

use crate::{idempotency, tree::sha256};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, PublicKey, Request, Sha256};

/// The identity of a client. Each identity has its own namespace of idempotency keys.
#[derive(
    BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd,
)]
pub enum Client {
    /// A client that signs its requests, identified by its public key.
    Key(PublicKey),
    /// A client with credentials, identified by the SHA-256 of its `Authorization` header.
    Authorization(Digest),
    /// Any other client. All of them share one namespace, so their keys must be unguessable.
    Anonymous,
}

/// Identifies a request's client by its signing key, or else by its `Authorization` header.
#[must_use]
pub fn client_of(request: &Request) -> Client {
    if let Some(signature) = &request.signature {
        return Client::Key(signature.key);
    }
    match request.field("authorization") {
        Some(value) => Client::Authorization(sha256(value.as_bytes())),
        None => Client::Anonymous,
    }
}

/// Hashes the parts that a retry must repeat: method, path, query, body and covered headers. It
/// omits the salt and the signature, because each retry gets new ones.
#[must_use]
pub fn fingerprint(request: &Request) -> Digest {
    fingerprint_with(request, &sha256(&request.body), |_| true)
}

/// Like [`fingerprint`], with the body's digest, and only the headers that `is_included` accepts.
pub(crate) fn fingerprint_with(
    request: &Request,
    body: &Digest,
    is_included: impl Fn(&str) -> bool,
) -> Digest {
    let mut hash = Sha256::default();
    hash.update(b"quorate-fingerprint/1");
    let mut add_part = |bytes: &[u8]| {
        // The length prefix keeps the boundaries between parts unambiguous.
        hash.update(&(bytes.len() as u64).to_be_bytes());
        hash.update(bytes);
    };
    add_part(request.method.as_bytes());
    add_part(request.path.as_bytes());
    add_part(request.query.as_bytes());
    add_part(&body.0);
    for (name, value) in request.fields.iter().filter(|(name, _)| is_included(name)) {
        add_part(name.as_bytes());
        match name.as_str() {
            idempotency::HEADER => add_part(idempotency::quoted_form(value).as_bytes()),
            _ => add_part(value.as_bytes()),
        }
    }
    hash.finish()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{ClientSignature, Salt, Signature};

    fn request() -> Request {
        Request {
            method: "PUT".to_owned(),
            path: "/kv/a".to_owned(),
            query: "?".to_owned(),
            fields: vec![("accept".to_owned(), "b".to_owned())],
            body: Vec::from("hello").into(),
            salt: Salt([0; 16]),
            signature: None,
        }
    }

    #[test]
    fn a_retry_has_the_same_fingerprint_whatever_gateway_drew_the_salt() {
        let mut retry = request();
        retry.salt = Salt([1; 16]);
        retry.signature = Some(ClientSignature {
            key: PublicKey([7; 32]),
            params: String::new(),
            signature: Signature([0; 64]),
        });
        assert_eq!(fingerprint(&retry), fingerprint(&request()));
    }

    #[test]
    fn a_different_request_has_a_different_fingerprint() {
        let changes: [fn(&mut Request); 6] = [
            |r| r.method = "POST".to_owned(),
            |r| r.path = "/kv/a?".to_owned(),
            |r| r.query = "?a".to_owned(),
            |r| r.body = Vec::from("hello!").into(),
            |r| r.fields[0] = ("acceptb".to_owned(), String::new()),
            |r| r.fields.clear(),
        ];
        for change in changes {
            let mut other = request();
            change(&mut other);
            assert_ne!(fingerprint(&other), fingerprint(&request()), "{other:?}");
        }
    }

    #[test]
    fn a_client_is_identified_by_its_key_or_else_by_its_credentials() {
        let mut request = request();
        assert_eq!(client_of(&request), Client::Anonymous);
        request.fields.push(("authorization".to_owned(), "Bearer x".to_owned()));
        assert_eq!(client_of(&request), Client::Authorization(sha256(b"Bearer x")));
        request.signature = Some(ClientSignature {
            key: PublicKey([7; 32]),
            params: String::new(),
            signature: Signature([0; 64]),
        });
        assert_eq!(client_of(&request), Client::Key(PublicKey([7; 32])));
    }
}
