//! Collects members' signatures on checkpoints, so that a backup can prove its state.
//!
//! A member signs each state that it announces, with the key that its epoch's policy lists. A state
//! is *signed* once f + 1 members have done so, because one of them is correct. The signatures
//! count only under that policy: earlier members' keys may have leaked, and another group has other
//! data.
//!
//! # Format
//!
//! A packed state is described by (entry: u64, hash, length: u64). A member's cosign key signs this
//! tuple in Borsh, with the same `scope` as in observations (`crates/replica/src/outbox/rules.rs`):
//!
//! ```text
//! ("quorate-program-state/1", scope: String, the digest of the epoch's policy, state)
//! ```
//!
//! The message `Signed`, variant 3 of a `quorate-state/1` frame, is a list of (state, signature). A
//! replica announces and signs states only if its configuration or its running version has
//! `checkpoint_entries`, even a version's 0, or if that version has `again` or edition 2 or later.
//! A request for the empty part at a state's end gets no answer, and makes the holder keep that
//! state for a while.
//!
//! `signed-ENTRY-HASH` lies beside the state or its index, in `data/versions/` and in a backup's
//! `versions/`. It is a Borsh map from f + 1 replica ids (u16) to their signatures.
//! `data/versions/vouched` describes the newest state that f + 1 replicas held.

use super::{ANNOUNCED_MAX, PackedState, StateMessage};
use crate::epochs::committee_of;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Cosigner, Domain};
use quorate_proof::{Policy, SignatureCheck as _, Strict};
use quorate_types::{ReplicaId, Signature};
use std::collections::BTreeMap;

/// Members' signatures on one state.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default, Eq, PartialEq)]
pub struct StateSignatures(pub BTreeMap<ReplicaId, Signature>);

impl StateSignatures {
    /// Returns the signers, if f + 1 members of the policy have signed this state.
    #[must_use]
    pub fn verify(&self, state: &PackedState, policy: &Policy) -> Option<Vec<ReplicaId>> {
        let needed = committee_of(policy)?.one_correct();
        let statement = statement(state, policy);
        if self.0.len() < needed {
            return None;
        }
        let valid = self.0.iter().filter(|(signer, signature)| {
            let member = policy.witnesses().get(signer.position());
            member.is_some_and(|member| Strict.check(&member.key, &statement, signature))
        });
        let signers: Vec<_> = valid.map(|(signer, _)| *signer).take(needed).collect();
        (signers.len() == needed).then_some(signers)
    }
}

/// Returns the bytes that a member signs.
#[must_use]
pub fn statement(state: &PackedState, policy: &Policy) -> Vec<u8> {
    Domain::of(policy).statement("quorate-program-state/1", &(policy.digest(), state))
}

/// One replica's side of the exchange, for one epoch.
#[derive(Debug)]
pub struct SignatureCollector {
    me: ReplicaId,
    policy: Policy,
    cosigner: Cosigner,
    /// Each member's last message, and this replica's. The signatures are not verified.
    announced: BTreeMap<ReplicaId, Vec<(PackedState, Signature)>>,
}

impl SignatureCollector {
    /// Creates a collector without any signatures.
    #[must_use]
    pub fn new(me: ReplicaId, policy: Policy, cosigner: Cosigner) -> Self {
        Self { me, policy, cosigner, announced: BTreeMap::new() }
    }

    /// Takes a peer's [`StateMessage::Signed`].
    pub fn on_signed(&mut self, peer: ReplicaId, signed: &[(PackedState, Signature)]) {
        if peer.position() < self.policy.witnesses().len() {
            self.announced.insert(peer, signed.iter().take(ANNOUNCED_MAX).copied().collect());
        }
    }

    /// Begins a period, and returns its messages. `own` has the oldest state first.
    pub fn tick(
        &mut self,
        own: &[PackedState],
        up: &[ReplicaId],
    ) -> Vec<(ReplicaId, StateMessage)> {
        let sign =
            |state: &PackedState| (*state, self.cosigner.cosign(&statement(state, &self.policy)));
        // The oldest state is the last one that peers shared, so a backup may need it.
        let newest = own.iter().skip(1).rev().take(ANNOUNCED_MAX - 1);
        let signed: Vec<_> = newest.chain(own.first()).map(sign).collect();
        self.announced.insert(self.me, signed.clone());
        self.announced.retain(|peer, _| *peer == self.me || up.contains(peer));
        let receivers = if signed.is_empty() { &[] } else { up };
        receivers.iter().map(|peer| (*peer, StateMessage::Signed(signed.clone()))).collect()
    }

    /// Returns f + 1 verified signatures on a state, if that many have arrived.
    #[must_use]
    pub fn collect(&self, state: &PackedState) -> Option<StateSignatures> {
        let offered = self.announced.iter().filter_map(|(signer, signed)| {
            let (_, signature) = signed.iter().find(|(other, _)| other == state)?;
            Some((*signer, *signature))
        });
        let mut signatures = StateSignatures(offered.collect());
        let signers = signatures.verify(state, &self.policy)?;
        signatures.0.retain(|signer, _| signers.contains(signer));
        Some(signatures)
    }
}
