//! Gathers the BLS shares that travel with cosignatures, on a chain with aggregate keys.
//!
//! Nothing here is verified or stored, and no certificate waits for it. A gateway verifies a sum
//! before it uses one. So a faulty replica can force long proofs, and nothing else.

use quorate_crypto::Cosigner;
use quorate_proof::{
    Policy,
    aggregate::{AggregateSigner, Share, Sum, has_keys},
};
use quorate_types::{ReplicaId, Slot, StableCertificate};
use std::{collections::BTreeMap, sync::Arc};

pub(super) struct Aggregates {
    signer: AggregateSigner,
    /// These are for the slots whose cosignatures the certifier wants.
    shares: BTreeMap<(Slot, ReplicaId), Share>,
    /// The collectors' sums, by the size of their heads.
    sums: BTreeMap<u64, Arc<Sum>>,
}

impl Aggregates {
    pub(super) fn of(policy: &Policy, cosigner: &Cosigner) -> Option<Self> {
        let Cosigner::Ed25519(keys) = cosigner else { return None };
        has_keys(policy).then(|| Self {
            signer: keys.cosign.aggregate_signer(),
            shares: BTreeMap::new(),
            sums: BTreeMap::new(),
        })
    }

    pub(super) fn sign(&mut self, slot: Slot, me: ReplicaId, message: &[u8]) {
        self.add_share(slot, me, self.signer.sign(message));
    }

    pub(super) fn share(&self, slot: Slot, signer: ReplicaId) -> Option<Share> {
        self.shares.get(&(slot, signer)).copied()
    }

    pub(super) fn add_share(&mut self, slot: Slot, signer: ReplicaId, share: Share) {
        self.shares.insert((slot, signer), share);
    }

    /// Keeps a sum, and drops the highest if there are too many.
    pub(super) fn add_sum(&mut self, size: u64, sum: Arc<Sum>, count_max: u64) {
        self.sums.insert(size, sum);
        if self.sums.len() as u64 > count_max {
            self.sums.pop_last();
        }
    }

    /// Returns a sum for a new certificate, and forgets everything up to its slot.
    pub(super) fn settle(&mut self, certificate: &StableCertificate) -> Option<Arc<Sum>> {
        let slot = certificate.slot();
        let size = certificate.head.size;
        let shares = certificate
            .cosignatures
            .iter()
            .map(|it| Some((it.replica, self.share(slot, it.replica)?)));
        let own = shares.collect::<Option<Vec<_>>>().and_then(|it| Sum::of(&it));
        let sum = own.map(Arc::new).or(self.sums.remove(&size));
        self.forget_through(certificate);
        sum
    }

    pub(super) fn forget_through(&mut self, stable: &StableCertificate) {
        self.shares = self.shares.split_off(&(stable.slot().next(), ReplicaId(0)));
        self.sums = self.sums.split_off(&stable.head.size);
    }
}
