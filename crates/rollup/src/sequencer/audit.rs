//! Checks a sequencer's stored data against the policy.
//!
//! The audit recovers as a sequencer does, but trusts nothing that it reads. It verifies each seal
//! and each proof of a batch, and compares the recovered order and outcomes with the proven ones.
//! No quorum certifies the snapshot's state, so only the requests after it can show a fault in it.

use super::{Sequencer, checkpoint::Checkpoint, context::Settings, role::Role, storage::WalRecord};
use crate::{
    execute::Executor,
    message::{BaseAnswer, signers},
    thresholds::Thresholds,
    units::Position,
};
use quorate_crypto::SecretKey;
use quorate_proof::{
    PolicyChain, Strict,
    receipt::{BatchProof, LayerSeats, Seal, Word},
};
use quorate_types::Signature;
use std::{sync::Arc, time::Duration};

/// What an audit has checked.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct AuditSummary {
    /// The position of the snapshot.
    pub snapshot: Position,
    /// The position up to which a quorum has proven the order.
    pub proven: Position,
    /// The position after the last record.
    pub next: Position,
    /// The number of verified proofs of batches.
    pub batches: u64,
    /// The number of verified seals.
    pub seals: u64,
}

/// The first defect in a sequencer's data.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum AuditDefect {
    /// A stored proof is not a quorum's.
    #[error("the proof of the batch in entry {0} does not verify: {1}")]
    Proof(u64, String),
    /// A stored seal has a false signature.
    #[error("the seal before position {0} has a signature that is not a sequencer's")]
    Seal(u64),
    /// The records are missing, or are not those that the quorum executed.
    #[error("the records before position {0} are not those that the quorum has proven")]
    Order(u64),
    /// The outcomes are not those that the quorum computed.
    #[error("the responses before position {0} differ from those that the quorum has proven")]
    Outcomes(u64),
}

/// Audits a snapshot and the write-ahead log after it.
pub fn audit(
    policies: &PolicyChain,
    executor: Executor,
    checkpoint: Checkpoint,
    wal: impl IntoIterator<Item = WalRecord>,
) -> Result<AuditSummary, AuditDefect> {
    // Recovery signs nothing, so it needs neither the sequencer's key nor its index.
    let key = SecretKey::from_seed(quorate_crypto::Role::Client, &[0; 32]);
    let (thresholds, start_timeout) = (Thresholds::MAX, Duration::ZERO);
    let policy = Arc::new(policies.newest().clone());
    let sequencers = LayerSeats::parse(policy.text()).unwrap_or_default();
    let settings =
        Settings { me: 0, sequencers, policy, key, synced: true, thresholds, start_timeout };
    let (snapshot, saved) = (checkpoint.point.next, checkpoint.batches.clone());
    let sequencer = Sequencer::new(settings, executor, checkpoint, []);
    let summary = AuditSummary { snapshot, ..AuditSummary::default() };
    let mut audit = Audit { policies, sequencer, summary };
    for batch in &saved {
        let answer = audit.verify_proof(batch.proof())?;
        if !batch.matches(&answer) {
            return Err(AuditDefect::Outcomes(answer.layer.next));
        }
        // The snapshot may end inside its last batch.
        if Position(answer.layer.next) <= snapshot {
            audit.compare_order(&answer)?;
        }
    }
    wal.into_iter().try_for_each(|record| audit.check_record(record))?;
    Ok(AuditSummary { next: audit.sequencer.tail.chain().tip().next, ..audit.summary })
}

struct Audit<'a> {
    policies: &'a PolicyChain,
    sequencer: Sequencer,
    summary: AuditSummary,
}

impl Audit<'_> {
    fn check_record(&mut self, record: WalRecord) -> Result<(), AuditDefect> {
        let mut proven = None;
        match &record {
            WalRecord::Seal(seal, signatures) => self.verify_seal(seal, signatures)?,
            WalRecord::Settled(proof, _) => {
                let answer = self.verify_proof(proof)?;
                self.compare_order(&answer)?;
                proven = Some(answer.layer.next);
            }
            // A later proof covers the other records, unless they are rolled back.
            _ => {}
        }
        self.sequencer.recover(record);
        match proven.filter(|_| self.sequencer.role.kind() == Role::Broken) {
            Some(next) => Err(AuditDefect::Outcomes(next)),
            None => Ok(()),
        }
    }

    fn verify_seal(
        &mut self,
        seal: &Seal,
        signatures: &[(u8, Signature)],
    ) -> Result<(), AuditDefect> {
        let text = seal.text(Word::Seal, self.sequencer.cx.origin());
        let valid = signers(&self.sequencer.cx.settings.sequencers.all, &text, signatures);
        if valid.is_empty() || valid.len() < signatures.len() {
            return Err(AuditDefect::Seal(seal.next));
        }
        self.summary.seals += 1;
        Ok(())
    }

    fn verify_proof(&mut self, proof: &BatchProof) -> Result<BaseAnswer, AuditDefect> {
        let defect = |reason: String| AuditDefect::Proof(proof.facts.index.0, reason);
        let policy = proof.policy_in(self.policies);
        let verified = proof.verify(policy, &Strict);
        verified.map_err(|error| defect(error.to_string()))?;
        self.policies.check_end(policy, &proof.facts).map_err(|error| defect(error.to_string()))?;
        self.summary.batches += 1;
        BaseAnswer::parse(&proof.answer).ok_or_else(|| defect("it names no state".to_owned()))
    }

    /// Compares the chain with a proven state, unless the snapshot has replaced those records.
    fn compare_order(&mut self, answer: &BaseAnswer) -> Result<(), AuditDefect> {
        let (chain, next) = (self.sequencer.tail.chain(), Position(answer.layer.next));
        if next >= chain.start.next && !chain.has(next, &answer.layer.chain) {
            return Err(AuditDefect::Order(next.0));
        }
        self.summary.proven = self.summary.proven.max(next);
        Ok(())
    }
}
