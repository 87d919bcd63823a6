//! The server side of SCRAM-SHA-256 (RFC 5802 and 7677), by which an instance authenticates.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use ring::{hmac, pbkdf2};
use sha2::{Digest as _, Sha256};
use std::num::NonZeroU32;

/// The number of PBKDF2 iterations, as in PostgreSQL.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).unwrap();

/// The name of the only mechanism.
pub(crate) const MECHANISM: &str = "SCRAM-SHA-256";

/// The keys that the gate derives from a password.
#[derive(Clone)]
pub(crate) struct ScramVerifier {
    salt: [u8; 16],
    stored_key: [u8; 32],
    server_key: [u8; 32],
}

/// An exchange after the instance's first message.
pub(crate) struct ScramExchange {
    verifier: ScramVerifier,
    /// The text that both sides sign, without the instance's last message.
    auth_message: String,
    nonce: String,
    /// The required start of the instance's last message.
    binding: String,
}

impl ScramVerifier {
    pub(crate) fn new(password: &str) -> std::io::Result<Self> {
        let (salt, mut salted) = (crate::random::<16>()?, [0; 32]);
        let algorithm = pbkdf2::PBKDF2_HMAC_SHA256;
        pbkdf2::derive(algorithm, ITERATIONS, &salt, password.as_bytes(), &mut salted);
        let stored_key = Sha256::digest(mac(&salted, b"Client Key")).into();
        Ok(Self { salt, stored_key, server_key: mac(&salted, b"Server Key") })
    }

    /// Answers the instance's first message. Returns `None` if it is malformed.
    pub(crate) fn challenge(&self, first: &str) -> Option<(ScramExchange, String)> {
        // In `n,,n=NAME,r=NONCE`, NAME is ignored: the startup message names the user.
        let bare_start = first.match_indices(',').nth(1)?.0 + 1;
        let (header, bare) = first.split_at(bare_start);
        if !header.starts_with("n,") && !header.starts_with("y,") {
            return None;
        }
        let client_nonce = bare.split(',').find_map(|part| part.strip_prefix("r="))?;
        let nonce = format!("{client_nonce}{}", BASE64.encode(crate::random::<18>().ok()?));
        let answer = format!("r={nonce},s={},i={ITERATIONS}", BASE64.encode(self.salt));
        let exchange = ScramExchange {
            verifier: self.clone(),
            auth_message: format!("{bare},{answer}"),
            binding: format!("c={}", BASE64.encode(header)),
            nonce,
        };
        Some((exchange, answer))
    }
}

impl ScramExchange {
    /// Checks the instance's last message. Returns the reply, which proves the gate's identity.
    pub(crate) fn finish(self, last: &str) -> Option<String> {
        let (unproven, proof) = last.rsplit_once(",p=")?;
        let proof: [u8; 32] = BASE64.decode(proof).ok()?.try_into().ok()?;
        let mut parts = unproven.split(',');
        let is_bound = parts.next() == Some(self.binding.as_str());
        let is_ours = parts.next().and_then(|it| it.strip_prefix("r=")) == Some(&self.nonce);
        let auth_message = format!("{},{unproven}", self.auth_message);
        let signature = mac(&self.verifier.stored_key, auth_message.as_bytes());
        let client_key: Vec<u8> = proof.iter().zip(signature).map(|(a, b)| a ^ b).collect();
        if !is_bound || !is_ours || Sha256::digest(client_key)[..] != self.verifier.stored_key {
            return None;
        }
        let signature = mac(&self.verifier.server_key, auth_message.as_bytes());
        Some(format!("v={}", BASE64.encode(signature)))
    }
}

fn mac(key: &[u8], text: &[u8]) -> [u8; 32] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text);
    tag.as_ref().try_into().unwrap_or([0; 32])
}

#[cfg(test)]
mod tests {
    use super::*;
    use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};

    fn exchange(password: &str) -> Option<bool> {
        let verifier = ScramVerifier::new("right").unwrap();
        let mut client = ScramSha256::new(password.as_bytes(), ChannelBinding::unsupported());
        let first = String::from_utf8(client.message().to_vec()).unwrap();
        let (exchange, answer) = verifier.challenge(&first)?;
        client.update(answer.as_bytes()).unwrap();
        let last = String::from_utf8(client.message().to_vec()).unwrap();
        let end = exchange.finish(&last)?;
        Some(client.finish(end.as_bytes()).is_ok())
    }

    #[test]
    fn the_right_password_authenticates_both_sides() {
        assert_eq!(exchange("right"), Some(true));
        assert_eq!(exchange("wrong"), None);
    }

    #[test]
    fn malformed_messages_are_refused() {
        let verifier = ScramVerifier::new("right").unwrap();
        for first in ["", "n,,", "p=tls-unique,,n=,r=abc", "n,,n=a"] {
            assert!(verifier.challenge(first).is_none(), "{first}");
        }
        let (exchange, _) = verifier.challenge("n,,n=,r=abc").unwrap();
        assert!(exchange.finish("c=biws,r=abc,p=AAAA").is_none());
    }
}
