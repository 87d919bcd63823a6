//! CometBFT beside this replica, where it is the ordering engine.
//!
//! ```text
//!  replica --batches--> rpc --> [ cometbft ] <--its own network--> [ cometbft ] of the others
//!     ^                              |
//!     +------- blocks -- server <----+ ABCI 2.0
//! ```
//!
//! The engine's own part is [`quorate_protocol::cometbft`], which says what comes from CometBFT and
//! what is ours. Of a block only large bodies are written to the disk here. CometBFT has stored the
//! rest before it tells of it, and gives all blocks again that the certified log does not reach.
//!
//! | file | holds |
//! |---|---|
//! | `program`, `build_info` | which program it is |
//! | `home`, `heights` | its folder: configuration, keys, genesis, the blocks that it holds |
//! | `wal` | a repair of its write-ahead log |
//! | `supervisor`, `watchdog`, `failure` | its process, and when that is replaced |
//! | `server`, `frames`, `abci` | what it asks, and how that is written |
//! | `application`, `transaction` | what it is answered |
//! | `timeliness`, `room`, `last_vote` | which proposals it votes for |
//! | `pool`, `envelope` | which transactions may wait |
//! | `bodies`, `shelf` | large bodies, of which blocks hold the names |
//! | `peers`, `exchange`, `anchor` | pruning, and the way back for a replica that missed blocks |
//! | `rpc` | what it is asked |

mod abci;
mod anchor;
mod application;
mod bodies;
mod build_info;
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
mod room;
mod rpc;
mod server;
mod shelf;
mod supervisor;
mod timeliness;
mod transaction;
mod wal;
mod watchdog;

pub use program::{INSTALL, MissingProgram, VARIABLE, find};

use crate::{
    error::RunError,
    inbox::{CometBftNotice, Exchanged},
    peers::carrier::{Carrier, locked},
    storage::{keys::verifier, log_writer::LogWriter},
};
use application::Application;
use bodies::BlockBodies;
use bytes::Bytes;
use envelope::Sealer;
use exchange::Exchange;
use home::{ABCI_SOCKET, Home, RPC_SOCKET};
use quorate_config::Config;
use quorate_crypto::{Domain, ReplicaKeys};
use quorate_proof::SoundKey;
use quorate_protocol::{
    cometbft::BlockPosition,
    orderer::{Backlog, ToOrderer},
};
use quorate_replica::bodies::LARGE_BYTES;
use quorate_types::{Batch, StableCertificate};
use rpc::Rpc;
use server::{Outcomes, Parts};
use shelf::Shelf;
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

/// How many batches may wait to be handed over. The engine hands over again what was lost.
const ORDERS_MAX: usize = 1_024;

/// Who is told.
pub(super) type Notices = Arc<dyn Fn(CometBftNotice) + Send + Sync>;

/// The replica's handle.
pub(crate) struct CometBft {
    orders: mpsc::Sender<Batch>,
    passed: watch::Sender<Option<u64>>,
    certified: watch::Sender<u64>,
    backlog: watch::Sender<Backlog>,
}

