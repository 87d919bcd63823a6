//! Keeps large bodies outside CometBFT's blocks, which hold only their names.
//!
//! Bodies travel as with every engine ([`quorate_replica::bodies`]). CometBFT stores the blocks
//! that it votes for, and the [`BodyStore`] stores their bodies.
//!
//! # Rules
//!
//! - **Vouching.** A batch with a large body waits in the pools as an outline, which is never
//!   executed. A proposer that has the bodies puts a *vouched* copy before it, and that copy is
//!   executed. So an outline whose bodies nobody has leaves the pools like any other junk.
//! - **Store before voting.** A validator votes for a block only when all vouched bodies are on its
//!   disk. So f + 1 correct replicas can send them to a replica that missed the vote.
//! - **Retry without bodies.** After a proposal with bodies has failed, the next one for that block
//!   has none. So bodies that a Byzantine replica sends to only a few peers cost one round, and
//!   cannot stop the chain.
//! - **Late deletion.** A replica deletes bodies when its durable log is certified past their
//!   block. A peer that needs them later gets the log by state transfer, and skips the block.

use super::{
    body_store::BodyStore,
    transaction::{Transaction, weight},
};
use crate::{peers::carrier::BodyCarrier, storage::log_writer::LogWriter};
use bytes::Bytes;
use quorate_replica::bodies::{
    BODY_BYTES_MAX, Body, Encoded, MESSAGE_BYTES_MAX, Name, Outline, Whole,
};
use quorate_types::Batch;
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    sync::{Semaphore, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tracing::warn;

/// How long a vote waits for a body. A Byzantine proposer can delay each of its turns this long.
const VOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// A store of this size gets no more votes for bodies. Junk fills no slot, so it is never swept.
const STORE_BYTES_MAX: u64 = 1 << 30;

/// How often unneeded bodies are deleted.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// Proposes, fetches and stores the large bodies of blocks.
pub(super) struct BlockBodies {
    carrier: Arc<BodyCarrier>,
    store: BodyStore,
    /// The last block that skipped an outline. CometBFT accepts the same bytes only once, so this
    /// number makes the second attempt differ.
    last_skipped: AtomicU64,
    /// The last block for which bodies were proposed.
    last_proposed: AtomicU64,
}

impl BlockBodies {
    /// Starts to serve stored bodies to peers that request them.
    pub(super) fn new(carrier: Arc<BodyCarrier>, store: BodyStore) -> Arc<Self> {
        let (last_skipped, last_proposed) = Default::default();
        let bodies = Arc::new(Self { carrier, store, last_skipped, last_proposed });
        let (weak, reading) = (Arc::downgrade(&bodies), Arc::new(Semaphore::new(1)));
        bodies.carrier.on_missing(Box::new(move |name| {
            let bodies = weak.upgrade().filter(|bodies| bodies.store.has(&name));
            if let (Some(bodies), Ok(permit)) = (bodies, Arc::clone(&reading).try_acquire_owned()) {
                spawn_blocking(move || {
                    bodies.store.read(&name).into_iter().for_each(|it| bodies.carrier.keep(it));
                    drop(permit);
                });
            }
        }));
        bodies
    }

    /// Builds the transaction that orders a batch.
    pub(super) fn transaction(&self, batch: Batch) -> Transaction {
        match self.carrier.outline(&batch) {
            Encoded::Plain(_) => Transaction::Batch(batch),
            Encoded::Outline(it) => Transaction::Offered(self.last_skipped.load(Relaxed), it),
        }
    }

    /// Adds vouched copies to a proposal (**Vouching**, **Retry without bodies**). Outlines that do
    /// not fit keep waiting.
    pub(super) fn vouch(&self, height: u64, pool: Vec<Bytes>) -> Vec<Bytes> {
        if self.last_proposed.load(Relaxed) == height {
            return pool;
        }
        let (mut txs, mut space) = (Vec::new(), MESSAGE_BYTES_MAX);
        let local = |name| self.carrier.find(&name).filter(can_be_fetched);
        for tx in pool {
            if let Some(outline) = Transaction::offered(&tx)
                && let Some(bodies) = outline.names().map(local).collect()
            {
                let Some(left) = space.checked_sub(weight(&outline)) else { continue };
                space = left;
                // A vouched outline that is not a batch would make replicas skip the next batch.
                if Whole::new(outline.clone(), bodies).decode::<Batch>().is_ok() {
                    outline.names().for_each(|name| self.carrier.offer(name));
                    txs.push(Transaction::Vouched(outline).to_bytes().into());
                }
            }
            txs.push(tx);
        }
        txs
    }

    /// Fetches and stores a proposal's bodies (**Store before voting**). Returns whether this
    /// replica may vote.
    pub(super) async fn store_for_vote(self: &Arc<Self>, height: u64, txs: &[Bytes]) -> bool {
        let vouched: Vec<Outline> = txs.iter().filter_map(|it| Transaction::vouched(it)).collect();
        if vouched.is_empty() {
            return true;
        }
        self.last_proposed.store(height, Relaxed);
        let is_full = self.store.bytes() >= STORE_BYTES_MAX;
        if is_full || vouched.iter().map(weight).sum::<usize>() > MESSAGE_BYTES_MAX {
            return false;
        }
        let names = vouched.iter().flat_map(Outline::names).collect();
        let Ok(all) = timeout(VOTE_TIMEOUT, self.gather(names)).await else { return false };
        all.iter().all(can_be_fetched) && self.persist(height, all).await.is_ok()
    }

    /// Decodes a batch of a decided block, waiting until a peer sends its bodies. `None` means
    /// junk, on which all replicas agree. A local failure is an error.
    pub(super) async fn batch(
        self: &Arc<Self>,
        height: u64,
        outline: Outline,
    ) -> io::Result<Option<Batch>> {
        let bodies = self.gather(outline.names().collect()).await;
        // The voters have stored the bodies, so a full disk here need not delay the block.
        let _ = self.persist(height, bodies.clone()).await;
        Ok(spawn_blocking(|| Whole::new(outline, bodies).decode().ok()).await?)
    }

    /// Records whether a decided block skipped an outline.
    pub(super) fn decided(&self, height: u64, txs: &[Bytes]) {
        let count =
            |read: fn(&[u8]) -> Option<Outline>| txs.iter().filter_map(|it| read(it)).count();
        if count(Transaction::offered) > count(Transaction::vouched) {
            self.last_skipped.store(height, Relaxed);
        }
    }

    /// Applies **Late deletion** until the process ends. `certified` is the block of the newest
    /// certificate in the log. A restart replays that block, so its bodies stay.
    pub(super) async fn sweep(
        self: Arc<Self>,
        certified: watch::Receiver<u64>,
        log: Arc<LogWriter>,
    ) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            let (bodies, log, block) = (Arc::clone(&self), Arc::clone(&log), *certified.borrow());
            if bodies.store.has_before(block) {
                // The next write to the log reports a failed sync.
                let sweep = move || log.sync().map(|()| bodies.store.drop_before(block));
                let _ = spawn_blocking(sweep).await;
            }
        }
    }

    async fn gather(self: &Arc<Self>, names: Vec<Name>) -> Vec<Body> {
        let mut all = Vec::new();
        for name in names {
            let bodies = Arc::clone(self);
            let local = move || bodies.carrier.find(&name).or_else(|| bodies.store.read(&name));
            all.push(match spawn_blocking(local).await {
                Ok(Some(body)) => body,
                _ => self.carrier.obtain(name).await,
            });
        }
        all
    }

    async fn persist(self: &Arc<Self>, height: u64, all: Vec<Body>) -> io::Result<()> {
        let bodies = Arc::clone(self);
        let put = move || all.iter().try_for_each(|body| bodies.store.put(height, body));
        spawn_blocking(put).await?.inspect_err(|error| {
            warn!(%error, code = "cometbft-folder", "a large body was not written");
        })
    }
}

/// A longer body can arrive inside a message, but no peer could fetch it by its name.
fn can_be_fetched(body: &Body) -> bool {
    body.bytes().len() <= BODY_BYTES_MAX
}
