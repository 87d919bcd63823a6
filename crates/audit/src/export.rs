//! Takes a program's data out of one member's folder, whether or not its replica runs.
//!
//! A fresh instance begins at the member's newest state, replays the rest of its log, and saves. So
//! the result has every answered write that this member has logged, or else there is none.

use crate::{
    Error, Event, Listener,
    finding::{AuditError, AuditResult, Finding},
    folder::DataFolder,
    program::OwnedProgram,
    upstream::FreshInstance,
};
use quorate_config::Config;
use quorate_proof::Entry;
use quorate_replica::entries::is_stripped;
use quorate_store::states::ExportFolder;
use quorate_types::{Index, UnixMillis};
use quorate_version::FilesError;
use std::path::Path;

const CODE: &str = "export-failed";

/// The last entry whose effect an export has.
#[derive(Clone, Copy, Debug)]
pub struct Exported {
    /// Its position.
    pub entry: Index,
    /// Its time.
    pub time: UnixMillis,
}

/// Writes the program's folders into an empty one.
pub async fn export(config: &Config, to: &Path, listener: &Listener) -> Result<Exported, Error> {
    let failed = |error: FilesError| Error::failed(error.code(), error);
    let no_program = || Error::usage("deploy-no-program", "this replica runs no program");
    let plan = config.program().ok_or_else(no_program)?;
    let folder = ExportFolder::lock(&config.data()).map_err(failed)?;
    let folder = folder.ok_or_else(|| Error::failed(CODE, "another export is running"))?;
    // The log is opened later, so it reaches this state.
    let copied = folder.copy_newest_state(&plan.store().states());
    copied.map_err(|error| Error::failed(CODE, error))?;
    let mut owned =
        OwnedProgram::at(folder.home(), config, None, listener)?.ok_or_else(no_program)?;
    owned.program.seal();
    let mut instance = FreshInstance::of_own_state(owned, config)?;
    let exported = tokio::select! {
        replayed = replay(&mut instance, config, listener) => replayed.map_err(explain)?,
        () = folder.wait_for_lack_of_room() => {
            return Err(Error::failed("disk-full", "the export would fill the replica's disk"));
        }
    };
    folder.copy_files_to(to).map_err(failed)?;
    Ok(exported)
}

async fn replay(
    instance: &mut FreshInstance,
    config: &Config,
    listener: &Listener,
) -> AuditResult<Exported> {
    let mut log = DataFolder::open(config.data(), config.policies().first())?;
    let first = instance.first_entry().0;
    let size = log.size();
    let mut last = read(&mut log, Index(first.saturating_sub(1)))?.0;
    listener.tell(Event::Began { size, first });
    for index in (first..size).map(Index) {
        let (entry, item) = read(&mut log, index)?;
        if is_stripped(&item) {
            return Err(
                Error::failed(CODE, format!("the request of entry {index} is pruned")).into()
            );
        }
        instance.begin_entry(&entry).await?;
        if let Some(exchange) = &item.exchange {
            instance.replay(&entry, exchange).await?;
        }
        last = entry;
        listener.tell(Event::Checked);
    }
    listener.tell(Event::Ended);
    instance.leave_files(last.time).await?;
    Ok(Exported { entry: last.index, time: last.time })
}

fn read(log: &mut DataFolder, index: Index) -> AuditResult<(Entry, quorate_types::LogItem)> {
    let missing = || Finding::at(index.0, "audit-entry", "the log lacks it");
    let item = log.item(index)?.ok_or_else(missing)?;
    Ok((Entry::parse(&item.entry).map_err(|_error| missing())?, item))
}

fn explain(error: AuditError) -> Error {
    let cause = match error {
        AuditError::Failed(failure) => failure.message,
        AuditError::Finding(finding) => finding.failure().message,
    };
    Error::failed(CODE, format!("nothing was exported, because data could be missing: {cause}"))
        .hint("try another member, or follow \"Rescue the data\" in docs/repair/program.md")
}
