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
//! | `program` | which program it is |
//! | `home` | its folder: configuration, keys, genesis |
//! | `keeper` | its process |
//! | `server`, `frames`, `abci` | what it asks, and how that is written |
//! | `application`, `transaction` | what it is answered |
//! | `bodies`, `shelf` | large bodies, of which blocks hold the names |
//! | `rpc` | what it is asked |

mod abci;
mod application;
mod bodies;
mod frames;
mod home;
mod keeper;
mod program;
mod rpc;
mod server;
mod shelf;
mod transaction;

pub use program::{INSTALL, MissingProgram, VARIABLE, find};

pub(crate) use application::Decided;

use crate::{
    carrier::Carrier,
    config::Config,
    outlet::LogWriter,
    run::{Exchanged, RunError},
};
use application::Application;
use bodies::BlockBodies;
use bytes::Bytes;
use home::{ABCI_SOCKET, Home, RPC_SOCKET};
use keeper::Keeper;
use quorate_crypto::ReplicaKeys;
use quorate_protocol::{cometbft::Place, orderer::ToOrderer};
use quorate_replica::bodies::LARGE_BYTES;
use quorate_types::{Batch, StableCertificate};
use rpc::Rpc;
use server::Server;
use shelf::Shelf;
use std::{
    io,
    sync::{Arc, Mutex, PoisonError, atomic::AtomicU32},
};
use tokio::{
    net::UnixListener,
    sync::{mpsc, watch},
    task::block_in_place,
};
use tracing::warn;

/// How many batches may wait to be handed over. The engine hands over again what was lost.
const ORDERS_MAX: usize = 1_024;

/// What it says.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Notice {
    /// Whether it takes batches now.
    Works(bool),
    /// It decided on a block.
    Decided(Decided),
}

/// Who is told.
pub(super) type Notices = Arc<dyn Fn(Notice) + Send + Sync>;

/// The replica's handle.
pub(crate) struct CometBft {
    orders: mpsc::Sender<Batch>,
    passed: watch::Sender<Option<u64>>,
    certified: watch::Sender<u64>,
}

/// How it stands.
#[derive(Debug, Default)]
pub(crate) struct Figures(Mutex<Standing>);

#[derive(Clone, Debug, Default)]
pub(crate) struct Standing {
    /// Whether it takes batches now.
    pub(crate) works: bool,
    /// How often it ended.
    pub(crate) ends: u64,
    /// What it said last when it ended last; empty while it works.
    pub(crate) reason: String,
}

impl Figures {
    pub(crate) fn now(&self) -> Standing {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Why the replica cannot have anything ordered by its own CometBFT, if it cannot.
    pub(crate) fn trouble(&self) -> Option<String> {
        let Standing { works, ends, reason } = self.now();
        let last = reason.lines().last().unwrap_or_default();
        match ends {
            _ if works => None,
            0 => Some("its CometBFT starts".to_owned()),
            _ => Some(format!("its CometBFT ended, and is started again: {last}")),
        }
    }

    fn works(&self) {
        let mut standing = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        (standing.works, standing.reason) = (true, String::new());
    }

    fn ended(&self, reason: String) {
        let mut standing = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let ends = standing.ends.saturating_add(1);
        *standing = Standing { works: false, ends, reason };
    }
}

impl CometBft {
    /// Starts the program, and takes its questions. `notices` must not wait.
    pub(crate) fn start(
        config: &Config,
        keys: &ReplicaKeys,
        (carrier, log): (Arc<Carrier<Exchanged>>, Arc<LogWriter>),
        notices: impl Fn(Notice) + Send + Sync + 'static,
    ) -> Result<(Self, Arc<Figures>), RunError> {
        let program = find(None).map_err(|error| RunError::new(error.code(), error))?;
        let failed = |error: io::Error| RunError::new("cometbft-folder", error);
        let home = Arc::new(Home::make(config, keys).map_err(failed)?);
        let notices: Notices = Arc::new(notices);
        let (figures, (passed, told)) = (Arc::<Figures>::default(), watch::channel(None));
        let socket = home.path.join(ABCI_SOCKET);
        match std::fs::remove_file(socket) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
            _ => {}
        }
        let listener = UnixListener::bind(home.socket(ABCI_SOCKET)).map_err(failed)?;
        let guard = Arc::<AtomicU32>::default();
        let app_hash = Bytes::copy_from_slice(&config.policy().digest().0);
        let shelf = Shelf::open(home.path.join("bodies")).map_err(failed)?;
        let (bodies, certified) = (BlockBodies::new(carrier, shelf), watch::Sender::new(0));
        tokio::spawn(Arc::clone(&bodies).sweep(certified.subscribe(), log));
        let server = Server {
            bodies: Arc::clone(&bodies),
            application: Application { app_hash, nodes: home::nodes(config) },
            home: Arc::clone(&home),
            notices: Arc::clone(&notices),
            passed: told,
            guard: Arc::clone(&guard),
        };
        tokio::spawn(Arc::new(server).serve(listener));
        let (orders, waiting) = mpsc::channel(ORDERS_MAX);
        tokio::spawn(hand_over(Rpc::new(home.socket(RPC_SOCKET)), bodies, waiting));
        let peers_min = config.committee().quorum().saturating_sub(1);
        let figures_of = Arc::clone(&figures);
        let keeper = Keeper { program, home, notices, figures: figures_of, guard, peers_min };
        tokio::spawn(keeper.keep());
        Ok((Self { orders, passed, certified }, figures))
    }

    /// A certificate was written to the log.
    pub(crate) fn certified(&self, certificate: &StableCertificate) {
        if let Ok(place) = certificate.entry_and_engine().1.parse::<Place>() {
            self.certified.send_replace(place.block);
        }
    }

    /// Does what the engine asks. Does not wait.
    pub(crate) fn tell(&self, asked: ToOrderer<Batch>) {
        match asked {
            // One that finds no room comes again.
            ToOrderer::Order(batch) => _ = self.orders.try_send(batch),
            ToOrderer::Passed { block } => _ = self.passed.send_replace(Some(block)),
        }
    }
}

async fn hand_over(mut rpc: Rpc, bodies: Arc<BlockBodies>, mut waiting: mpsc::Receiver<Batch>) {
    let mut failed = false;
    while let Some(batch) = waiting.recv().await {
        let written = match batch.bytes() > LARGE_BYTES {
            // A large body is compared, or even hashed.
            true => block_in_place(|| bodies.transaction(batch)),
            false => bodies.transaction(batch),
        };
        let handed_over = rpc.order(&written.to_bytes()).await;
        if let (Err(reason), false) = (&handed_over, failed) {
            let code = "cometbft-refuses";
            warn!(reason, code, "CometBFT did not take a batch; it is handed over again");
        }
        failed = handed_over.is_err();
    }
}
