//! Keys between the client side and each middle tier, and what is sealed with them.
//!
//! Requests and replies carry a MAC, which costs next to nothing. A reply that is to be shown to
//! others is signed, too.

use crate::front::Reply;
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

/// The file of the middle tiers' public keys, for the gate and for auditors.
pub const GATE_KEYS: &str = "gate.keys";

/// The field with the MAC of a request or a reply, in hexadecimal.
pub(crate) const MAC: &str = "quorate-mac";

/// The field with a reply's signature, and the one that asks for it.
pub(crate) const SIGNATURE: &str = "quorate-signature";
pub(crate) const SIGN: &str = "quorate-sign";

/// A file of keys cannot be used.
#[derive(Debug, Error)]
pub enum KeysError {
    /// The system said so.
    #[error("{path}: {reason}")]
    File {
        /// Which file.
        path: String,
        /// What it said.
        reason: io::Error,
    },
    /// It holds something else.
    #[error("{0} holds no keys of the session tier")]
    Format(String),
}

impl KeysError {
    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::File { .. } => "file",
            Self::Format(_) => "session-keys",
        }
    }
}

/// What a middle tier holds.
#[derive(Clone)]
pub struct TierKey {
    mac: [u8; 32],
    sign: SigningKey,
}

/// What the client side holds for a middle tier.
#[derive(Clone, Debug)]
pub struct ClientKey {
    mac: [u8; 32],
    verify: PublicKey,
}

/// What checks a middle tier's signatures.
#[derive(Clone, Copy, Debug)]
pub struct PublicKey(VerifyingKey);

/// Makes the keys of so many middle tiers: a file for each, `r0.key` and so on, and one for the
/// client side.
///
/// # Errors
/// [`KeysError::File`], also where a file is there already.
pub fn make_keys(folder: &Path, replicas: u16) -> Result<(), KeysError> {
    let failed = |reason| KeysError::File { path: folder.display().to_string(), reason };
    fs::create_dir_all(folder).map_err(failed)?;
    let (mut client, mut gate) = (String::new(), String::new());
    for replica in 0..replicas {
        let (mut mac, mut seed) = ([0; 32], [0; 32]);
        for key in [&mut mac, &mut seed] {
            getrandom::fill(key).map_err(|error| failed(io::Error::other(error.to_string())))?;
        }
        let verify = SigningKey::from_bytes(&seed).verifying_key();
        write(&folder.join(format!("r{replica}.key")), &format!("{} {}\n", hex(&mac), hex(&seed)))?;
        client.push_str(&format!("{} {}\n", hex(&mac), hex(verify.as_bytes())));
        gate.push_str(&format!("{}\n", hex(verify.as_bytes())));
    }
    write(&folder.join(GATE_KEYS), &gate)?;
    write(&folder.join(CLIENT_KEYS), &client)
}

fn write(path: &Path, text: &str) -> Result<(), KeysError> {
    let failed = |reason| KeysError::File { path: path.display().to_string(), reason };
    let mut file = OpenOptions::new();
    let mut file = file.write(true).create_new(true).mode(0o600).open(path).map_err(failed)?;
    file.write_all(text.as_bytes()).map_err(failed)
}

/// The lines of a file, each with so many keys.
fn read<const N: usize>(path: &Path) -> Result<Vec<[[u8; 32]; N]>, KeysError> {
    let name = || path.display().to_string();
    let bytes = fs::read(path).map_err(|reason| KeysError::File { path: name(), reason })?;
    let text = plain_text(&bytes).map_err(|_| KeysError::Format(name()))?;
    let keys = |line: &str| {
        line.split_whitespace().map(unhex).collect::<Option<Vec<_>>>()?.try_into().ok()
    };
    let lines: Option<Vec<_>> = text.lines().filter(|it| !it.trim().is_empty()).map(keys).collect();
    lines.filter(|lines| !lines.is_empty()).ok_or_else(|| KeysError::Format(name()))
}

impl TierKey {
    /// Reads a middle tier's file.
    ///
    /// # Errors
    /// [`KeysError`].
    pub fn read(path: &Path) -> Result<Self, KeysError> {
        match read(path)?.as_slice() {
            [[mac, seed]] => Ok(Self { mac: *mac, sign: SigningKey::from_bytes(seed) }),
            _ => Err(KeysError::Format(path.display().to_string())),
        }
    }

    pub(crate) fn check_request(&self, mac: &str, request: &Digest) -> bool {
        check(&self.mac, mac, request)
    }

    pub(crate) fn seal(&self, answered: &Digest) -> String {
        seal(&self.mac, answered)
    }

    pub(crate) fn sign(&self, answered: &Digest) -> String {
        hex(&self.signature(answered))
    }

    pub(crate) fn signature(&self, digest: &Digest) -> [u8; 64] {
        self.sign.sign(&digest.0).to_bytes()
    }
}

