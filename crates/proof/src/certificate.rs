//! The compact certificate: all cosignatures of a C2SP checkpoint in one signature line.
//!
//! ```text
//! — quorate-certificate/1 base64(ID || TIME || MULTISIGNATURE)
//! ```
//!
//! The bitmap of the [`Multisignature`] refers to the policy's witnesses in order, and `ID` is the
//! first four bytes of the SHA-256 of their keys. A verifier whose policy has different witnesses
//! ignores the line, like any line from an unknown key.

use crate::{checkpoint::NoteSignature, policy::Policy, tlog_proof::TlogProof, tree::sha256};
use quorate_types::{Multisignature, ReplicaId, Signature, Wire as _};

/// The key name in a certificate line.
pub const NAME: &str = "quorate-certificate/1";

/// Rewrites a proof so that one certificate line replaces its cosignature lines. Returns `None` if
/// the proof is malformed, has no cosignature, or has cosignatures with different timestamps.
#[must_use]
pub fn with_certificate(policy: &Policy, proof: &str) -> Option<String> {
    let mut proof = TlogProof::parse(proof).ok()?;
    let mut lines = Vec::new();
    let mut signatures = Vec::new();
    let mut time = None;
    for line in std::mem::take(&mut proof.checkpoint.signatures) {
        let Some(index) = policy.witnesses().iter().position(|key| line.is_by(key)) else {
            lines.push(line);
            continue;
        };
        let (line_time, signature) = line.bytes.split_first_chunk::<8>()?;
        if time.get_or_insert(*line_time) != line_time {
            return None;
        }
        signatures.push((ReplicaId(index.try_into().ok()?), Signature(signature.try_into().ok()?)));
    }
    let bytes = [&time?[..], &Multisignature::from_iter(signatures).to_wire()].concat();
    lines.push(NoteSignature { name: NAME.to_owned(), id: certificate_id(policy), bytes });
    proof.checkpoint.signatures = lines;
    Some(proof.text())
}

/// Whether a line claims to be a certificate of this policy's witnesses.
pub(crate) fn is_certificate(policy: &Policy, line: &NoteSignature) -> bool {
    line.name == NAME && line.id == certificate_id(policy)
}

/// Expands a certificate into single cosignature lines. Returns `None` if it is malformed.
pub(crate) fn cosignatures(policy: &Policy, line: &NoteSignature) -> Option<Vec<NoteSignature>> {
    let (time, rest) = line.bytes.split_first_chunk::<8>()?;
    let multisignature = Multisignature::from_wire(rest, rest.len()).ok()?;
    let line = |(replica, signature): (ReplicaId, Signature)| {
        let key = policy.witnesses().get(replica.position())?;
        let bytes = [&time[..], &signature.0].concat();
        Some(NoteSignature { name: key.name.clone(), id: key.id, bytes })
    };
    multisignature.iter().map(line).collect()
}

pub(crate) fn certificate_id(policy: &Policy) -> [u8; 4] {
    let keys: Vec<u8> = policy.witnesses().iter().flat_map(|key| key.key.0).collect();
    let [a, b, c, d, ..] = sha256(&keys).0;
    [a, b, c, d]
}
