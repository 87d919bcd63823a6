//! Tells a sequencer's host when the replay after a restart has matched.

use quorate_host::SequencerHost;
use quorate_rollup::sequencer::{Role, Sequencer};
use quorate_types::Index;

#[derive(Default)]
pub(super) struct ReplayWatch {
    is_replaying: bool,
    accepted: Option<Index>,
}

impl ReplayWatch {
    pub(super) fn on_restart(&mut self) {
        self.is_replaying = true;
    }

    pub(super) fn check(&mut self, sequencer: &Sequencer, host: &SequencerHost) {
        if !self.is_replaying {
            return;
        }
        let status = sequencer.status();
        let Some(instance) = &status.instance else { return };
        self.accepted = self.accepted.max(instance.accepted);
        // Before it has a role, a sequencer may not have read all final records again.
        let knows_order = matches!(status.role, Role::Leading | Role::Following | Role::Spare);
        let has_matched = instance.is_in_step && !instance.has_mismatch;
        if knows_order && has_matched && instance.next >= Some(status.soft) {
            host.confirm_files(self.accepted.take());
            self.is_replaying = false;
        }
    }
}
