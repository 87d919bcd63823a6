//! The ABCI server for one CometBFT process.

use super::{
    NoticeSink,
    abci::{
        CheckTx, CommitResponse, Decision, FinalizeBlock, PrepareProposal, ProcessProposal,
        Request, RequestKind, Response, ResponseKind, ResultCode,
    },
    application::{self, Application},
    bodies::BlockBodies,
    capacity::Capacity,
    envelope::Envelope,
    exchange::ProgressExchange,
    frames::next_message,
    home::Home,
    last_vote::Prevote,
    pool::{Check, Pool},
    timeliness::Timeliness,
};
use crate::inbox::CometBftNotice;
use bytes::BytesMut;
use prost::Message as _;
use quorate_crypto::{Domain, Inbound, Verifier, verify_one};
use quorate_proof::SoundKey;
use quorate_protocol::orderer::Backlog;
use quorate_replica::outcome;
use quorate_sandbox::parent_of;
use quorate_system::{clock::wall_clock, locked};
use quorate_types::{Batch, Committee, Item, ReplicaId};
use std::{
    convert::Infallible,
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{UnixListener, UnixStream},
    sync::watch,
    task::{JoinSet, spawn_blocking},
    time::sleep,
};
use tracing::warn;

/// The minimum size of the read buffer.
const READ_BYTES: usize = 64 << 10;

/// The pause after a connection could not be accepted, such as for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The most blocks that CometBFT prunes at a time, because it does not vote meanwhile.
const PRUNE_BLOCKS_MAX: u64 = 1_000;

/// The state that outlives a CometBFT process.
pub(super) struct ServerParts {
    pub(super) application: Application,
    pub(super) committee: Committee,
    pub(super) domain: Domain,
    /// The members' vote keys, by replica id.
    pub(super) keys: Vec<Option<SoundKey>>,
    pub(super) keep_blocks: u64,
    pub(super) home: Arc<Home>,
    pub(super) bodies: Arc<BlockBodies>,
    pub(super) exchange: Arc<ProgressExchange>,
    pub(super) notices: NoticeSink,
    /// The last block that the replica has processed completely; `None` until the replica starts.
    pub(super) passed: watch::Receiver<Option<u64>>,
    /// The block of the last certificate in the log. `sync_log` makes the log durable.
    pub(super) certified: watch::Receiver<u64>,
    pub(super) sync_log: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
    /// `None` if no slot needs an outcome.
    pub(super) outcomes: Option<OutcomeLimits>,
}

/// The inputs that are needed to reserve capacity for outcomes.
pub(super) struct OutcomeLimits {
    pub(super) window: u64,
    pub(super) backlog: watch::Receiver<Backlog>,
    pub(super) verifier: Verifier,
    pub(super) calls_max: usize,
}

impl OutcomeLimits {
    fn capacity(&self) -> Capacity {
        Capacity { window: self.window, backlog: *self.backlog.borrow() }
    }

    /// Whether replicas accept this batch of one outcome.
    fn is_valid(&self, domain: &Domain, batch: &Batch) -> bool {
        let [Item::Outcome(outcome)] = &batch.items[..] else { return false };
        let inbound = Inbound { via: ReplicaId(0), message: batch.clone() };
        outcome::is_valid(outcome, self.verifier.committee(), self.calls_max)
            && verify_one(&self.verifier, domain, inbound).is_ok()
    }
}

/// The state that all connections of one CometBFT process share.
pub(super) struct Server {
    parts: Arc<ServerParts>,
    /// The block after which this process rejoins by state sync.
    anchor: Option<u64>,
    pool: Mutex<Pool>,
    timeliness: Mutex<Timeliness>,
    /// The prevote from before the start, until CometBFT has signed something else.
    last_prevote: Mutex<Option<Prevote>>,
    had_request: AtomicBool,
    pending_requests: AtomicU32,
}

impl Server {
    pub(super) fn new(parts: Arc<ServerParts>, anchor: Option<u64>) -> Self {
        let committed = parts.home.heights.get().committed;
        Self {
            anchor,
            pool: Mutex::new(Pool::new(parts.domain.clone(), parts.keys.clone(), committed)),
            timeliness: Mutex::new(Timeliness::new(parts.committee.f())),
            last_prevote: Mutex::new(parts.home.last_prevote()),
            had_request: AtomicBool::new(false),
            pending_requests: AtomicU32::new(0),
            parts,
        }
    }

