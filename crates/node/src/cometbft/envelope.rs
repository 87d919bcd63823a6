//! A transaction with the signature of the member that submitted it.
//!
//! Envelopes exist only in CometBFT's pools, where they show whose quota a transaction uses. A
//! proposer puts the bare transaction into its block. So every block means the same to every
//! release, and an envelope inside a block is junk. Validators vote for no such block, because
//! CometBFT would remove the envelope from all pools although nothing was executed.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_crypto::{Domain, VoteSigner};
use quorate_proof::{SoundKey, sha256};
use quorate_types::{Digest, ReplicaId, Signature, Wire as _};

/// The first byte, which no [`Transaction`](super::transaction::Transaction) has.
const ENVELOPE: u8 = 5;

/// The fields that a member signs.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Label {
    pub(super) member: ReplicaId,
    /// The member's last block. The envelope expires, so that nobody can replay it later.
    pub(super) height: u64,
    /// The hash of the transaction.
    pub(super) digest: Digest,
}

impl Label {
    fn statement(&self, domain: &Domain) -> Vec<u8> {
        domain.statement("quorate-cometbft-transaction/1", self)
    }
}

/// An envelope whose signature is not checked yet.
#[derive(Clone, Debug)]
pub(super) struct Envelope {
    pub(super) label: Label,
    signature: Signature,
    pub(super) tx: Bytes,
}

impl Envelope {
    /// Parses an envelope. Returns `None` for any other bytes.
    pub(super) fn read(bytes: &Bytes) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[ENVELOPE])?;
        let (label, signature) = BorshDeserialize::deserialize(&mut rest).ok()?;
        Some(Self { label, signature, tx: bytes.slice_ref(rest) })
    }

    /// Checks that the owner of `key` signed this transaction.
    pub(super) fn is_signed_by(&self, key: &SoundKey, domain: &Domain) -> bool {
        key.check(&self.label.statement(domain), &self.signature)
            && sha256(&self.tx) == self.label.digest
    }
}

/// Signs the envelopes of one member.
#[derive(Debug)]
pub(super) struct Sealer {
    pub(super) member: ReplicaId,
    pub(super) signer: VoteSigner,
    pub(super) domain: Domain,
}

impl Sealer {
    pub(super) fn seal(&self, height: u64, tx: &[u8]) -> Vec<u8> {
        let label = Label { member: self.member, height, digest: sha256(tx) };
        let mut bytes =
            (ENVELOPE, label, self.signer.sign(&label.statement(&self.domain))).to_wire();
        bytes.extend_from_slice(tx);
        bytes
    }
}
