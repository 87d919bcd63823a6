//! Keys, MACs and signatures between the client side and each instance.
//!
//! Requests and replies carry a MAC, which is cheap. A reply that must convince a third party is
//! also signed.

use crate::{
    client_side::{Header, Reply},
    hash_part,
};
use ed25519_dalek::{Signature, Signer as _, SigningKey, VerifyingKey};
use http::HeaderMap;
use quorate_types::{Digest, plain_text};
use ring::hmac;
use sha2::{Digest as _, Sha256};
use std::{
    fs::{self, OpenOptions},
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
    mac: [u8; 32],
    sign: SigningKey,
}

/// The client side's keys for one instance.
#[derive(Clone, Debug)]
pub struct ClientKey {
    mac: [u8; 32],
    verify: PublicKey,
}

/// The key that verifies an instance's signatures.
#[derive(Clone, Copy, Debug)]
pub struct PublicKey(VerifyingKey);

/// Generates the key files: one per instance (`r0.key` and so on), one for the client side and one
/// for the gate.
///
/// # Errors
/// [`KeysError::File`], also if a file already exists.
pub fn generate_keys(dir: &Path, replicas: u16) -> Result<(), KeysError> {
    let failed = |reason| KeysError::File { path: dir.display().to_string(), reason };
    fs::create_dir_all(dir).map_err(failed)?;
    let (mut client, mut gate) = (String::new(), String::new());
    for replica in 0..replicas {
        let (mut mac, mut seed) = ([0; 32], [0; 32]);
        for key in [&mut mac, &mut seed] {
            getrandom::fill(key).map_err(|error| failed(io::Error::other(error.to_string())))?;
        }
        let verify = SigningKey::from_bytes(&seed).verifying_key();
        write_key_file(
            &dir.join(format!("r{replica}.key")),
            &format!("{} {}\n", hex(&mac), hex(&seed)),
        )?;
        client.push_str(&format!("{} {}\n", hex(&mac), hex(verify.as_bytes())));
        gate.push_str(&format!("{}\n", hex(verify.as_bytes())));
    }
    write_key_file(&dir.join(GATE_KEYS), &gate)?;
    write_key_file(&dir.join(CLIENT_KEYS), &client)
}

fn write_key_file(path: &Path, text: &str) -> Result<(), KeysError> {
    let failed = |reason| KeysError::File { path: path.display().to_string(), reason };
    let mut file = OpenOptions::new();
    let mut file = file.write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)
}

/// Reads a file that has `N` keys on each line.
fn read_key_file<const N: usize>(path: &Path) -> Result<Vec<[[u8; 32]; N]>, KeysError> {
    let name = || path.display().to_string();
    let bytes = fs::read(path).map_err(|reason| KeysError::File { path: name(), reason })?;
    let text = plain_text(&bytes).map_err(|_| KeysError::Format(name()))?;
    let keys = |line: &str| {
        line.split_whitespace().map(unhex).collect::<Option<Vec<_>>>()?.try_into().ok()
    };
    let lines: Option<Vec<_>> = text.lines().filter(|it| !it.trim().is_empty()).map(keys).collect();
    lines.filter(|lines| !lines.is_empty()).ok_or_else(|| KeysError::Format(name()))
}

impl InstanceKey {
    /// Reads an instance's key file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or has another format.
    pub fn read(path: &Path) -> Result<Self, KeysError> {
        match read_key_file(path)?.as_slice() {
            [[mac, seed]] => Ok(Self { mac: *mac, sign: SigningKey::from_bytes(seed) }),
            _ => Err(KeysError::Format(path.display().to_string())),
        }
    }

    pub(crate) fn check_request(&self, mac: &str, request: &Digest) -> bool {
        check_mac(&self.mac, mac, request)
    }

    pub(crate) fn mac_reply(&self, exchange: &Digest) -> String {
        compute_mac(&self.mac, exchange)
    }

    pub(crate) fn sign(&self, exchange: &Digest) -> String {
        hex(&self.signature(exchange))
    }

