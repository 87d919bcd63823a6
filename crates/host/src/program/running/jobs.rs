//! Runs a service that is meant to exit, such as a migration, in its instance's network and time.

use super::{
    part::{PreparedPart, RunningPart},
    timeline::with_timers,
    wiring::Wiring,
};
use crate::program::{ProgramError, sandbox::stop::Stopped};
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use std::time::Duration;
use tokio::time::timeout;

/// Fails unless the job exits with 0 within its start time.
pub(super) async fn run(prepared: PreparedPart, wiring: &Wiring) -> Result<(), ProgramError> {
    let limit = prepared.part.plan.start_timeout;
    let (is_in_time, job) = run_to_end(prepared, wiring, limit).await?;
    let (stopped, output) = job.outcome();
    let command = job.command.clone();
    match stopped {
        _ if !is_in_time => Err(ProgramError::JobRunning { command, after: limit, output }),
        Stopped::Clean => Ok(()),
        _ => Err(ProgramError::JobFailed { command, output }),
    }
}

/// Returns whether the job has exited within the limit. Its processes end with this future.
pub(super) async fn run_to_end(
    prepared: PreparedPart,
    wiring: &Wiring,
    limit: Duration,
) -> Result<(bool, RunningPart), ProgramError> {
    let timeline = prepared.timeline.clone();
    let own_wiring = wiring.of_part(&prepared.part, false)?;
    let mut job = prepared.start(own_wiring, false).await?;
    let guard = job.guard.pid().and_then(|id| Pid::from_raw(id.cast_signed()));
    // No timer may fire after its end, or the instances' clocks would differ.
    let is_running = || guard.is_some_and(has_not_exited);
    let ended = timeout(limit, with_timers(timeline.clone(), is_running, job.guard.wait())).await;
    job.stop().await;
    if let Some(timeline) = timeline {
        timeline.lock().await.on_last_ended();
    }
    Ok((ended.is_ok(), job))
}

fn has_not_exited(child: Pid) -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    matches!(waitid(WaitId::Pid(child), options), Ok(None))
}
