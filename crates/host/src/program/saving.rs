//! Stops a program for a checkpoint or a deployment.
//!
//! The files of a program that had to be killed may be half written, so they are discarded. The
//! instance replays from its last good state, and gets more time. It cannot skip the checkpoint,
//! because a restart changes the program's seed.

use super::{Program, Stopped, versions::ProgramVersions};
use crate::state_loss::StateLoss;
use quorate_types::{Digest, UnixMillis};
use std::time::Duration;

/// The time of a version without the rule `folder`, whose files are kept even after a kill.
const OLD_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// The operator's settings for saving.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Saving {
    /// The time from `SIGTERM` to `SIGKILL` in the first attempt.
    pub timeout: Duration,
    /// The version, in hex, whose files are kept even after a kill.
    pub keep_killed: Option<String>,
}

impl Default for Saving {
    fn default() -> Self {
        Self { timeout: Duration::from_secs(60), keep_killed: None }
    }
}

/// Remembers how much time an instance has turned out to need.
#[derive(Debug, Default)]
pub(crate) struct SaveAttempts {
    needed: Duration,
}

impl SaveAttempts {
    /// Stops a program that runs `version`, for the switch before `point`.
    ///
    /// # Errors
    /// [`StateLoss::NotSaved`] if its files must not be kept.
    pub(crate) async fn stop(
        &mut self,
        program: &mut Program,
        version: Digest,
        time: UnixMillis,
        point: &str,
    ) -> Result<(), StateLoss> {
        if !program.was_called {
            program.stop().await;
            return Ok(());
        }
        let (Saving { timeout, keep_killed }, rules) = (&program.plan.saving, program.plan.rules());
        let keep_killed = keep_killed.clone();
        let grace = if rules.folder { self.needed.max(*timeout) } else { OLD_TIMEOUT };
        let versions = ProgramVersions::beside(&program.plan.home);
        if program.stop_after_saving(time, grace).await == Stopped::Clean {
            versions.note_kill(None);
            return Ok(());
        }
        let killed = format!(
            "the program was killed at the checkpoint or deployment before {point}, because it did \
             not exit within {grace:?} of SIGTERM"
        );
        if !rules.folder || keep_killed.is_some_and(|named| versions.is_named_by(&version, &named))
        {
            versions.note_kill(Some(&format!("{killed}; whatever it had not saved is lost")));
            return Ok(());
        }
        self.needed = TIMEOUT_MAX.min(grace * 2);
        let reason = format!(
            "{killed}; it replays from its last good state, and gets more time. If it never exits, \
             accept the loss of what it has not saved: set keep_killed = \"{version}\" in [copy], \
             and restart"
        );
        versions.note_kill(Some(&reason));
        Err(StateLoss::NotSaved(reason))
    }
}
