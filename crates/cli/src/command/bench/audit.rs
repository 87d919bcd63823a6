//! Checks that each soft response of a run becomes final as promised.
//!
//! A promise is the hash of an outcome at a position. The quorum proves the Merkle root over the
//! outcomes of a batch, so one query confirms all promises in that batch. If the root differs, each
//! position is looked up alone. For a sample, the final receipt is verified too.

use quorate_client::{Client, Endpoint};
use quorate_proof::{
    Frontier, ReceivedResponse, SentRequest,
    receipt::{BatchAnswer, FinalReceipt, outcome_of, verify_final, verify_soft},
    root_from_path,
};
use quorate_rollup::{accusation::QuorumOutcome, signatures::SignatureCache};
use quorate_types::{Digest, Epoch, Wire as _};
use serde::Serialize;
use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
    time::{Duration, Instant},
};

/// The final receipt is fetched for one of this many positions.
const SAMPLE_DISTANCE: u64 = 1_000;

/// The age at which a promise is checked. By then its neighbours have arrived too.
const AGE_MIN: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(250);

/// How long the last promises may take to become final.
const FINAL_TIMEOUT: Duration = Duration::from_secs(30);

/// How many positions a pass skips after one that has no proof, so that it blocks no later one.
const SKIPPED_POSITIONS: u64 = 256;

/// What became of the soft responses, by who signed them.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
pub(super) struct Finality {
    paired: Verdicts,
    alone: Verdicts,
    /// The sampled final receipts that verified, and those that were missing or invalid.
    receipts: u64,
    receipts_lacking: u64,
}

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq, Serialize)]
struct Verdicts {
    #[serde(rename = "final")]
    settled: u64,
    /// The quorum has another outcome at that position.
    void: u64,
    /// No sequencer has shown the quorum's outcome.
    unchecked: u64,
}

impl Finality {
    /// The number of failed checks. A leader alone may lose a request without being at fault.
    pub(super) fn failures(&self) -> u64 {
        self.paired.void + self.paired.unchecked + self.alone.unchecked + self.receipts_lacking
    }

    fn of(&mut self, promise: &Promise) -> &mut Verdicts {
        if promise.is_paired { &mut self.paired } else { &mut self.alone }
    }

    /// Compares a promise with the quorum's outcome, and returns whether it was kept.
    fn judge(&mut self, promise: &Promise, leaf: Digest) -> bool {
        let (verdicts, is_kept) = (self.of(promise), promise.leaf == leaf);
        verdicts.unchecked -= 1;
        *if is_kept { &mut verdicts.settled } else { &mut verdicts.void } += 1;
        is_kept
    }
}

impl fmt::Display for Finality {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, verdicts) in [("paired", self.paired), ("alone", self.alone)] {
            let Verdicts { settled, void, unchecked } = verdicts;
            writeln!(f, "{name:<11}final {settled}, void {void}, unchecked {unchecked}")?;
        }
        write!(f, "receipts   verified {}, lacking {}", self.receipts, self.receipts_lacking)
    }
}

/// A soft response that is not checked yet.
struct Promise {
    leaf: Digest,
    is_paired: bool,
    received_at: Instant,
    /// The receipt's id and the exchange, if it is in the sample.
    sample: Option<Box<(String, SentRequest, ReceivedResponse)>>,
}

/// Collects promises, and checks them while the load runs, because sequencers forget old proofs.
pub(super) struct Audit {
    client: Client,
    pub(super) sequencers: Vec<Endpoint>,
    /// Many responses share a seal.
    signatures: SignatureCache,
    /// The promises by position. A position has several only if one of them is void.
    pending: RefCell<BTreeMap<u64, Vec<Promise>>>,
    finality: RefCell<Finality>,
    load_ended_at: Cell<Option<Instant>>,
}

impl Audit {
    pub(super) fn new(client: Client, sequencers: Vec<Endpoint>) -> Self {
        let (signatures, pending, finality, load_ended_at) = Default::default();
        Self { client, sequencers, signatures, pending, finality, load_ended_at }
    }

    /// Learns who the sequencers are now. Final receipts show later changes.
    pub(super) async fn update_policies(&self) {
        for sequencer in &self.sequencers {
            let _ = self.client.update_policies(sequencer, None, Duration::from_secs(1)).await;
        }
    }

