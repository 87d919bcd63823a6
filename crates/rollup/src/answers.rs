//! What was answered, for retries and for receipts; bounded, the oldest go first.

use crate::{accusation::Computed, record::RequestId, thresholds::Thresholds};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::{
    Frontier,
    receipt::{BatchProof, FinalReceipt, Seal},
};
use quorate_types::{Digest, Response, Salt, Signature, UnixMillis};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

/// The most bytes of answers that are kept for retries.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The most positions whose final receipts are kept.
const PLACES_MAX: u64 = 1 << 20;

/// The most batches and positions whose final receipts a checkpoint holds.
const SAVED_BATCHES_MAX: usize = 1_024;
const SAVED_PLACES_MAX: u64 = 65_536;

/// Records that were sealed together.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Sealed {
    /// The seal.
    pub seal: Seal,
    /// The outcomes below it.
    pub leaves: Vec<Digest>,
    /// Who signed the seal.
    pub by: Vec<(u8, Signature)>,
}

impl Sealed {
    /// From the outcome of a place to the seal's root.
    #[must_use]
    pub fn path(&self, place: u64) -> Vec<Digest> {
        path(&self.leaves, place.saturating_sub(self.seal.first))
    }
}

fn path(leaves: &[Digest], position: u64) -> Vec<Digest> {
    let mut paths = Frontier::new().append(leaves);
    let position = usize::try_from(position).unwrap_or(usize::MAX);
    if position < paths.len() { paths.swap_remove(position) } else { Vec::new() }
}

/// An answer that was given, or is about to be.
#[derive(Clone, Debug)]
pub struct Answered {
    /// The request.
    pub id: RequestId,
    /// The time that the service saw.
    pub time: UnixMillis,
    /// The salt of the exchange.
    pub salt: Salt,
    /// The response.
    pub response: Response,
    /// Under which seal it stands, once all signed.
    pub sealed: Option<Arc<Sealed>>,
}

/// A batch that the quorum executed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug)]
pub struct Settled {
    first: u64,
    leaves: Vec<Digest>,
    facts: Vec<(UnixMillis, Salt)>,
    proof: BatchProof,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Answers {
    thresholds: Thresholds,
    answered: BTreeMap<u64, Answered>,
    bytes: usize,
    settled: VecDeque<Settled>,
    places: u64,
    /// Final places at which the instances of the replicas did not agree with the claim.
    unconfirmed: BTreeSet<u64>,
}

impl Answers {
    /// A store within these thresholds that begins with the batches of a checkpoint.
    #[must_use]
    pub fn new(thresholds: Thresholds, saved: Vec<Settled>) -> Self {
        let places = saved.iter().map(|batch| batch.leaves.len() as u64).sum();
        Self { thresholds, settled: saved.into(), places, ..Self::default() }
    }

    /// The newest batches that begin before a checkpoint. Their clients may not have asked for
    /// their final receipts yet.
    #[must_use]
    pub fn to_save(&self, next: u64) -> Vec<Settled> {
        let end = self.settled.partition_point(|batch| batch.first < next);
        let recent = self.settled.range(end.saturating_sub(SAVED_BATCHES_MAX)..end);
        recent.filter(|batch| next - batch.first <= SAVED_PLACES_MAX).cloned().collect()
    }

    /// The answer at a place.
    #[must_use]
    pub fn at(&self, place: u64) -> Option<&Answered> {
        self.answered.get(&place)
    }

    /// Keeps an answer.
    pub fn keep(&mut self, place: u64, answered: Answered) {
        self.bytes += answered.response.body.len() + 1024;
        self.answered.insert(place, answered);
        while self.answered.len() as u64 > self.thresholds.answers_kept
            || self.bytes > ANSWER_BYTES_MAX
        {
            let Some((_, oldest)) = self.answered.pop_first() else { break };
            self.bytes -= oldest.response.body.len() + 1024;
        }
    }

    /// Records are under a seal that all have signed whose word it needs.
    pub fn seal(&mut self, sealed: &Arc<Sealed>) {
        let places = sealed.seal.first..sealed.seal.next;
        for (_, answered) in self.answered.range_mut(places) {
            answered.sealed = Some(Arc::clone(sealed));
        }
    }

    /// Forgets what was taken back.
    pub fn rewind(&mut self, next: u64) {
        let undone = self.answered.split_off(&next);
        self.bytes -= undone.values().map(|it| it.response.body.len() + 1024).sum::<usize>();
    }

    /// Keeps the proof of a batch with its outcomes.
    pub fn settle(
        &mut self,
        first: u64,
        outcomes: impl Iterator<Item = (Digest, UnixMillis, Salt)>,
        proof: BatchProof,
    ) {
        let (mut leaves, mut facts) = (Vec::new(), Vec::new());
        for (leaf, time, salt) in outcomes {
            leaves.push(leaf);
            facts.push((time, salt));
        }
        self.places += leaves.len() as u64;
        self.settled.push_back(Settled { first, leaves, facts, proof });
        while self.settled.len() as u64 > self.thresholds.batches_kept || self.places > PLACES_MAX {
            let Some(oldest) = self.settled.pop_front() else { break };
            self.places -= oldest.leaves.len() as u64;
        }
    }

    /// Notes final places that have no agreed answer.
    pub fn unconfirm(&mut self, places: impl IntoIterator<Item = u64>) {
        self.unconfirmed.extend(places);
        while self.unconfirmed.len() as u64 > PLACES_MAX {
            self.unconfirmed.pop_first();
        }
    }

    /// Whether a place is final, and has no agreed answer.
    #[must_use]
    pub fn is_unconfirmed(&self, place: u64) -> bool {
        self.unconfirmed.contains(&place)
    }

    fn batch_of(&self, place: u64) -> Option<&Settled> {
        let behind = self.settled.partition_point(|batch| batch.first <= place);
        self.settled.get(behind.checked_sub(1)?)
    }

    /// The quorum's outcome at a place, as long as its final receipt is kept.
    #[must_use]
    pub fn computed(&self, place: u64) -> Option<Computed> {
        let batch = self.batch_of(place)?;
        let position = place - batch.first;
        let leaf = *batch.leaves.get(usize::try_from(position).ok()?)?;
        Some(Computed { leaf, path: path(&batch.leaves, position), batch: batch.proof.clone() })
    }

    /// The final receipt of a place; none before the quorum's proof is there, or long after.
    #[must_use]
    pub fn final_receipt(&self, place: u64) -> Option<FinalReceipt> {
        let batch = self.batch_of(place)?;
        let position = place - batch.first;
        let (time, salt) = *batch.facts.get(usize::try_from(position).ok()?)?;
        let path = path(&batch.leaves, position);
        Some(FinalReceipt { place, time, salt, path, batch: batch.proof.clone() })
    }
}
