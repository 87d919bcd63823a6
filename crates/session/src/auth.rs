//! Keys, MACs and signatures between the client side and each instance.
//!
//! Requests and replies carry a MAC, which is cheap. A reply that must convince a third party is
//! also signed.

use crate::{
    client_side::Reply,
    exchange::{Header, sorted_headers, target},
    hash_part, random,
};
use bytes::Bytes;
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use http::{HeaderMap, request::Parts};
use quorate_types::{Digest, plain_text};
use ring::hmac;
use sha2::{Digest as _, Sha256};
use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
};
use thiserror::Error;

/// The file of the client side's keys.
pub const CLIENT_KEYS: &str = "client.keys";

/// The file of the instances' public keys, for the gate and for auditors.
pub const GATE_KEYS: &str = "gate.keys";

/// The header with the MAC of a request or a reply, in hexadecimal.
pub(crate) const MAC: &str = "quorate-mac";

/// The header with a reply's signature, and the header that asks for it.
pub(crate) const SIGNATURE: &str = "quorate-signature";
pub(crate) const SIGN: &str = "quorate-sign";

/// A key file cannot be used.
#[derive(Debug, Error)]
pub enum KeysError {
    /// The file cannot be read or written.
    #[error("{path}: {reason}")]
    File {
        /// The file.
        path: String,
        /// The operating system's error.
        reason: io::Error,
    },
    /// The file does not have the expected format.
    #[error("{0} is not a valid key file of the session tier")]
    Format(String),
}

impl KeysError {
    /// Returns the stable code for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::File { .. } => "file",
            Self::Format(_) => "session-keys",
        }
    }
}

/// An instance's secret keys.
#[derive(Clone)]
pub struct InstanceKey {
    pub(crate) mac: MacKey,
    signing: SigningKey,
}

/// The client side's keys for one instance.
#[derive(Clone, Debug)]
pub struct ClientKey {
    pub(crate) mac: MacKey,
    pub(crate) public: PublicKey,
}

/// The key that the client side shares with one instance.
#[derive(Clone)]
pub(crate) struct MacKey([u8; 32]);

impl std::fmt::Debug for MacKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MacKey(..)")
    }
}

/// The key that verifies an instance's signatures.
#[derive(Clone, Copy, Debug)]
pub struct PublicKey(VerifyingKey);

/// Generates the key files: one per instance (`r0.key` and so on), one for the client side and one
/// for the gate. Fails if one of them already exists.
pub fn generate_keys(dir: &Path, replicas: u16) -> Result<(), KeysError> {
    let failed = |reason| KeysError::File { path: dir.display().to_string(), reason };
    fs::create_dir_all(dir).map_err(failed)?;
    let (mut client, mut gate) = (String::new(), String::new());
    for replica in 0..replicas {
        let (mac, seed) = (hex(&random::<32>().map_err(failed)?), random().map_err(failed)?);
        let public = hex(SigningKey::from_bytes(&seed).verifying_key().as_bytes());
        write_key_file(&dir.join(format!("r{replica}.key")), &format!("{mac} {}\n", hex(&seed)))?;
        client.push_str(&format!("{mac} {public}\n"));
        gate.push_str(&format!("{public}\n"));
    }
    write_key_file(&dir.join(GATE_KEYS), &gate)?;
    write_key_file(&dir.join(CLIENT_KEYS), &client)
}

fn write_key_file(path: &Path, text: &str) -> Result<(), KeysError> {
    let failed = |reason| KeysError::File { path: path.display().to_string(), reason };
    let file = File::options().write(true).create_new(true).mode(0o600).open(path);
    file.and_then(|mut file| file.write_all(text.as_bytes())).map_err(failed)
}

fn format_error(path: &Path) -> KeysError {
    KeysError::Format(path.display().to_string())
}

/// Reads a file that has `N` keys on each line.
fn read_key_file<const N: usize>(path: &Path) -> Result<Vec<[[u8; 32]; N]>, KeysError> {
    let failed = |reason| KeysError::File { path: path.display().to_string(), reason };
    let text = plain_text(&fs::read(path).map_err(failed)?).map_err(|_| format_error(path))?;
    let keys = |line: &str| {
        line.split_whitespace().map(unhex).collect::<Option<Vec<_>>>()?.try_into().ok()
    };
    let lines: Option<Vec<_>> = text.lines().filter(|it| !it.trim().is_empty()).map(keys).collect();
    lines.filter(|lines| !lines.is_empty()).ok_or_else(|| format_error(path))
}

impl InstanceKey {
    /// Reads an instance's key file.
    pub fn read(path: &Path) -> Result<Self, KeysError> {
        match read_key_file(path)?.as_slice() {
            [[mac, seed]] => Ok(Self { mac: MacKey(*mac), signing: SigningKey::from_bytes(seed) }),
            _ => Err(format_error(path)),
        }
    }

    pub(crate) fn sign(&self, digest: &Digest) -> [u8; 64] {
        self.signing.sign(&digest.0).to_bytes()
    }
}