    /// Accepts connections only from the child of the process `guard`. Otherwise a service's
    /// program, which runs as the same user, could send the same forged order to every replica.
    pub(super) async fn serve(
        self: &Arc<Self>,
        listener: &UnixListener,
        guard: u32,
        connections: &mut JoinSet<()>,
    ) -> Infallible {
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let peer = stream.peer_cred().ok().and_then(|it| it.pid());
            if peer.and_then(parent_of).map(i32::unsigned_abs) != Some(guard) {
                let code = "cometbft-stranger";
                warn!(peer, code, "refused a process that is not CometBFT");
                continue;
            }
            while connections.try_join_next().is_some() {}
            let server = Arc::clone(self);
            connections.spawn(async move {
                // A connection fails when CometBFT exits, and the supervisor then restarts it.
                if let Err(error) = server.serve_connection(stream).await {
                    warn!(%error, code = "cometbft-connection", "a connection of CometBFT failed");
                }
            });
        }
    }

    /// Returns whether CometBFT sent a request since the last call, and whether it is waiting now.
    pub(super) fn take_activity(&self) -> (bool, bool) {
        let waits = self.pending_requests.load(Relaxed) > 0;
        (self.had_request.swap(false, Relaxed) || waits, waits)
    }

    async fn serve_connection(&self, mut stream: UnixStream) -> io::Result<()> {
        let (mut buffer, mut responses) = (BytesMut::new(), Vec::new());
        // The last block that came over this connection.
        let mut last_block = 0;
        loop {
            while let Some(message) = next_message(&mut buffer).map_err(io::Error::other)? {
                let request = Request::decode(message).map_err(io::Error::other)?.kind;
                let may_wait =
                    matches!(request, Some(RequestKind::Info(_) | RequestKind::FinalizeBlock(_)));
                let is_commit = matches!(request, Some(RequestKind::Commit(_)));
                if is_commit {
                    // A commit may take a while, and CometBFT waits for the earlier responses.
                    stream.write_all(&responses).await?;
                    responses.clear();
                }
                let weight = u32::from(may_wait || is_commit);
                self.had_request.store(true, Relaxed);
                self.pending_requests.fetch_add(weight, Relaxed);
                let answer = self.answer(request, &mut last_block).await;
                self.pending_requests.fetch_sub(weight, Relaxed);
                let answer = Response { kind: Some(answer?) };
                answer.encode_length_delimited(&mut responses).map_err(io::Error::other)?;
            }
            stream.write_all(&responses).await?;
            responses.clear();
            buffer.reserve(READ_BYTES);
            if stream.read_buf(&mut buffer).await? == 0 {
                return Ok(());
            }
        }
    }

    async fn answer(
        &self,
        request: Option<RequestKind>,
        last_block: &mut u64,
    ) -> io::Result<ResponseKind> {
        let ServerParts { application, home, exchange, .. } = &*self.parts;
        Ok(match request {
            Some(RequestKind::Info(_)) => {
                let passed = self.wait_for_block(0).await?;
                application.info(home.heights.get().for_handshake(passed))
            }
            Some(RequestKind::CheckTx(check)) => ResponseKind::CheckTx(self.check(&check)),
            Some(RequestKind::PrepareProposal(prepare)) => self.propose(prepare),
            Some(RequestKind::ProcessProposal(proposal)) => {
                let accepts = self.accepts(&proposal).await;
                let decision = if accepts { Decision::ACCEPT } else { Decision::REJECT };
                ResponseKind::ProcessProposal(decision)
            }
            Some(RequestKind::FinalizeBlock(block)) => {
                *last_block = block.height.unsigned_abs();
                self.finalize(&block).await?
            }
            Some(RequestKind::Commit(_)) => self.commit(*last_block).await?,
            Some(RequestKind::ListSnapshots(_)) => {
                application.snapshots(exchange.peers(|peers, now| peers.rejoin_heights(now)))
            }
            Some(RequestKind::OfferSnapshot(offer)) => {
                application.judge_snapshot(&offer, self.anchor)
            }
            other => application.answer(other),
        })
    }

    fn check(&self, request: &CheckTx) -> ResultCode {
        let check = if request.kind == CheckTx::RECHECK { Check::Recheck } else { Check::New };
        match locked(&self.pool).check(&request.tx, check) {
            Ok(()) => ResultCode::default(),
            Err(refusal) => ResultCode { code: refusal as u32, log: refusal.to_string() },
        }
    }

    fn propose(&self, request: PrepareProposal) -> ResponseKind {
        let pool = locked(&self.pool);
        let txs = match &self.parts.outcomes {
            None => pool.unseal(request.txs),
            Some(outcomes) => {
                let waiting = pool.unseal(request.txs.into_iter().chain(pool.waiting()).collect());
                outcomes.capacity().select(waiting, |it| outcomes.is_valid(&self.parts.domain, it))
            }
        };
        drop(pool);
        let txs = self.parts.bodies.vouch(request.height.unsigned_abs(), txs);
        ResponseKind::PrepareProposal(application::propose(txs, request.max_tx_bytes, wall_clock()))
    }

    async fn accepts(&self, proposal: &ProcessProposal) -> bool {
        let height = proposal.height.unsigned_abs();
        let is_timely = application::proposed_time(proposal)
            .is_some_and(|time| locked(&self.timeliness).accepts(height, time, wall_clock()));
        let is_overdue = locked(&self.timeliness).is_overdue();
        let capacity = self.parts.outcomes.as_ref().map(OutcomeLimits::capacity);
        match self.earlier_verdict(height, &proposal.hash) {
            Some(verdict) => verdict,
            None if proposal.txs.iter().any(|tx| Envelope::read(tx).is_some()) => false,
            None if capacity.is_some_and(|it| !it.admits(&proposal.txs, is_overdue)) => false,
            None => is_timely && self.parts.bodies.store_for_vote(height, &proposal.txs).await,
        }
    }

    /// Returns the verdict that CometBFT signed before its last exit ([`super::last_vote`]).
    fn earlier_verdict(&self, height: u64, hash: &[u8]) -> Option<bool> {
        let mut prevote = locked(&self.last_prevote);
        prevote.take_if(|prevote| self.parts.home.last_prevote().as_ref() != Some(prevote));
        prevote.as_ref()?.verdict(height, hash)
    }

    async fn finalize(&self, request: &FinalizeBlock) -> io::Result<ResponseKind> {
        let ServerParts { application, bodies, exchange, notices, .. } = &*self.parts;
        let (mut block, outlines) = application::read_block(request);
        locked(&self.pool).decide(block.number, &request.txs);
        bodies.decided(block.number, &request.txs);
        for (position, outline) in outlines {
            tokio::select! {
                biased;
                // The log has passed this block, so its bodies may no longer exist anywhere.
                passed = self.wait_for_block(block.number) => {
                    passed?;
                    block.batches.retain(Option::is_some);
                    break;
                }
                batch = bodies.batch(block.number, outline) => block.batches[position] = batch?,
            }
        }
        // Old blocks may hold evidence.
        let ends_evidence =
            exchange.peers(|it, now| it.hears_quorum(now) && it.committed(now) <= block.number);
        notices(CometBftNotice::Decided(block));
        Ok(application.finalized(request, ends_evidence))
    }

    /// CometBFT has stored the block and its results by now, so `Info` may name the block.
    async fn commit(&self, block: u64) -> io::Result<ResponseKind> {
        let ServerParts { home, exchange, .. } = &*self.parts;
        home.heights.update(|heights| heights.committed = heights.committed.max(block))?;
        if home.is_rejoining() {
            home.finish_rejoin()?;
            exchange.set_rejoin(None);
        }
        locked(&self.pool).commit();
        self.wait_for_block(block).await?;
        let retain_height = self.prune(block).await.unwrap_or_else(|error| {
            warn!(%error, code = "cometbft-folder", "no block is pruned");
            0
        });
        let retain_height = retain_height.try_into().unwrap_or(0);
        Ok(ResponseKind::Commit(CommitResponse { retain_height }))
    }

    /// Returns the height below which CometBFT may prune now, or 0.
    async fn prune(&self, block: u64) -> io::Result<u64> {
        let ServerParts { home, exchange, keep_blocks, certified, .. } = &*self.parts;
        let (base, certified) = (home.heights.get().base, block.min(*certified.borrow()));
        let height = exchange.peers(|peers, now| peers.retain_height(now, certified, *keep_blocks));
        let height = height.min(base.saturating_add(PRUNE_BLOCKS_MAX));
        // Pruning costs four syncs, so it waits until enough blocks have accumulated.
        if height < base.saturating_add((keep_blocks / 8).clamp(1, PRUNE_BLOCKS_MAX / 2)) {
            return Ok(0);
        }
        // A restart replays the blocks from the last durable certificate on.
        let parts = Arc::clone(&self.parts);
        spawn_blocking(move || (parts.sync_log)()).await??;
        home.heights.update(|heights| heights.base = height)?;
        let home = Arc::clone(home);
        spawn_blocking(move || home.heights.sync()).await??;
        Ok(height)
    }

    /// Waits until the replica has processed all blocks through `block`. Returns its last block.
    async fn wait_for_block(&self, block: u64) -> io::Result<u64> {
        let mut passed = self.parts.passed.clone();
        let is_reached = |it: &Option<u64>| it.is_some_and(|passed| passed >= block);
        let passed = passed.wait_for(is_reached).await.map_err(io::Error::other)?;
        Ok(passed.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests;
