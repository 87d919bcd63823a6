//! Runs CometBFT beside this replica, if it is the ordering engine.
//!
//! ```text
//!  replica --batches--> rpc --> [ cometbft ] <--its own network--> [ cometbft ] of the others
//!     ^                              |
//!     +------- blocks -- server <----+ ABCI 2.0
//! ```
//!
//! The engine without I/O is [`quorate_protocol::cometbft`], which describes how the work is split.
//! This module stores only the large bodies of a block. CometBFT stores the rest before it delivers
//! the block, and replays all blocks that the certified log does not cover.
//!
//! | module | job |
//! |---|---|
//! | `program`, `build_info` | finds the program and checks its version |
//! | `home`, `heights` | writes its folder, and records which blocks it holds |
//! | `wal` | repairs its write-ahead log |
//! | `supervisor`, `watchdog`, `failure` | runs the process, and replaces it when it fails |
//! | `server`, `frames`, `abci` | receives and decodes its ABCI requests |
//! | `application`, `transaction` | builds the responses |
//! | `timeliness`, `capacity`, `last_vote` | decides which proposals get a vote |
//! | `pool`, `envelope` | decides which transactions may enter the pool |
//! | `bodies`, `body_store` | keeps large bodies outside the blocks |
//! | `peers`, `exchange`, `anchor` | prunes blocks, and lets a replica that missed blocks rejoin |
//! | `rpc` | calls its RPC interface |

mod abci;
mod anchor;
mod application;
mod bodies;
mod body_store;
mod build_info;
mod capacity;
mod envelope;
mod exchange;
mod failure;
mod frames;
mod heights;
mod home;
mod last_vote;
mod peers;
mod pool;
mod program;
mod rpc;
mod server;
mod supervisor;
mod timeliness;
mod transaction;
mod wal;
mod watchdog;

pub(crate) use home::folder;
pub use program::{MissingProgram, VARIABLE, find};

use crate::{
    error::RunError,
    inbox::CometBftNotice,
    peers::carrier::BodyCarrier,
    storage::{
        keys::{membership, verifier},
        log_writer::LogWriter,
    },
    tasks,
};
use application::Application;
use bodies::BlockBodies;
use body_store::BodyStore;
use bytes::Bytes;
use envelope::Sealer;
use exchange::ProgressExchange;
use home::{ABCI_SOCKET, Home, RPC_SOCKET};
use quorate_config::Config;
use quorate_crypto::{Domain, ReplicaKeys};
use quorate_gateway::Audience;
use quorate_proof::SoundKey;
use quorate_protocol::{
    cometbft::BlockPosition,
    orderer::{Backlog, ToOrderer},
};
use quorate_replica::bodies::LARGE_BYTES;
use quorate_system::locked;
use quorate_types::{Batch, StableCertificate};
use rpc::Rpc;
use server::{OutcomeLimits, ServerParts};
use std::{
    io,
    sync::{Arc, Mutex},
};
use supervisor::Supervisor;
use tokio::{
    sync::{mpsc, watch},
    task::block_in_place,
};
use tracing::warn;

/// How many batches may wait to be submitted. The engine resubmits a batch that is lost.
const PENDING_BATCHES_MAX: usize = 1_024;

/// Passes notices to the driver.
pub(super) type NoticeSink = Arc<dyn Fn(CometBftNotice) + Send + Sync>;

/// The replica's handle to its CometBFT.
pub(crate) struct CometBft {
    batches: mpsc::Sender<Batch>,
    passed: watch::Sender<Option<u64>>,
    certified: watch::Sender<u64>,
    backlog: watch::Sender<Backlog>,
}