impl ClientKey {
    /// Reads the client side's file, which has one key per instance.
    pub fn read(path: &Path) -> Result<Vec<Self>, KeysError> {
        let key =
            |[mac, key]: [_; 2]| Some(Self { mac: MacKey(mac), public: PublicKey::new(key)? });
        read_key_file(path)?
            .into_iter()
            .map(|it| key(it).ok_or_else(|| format_error(path)))
            .collect()
    }
}

impl PublicKey {
    fn new(bytes: [u8; 32]) -> Option<Self> {
        VerifyingKey::from_bytes(&bytes).ok().map(Self)
    }

    /// Reads one key per instance, from the gate's file or from the client side's.
    pub fn read(path: &Path) -> Result<Vec<Self>, KeysError> {
        let Ok(lines) = read_key_file::<1>(path) else {
            return Ok(ClientKey::read(path)?.into_iter().map(|it| it.public).collect());
        };
        lines.into_iter().map(|[key]| Self::new(key).ok_or_else(|| format_error(path))).collect()
    }

    pub(crate) fn check(&self, signature: &str, digest: &Digest) -> bool {
        let Some(signature) = unhex(signature) else { return false };
        self.0.verify_strict(&digest.0, &Signature::from_bytes(&signature)).is_ok()
    }
}

impl MacKey {
    pub(crate) fn compute(&self, digest: &Digest) -> String {
        hex(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), &digest.0).as_ref())
    }

    pub(crate) fn check(&self, mac: &str, digest: &Digest) -> bool {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.0);
        unhex::<32>(mac).is_some_and(|mac| hmac::verify(&key, &digest.0, &mac).is_ok())
    }
}

/// The part of a request that its MAC covers: everything that decides what an instance does.
#[derive(Clone, Debug)]
pub(crate) struct CoveredRequest {
    pub(crate) method: String,
    pub(crate) target: String,
    pub(crate) headers: Vec<Header>,
    pub(crate) body: Bytes,
}

impl CoveredRequest {
    /// Takes only the method and the target from `head`.
    pub(crate) fn new(head: &Parts, headers: &HeaderMap, body: Bytes) -> Self {
        const NOT_COVERED: [&str; 5] = [MAC, SIGN, "host", "content-length", "connection"];
        let headers = sorted_headers(headers, |name| !NOT_COVERED.contains(&name));
        Self { method: head.method.to_string(), target: target(head).to_owned(), headers, body }
    }

    pub(crate) fn digest(&self) -> Digest {
        let line = [self.method.as_bytes(), self.target.as_bytes()];
        message_digest("quorate-session-request/1", &line, &self.headers, &self.body)
    }
}

/// Hashes an HTTP message: the parts of its first line, its headers and its body.
pub(crate) fn message_digest(
    domain: &str,
    line: &[&[u8]],
    headers: &[Header],
    body: &[u8],
) -> Digest {
    let mut hash = Sha256::new_with_prefix(domain);
    let headers = headers.iter().flat_map(|(name, value)| [name.as_bytes(), value]);
    for part in line.iter().copied().chain(headers).chain([b"", body]) {
        hash_part(&mut hash, part);
    }
    Digest(hash.finalize().into())
}

/// Returns the digest that a reply's MAC and signature cover: the reply and its request.
pub(crate) fn exchange_digest(request: &Digest, reply: &Reply) -> Digest {
    let hash = Sha256::new_with_prefix("quorate-session-answered/1").chain_update(request.0);
    Digest(hash.chain_update(reply.digest().0).finalize().into())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

/// A byte may be written as `+a`, because saved exchanges may hold signatures in that form.
fn unhex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    if text.len() != 2 * N || !text.is_ascii() {
        return None;
    }
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * index..2 * index + 2], 16).ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mac_or_signature_is_valid_only_for_its_key_and_digest() {
        let dir = tempfile::tempdir().unwrap();
        generate_keys(dir.path(), 3).unwrap();
        let instance = InstanceKey::read(&dir.path().join("r1.key")).unwrap();
        let clients = ClientKey::read(&dir.path().join(CLIENT_KEYS)).unwrap();
        let (digest, other) = (Digest([7; 32]), Digest([8; 32]));
        assert!(instance.mac.check(&clients[1].mac.compute(&digest), &digest));
        assert!(!instance.mac.check(&clients[0].mac.compute(&digest), &digest));
        assert!(clients[1].mac.check(&instance.mac.compute(&digest), &digest));
        assert!(!clients[1].mac.check(&instance.mac.compute(&digest), &other));
        assert!(clients[1].public.check(&hex(&instance.sign(&digest)), &digest));
        assert!(!clients[2].public.check(&hex(&instance.sign(&digest)), &digest));
        assert!(!clients[1].public.check("zz", &digest));
        assert!(generate_keys(dir.path(), 3).is_err(), "existing keys were overwritten");
    }

    #[test]
    fn every_spelling_that_a_saved_signature_may_have_is_read() {
        assert_eq!(unhex("0a0A+a"), Some([10; 3]));
        for text in ["a+", "-a", "a", "é"] {
            assert_eq!(unhex::<1>(text), None);
        }
    }
}