    pub(crate) fn signature(&self, digest: &Digest) -> [u8; 64] {
        self.sign.sign(&digest.0).to_bytes()
    }
}

impl ClientKey {
    /// Reads the client side's file, which has one key per instance.
    ///
    /// # Errors
    /// Fails if the file is unreadable or has another format.
    pub fn read(path: &Path) -> Result<Vec<Self>, KeysError> {
        let format = |_| KeysError::Format(path.display().to_string());
        let key = |[mac, verify]: [[u8; 32]; 2]| {
            Ok(Self { mac, verify: PublicKey(VerifyingKey::from_bytes(&verify).map_err(format)?) })
        };
        read_key_file(path)?.into_iter().map(key).collect()
    }

    pub(crate) fn mac_request(&self, request: &Digest) -> String {
        compute_mac(&self.mac, request)
    }

    pub(crate) fn check_reply(&self, mac: &str, exchange: &Digest) -> bool {
        check_mac(&self.mac, mac, exchange)
    }

    pub(crate) fn check_signature(&self, signature: &str, exchange: &Digest) -> bool {
        self.verify.check_signature(signature, exchange)
    }
}

impl PublicKey {
    /// Reads one key per instance, from the gate's file or from the client side's.
    ///
    /// # Errors
    /// Fails if the file is unreadable or has another format.
    pub fn read(path: &Path) -> Result<Vec<Self>, KeysError> {
        let Ok(lines) = read_key_file::<1>(path) else {
            return Ok(ClientKey::read(path)?.into_iter().map(|it| it.verify).collect());
        };
        let format = |_| KeysError::Format(path.display().to_string());
        lines.iter().map(|[key]| VerifyingKey::from_bytes(key).map(Self).map_err(format)).collect()
    }

    pub(crate) fn check_signature(&self, signature: &str, exchange: &Digest) -> bool {
        let Some(signature) = unhex(signature) else { return false };
        self.0.verify_strict(&exchange.0, &Signature::from_bytes(&signature)).is_ok()
    }
}

fn compute_mac(key: &[u8; 32], digest: &Digest) -> String {
    hex(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &digest.0).as_ref())
}

fn check_mac(key: &[u8; 32], mac: &str, digest: &Digest) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    unhex::<32>(mac).is_some_and(|mac| hmac::verify(&key, &digest.0, &mac).is_ok())
}

/// Returns the digest that a request's MAC covers: everything that decides what an instance does.
pub(crate) fn request_digest(
    method: &str,
    target: &str,
    headers: &[Header],
    body: &[u8],
) -> Digest {
    let line = [method.as_bytes(), target.as_bytes()];
    message_digest("quorate-session-request/1", &line, headers, body)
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

/// Returns the headers that the MAC covers, sorted by name. Equal names keep their order.
pub(crate) fn covered_headers(headers: &HeaderMap) -> Vec<Header> {
    const NOT_COVERED: [&str; 5] = [MAC, SIGN, "host", "content-length", "connection"];
    let covered = headers.iter().filter(|(name, _)| !NOT_COVERED.contains(&name.as_str()));
    let covered =
        covered.map(|(name, value)| (name.as_str().to_owned(), value.as_bytes().to_vec()));
    let mut covered: Vec<_> = covered.collect();
    covered.sort_by(|a, b| a.0.cmp(&b.0));
    covered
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
        assert!(instance.check_request(&clients[1].mac_request(&digest), &digest));
        assert!(!instance.check_request(&clients[0].mac_request(&digest), &digest));
        assert!(clients[1].check_reply(&instance.mac_reply(&digest), &digest));
        assert!(!clients[1].check_reply(&instance.mac_reply(&digest), &other));
        assert!(clients[1].check_signature(&instance.sign(&digest), &digest));
        assert!(!clients[2].check_signature(&instance.sign(&digest), &digest));
        assert!(!clients[1].check_signature("zz", &digest));
        assert!(generate_keys(dir.path(), 3).is_err(), "existing keys were overwritten");
    }
}
