//! What the comparison of checkpoints with other replicas tells the host and operators.

use quorate_gateway::ProgramWarning;
use quorate_replica::checkpoints::{Dissent, PackedState, Vouched};
use quorate_system::metrics::Exposition;
use quorate_types::Index;
use tokio::sync::watch;
use tracing::warn;

/// The result of one comparison.
#[derive(Clone, Debug, Default)]
pub struct Compared {
    /// This replica's newest state.
    pub newest: Option<PackedState>,
    /// What a correct replica is known to hold.
    pub vouched: Vouched,
    /// The peers whose files differ.
    pub dissent: Option<Dissent>,
    /// Whether a state is on its way, for which the replay should wait.
    pub pauses_replay: bool,
    /// The entry of the last state that was fetched.
    pub adopted: Index,
}

/// The newest such result.
#[derive(Debug, Default)]
pub struct CheckpointStatus(watch::Sender<Compared>);

impl CheckpointStatus {
    /// Publishes a result, and logs a difference when it begins.
    pub fn publish(&self, compared: Compared) {
        if self.0.send_replace(compared).dissent.is_none()
            && let Some(ProgramWarning { code, reason }) = self.warning()
        {
            warn!(code, "{reason}");
        }
    }

    /// Returns the newest result.
    #[must_use]
    pub fn compared(&self) -> Compared {
        self.0.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Compared> {
        self.0.subscribe()
    }

    /// Returns a warning if a correct replica has other files.
    pub fn warning(&self) -> Option<ProgramWarning> {
        let Dissent { next, peers } = self.0.borrow().dissent.clone()?;
        let peers = Vec::from_iter(peers.iter().map(ToString::to_string)).join(", ");
        let reason =
            format!("the program's files before entry {next} differ from those of {peers}");
        Some(ProgramWarning { code: "checkpoints-differ".to_owned(), reason })
    }

    pub(crate) fn write_metrics(&self, metrics: &mut Exposition) {
        let compared = self.0.borrow();
        let (entry, bytes) = compared.newest.map_or((0, 0), |state| (state.next.0, state.bytes));
        metrics.gauge("checkpoint_entry", "The entry of the program's newest state, or 0", entry);
        metrics.gauge("checkpoint_bytes", "The size of that state", bytes);
        let help = "The entry of the newest state that is equal at f + 1 replicas, or 0";
        metrics.gauge("checkpoint_vouched_entry", help, compared.vouched.next.0);
        let help = "1 if the program's files differ from those of a correct replica";
        metrics.gauge("checkpoints_differ", help, u8::from(compared.dissent.is_some()));
    }
}