impl ClientKey {
    /// Reads the client side's file: a key for each middle tier.
    ///
    /// # Errors
    /// [`KeysError`].
    pub fn read(path: &Path) -> Result<Vec<Self>, KeysError> {
        let format = |_| KeysError::Format(path.display().to_string());
        let key = |[mac, verify]: [[u8; 32]; 2]| {
            Ok(Self { mac, verify: PublicKey(VerifyingKey::from_bytes(&verify).map_err(format)?) })
        };
        read(path)?.into_iter().map(key).collect()
    }

    pub(crate) fn seal(&self, request: &Digest) -> String {
        seal(&self.mac, request)
    }

    pub(crate) fn check_reply(&self, mac: &str, answered: &Digest) -> bool {
        check(&self.mac, mac, answered)
    }

    pub(crate) fn check_signature(&self, signature: &str, answered: &Digest) -> bool {
        self.verify.check_signature(signature, answered)
    }
}

impl PublicKey {
    /// Reads a key for each middle tier, from the gate's file or from the client side's.
    ///
    /// # Errors
    /// [`KeysError`].
    pub fn read(path: &Path) -> Result<Vec<Self>, KeysError> {
        let Ok(lines) = read::<1>(path) else {
            return Ok(ClientKey::read(path)?.into_iter().map(|it| it.verify).collect());
        };
        let format = |_| KeysError::Format(path.display().to_string());
        lines.iter().map(|[key]| VerifyingKey::from_bytes(key).map(Self).map_err(format)).collect()
    }

    pub(crate) fn check_signature(&self, signature: &str, answered: &Digest) -> bool {
        let Some([first, second]) =
            signature.split_at_checked(64).map(|(a, b)| [unhex(a), unhex(b)])
        else {
            return false;
        };
        let (Some(first), Some(second)) = (first, second) else { return false };
        let signature = Signature::from_components(first, second);
        self.0.verify_strict(&answered.0, &signature).is_ok()
    }
}

fn seal(key: &[u8; 32], digest: &Digest) -> String {
    hex(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &digest.0).as_ref())
}

fn check(key: &[u8; 32], mac: &str, digest: &Digest) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    unhex(mac).is_some_and(|mac| hmac::verify(&key, &digest.0, &mac).is_ok())
}

/// What is sealed of a request: all that decides what a middle tier does.
pub(crate) fn request_digest(
    (method, target): (&str, &str),
    fields: &[(String, Vec<u8>)],
    body: &[u8],
) -> Digest {
    let mut hash = Sha256::new_with_prefix("quorate-session-request/1");
    let mut add = |part: &[u8]| {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    };
    add(method.as_bytes());
    add(target.as_bytes());
    for (name, value) in fields {
        add(name.as_bytes());
        add(value);
    }
    add(b"");
    add(body);
    Digest(hash.finalize().into())
}

/// The fields of a request that are sealed, by their names; several of one name keep their order.
pub(crate) fn sealed_fields(fields: &HeaderMap) -> Vec<(String, Vec<u8>)> {
    const OURS: [&str; 5] = [MAC, SIGN, "host", "content-length", "connection"];
    let sealed = fields.iter().filter(|(name, _)| !OURS.contains(&name.as_str()));
    let sealed = sealed.map(|(name, value)| (name.as_str().to_owned(), value.as_bytes().to_vec()));
    let mut sealed: Vec<_> = sealed.collect();
    sealed.sort_by(|a, b| a.0.cmp(&b.0));
    sealed
}

/// What is sealed of a reply: it, and the request that it answers.
pub(crate) fn answered_digest(request: &Digest, reply: &Reply) -> Digest {
    let hash = Sha256::new_with_prefix("quorate-session-answered/1").chain_update(request.0);
    Digest(hash.chain_update(reply.digest().0).finalize().into())
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}

fn unhex(text: &str) -> Option<[u8; 32]> {
    let mut bytes = [0; 32];
    if text.len() != 64 || !text.is_ascii() {
        return None;
    }
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_sides_know_what_the_other_sealed_and_nobody_else_can() {
        let folder = tempfile::tempdir().unwrap();
        make_keys(folder.path(), 3).unwrap();
        let tier = TierKey::read(&folder.path().join("r1.key")).unwrap();
        let clients = ClientKey::read(&folder.path().join(CLIENT_KEYS)).unwrap();
        let (digest, other) = (Digest([7; 32]), Digest([8; 32]));
        assert!(tier.check_request(&clients[1].seal(&digest), &digest));
        assert!(!tier.check_request(&clients[0].seal(&digest), &digest));
        assert!(clients[1].check_reply(&tier.seal(&digest), &digest));
        assert!(!clients[1].check_reply(&tier.seal(&digest), &other));
        assert!(clients[1].check_signature(&tier.sign(&digest), &digest));
        assert!(!clients[2].check_signature(&tier.sign(&digest), &digest));
        assert!(!clients[1].check_signature("zz", &digest));
        assert!(make_keys(folder.path(), 3).is_err(), "keys were made anew over old ones");
    }
}
