//! Decides which transactions may wait in CometBFT's pool.
//!
//! # Rules
//!
//! - **Quotas.** A transaction waits in an [`Envelope`] that a member signed. Each member has a
//!   quota, and the pool has room for all quotas. So a Byzantine member can fill only its own.
//! - **Expiry.** An envelope expires after [`LIFETIME_BLOCKS`], and a decided transaction is
//!   refused for as long. So nobody can fill another member's quota with old envelopes.
//! - **Recount.** After each block CometBFT rechecks every waiting transaction. The quotas are
//!   recounted from these checks, so they never drift from the real pool.

use super::{
    envelope::{Envelope, Label},
    transaction::Transaction,
};
use bytes::Bytes;
use quorate_crypto::Domain;
use quorate_proof::{SoundKey, sha256};
use quorate_types::{Digest, ReplicaId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use thiserror::Error;

/// The quota of one member. It has room for the longest transaction.
pub(super) const QUOTA_TXS: usize = 256;
pub(super) const QUOTA_BYTES: usize = 32 << 20;

/// For how many blocks an envelope is valid.
pub(super) const LIFETIME_BLOCKS: u64 = 256;

/// How many decided transactions are remembered. One that is forgotten early can be ordered again,
/// and its requests are still executed once.
const DECIDED_MAX: usize = 1 << 16;

/// Why a transaction may not wait. The numbers are the codes in `CheckTx`.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(super) enum Refusal {
    #[error("not a batch of requests")]
    Junk = 1,
    #[error("not signed by a member")]
    Unsigned = 2,
    #[error("signed too many blocks ago")]
    Expired = 3,
    #[error("its member's quota is full")]
    Quota = 4,
    #[error("already waiting, or in a block")]
    Known = 5,
}

/// The kind of a `CheckTx` request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Check {
    /// The transaction is new.
    New,
    /// It was accepted before the last block.
    Recheck,
}

#[derive(Debug, Default)]
struct Usage {
    /// The height and the digest of each transaction.
    txs: BTreeSet<(u64, Digest)>,
    bytes: usize,
    /// The transactions with their envelopes, oldest first.
    waiting: Vec<Bytes>,
}

/// Tracks the quotas of one CometBFT's pool.
#[derive(Debug)]
pub(super) struct Pool {
    domain: Domain,
    /// The members' vote keys, by replica id.
    keys: Vec<Option<SoundKey>>,
    height: u64,
    usage: BTreeMap<ReplicaId, Usage>,
    decided: BTreeSet<Digest>,
    decided_order: VecDeque<(u64, Digest)>,
}

impl Pool {
    pub(super) fn new(domain: Domain, keys: Vec<Option<SoundKey>>, height: u64) -> Self {
        let (usage, decided, decided_order) = Default::default();
        Self { domain, keys, height, usage, decided, decided_order }
    }

    /// Answers `CheckTx`.
    pub(super) fn check(&mut self, bytes: &Bytes, check: Check) -> Result<(), Refusal> {
        let envelope = Envelope::read(bytes).ok_or(Refusal::Unsigned)?;
        let Label { member, height, digest } = envelope.label;
        if self.decided.contains(&digest) {
            return Err(Refusal::Known);
        }
        if height.saturating_add(LIFETIME_BLOCKS) <= self.height {
            return Err(Refusal::Expired);
        }
        let is_full =
            |it: &Usage| it.txs.len() >= QUOTA_TXS || it.bytes + bytes.len() > QUOTA_BYTES;
        if self.usage.get(&member).is_some_and(is_full) {
            return Err(Refusal::Quota);
        }
        if check != Check::Recheck {
            self.verify(&envelope)?;
        }
        let usage = self.usage.entry(member).or_default();
        // A member can sign one label in many ways, and CometBFT would keep each envelope.
        if !usage.txs.insert((height, digest)) {
            return Err(Refusal::Known);
        }
        usage.bytes += bytes.len();
        usage.waiting.push(bytes.clone());
        Ok(())
    }

