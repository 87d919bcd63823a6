//! Raises the layer's version. [`crate::layer`] has the base layer's rules for this.
//!
//! A leader that finds an older version takes no request. It posts its tail, ends the pair, waits
//! for the notice period, and posts the step. Replicas of an older build cannot decode the step.
//! The leader then continues under their version, and tries again when it next becomes the leader.

use super::{Role, Sequencer, storage::WalRecord};
use crate::{
    layer::{LayerState, SkipReason, Step, Upgrade},
    units::Position,
};

/// What the leader has learned about the replicas' build.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) enum UpgradeProgress {
    /// Nothing yet. The leader does not end the pair for a step that may be unsupported.
    #[default]
    Untried,
    /// They support the step, but a pair or its notice period blocks it.
    Early,
    Unsupported,
}

impl Sequencer {
    /// Whether the sequencer leads and has yet to raise the version.
    pub(super) fn is_upgrading(&self) -> bool {
        let is_old = self.base.layer().version() < self.tail.chain().rules.version();
        self.role == Role::Leading && is_old && self.upgrade != UpgradeProgress::Unsupported
    }

    /// Returns the next step once the tail is posted, or `None` during the notice period.
    pub(super) fn upgrade_step(&self) -> Option<Step> {
        match self.upgrade {
            UpgradeProgress::Early if self.base.is_paired() => Some(Step::Drop),
            UpgradeProgress::Early if self.base.layer().clock < self.base.layer().notice_end => {
                None
            }
            _ => Some(Step::Upgrade(self.tail.chain().rules.version())),
        }
    }

    pub(super) fn on_upgrade_skipped(&mut self, skip: SkipReason) {
        match skip {
            SkipReason::Early => self.upgrade = UpgradeProgress::Early,
            SkipReason::Malformed => {
                self.upgrade = UpgradeProgress::Unsupported;
                let version = self.tail.chain().rules.version();
                self.cx.log(format!(
                    "the replicas do not know version {version} of layer 2: upgrade them, then \
                     restart this sequencer"
                ));
            }
            _ => self.base.read(&mut self.cx),
        }
    }

    /// Adopts the version in a state of the base layer, if it is new.
    pub(super) fn adopt_version(&mut self, layer: &LayerState) {
        if let Some(state) = layer.upgraded {
            self.adopt_upgrade(state.upgrade);
        }
    }

    pub(super) fn adopt_upgrade(&mut self, upgrade: Upgrade) {
        if self.tail.chain().upgrade == Some(upgrade) {
            return;
        }
        let tip = self.tail.chain().tip();
        self.switch_version(upgrade);
        self.tail.persist(&WalRecord::Upgraded(upgrade), &mut self.cx);
        let Upgrade { version, since } = upgrade;
        self.cx.log(format!("version {version} of layer 2 applies from position {since}"));
        if self.role == Role::Following && self.tail.chain().tip() != tip {
            self.request_records();
        }
    }

    /// Applies an upgrade, and rolls back the records that were executed under the wrong version.
    pub(super) fn switch_version(&mut self, upgrade: Upgrade) {
        self.roll_back(Position(upgrade.since).max(self.tail.settled()));
        self.tail.set_upgrade(upgrade);
    }
}