    /// Verifies a soft response, and keeps its promise. The error is the failed check's code.
    pub(super) fn add(
        &self,
        sent: SentRequest,
        received: ReceivedResponse,
    ) -> Result<(), &'static str> {
        let policy = self.client.policy();
        let verdict = self
            .client
            .with_newest_policy(|it| verify_soft(it, &self.signatures, &sent, &received));
        let receipt = verdict.map_err(|error| error.code())?.receipt;
        let at = (receipt.place, receipt.time, receipt.salt);
        let (outcome, _) = outcome_of(policy, (&sent, &received), at).map_err(|it| it.code())?;
        let is_sampled = receipt.place.is_multiple_of(SAMPLE_DISTANCE);
        let promise = Promise {
            leaf: outcome.leaf(),
            is_paired: receipt.second.is_some(),
            received_at: Instant::now(),
            sample: is_sampled.then(|| Box::new((receipt.id, sent, received))),
        };
        self.finality.borrow_mut().of(&promise).unchecked += 1;
        self.pending.borrow_mut().entry(receipt.place).or_default().push(promise);
        Ok(())
    }

    /// Notes that no further promise will come.
    pub(super) fn end_load(&self) {
        self.load_ended_at.set(Some(Instant::now()));
    }

    /// Checks promises until the load has ended and none is left, or until they are overdue.
    pub(super) async fn run(&self) -> Finality {
        let is_over =
            |end: Instant| self.pending.borrow().is_empty() || end.elapsed() > FINAL_TIMEOUT;
        while !self.load_ended_at.get().is_some_and(is_over) {
            tokio::time::sleep(PAUSE).await;
            let mut from = 0;
            while let Some(position) = self.next_due(from) {
                let end = self.check_batch(position).await;
                from = end.unwrap_or(position.saturating_add(SKIPPED_POSITIONS));
            }
        }
        *self.finality.borrow()
    }

    fn next_due(&self, from: u64) -> Option<u64> {
        let pending = self.pending.borrow();
        let (position, promises) = pending.range(from..u64::MAX).next()?;
        (promises.first()?.received_at.elapsed() >= AGE_MIN).then_some(*position)
    }

    /// Checks the promises in the batch that holds a position, and returns the end of that batch.
    async fn check_batch(&self, position: u64) -> Option<u64> {
        let (_, batch) = self.outcome(position).await?;
        let range = batch.first..batch.first.checked_add(batch.count)?;
        let promised = |(position, promises): (&u64, &Vec<Promise>)| (*position, promises[0].leaf);
        let promised: BTreeMap<_, _> =
            self.pending.borrow().range(range.clone()).map(promised).collect();
        // A late promise is alone in its batch, and one query for it is enough.
        let is_dense = 2 * promised.len() as u64 > batch.count;
        let is_confirmed = is_dense && self.root(&batch, &promised).await? == batch.outcomes;
        for (position, leaf) in promised {
            let leaf = if is_confirmed { leaf } else { self.outcome(position).await?.0 };
            let promises = self.pending.borrow_mut().remove(&position);
            for promise in promises.into_iter().flatten() {
                let is_kept = self.finality.borrow_mut().judge(&promise, leaf);
                if let Some(sample) = promise.sample.filter(|_| is_kept) {
                    self.check_receipt(position, *sample).await;
                }
            }
        }
        Some(range.end)
    }

    /// Returns a batch's root if it has the promised outcomes, and the quorum's everywhere else.
    async fn root(&self, batch: &BatchAnswer, promised: &BTreeMap<u64, Digest>) -> Option<Digest> {
        let mut tree = Frontier::new();
        for position in batch.first..batch.first + batch.count {
            tree.push(match promised.get(&position) {
                Some(leaf) => *leaf,
                None => self.outcome(position).await?.0,
            });
        }
        Some(tree.root())
    }

    /// Returns the hash of the outcome that the quorum proves at a position, and its batch.
    async fn outcome(&self, position: u64) -> Option<(Digest, BatchAnswer)> {
        self.ask(&format!("outcome/{position}"), async |from, body| {
            let QuorumOutcome { leaf, path, batch } =
                QuorumOutcome::from_wire(body, body.len()).ok()?;
            let policy = self.client.policy_for_batch(from, &batch, Epoch(0)).await;
            let (batch, _) = batch.verify(&policy, &self.signatures).ok()?;
            let root =
                root_from_path(&leaf, position.checked_sub(batch.first)?, batch.count, &path);
            (root == Some(batch.outcomes)).then_some((leaf, batch))
        })
        .await
    }

    async fn check_receipt(&self, position: u64, sample: (String, SentRequest, ReceivedResponse)) {
        let (id, sent, received) = sample;
        let verify = async |from: &Endpoint, body: &[u8]| {
            let receipt = FinalReceipt::parse(std::str::from_utf8(body).ok()?).ok()?;
            let policy = self.client.policy_for_batch(from, &receipt.batch, Epoch(0)).await;
            let verdict = verify_final(&policy, &self.signatures, (&sent, &received), &receipt);
            (verdict.ok()?.place == position).then_some(())
        };
        let verified = self.ask(&format!("receipt/{id}"), verify).await;
        let mut finality = self.finality.borrow_mut();
        match verified {
            Some(()) => finality.receipts += 1,
            None => finality.receipts_lacking += 1,
        }
    }

    /// Asks the sequencers in turn, until `accept` takes the page of one.
    async fn ask<T>(
        &self,
        page: &str,
        accept: impl AsyncFn(&Endpoint, &[u8]) -> Option<T>,
    ) -> Option<T> {
        for sequencer in &self.sequencers {
            if let Ok(response) = self.client.fetch(sequencer, page).await
                && response.status == 200
                && let Some(accepted) = accept(sequencer, &response.body).await
            {
                return Some(accepted);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_promise_fails_the_run_if_it_is_unchecked_or_void_although_both_signed_it() {
        let (kept, other) = (Digest([1; 32]), Digest([2; 32]));
        for (is_paired, leaf, failures) in
            [(true, kept, 0), (true, other, 1), (false, kept, 0), (false, other, 0)]
        {
            let promise =
                Promise { leaf: kept, is_paired, received_at: Instant::now(), sample: None };
            let mut finality = Finality::default();
            finality.of(&promise).unchecked += 1;
            assert_eq!(finality.failures(), 1);
            assert_eq!(finality.judge(&promise, leaf), leaf == kept);
            assert_eq!(finality.failures(), failures);
            assert_eq!(finality.of(&promise).void, u64::from(leaf != kept));
        }
    }
}
