//! Raises the layer's version. [`crate::layer`] has the base layer's rules for this.
//!
//! A leader that finds an older version takes no request. It posts its tail, ends the pair, waits
//! for the notice period, and posts the step. Replicas of an older build cannot decode the step.
//! The leader then continues under their version, and tries again when it next becomes the leader.

use super::Leader;
use crate::{
    layer::Step,
    sequencer::{reader::Reader, tail::Tail},
};

/// What the leader has learned about the replicas' build.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum UpgradeProgress {
    /// Nothing yet. The leader does not end the pair for a step that may be unsupported.
    #[default]
    Untried,
    /// They support the step, but a pair or its notice period blocks it.
    Early,
    Unsupported,
}

impl Leader {
    /// Whether the leader has yet to raise the version.
    pub(crate) fn is_upgrading(&self, tail: &Tail, base: &Reader) -> bool {
        let is_old = base.layer().version() < tail.chain().rules.version();
        is_old && self.upgrade != UpgradeProgress::Unsupported
    }

    /// Returns the next step once the tail is posted, or `None` during the notice period.
    pub(super) fn upgrade_step(&self, tail: &Tail, base: &Reader) -> Option<Step> {
        match self.upgrade {
            UpgradeProgress::Early if base.is_paired() => Some(Step::Drop),
            UpgradeProgress::Early if base.layer().clock < base.layer().notice_end => None,
            _ => Some(Step::Upgrade(tail.chain().rules.version())),
        }
    }

    pub(crate) fn note_upgrade(&mut self, progress: UpgradeProgress) {
        self.upgrade = progress;
    }
}
