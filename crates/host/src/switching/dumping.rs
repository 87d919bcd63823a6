//! Dumps a state that is due, for replicas and audits alike.
//!
//! The version that has written the files dumps them, with the scripts of the next one. So a new
//! release of a database loads what the old one has saved, and a broken script can be replaced.

use super::run_blocking;
use crate::{
    DiskMargin,
    program::{Program, ProgramPlan},
    status::state_loss::StateLoss,
};
use quorate_store::states::{KeptStates, StartPoint};

/// Returns the pending dump from which the program starts, or `None` if the state is not due. The
/// program's folder must be disposable. `plan` is the program as it is configured.
pub(crate) async fn dump_if_due(
    states: &KeptStates,
    start: &StartPoint,
    plan: &ProgramPlan,
    disk: &DiskMargin,
) -> Result<Option<StartPoint>, StateLoss> {
    let Some((writer, next)) = states.due_at(start) else { return Ok(None) };
    for version in [start.version, writer] {
        if !states.versions().is_complete(&version) {
            return Err(StateLoss::MissingVersion(version));
        }
    }
    let writing = plan.at(states, &start.with_version(writer));
    let saved =
        Program::new(writing.ok_or(StateLoss::MissingVersion(writer))?).save_dump(&next).await;
    // A full disk may cut a dump short.
    disk.check_after()?;
    saved?;
    let states = states.clone();
    let home = plan.home.clone();
    let start = start.clone();
    let kept = run_blocking(move || states.keep_dump(&home, &start)).await?;
    kept.ok_or(StateLoss::Superseded).map(Some)
}

/// Lets a pending dump replace the raw files, because the log has a call after it.
pub(crate) async fn commit_dump(
    states: &KeptStates,
    due: &StartPoint,
    dump: &StartPoint,
) -> Result<(), StateLoss> {
    let states = states.clone();
    let [due, dump] = [due, dump].map(StartPoint::clone);
    let is_committed = run_blocking(move || states.commit_dump(&due, &dump)).await?;
    if is_committed { Ok(()) } else { Err(StateLoss::Superseded) }
}
