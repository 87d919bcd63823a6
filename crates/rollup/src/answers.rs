//! A bounded cache of answers and final receipts. It drops the oldest first.

use crate::{
    accusation::QuorumOutcome,
    message::BaseAnswer,
    record::{RequestId, merkle_root},
    thresholds::Thresholds,
    units::{Position, SealRange as _},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::receipt::{BatchProof, FinalReceipt, Seal};
use quorate_types::{Digest, Index, Response, Salt, Signature, UnixMillis};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, OnceLock},
};

/// The most bytes of answers that are kept for retries.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The most positions whose final receipts are kept.
const POSITIONS_MAX: u64 = 1 << 20;

/// The most batches and positions whose final receipts a checkpoint holds.
const SAVED_BATCHES_MAX: usize = 1_024;
const SAVED_POSITIONS_MAX: u64 = 65_536;

/// The size of a group of leaves. It is a power of two, so that each group is a subtree.
const GROUP_LEAVES: usize = 32;

/// A seal with its outcomes and signatures.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SealedRecords {
    /// The seal.
    pub seal: Seal,
    /// The hashes of the outcomes that it covers.
    pub leaves: Vec<Digest>,
    /// The signers and their signatures.
    pub signatures: Vec<(u8, Signature)>,
}

/// Returns the Merkle path from the leaf at `index` to the root.
pub(crate) fn path(leaves: &[Digest], index: u64) -> Vec<Digest> {
    if leaves.len() < 2 || index >= leaves.len() as u64 {
        return Vec::new();
    }
    let (left, right) = leaves.split_at(leaves.len().next_power_of_two() / 2);
    let (mut path, sibling) = match index.checked_sub(left.len() as u64) {
        None => (path(left, index), right),
        Some(index) => (path(right, index), left),
    };
    path.push(merkle_root(sibling));
    path
}

fn group_roots(leaves: &[Digest]) -> Vec<Digest> {
    leaves.chunks(GROUP_LEAVES).map(merkle_root).collect()
}

/// Like [`path`], but hashes only the leaf's group and the roots of the others.
fn grouped_path(leaves: &[Digest], roots: &[Digest], index: usize) -> Vec<Digest> {
    let group = leaves.chunks(GROUP_LEAVES).nth(index / GROUP_LEAVES).unwrap_or_default();
    let within = path(group, (index % GROUP_LEAVES) as u64);
    [within, path(roots, (index / GROUP_LEAVES) as u64)].concat()
}

/// An answer that a client has received, or will receive.
#[derive(Clone, Debug)]
pub struct CachedAnswer {
    /// The request's id.
    pub id: RequestId,
    /// The time that the service saw.
    pub time: UnixMillis,
    /// The salt of the exchange.
    pub salt: Salt,
    /// The hash of its outcome.
    pub leaf: Digest,
    /// The digest over all records through its own.
    pub chain: Digest,
    /// The response.
    pub response: Response,
    /// The seal that covers it, once all required sequencers have signed.
    pub sealed: Option<Arc<SealedRecords>>,
}

impl CachedAnswer {
    /// An estimate of the memory that it uses.
    fn bytes(&self) -> usize {
        self.response.body.len() + 1024
    }
}

/// A batch that the quorum executed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug)]
pub struct FinalBatch {
    first: Position,
    leaves: Vec<Digest>,
    times_and_salts: Vec<(UnixMillis, Salt)>,
    proof: BatchProof,
    /// The Merkle root of each group of leaves, once a receipt was asked for.
    #[borsh(skip)]
    group_roots: OnceLock<Vec<Digest>>,
}

impl FinalBatch {
    fn path(&self, index: usize) -> Vec<Digest> {
        let roots = self.group_roots.get_or_init(|| group_roots(&self.leaves));
        grouped_path(&self.leaves, roots, index)
    }

    /// The log entry that holds the batch.
    pub(crate) fn entry(&self) -> Index {
        self.proof.facts.index
    }

    pub(crate) fn proof(&self) -> &BatchProof {
        &self.proof
    }

    /// Whether these are the outcomes that an answer of the base layer names.
    pub(crate) fn matches(&self, answer: &BaseAnswer) -> bool {
        (self.first.0, merkle_root(&self.leaves)) == (answer.first, answer.outcomes)
    }
}

/// The answers for retries, and the batches for final receipts.
#[derive(Debug, Default)]
pub struct AnswerCache {
    thresholds: Thresholds,
    answers: BTreeMap<Position, CachedAnswer>,
    /// The cached answers that may be refusals, by id. Those spend no key.
    errors: BTreeSet<([u8; 16], Position)>,
    bytes: usize,
    batches: VecDeque<FinalBatch>,
    position_count: u64,
    /// Final positions at which the replicas' instances did not confirm the claim.
    unconfirmed: BTreeSet<Position>,
}

impl AnswerCache {
    /// Creates a cache that holds the batches from a checkpoint.
    pub fn new(thresholds: Thresholds, saved: Vec<FinalBatch>) -> Self {
        let position_count = saved.iter().map(|batch| batch.leaves.len() as u64).sum();
        Self { thresholds, batches: saved.into(), position_count, ..Self::default() }
    }

    /// Returns the newest batches that begin before a checkpoint. Their clients may not have asked
    /// for their final receipts yet.
    pub fn to_save(&self, next: Position) -> Vec<FinalBatch> {
        let end = self.batches.partition_point(|batch| batch.first < next);
        let recent = self.batches.range(end.saturating_sub(SAVED_BATCHES_MAX)..end);
        recent.filter(|batch| next - batch.first <= SAVED_POSITIONS_MAX).cloned().collect()
    }