/// How it is, for `status` and metrics.
#[derive(Debug, Default)]
pub(crate) struct Figures(Mutex<Status>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Status {
    /// Whether it takes batches now.
    pub(crate) works: bool,
    /// How often it ended or was replaced.
    pub(crate) ends: u64,
    /// What it does in place of working; the text continues "its CometBFT".
    trouble: Option<String>,
    /// Why it ended last, until it works again.
    last_end: Option<String>,
}

impl Figures {
    pub(crate) fn now(&self) -> Status {
        locked(&self.0).clone()
    }

    /// Why the replica cannot have anything ordered by its own CometBFT, if it cannot.
    pub(crate) fn trouble(&self) -> Option<String> {
        let Status { works, trouble, last_end, .. } = self.now();
        let trouble = trouble.as_deref().unwrap_or("starts");
        match last_end {
            _ if works => None,
            None => Some(format!("its CometBFT {trouble}")),
            Some(reason) => Some(format!("its CometBFT {trouble}; it had ended: {reason}")),
        }
    }

    fn set_trouble(&self, trouble: Option<String>) {
        let mut status = locked(&self.0);
        status.works = trouble.is_none();
        status.last_end.take_if(|_| trouble.is_none());
        status.trouble = trouble;
    }

    fn ended(&self, reason: String) {
        let mut status = locked(&self.0);
        (status.ends, status.last_end) = (status.ends.saturating_add(1), Some(reason));
    }
}

impl CometBft {
    /// Starts the program, and takes its questions. `notices` must not wait.
    pub(crate) fn start(
        config: &Config,
        keys: &ReplicaKeys,
        (carrier, log): (Arc<Carrier<Exchanged>>, Arc<LogWriter>),
        notices: impl Fn(CometBftNotice) + Send + Sync + 'static,
    ) -> Result<(Self, Arc<Figures>), RunError> {
        let program = find(None).map_err(|error| RunError::new(error.code(), error))?;
        let failed = |error: io::Error| RunError::new("cometbft-folder", error);
        let (passed, certified) = (watch::Sender::new(None), watch::Sender::new(0));
        let (backlog, synced) = (watch::Sender::default(), Arc::clone(&log));
        let replica = Replica {
            carrier,
            notices: Arc::new(notices),
            passed: passed.subscribe(),
            certified: certified.subscribe(),
            backlog: backlog.subscribe(),
            sync_log: Box::new(move || synced.sync().map_err(io::Error::other)),
        };
        let parts = Arc::new(parts(config, keys, replica).map_err(failed)?);
        let listener = parts.home.listen(ABCI_SOCKET).map_err(failed)?;
        tokio::spawn(Arc::clone(&parts.bodies).sweep(certified.subscribe(), log));
        tokio::spawn(Arc::clone(&parts.exchange).announce(certified.subscribe()));
        tokio::spawn(Arc::clone(&parts.exchange).serve_anchors());
        let (orders, waiting) = mpsc::channel(ORDERS_MAX);
        let (member, domain) = (config.me(), parts.domain.clone());
        let sealer = Sealer { member, signer: keys.vote_signer(), domain };
        tokio::spawn(hand_over(Arc::clone(&parts), sealer, waiting));
        let figures = Arc::<Figures>::default();
        let supervisor = Supervisor { program, parts, figures: Arc::clone(&figures), listener };
        tokio::spawn(supervisor.supervise());
        Ok((Self { orders, passed, certified, backlog }, figures))
    }

    /// A certificate was written to the log.
    pub(crate) fn certified(&self, certificate: &StableCertificate) {
        if let Ok(place) = certificate.entry_and_engine().1.parse::<BlockPosition>() {
            self.certified.send_replace(place.block);
        }
    }

    /// Does what the engine asks. Does not wait.
    pub(crate) fn tell(&self, asked: ToOrderer<Batch>) {
        match asked {
            // One that finds no room comes again.
            ToOrderer::Order(batch) => _ = self.orders.try_send(batch),
            ToOrderer::Backlog(backlog) => _ = self.backlog.send_replace(backlog),
            ToOrderer::Passed { block } => {
                if self.passed.send_replace(Some(block)).is_none() {
                    // The engine starts in the block of the log's last certificate.
                    self.certified.send_modify(|it| *it = block.saturating_add(1).max(*it));
                }
            }
        }
    }
}

/// What the rest of the replica provides; [`Parts`] explains each.
struct Replica {
    carrier: Arc<Carrier<Exchanged>>,
    notices: Notices,
    passed: watch::Receiver<Option<u64>>,
    certified: watch::Receiver<u64>,
    backlog: watch::Receiver<Backlog>,
    sync_log: Box<dyn Fn() -> io::Result<()> + Send + Sync>,
}

fn parts(config: &Config, keys: &ReplicaKeys, replica: Replica) -> io::Result<Parts> {
    let Replica { carrier, notices, passed, certified, backlog, sync_log } = replica;
    let home = Arc::new(Home::make(config, keys)?);
    let app_hash = Bytes::copy_from_slice(&config.policy().digest().0);
    let ordering = &config.file().ordering;
    let verifier = verifier(config).map_err(io::Error::other)?;
    let (window, calls_max) = (ordering.window, ordering.batch_requests_max);
    let outcomes = Outcomes { window, backlog, verifier, calls_max };
    Ok(Parts {
        application: Application { app_hash, nodes: home::nodes(config) },
        committee: config.committee(),
        domain: Domain::new(config.policy().origin_text()),
        keys: config.members().iter().map(|member| SoundKey::parse(&member.keys.vote)).collect(),
        keep_blocks: config.file().log.blocks_kept(),
        bodies: BlockBodies::new(Arc::clone(&carrier), Shelf::open(home.path.join("bodies"))?),
        exchange: Exchange::new(config, carrier, Arc::clone(&home)),
        home,
        notices,
        passed,
        certified,
        outcomes: config.instance().map(|_| outcomes),
        sync_log,
    })
}

async fn hand_over(parts: Arc<Parts>, sealer: Sealer, mut waiting: mpsc::Receiver<Batch>) {
    let (mut rpc, mut failed) = (Rpc::new(parts.home.socket(RPC_SOCKET)), false);
    while let Some(batch) = waiting.recv().await {
        let is_large = batch.bytes() > LARGE_BYTES;
        let write = || {
            let tx = parts.bodies.transaction(batch).to_bytes();
            // The pools of earlier releases refuse envelopes, and a round needs a quorum of pools.
            match parts.exchange.peers(|peers, now| peers.is_quorum_upgraded(now)) {
                true => sealer.seal(parts.home.heights.get().committed, &tx),
                false => tx,
            }
        };
        // A large body is compared, or even hashed.
        let tx = if is_large { block_in_place(write) } else { write() };
        let handed_over = rpc.order(&tx).await;
        if let (Err(reason), false) = (&handed_over, failed) {
            let code = "cometbft-refuses";
            warn!(reason, code, "CometBFT did not take a batch; it is handed over again");
        }
        failed = handed_over.is_err();
    }
}
