//! The C2SP checkpoint: a log head in the form of a signed note.

use crate::{
    head::{head_text, parse_head},
    key::VerifierKey,
    policy::Policy,
    text::{base64_bytes, is_key_name, push_base64},
};
use quorate_types::{Cosignature, Head, ReplicaId, Signature, UnixMillis};
use thiserror::Error;

/// The maximum number of signature lines in a note.
pub const SIGNATURES_MOST: usize = 256;

/// A parsed log head with its signature lines. Parsing does not verify them.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Checkpoint {
    /// The log's origin, which is the first line.
    pub origin: String,
    /// The log's size and root.
    pub head: Head,
    /// The signature lines, in order.
    pub signatures: Vec<NoteSignature>,
}

/// A signature line: `— NAME base64(ID || BYTES)`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct NoteSignature {
    /// The key's name.
    pub name: String,
    /// The key's id.
    pub id: [u8; 4],
    /// The bytes after the id. Their format depends on the key's type.
    pub bytes: Vec<u8>,
}

/// The text is not a three-line log head followed by signature lines.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[error("not a signed log head: expected three lines, an empty line and signature lines")]
pub struct CheckpointError;

impl CheckpointError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        "checkpoint-malformed"
    }
}

impl Checkpoint {
    /// Parses a checkpoint. [`Self::text`] reproduces any accepted text byte for byte.
    ///
    /// # Errors
    /// [`CheckpointError`] if the text is not canonical, has extension lines, has no signature
    /// line, or has more than [`SIGNATURES_MOST`] of them.
    pub fn parse(text: &str) -> Result<Self, CheckpointError> {
        Self::read(text).ok_or(CheckpointError)
    }

    fn read(text: &str) -> Option<Self> {
        let (head, lines) = text.split_once("\n\n")?;
        let head_end = head.len() + 1;
        let (origin, head) = parse_head(text.get(..head_end)?)?;
        let lines = lines.strip_suffix('\n')?.split('\n');
        if !is_key_name(origin) || lines.clone().count() > SIGNATURES_MOST {
            return None;
        }
        let signatures = lines.map(NoteSignature::read).collect::<Option<Vec<_>>>()?;
        Some(Self { origin: origin.to_owned(), head, signatures })
    }

    /// Returns the text of the signed note.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = self.head_text();
        out.push('\n');
        for signature in &self.signatures {
            push_line(&mut out, &signature.name, signature.id, &[&signature.bytes]);
        }
        out
    }

    /// Returns the three lines that are signed.
    #[must_use]
    pub fn head_text(&self) -> String {
        head_text(&self.origin, &self.head)
    }
}

impl NoteSignature {
    pub(crate) fn read(line: &str) -> Option<Self> {
        let (name, base64) = line.strip_prefix("\u{2014} ")?.split_once(' ')?;
        let bytes = base64_bytes(base64)?;
        let (id, bytes) = bytes.split_first_chunk::<4>()?;
        if bytes.is_empty() || !is_key_name(name) {
            return None;
        }
        Some(Self { name: name.to_owned(), id: *id, bytes: bytes.to_vec() })
    }

    /// Whether the line has this key's name and id. It does not verify the signature.
    #[must_use]
    pub fn is_by(&self, key: &VerifierKey) -> bool {
        self.id == key.id && self.name == key.name
    }
}

/// Writes the signed note for a head: the log signature, if given, and then the cosignatures.
///
/// `time` is the head's agreed time, which the cosignatures carry in whole seconds. Signatures of
/// replicas that are not in the policy are omitted.
#[must_use]
pub fn checkpoint_text(
    policy: &Policy,
    head: &Head,
    time: UnixMillis,
    log: Option<(ReplicaId, Signature)>,
    cosignatures: &[Cosignature],
) -> String {
    let mut out = head_text(policy.origin_text(), head);
    out.reserve(1 + 192 * (1 + cosignatures.len()));
    out.push('\n');
    if let Some((replica, signature)) = log
        && let Some(key) = policy.logs().get(replica.position())
    {
        push_line(&mut out, &key.name, key.id, &[&signature.0]);
    }
    let seconds = time.seconds().to_be_bytes();
    for cosignature in cosignatures {
        if let Some(key) = policy.witnesses().get(cosignature.replica.position()) {
            push_line(&mut out, &key.name, key.id, &[&seconds, &cosignature.signature.0]);
        }
    }
    out
}

pub(crate) fn push_line(out: &mut String, name: &str, id: [u8; 4], parts: &[&[u8]]) {
    let mut bytes = Vec::with_capacity(76);
    bytes.extend_from_slice(&id);
    parts.iter().for_each(|part| bytes.extend_from_slice(part));
    out.push_str("\u{2014} ");
    out.push_str(name);
    out.push(' ');
    push_base64(out, &bytes);
    out.push('\n');
}
