//! What every source of a log supplies beside its entries.

use quorate_proof::{PolicyChain, Witnessed};
use quorate_types::{Exchange, Head, ReplicaId, StableCertificate};

/// The proof for the end of a slot.
pub(crate) enum SlotProof {
    /// A tlog-proof text of the slot's last entry.
    Text(String),
    /// The head of a verified certificate.
    Head(Head),
}

/// The exchanges of a range of entries.
pub(crate) enum Exchanges {
    /// One item per entry: its exchange, if it has one and it was wanted.
    Available(Vec<Option<Exchange>>),
    /// The operator does not publish exchanges, for this reason.
    Withheld(String),
}

impl Exchanges {
    /// Returns the exchange at this position in the range.
    pub(crate) fn get(&self, position: usize) -> Option<Exchange> {
        match self {
            Self::Available(exchanges) => exchanges.get(position).cloned().flatten(),
            Self::Withheld(_) => None,
        }
    }
}

/// Returns a certificate's head with the names of its signers.
pub(crate) fn witnessed(policies: &PolicyChain, certificate: &StableCertificate) -> Witnessed {
    let policy = policies.certifying(certificate.head.size);
    let witness_key = |replica: ReplicaId| policy.witnesses().get(replica.position());
    let signers =
        certificate.cosignatures.iter().filter_map(|cosignature| witness_key(cosignature.replica));
    let names: Vec<String> = signers.map(|key| key.name.clone()).collect();
    Witnessed {
        head: certificate.head,
        signers: names.len(),
        replicas: policy.quorum_witnesses().count(),
        names,
    }
}