    /// Returns the answer at a position.
    pub fn get(&self, position: Position) -> Option<&CachedAnswer> {
        self.answers.get(&position)
    }

    /// Whether large answers that clients still wait for take too much memory.
    pub fn is_overfull(&self) -> bool {
        self.bytes > 4 * ANSWER_BYTES_MAX
    }

    /// Adds an answer. [`Self::trim`] must follow.
    pub fn insert(&mut self, position: Position, answer: CachedAnswer) {
        if let Some(old) = self.answers.remove(&position) {
            self.forget(position, &old);
        }
        self.bytes += answer.bytes();
        self.errors.extend((answer.response.status >= 400).then_some((answer.id.0, position)));
        self.answers.insert(position, answer);
    }

    /// Returns where a request was last answered with an error.
    pub fn last_error(&self, id: &RequestId) -> Option<Position> {
        let mut of_id = self.errors.range((id.0, Position(0))..=(id.0, Position(u64::MAX)));
        of_id.next_back().map(|(_, position)| *position)
    }

    fn forget(&mut self, position: Position, answer: &CachedAnswer) {
        self.bytes -= answer.bytes();
        self.errors.remove(&(answer.id.0, position));
    }

    /// Drops the oldest answers if the cache is full. Their size drops none from `awaited` on.
    pub fn trim(&mut self, awaited: Position) {
        while self.answers.len() as u64 > self.thresholds.answers_kept
            || self.bytes > ANSWER_BYTES_MAX && self.answers.range(..awaited).next().is_some()
        {
            let Some((position, oldest)) = self.answers.pop_first() else { break };
            self.forget(position, &oldest);
        }
    }

    /// Attaches a fully signed seal to the answers that it covers.
    pub fn seal(&mut self, sealed: &Arc<SealedRecords>) {
        let positions = sealed.seal.first()..sealed.seal.next();
        for (_, answer) in self.answers.range_mut(positions) {
            answer.sealed = Some(Arc::clone(sealed));
        }
    }

    /// Drops the answers at `next` and later.
    pub fn rewind(&mut self, next: Position) {
        for (position, undone) in self.answers.split_off(&next) {
            self.forget(position, &undone);
        }
    }

    /// Stores the proof of a batch with its outcomes.
    pub fn settle(
        &mut self,
        first: Position,
        outcomes: impl Iterator<Item = (Digest, UnixMillis, Salt)>,
        proof: BatchProof,
    ) {
        let (leaves, times_and_salts): (Vec<_>, _) =
            outcomes.map(|(leaf, time, salt)| (leaf, (time, salt))).unzip();
        self.position_count += leaves.len() as u64;
        let group_roots = OnceLock::new();
        self.batches.push_back(FinalBatch { first, leaves, times_and_salts, proof, group_roots });
        while self.batches.len() as u64 > self.thresholds.batches_kept
            || self.position_count > POSITIONS_MAX
        {
            let Some(oldest) = self.batches.pop_front() else { break };
            self.position_count -= oldest.leaves.len() as u64;
        }
    }

    /// Marks final positions that have no agreed answer.
    pub fn mark_unconfirmed(&mut self, positions: impl IntoIterator<Item = Position>) {
        self.unconfirmed.extend(positions);
        while self.unconfirmed.len() as u64 > POSITIONS_MAX {
            self.unconfirmed.pop_first();
        }
    }

    /// Whether a position is final but has no agreed answer.
    pub fn is_unconfirmed(&self, position: Position) -> bool {
        self.unconfirmed.contains(&position)
    }

    /// Returns the cached batch that may hold a position, and the position's index in it.
    fn locate(&self, position: Position) -> Option<(&FinalBatch, usize)> {
        let end = self.batches.partition_point(|batch| batch.first <= position);
        let batch = self.batches.get(end.checked_sub(1)?)?;
        Some((batch, usize::try_from(position - batch.first).ok()?))
    }

    /// Returns the quorum's outcome at a position, if its batch is cached.
    pub fn quorum_outcome(&self, position: Position) -> Option<QuorumOutcome> {
        let (batch, index) = self.locate(position)?;
        let leaf = *batch.leaves.get(index)?;
        Some(QuorumOutcome { leaf, path: batch.path(index), batch: batch.proof.clone() })
    }

    /// Returns the final receipt for a position, if it is final and its batch is still cached.
    pub fn final_receipt(&self, position: Position) -> Option<FinalReceipt> {
        let (batch, index) = self.locate(position)?;
        let (time, salt) = *batch.times_and_salts.get(index)?;
        let path = batch.path(index);
        Some(FinalReceipt { place: position.0, time, salt, path, batch: batch.proof.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proof::Frontier;

    #[test]
    fn a_single_path_equals_the_one_from_all_paths() {
        for count in (0..=33).chain([64, 65, 96, 97, 161]) {
            let leaves: Vec<_> = (0..count).map(|number| Digest([number; 32])).collect();
            let paths: Vec<_> = (0..count).map(|index| path(&leaves, index.into())).collect();
            assert_eq!(paths, Frontier::new().append(&leaves));
            assert!(path(&leaves, count.into()).is_empty());
            let roots = group_roots(&leaves);
            let grouped = (0..leaves.len()).map(|index| grouped_path(&leaves, &roots, index));
            assert_eq!(grouped.collect::<Vec<_>>(), paths);
        }
    }
}
