//! Exchanges the versions of a service's program with the peers
//! ([`quorate_replica::checkpoints::versions`]).
//!
//! | module | job |
//! |---|---|
//! | `fetching` | fetches what this replica's instance lacks |
//! | `supplier` | answers the peers |
//! | `in_use` | says which versions the log and the kept states need |

mod fetching;
pub(crate) mod in_use;
mod supplier;

use crate::{link::Links, status::NodeStatus, tasks};
use fetching::FetchDriver;
use in_use::VersionsInUse;
use quorate_config::{Config, ShareVersions};
use quorate_ledger::{FileDisk, LogReader};
use quorate_replica::checkpoints::{
    PART_BYTES,
    versions::{VersionInput, VersionMessage},
};
use quorate_system::locked;
use quorate_types::ReplicaId;
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
};
use supplier::Supplier;
use tokio::{
    sync::mpsc::{Receiver, Sender, channel},
    task::spawn_blocking,
};
use tracing::warn;

/// How many frames of one peer may wait. Further ones are dropped, and their sender repeats them.
const WAITING_MAX: usize = 16;

/// No correct peer sends a longer frame.
const FRAME_BYTES_MAX: u64 = 2 * PART_BYTES;

/// One epoch's exchange.
pub(crate) struct VersionExchange {
    supplier: Arc<Supplier>,
    /// Each peer has its own queue and task, so that none can crowd out another.
    queues: Mutex<BTreeMap<ReplicaId, Sender<VersionMessage>>>,
    /// The links, and the queue of the task that fetches.
    started: OnceLock<(Links, Sender<VersionInput>)>,
}

impl VersionExchange {
    /// Returns `None` unless the replica runs a program.
    pub(crate) fn open(
        config: &Config,
        log: &LogReader<FileDisk>,
        status: &Arc<NodeStatus>,
    ) -> Option<Arc<Self>> {
        let plan = config.program()?;
        let in_use = Arc::new(VersionsInUse::new(plan, config.rules(), log, status));
        let may_send = config.file().instance.share_versions.is_some();
        let supplier = Supplier::new(plan, may_send, move |version| in_use.contains(version));
        Some(Arc::new(Self {
            supplier: Arc::new(supplier),
            queues: Mutex::default(),
            started: OnceLock::new(),
        }))
    }

    /// Begins to answer the peers, and to fetch if the operator allows that.
    pub(crate) fn start(&self, config: &Config, links: Links, status: &Arc<NodeStatus>) {
        let (answers, waiting) = channel(1);
        if config.file().instance.share_versions == Some(ShareVersions::Both)
            && let Some(plan) = config.program()
        {
            let driver = FetchDriver::new(plan, config.committee(), links.clone());
            tasks::spawn(driver.run(Arc::clone(status), waiting));
        }
        self.started.get_or_init(|| (links, answers));
    }

    /// Handles a frame about versions. Returns `false` for any other frame.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some(decoded) = VersionMessage::from_frame(frame) else { return false };
        let Some((links, answers)) = self.started.get() else { return true };
        let is_short = frame.len() as u64 <= FRAME_BYTES_MAX;
        let (Ok(message), true) = (decoded, is_short) else {
            warn!(%from, code = "state-malformed", "a frame about versions is malformed");
            return true;
        };
        let begin = || {
            let (queue, waiting) = channel(WAITING_MAX);
            let supplier = Arc::clone(&self.supplier);
            tasks::spawn(serve(from, waiting, supplier, links.clone(), answers.clone()));
            queue
        };
        let _ = locked(&self.queues).entry(from).or_insert_with(begin).try_send(message);
        true
    }
}

/// Answers one peer's questions, and passes on its answers.
async fn serve(
    peer: ReplicaId,
    mut waiting: Receiver<VersionMessage>,
    supplier: Arc<Supplier>,
    links: Links,
    answers: Sender<VersionInput>,
) {
    while let Some(message) = waiting.recv().await {
        if matches!(message, VersionMessage::Have(..) | VersionMessage::Part { .. }) {
            // This fails at a replica that fetches nothing.
            let _ = answers.send(VersionInput::Message(peer, message)).await;
            continue;
        }
        let supplier = Arc::clone(&supplier);
        let answer = move || supplier.answer(&message).map(|answer| answer.frame());
        if let Ok(Some(frame)) = spawn_blocking(answer).await {
            links.send(peer, frame);
        }
    }
}
