//! Stops a program for a checkpoint or a deployment.
//!
//! The files of a program that failed or had to be killed may lack answered writes, so they are
//! discarded. The instance replays from its last good state, and tries again. It cannot skip the
//! checkpoint, because a restart changes the program's seed.
//!
//! A worker that has exited by itself, or any image that has done so with 0 and as a whole, held no
//! such write. Every replay would end there again, so its files are kept. Only this machine may
//! have caused the exit, so a replica first repeats it.

use crate::{
    DiskMargin,
    program::{Program, ProgramPlan, error::quote_output, report},
    status::state_loss::StateLoss,
};
use quorate_sandbox::Stopped;
use quorate_types::{Digest, UnixMillis};
use quorate_version::Profile;
use std::time::Duration;
use tracing::warn;

/// The time of a version without the rule `folder`, whose files are kept even after a kill.
const OLD_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT_MAX: Duration = Duration::from_secs(600);

/// Remembers how much time an instance has turned out to need.
#[derive(Debug, Default)]
pub(crate) struct SaveAttempts {
    needed: Duration,
    /// The switch before which the program had exited in the last attempt.
    exited_before: Option<String>,
    is_only_attempt: bool,
}

impl SaveAttempts {
    /// Returns those of a tool, which does not try again.
    pub(crate) fn only_one() -> Self {
        Self { is_only_attempt: true, ..Self::default() }
    }

    /// Stops a program that runs `version`, for the switch before `point`.
    ///
    /// # Errors
    /// [`StateLoss::NotSaved`] if its files must not be kept.
    pub(crate) async fn stop(
        &mut self,
        program: &mut Program,
        version: Digest,
        time: UnixMillis,
        (point, disk): (&str, &DiskMargin),
    ) -> Result<(), StateLoss> {
        if !program.was_called() {
            program.stop().await;
            return Ok(());
        }
        let saving = program.plan().saving.clone();
        let rules = program.plan().rules();
        let waits = rules.behaviour().waits_for_save;
        let grace = if waits { self.needed.max(saving.timeout) } else { OLD_TIMEOUT };
        let versions = program.plan().store().versions();
        let (stopped, output) = program.stop_after_saving(time, grace).await;
        disk.check_after()?;
        let exited_before = self.exited_before.take();
        let Some(cause) = cause_of(stopped, grace) else {
            report::note_clean_stop(&versions, &version);
            return Ok(());
        };
        let failed = format!("at the checkpoint or deployment before {point}, the program {cause}");
        if is_tolerated(stopped, program.plan(), version, disk) {
            report::note_not_saved(
                &versions,
                &format!("{failed}; whatever it had not saved is lost"),
            );
            return Ok(());
        }
        if stopped == Stopped::Exited {
            if self.is_only_attempt || exited_before.as_deref() == Some(point) {
                warn!(code = "program-ended", "{failed}; its files are kept");
                report::forget_not_saved(&versions);
                return Ok(());
            }
            self.exited_before = Some(point.to_owned());
        }
        if stopped == Stopped::Killed {
            self.needed = TIMEOUT_MAX.min(grace * 2);
        }
        let advice = format!("it replays from its last good state{}", advice(stopped, version));
        report::note_not_saved(&versions, &format!("{failed}; {advice}"));
        Err(StateLoss::NotSaved { cause: failed, advice, output: quote_output(&output) })
    }
}