/// The shared health of CometBFT, for `status` and metrics.
#[derive(Debug, Default)]
pub(crate) struct CometBftStatus(Mutex<Health>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Health {
    /// Whether CometBFT accepts batches now.
    pub(crate) works: bool,
    /// How often it exited or was replaced.
    pub(crate) exits: u64,
    /// Why it does not work. The text continues "its CometBFT".
    problem: Option<String>,
    /// The reason for its last exit, until it works again.
    last_exit: Option<String>,
}

impl CometBftStatus {
    pub(crate) fn get(&self) -> Health {
        locked(&self.0).clone()
    }

    /// Returns the reason why this replica's CometBFT cannot order anything now.
    pub(crate) fn problem(&self, audience: Audience) -> Option<String> {
        let Health { works, problem, last_exit, .. } = self.get();
        let problem = problem.as_deref().unwrap_or("is starting");
        match last_exit {
            _ if works => None,
            // The reason quotes CometBFT's output, which may hold requests.
            Some(reason) if audience != Audience::Public => {
                Some(format!("its CometBFT {problem}; its last exit: {reason}"))
            }
            _ => Some(format!("its CometBFT {problem}")),
        }
    }

    fn set_problem(&self, problem: Option<String>) {
        let mut status = locked(&self.0);
        status.works = problem.is_none();
        status.last_exit.take_if(|_| problem.is_none());
        status.problem = problem;
    }

    fn record_exit(&self, reason: String) {
        let mut status = locked(&self.0);
        (status.exits, status.last_exit) = (status.exits.saturating_add(1), Some(reason));
    }
}

impl CometBft {
    /// Starts the program and the ABCI server. `notices` must not block.
    pub(crate) fn start(
        config: &Config,
        keys: &ReplicaKeys,
        carrier: Arc<BodyCarrier>,
        log: Arc<LogWriter>,
        notices: impl Fn(CometBftNotice) + Send + Sync + 'static,
    ) -> Result<(Self, Arc<CometBftStatus>), RunError> {
        let program = find(None).map_err(|error| RunError::new(error.code(), error))?;
        let failed = |error: io::Error| RunError::new("cometbft-folder", error);
        let (passed, certified) = (watch::Sender::new(None), watch::Sender::new(0));
        let (backlog, synced) = (watch::Sender::default(), Arc::clone(&log));
        let replica = ReplicaHandles {
            carrier,
            notices: Arc::new(notices),
            passed: passed.subscribe(),
            certified: certified.subscribe(),
            backlog: backlog.subscribe(),
            sync_log: Box::new(move || synced.sync().map_err(io::Error::other)),
        };
        let parts = Arc::new(server_parts(config, keys, replica).map_err(failed)?);
        let listener = parts.home.listen(ABCI_SOCKET).map_err(failed)?;
        tasks::spawn(Arc::clone(&parts.bodies).sweep(certified.subscribe(), log));
        tasks::spawn(Arc::clone(&parts.exchange).announce(certified.subscribe()));
        tasks::spawn(Arc::clone(&parts.exchange).serve_anchors());
        let (batches, waiting) = mpsc::channel(PENDING_BATCHES_MAX);
        let (member, domain) = (config.me(), parts.domain.clone());
        let sealer = Sealer { member, signer: keys.vote_signer(), domain };
        tasks::spawn(submit_batches(Arc::clone(&parts), sealer, waiting));
        let status = Arc::<CometBftStatus>::default();
        let supervisor = Supervisor { program, parts, status: Arc::clone(&status), listener };
        tasks::spawn(supervisor.supervise());
        Ok((Self { batches, passed, certified, backlog }, status))
    }

    /// Records that a certificate was written to the log.
    pub(crate) fn certified(&self, certificate: &StableCertificate) {
        if let Ok(position) = certificate.entry_and_engine().1.parse::<BlockPosition>() {
            self.certified.send_replace(position.block);
        }
    }

    /// Carries out a command of the engine, without blocking.
    pub(crate) fn handle(&self, command: ToOrderer<Batch>) {
        match command {
            // The engine resubmits a batch that does not fit into the queue.
            ToOrderer::Order(batch) => _ = self.batches.try_send(batch),
            ToOrderer::Ring(_) => {}
            ToOrderer::Backlog(backlog) => _ = self.backlog.send_replace(backlog),
            ToOrderer::Processed { block } => {
                if self.passed.send_replace(Some(block)).is_none() {
                    // The engine starts in the block of the log's last certificate.
                    self.certified.send_modify(|it| *it = block.saturating_add(1).max(*it));
                }
            }
        }
    }
}

/// The handles that the rest of the replica provides. [`ServerParts`] explains each.
struct ReplicaHandles {
    carrier: Arc<BodyCarrier>,
    notices: NoticeSink,
    passed: watch::Receiver<Option<u64>>,
    certified: watch::Receiver<u64>,
    backlog: watch::Receiver<Backlog>,
    sync_log: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
}

fn server_parts(
    config: &Config,
    keys: &ReplicaKeys,
    replica: ReplicaHandles,
) -> io::Result<ServerParts> {
    let ReplicaHandles { carrier, notices, passed, certified, backlog, sync_log } = replica;
    let home = Arc::new(Home::create(config, keys)?);
    let app_hash = Bytes::copy_from_slice(&config.policy().digest().0);
    let ordering = &config.file().ordering;
    let verifier = verifier(&membership(config)).map_err(io::Error::other)?;
    let (window, calls_max) = (ordering.window, ordering.batch_requests_max);
    let outcomes = OutcomeLimits { window, backlog, verifier, calls_max };
    Ok(ServerParts {
        application: Application { app_hash, nodes: home::node_ids(config) },
        committee: config.committee(),
        domain: Domain::of(config.policy()),
        keys: config.members().iter().map(|member| SoundKey::parse(&member.keys.vote)).collect(),
        keep_blocks: config.file().log.blocks_kept(),
        bodies: BlockBodies::new(Arc::clone(&carrier), BodyStore::open(home.path.join("bodies"))?),
        exchange: ProgressExchange::new(config, carrier, Arc::clone(&home)),
        home,
        notices,
        passed,
        certified,
        outcomes: config.instance().map(|_| outcomes),
        sync_log,
    })
}

async fn submit_batches(
    parts: Arc<ServerParts>,
    sealer: Sealer,
    mut waiting: mpsc::Receiver<Batch>,
) {
    let (mut rpc, mut failed) = (Rpc::new(parts.home.socket(RPC_SOCKET)), false);
    while let Some(batch) = waiting.recv().await {
        let is_large = batch.bytes() > LARGE_BYTES;
        let write = || {
            let tx = parts.bodies.transaction(batch).to_bytes();
            sealer.seal(parts.home.heights.get().committed, &tx)
        };
        // Outlining a large body compares or hashes it, which would block the runtime.
        let tx = if is_large { block_in_place(write) } else { write() };
        let submitted = rpc.broadcast(&tx).await;
        if let (Err(reason), false) = (&submitted, failed) {
            let code = "cometbft-refuses";
            warn!(reason, code, "CometBFT refused a batch; it will be resubmitted");
        }
        failed = submitted.is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_public_does_not_read_why_cometbft_exited() {
        let status = CometBftStatus::default();
        status.record_exit("SECRET".to_owned());
        let shows = |audience| status.problem(audience).unwrap().contains("SECRET");
        assert_eq!([Audience::Public, Audience::Operators].map(shows), [false, true]);
    }
}
