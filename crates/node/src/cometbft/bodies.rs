//! Large bodies beside CometBFT's blocks, which hold their names alone.
//!
//! Bodies travel as under every engine ([`quorate_replica::bodies`]). CometBFT stores what it votes
//! for, but not them, so the [`BodyStore`] does.
//!
//! # Rules
//!
//! 1. A batch with a large body waits in the pools as an outline, which executes as nothing. A
//!    proposer that has the bodies puts a *vouched* copy before it, and that one counts. So an
//!    outline of bodies that nobody has leaves the pools like any other junk.
//! 2. A validator votes for a block only when all vouched bodies are on its disk. So f + 1 correct
//!    replicas can give them to who missed the vote.
//! 3. After a proposal with bodies has failed, the next one for that block has none. So bodies that
//!    a Byzantine replica gives to few cost a round, and stop nothing.
//! 4. Bodies go when the log on this disk is certified past their block. Who needs them later takes
//!    the log by state transfer, and passes over the block.

use super::{
    body_store::BodyStore,
    transaction::{Transaction, weight},
};
use crate::{inbox::PeerMessage, peers::carrier::BodyCarrier, storage::log_writer::LogWriter};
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

/// How long a vote waits for a body. A Byzantine proposer can make each of its turns last so long.
const VOTE_TIMEOUT: Duration = Duration::from_secs(1);

/// With so much on the shelf, no further body is voted for. Junk fills no slot, and so would stay.
const STORE_BYTES_MAX: u64 = 1 << 30;

/// How often it is looked what may go.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// See the module.
pub(super) struct BlockBodies {
    carrier: Arc<BodyCarrier<PeerMessage>>,
    store: BodyStore,
    /// The last block that passed over an outline. CometBFT takes the same bytes once, so this
    /// number makes a second try differ.
    last_skipped: AtomicU64,
    /// The last block for which bodies were proposed.
    last_proposed: AtomicU64,
}

impl BlockBodies {
    /// Serves peers from the shelf, too.
    pub(super) fn new(carrier: Arc<BodyCarrier<PeerMessage>>, store: BodyStore) -> Arc<Self> {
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

    /// The transaction that has a batch ordered.
    pub(super) fn transaction(&self, batch: Batch) -> Transaction {
        match self.carrier.outline(&batch) {
            Encoded::Plain(_) => Transaction::Batch(batch),
            Encoded::Outline(it) => Transaction::Offered(self.last_skipped.load(Relaxed), it),
        }
    }

    /// Rules 1 and 3: what a proposer makes of its pool. What has no room waits for the next block.
    pub(super) fn vouch(&self, height: u64, pool: Vec<Bytes>) -> Vec<Bytes> {
        if self.last_proposed.load(Relaxed) == height {
            return pool;
        }
        let (mut txs, mut space) = (Vec::new(), MESSAGE_BYTES_MAX);
        let is_local = |name| self.carrier.find(&name).is_some_and(|body| can_be_fetched(&body));
        for tx in pool {
            if let Some(outline) = Transaction::offered(&tx).filter(|it| it.names().all(is_local)) {
                let Some(left) = space.checked_sub(weight(&outline)) else { continue };
                space = left;
                outline.names().for_each(|name| self.carrier.offer(name));
                txs.push(Transaction::Vouched(outline).to_bytes().into());
            }
            txs.push(tx);
        }
        txs
    }

    /// Rule 2: whether this replica may vote for a block.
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

    /// The batch of a decided block. Waits until somebody gives its bodies. `None` is junk, at
    /// every replica alike; a failure of this one alone is an error.
    pub(super) async fn batch(
        self: &Arc<Self>,
        height: u64,
        outline: Outline,
    ) -> io::Result<Option<Batch>> {
        let bodies = self.gather(outline.names().collect()).await;
        // Those who voted have them, so a full disk here need not hold up the block.
        let _ = self.persist(height, bodies.clone()).await;
        Ok(spawn_blocking(|| Whole::new(outline, bodies).decode().ok()).await?)
    }

    /// Notes what a decided block leaves unexecuted.
    pub(super) fn decided(&self, height: u64, txs: &[Bytes]) {
        let count =
            |read: fn(&[u8]) -> Option<Outline>| txs.iter().filter_map(|it| read(it)).count();
        if count(Transaction::offered) > count(Transaction::vouched) {
            self.last_skipped.store(height, Relaxed);
        }
    }

    /// Rule 4, for as long as the process lives. `certified` is the block of the newest certificate
    /// that was written to the log; a restart begins with that very block.
    pub(super) async fn sweep(
        self: Arc<Self>,
        certified: watch::Receiver<u64>,
        log: Arc<LogWriter>,
    ) {
        loop {
            sleep(SWEEP_INTERVAL).await;
            let (bodies, log, block) = (Arc::clone(&self), Arc::clone(&log), *certified.borrow());
            if bodies.store.has_before(block) {
                // Who writes the log next tells why it cannot be synced.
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

/// A longer one can come inside a message, and nobody could get it by its name.
fn can_be_fetched(body: &Body) -> bool {
    body.bytes().len() <= BODY_BYTES_MAX
}