    fn verify(&self, envelope: &Envelope) -> Result<(), Refusal> {
        let key = self.keys.get(envelope.label.member.position()).and_then(Option::as_ref);
        if !key.is_some_and(|key| envelope.is_signed_by(key, &self.domain)) {
            return Err(Refusal::Unsigned);
        }
        match Transaction::read(&envelope.tx) {
            Some(Transaction::Batch(_) | Transaction::Offered(..)) => Ok(()),
            _ => Err(Refusal::Junk),
        }
    }

    /// Returns all waiting transactions. CometBFT shows a proposer only the oldest that fit into a
    /// block, which one member's quota can fill.
    pub(super) fn waiting(&self) -> impl Iterator<Item = Bytes> {
        self.usage.values().flat_map(|usage| usage.waiting.iter().cloned())
    }

    /// Removes envelopes and duplicates for a proposal. The members take turns, because a block may
    /// have room for only the first few transactions.
    pub(super) fn unseal(&self, waiting: Vec<Bytes>) -> Vec<Bytes> {
        let (mut taken, mut turns, mut txs) = (BTreeSet::new(), BTreeMap::new(), Vec::new());
        for Envelope { label, tx, .. } in waiting.iter().filter_map(Envelope::read) {
            if !self.decided.contains(&label.digest) && taken.insert(label.digest) {
                let turn = turns.entry(label.member).and_modify(|it| *it += 1).or_insert(0_usize);
                txs.push((*turn, tx));
            }
        }
        txs.sort_by_key(|(turn, _)| *turn);
        txs.into_iter().map(|(_, tx)| tx).collect()
    }

    /// Records the transactions of a decided block.
    pub(super) fn decide(&mut self, height: u64, txs: &[Bytes]) {
        self.height = self.height.max(height);
        for digest in txs.iter().take(DECIDED_MAX).map(|tx| sha256(tx)) {
            if self.decided.insert(digest) {
                self.decided_order.push_back((height, digest));
            }
        }
        while let Some(&(block, digest)) = self.decided_order.front()
            && (block.saturating_add(LIFETIME_BLOCKS) < height || self.decided.len() > DECIDED_MAX)
        {
            self.decided_order.pop_front();
            self.decided.remove(&digest);
        }
    }

    /// Starts the **Recount**. CometBFT locks its pool from `Commit` until all is rechecked.
    pub(super) fn commit(&mut self) {
        self.usage.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{envelope::Sealer, frames::tests::random_numbers},
        *,
    };
    use quorate_crypto::{Role, SecretKey, VoteSigner};
    use quorate_types::{Batch, UnixMillis};

    const NEW: Check = Check::New;

    fn key(member: u16) -> SecretKey {
        SecretKey::from_seed(Role::Vote, &[member as u8; 32])
    }

    fn pool() -> Pool {
        let keys = (0..4).map(|member| SoundKey::parse(&key(member).public())).collect();
        Pool::new(Domain::new("chain"), keys, 10)
    }

    fn batch(number: usize) -> Bytes {
        let batch = Batch { time: UnixMillis(number as u64), items: Vec::new() };
        Transaction::Batch(batch).to_bytes().into()
    }

    fn sealer(member: u16) -> Sealer {
        let signer = VoteSigner::Ed25519(Box::new(key(member)));
        Sealer { member: ReplicaId(member), signer, domain: Domain::new("chain") }
    }

    fn sealed(member: u16, number: usize) -> Bytes {
        sealer(member).seal(10, &batch(number)).into()
    }

