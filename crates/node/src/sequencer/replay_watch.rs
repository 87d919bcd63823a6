//! Tells a sequencer's host when the replay after a restart has matched.

use quorate_host::SequencerHost;
use quorate_rollup::{sequencer::Sequencer, units::Position};

#[derive(Default)]
pub(super) struct ReplayWatch {
    is_replaying: bool,
    differed: Option<Position>,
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
        if let Some(difference) = &status.difference {
            self.differed = Some(Position(difference.position));
        } else if let Some(instance) = &status.instance
            && instance.is_in_step
            && instance.next >= Some(status.soft)
        {
            host.confirm_files(self.differed.take());
            self.is_replaying = false;
        }
    }
}
