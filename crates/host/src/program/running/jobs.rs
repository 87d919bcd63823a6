//! Runs a service that is meant to exit, such as a migration, in its instance's network and time.

use super::{
    part::PreparedPart,
    running_part::RunningPart,
    timeline::{Pace, at_pace},
    wiring::Wiring,
};
use crate::program::ProgramError;
use quorate_sandbox::Stopped;
use std::time::Duration;
use tokio::time::timeout;

/// Fails unless the job exits with 0 within its start time.
pub(super) async fn run(prepared: PreparedPart, wiring: &Wiring) -> Result<(), ProgramError> {
    let limit = prepared.part.plan.start_timeout;
    let (is_in_time, job) = run_to_end(prepared, wiring, limit, Pace::Real).await?;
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
    pace: Pace,
) -> Result<(bool, RunningPart), ProgramError> {
    let timeline = prepared.timeline.clone();
    let own_wiring = wiring.of_part(&prepared.part, false)?;
    let mut job = prepared.start(own_wiring, false).await?;
    // No timer may fire after its end, or the instances' clocks would differ.
    let is_running = job.run_probe();
    let exit = at_pace(pace, timeline.clone(), is_running, job.guard.wait());
    let ended = timeout(limit, exit).await;
    job.stop().await;
    if let Some(timeline) = timeline {
        timeline.lock().await.on_ended(&job.log);
    }
    Ok((ended.is_ok(), job))
}