    #[test]
    fn a_member_that_floods_fills_only_its_own_quota() {
        let mut pool = pool();
        let taken = (0..1_000).filter(|it| pool.check(&sealed(3, *it), NEW).is_ok()).count();
        assert_eq!((taken, pool.check(&sealed(3, 1_000), NEW)), (QUOTA_TXS, Err(Refusal::Quota)));
        assert_eq!(pool.check(&sealed(0, 2_000), NEW), Ok(()));

        pool.decide(11, &[batch(0)]);
        pool.commit();
        let left = (0..QUOTA_TXS).filter(|it| pool.check(&sealed(3, *it), Check::Recheck).is_ok());
        assert_eq!(left.count(), QUOTA_TXS - 1);
        let more = [1_000, 1_001].map(|it| pool.check(&sealed(3, it), NEW));
        assert_eq!(more, [Ok(()), Err(Refusal::Quota)]);
    }

    #[test]
    fn a_quota_counts_bytes_too() {
        let (mut pool, padding) = (pool(), vec![0; 12 << 20]);
        let long = |number| Bytes::from([&sealed(3, number)[..], &padding].concat());
        let answers = [0, 1, 2].map(|number| pool.check(&long(number), Check::Recheck));
        assert_eq!(answers, [Ok(()), Ok(()), Err(Refusal::Quota)]);
    }

    #[test]
    fn nobody_can_use_the_quota_of_another_member() {
        let mut pool = pool();
        let forgers = [
            Sealer { member: ReplicaId(0), ..sealer(3) },
            Sealer { domain: Domain::new("other chain"), ..sealer(0) },
            sealer(4),
        ];
        for forger in forgers {
            assert_eq!(pool.check(&forger.seal(10, &batch(1)).into(), NEW), Err(Refusal::Unsigned));
        }
        let replayed = sealed(0, 1);
        assert_eq!((0..2 * QUOTA_TXS).filter(|_| pool.check(&replayed, NEW).is_ok()).count(), 1);
        pool.decide(11, &[batch(1)]);
        for height in 12..12 + 2 * LIFETIME_BLOCKS {
            pool.decide(height, &[]);
            assert!(pool.check(&replayed, NEW).is_err(), "at {height}");
        }
        assert_eq!((pool.check(&replayed, NEW), pool.decided.len()), (Err(Refusal::Expired), 0));
    }

    #[test]
    fn no_changed_envelope_is_accepted() {
        for seed in 0..500 {
            let (mut next, mut bytes) = (random_numbers(seed), sealed(1, 1).to_vec());
            let position = next() as usize % bytes.len();
            match next() % 2 {
                0 => bytes[position] ^= 1 << (next() % 8),
                _ => bytes.truncate(position),
            }
            assert!(pool().check(&bytes.into(), NEW).is_err(), "seed {seed}");
        }
    }

    #[test]
    fn a_batch_without_an_envelope_is_refused() {
        assert_eq!(pool().check(&batch(0), NEW), Err(Refusal::Unsigned));
    }

    #[test]
    fn junk_and_times_are_refused_even_with_a_signature() {
        for tx in [b"x".to_vec(), Transaction::Time(UnixMillis(1)).to_bytes(), sealed(0, 1).into()]
        {
            assert_eq!(pool().check(&sealer(0).seal(10, &tx).into(), NEW), Err(Refusal::Junk));
        }
    }

    #[test]
    fn members_take_turns_in_a_proposal_even_with_transactions_that_cometbft_omits() {
        let (mut pool, waiting) =
            (pool(), [sealed(3, 1), sealed(3, 2), sealed(3, 3), sealed(0, 4)]);
        waiting.iter().for_each(|tx| pool.check(tx, NEW).unwrap());
        let shown = waiting[..2].iter().cloned();
        assert_eq!(pool.unseal(shown.chain(pool.waiting()).collect()), [1, 4, 2, 3].map(batch));
    }

    #[test]
    fn a_proposal_has_each_undecided_batch_once_and_no_envelope() {
        let mut pool = pool();
        pool.decide(11, &[batch(3)]);
        let waiting = vec![sealed(0, 1), sealed(2, 2), batch(4), sealed(1, 1), sealed(0, 3)];
        assert_eq!(pool.unseal(waiting), [batch(1), batch(2)]);
        assert_eq!(Transaction::read(&sealed(0, 1)), None, "in a block an envelope is junk");
    }
}
