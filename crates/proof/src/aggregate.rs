//! The aggregate: one BLS signature in place of all cosignatures of a checkpoint.
//!
//! ```text
//! — quorate-aggregate/1 base64(ID || TIME || BITMAP || SIGNATURE)
//! ```
//!
//! The first three parts are those of a [certificate](crate::certificate). Signers sign the
//! cosignature message, by the IETF's suite with signatures in G1 and proofs of possession. A
//! verifier whose policy has no aggregate keys ignores the line.

mod keys;

pub(crate) use keys::CheckedKeys;
pub use keys::{AggregateKey, AggregateSigner, has_keys};

use crate::{Checkpoint, NoteSignature, Policy, certificate::certificate_id, cosignature_message};
use blst::{
    BLST_ERROR::BLST_SUCCESS,
    min_sig::{AggregateSignature, Signature},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{
    ReplicaId,
    multisignature::{read_bitmap, write_bitmap},
};
use std::collections::BTreeSet;

/// The key name in an aggregate line.
pub const NAME: &str = "quorate-aggregate/1";

const SIGNATURE_SUITE: &[u8] = b"BLS_SIG_BLS12381G1_XMD:SHA-256_SSWU_RO_POP_";

/// An unchecked BLS signature. It is uncompressed, so adding it needs no square root.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Share(pub [u8; 96]);

/// The unchecked sum of several replicas' shares.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Sum {
    /// The replicas.
    pub signers: BTreeSet<ReplicaId>,
    /// The compressed sum.
    pub signature: [u8; 48],
}

impl Sum {
    /// Adds the shares of distinct replicas. Returns `None` if one is no point of the curve.
    #[must_use]
    pub fn of(shares: &[(ReplicaId, Share)]) -> Option<Self> {
        let points = shares.iter().map(|(_, share)| Signature::deserialize(&share.0).ok());
        let points: Vec<_> = points.collect::<Option<_>>()?;
        let sum = AggregateSignature::aggregate(&Vec::from_iter(&points), false).ok()?;
        Some(Self {
            signers: shares.iter().map(|(signer, _)| *signer).collect(),
            signature: sum.to_signature().compress(),
        })
    }

    /// Returns a checkpoint with this sum in place of the cosignatures. It verifies nothing.
    #[must_use]
    pub fn replace_cosignatures(
        &self,
        policy: &Policy,
        checkpoint: Checkpoint,
    ) -> Option<Checkpoint> {
        let is_cosignature =
            |line: &NoteSignature| policy.witnesses().iter().any(|key| line.is_by(key));
        let (cosignatures, mut signatures): (Vec<_>, _) =
            checkpoint.signatures.into_iter().partition(is_cosignature);
        let mut bytes = cosignatures.first()?.bytes.get(..8)?.to_vec();
        write_bitmap(self.signers.iter().copied(), &mut bytes).ok()?;
        bytes.extend(self.signature);
        signatures.push(NoteSignature { name: NAME.to_owned(), id: certificate_id(policy), bytes });
        Some(Checkpoint { signatures, ..checkpoint })
    }
}

/// Returns the witnesses whose signatures a checkpoint's aggregate proves, or `None` if that is
/// invalid. So is a second aggregate, because each costs a pairing.
pub(crate) fn signers(policy: &Policy, checkpoint: &Checkpoint) -> Option<Vec<ReplicaId>> {
    let mut lines = checkpoint
        .signatures
        .iter()
        .filter(|it| it.name == NAME && it.id == certificate_id(policy));
    if !has_keys(policy) {
        return Some(Vec::new());
    }
    let Some(line) = lines.next() else { return Some(Vec::new()) };
    let (time, mut rest) = line.bytes.split_first_chunk::<8>()?;
    let time_s = u64::from_be_bytes(*time);
    let signers = read_bitmap(&mut rest).ok()?;
    let signature = Signature::uncompress(rest).ok()?;
    if lines.next().is_some() || time_s >= 1 << 63 || signature.validate(true).is_err() {
        return None;
    }
    let all = CheckedKeys::of(policy)?;
    let keys: Vec<_> =
        signers.iter().map(|it| all.get(it.position())?.as_ref()).collect::<Option<_>>()?;
    let message = cosignature_message(&checkpoint.head_text(), time_s);
    (signature.fast_aggregate_verify(false, &message, SIGNATURE_SUITE, &keys) == BLST_SUCCESS)
        .then_some(signers)
}