/// Stops the instance of a rehearsal by the same rules, but leaves no note. It has one attempt,
/// beside the live instance, and so gets twice the time.
///
/// # Errors
/// How it has ended, and what operators can do, if a replica would not keep its files.
pub(crate) async fn try_stop(
    program: &mut Program,
    version: Digest,
    time: UnixMillis,
) -> Result<(), (Stopped, String)> {
    let plan = program.plan();
    let waits = plan.rules().behaviour().waits_for_save;
    let grace = if waits { plan.saving.timeout * 2 } else { OLD_TIMEOUT };
    let (stopped, output) = program.stop_after_saving(time, grace).await;
    let Some(cause) = cause_of(stopped, grace) else { return Ok(()) };
    if stopped == Stopped::Exited
        || is_tolerated(stopped, program.plan(), version, &DiskMargin::default())
    {
        return Ok(());
    }
    let more_time = if stopped == Stopped::Killed { "raise save_timeout_ms, or " } else { "" };
    let text = format!(
        "the running version does not save: it {cause}. In [copy], {more_time}set keep_killed = \
         \"{version}\" to go on with whatever it has saved, and restart{}",
        quote_output(&output)
    );
    Err((stopped, text))
}

/// Whether the files of a stop that was not clean are kept anyway.
fn is_tolerated(stopped: Stopped, plan: &ProgramPlan, version: Digest, disk: &DiskMargin) -> bool {
    let versions = plan.store().versions();
    let is_unusual =
        disk.check_before().is_err() || report::has_stopped_cleanly(&versions, &version);
    let named = plan.saving.keep_killed.as_ref();
    let is_named = || named.is_some_and(|name| versions.is_named_by(&version, name));
    keeps_files(stopped, plan.rules(), is_unusual) || stopped != Stopped::Lost && is_named()
}

/// Says what went wrong, unless the stop was clean.
fn cause_of(stopped: Stopped, grace: Duration) -> Option<String> {
    Some(match stopped {
        Stopped::Clean => return None,
        Stopped::Killed => {
            format!("was killed, because it did not exit within {grace:?} of its stop signal")
        }
        Stopped::Failed => "ended with an error after its stop signal".to_owned(),
        Stopped::CutShort => "killed one of its own processes".to_owned(),
        Stopped::Earlier | Stopped::Abandoned => "had ended before it could save".to_owned(),
        Stopped::Exited => "had a service that had exited".to_owned(),
        Stopped::Crashed => "had a server that had crashed".to_owned(),
        Stopped::Lost => "lost a process".to_owned(),
    })
}

fn advice(stopped: Stopped, version: Digest) -> String {
    let retry = match stopped {
        Stopped::Clean | Stopped::CutShort | Stopped::Lost => return String::new(),
        Stopped::Killed => "gets more time. If it never exits",
        Stopped::Exited => return ", and keeps its files if that exit repeats".to_owned(),
        Stopped::Failed | Stopped::Earlier | Stopped::Crashed | Stopped::Abandoned => {
            "tries again. If it always ends so"
        }
    };
    format!(
        ", and {retry}, accept the loss of what it has not saved: set keep_killed = \"{version}\" \
         in [copy], and restart"
    )
}

/// Whether old logs need the files of a stop that was not clean. Before edition 3, a program may
/// always exit with an error, so only an unusual one counts.
fn keeps_files(stopped: Stopped, rules: &Profile, is_unusual: bool) -> bool {
    match stopped {
        Stopped::Lost | Stopped::Crashed => false,
        Stopped::CutShort => true,
        _ if !rules.behaviour().waits_for_save => true,
        Stopped::Failed => !rules.behaviour().needs_clean_exit && !is_unusual,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_older_edition_keeps_the_files_of_a_program_that_always_fails() {
        let keeps = |stopped, edition, is_unusual| {
            keeps_files(stopped, &Profile { edition, ..Profile::NEWEST }, is_unusual)
        };
        assert!(keeps(Stopped::Failed, 2, false) && keeps(Stopped::CutShort, 3, true));
        assert!(!keeps(Stopped::Failed, 2, true) && !keeps(Stopped::Failed, 3, false));
        for stopped in [Stopped::Killed, Stopped::Earlier, Stopped::Lost] {
            assert!(!keeps(stopped, 2, false));
            assert_eq!(keeps_files(stopped, &Profile::default(), true), stopped != Stopped::Lost);
        }
    }
}
