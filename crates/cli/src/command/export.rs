//! `quorate export`: writes the program's data to a folder, without the other members.

use crate::{
    Console, Exit, Failure, files,
    notices::listener,
    runtime::{block_on, stop_signal},
};
use quorate_audit::export::{Exported, export};
use quorate_config::Config;
use serde_json::json;
use std::{
    fs,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate export --config replica/quorate.toml --to shop-data\n\n\
    A fresh instance replays this member's log since the last checkpoint, and stops cleanly. The\n\
    folder gets its files, with each volume as Docker would have it. The replica may be running,\n\
    and the other members may be gone.")]
pub(crate) struct Export {
    /// The folder to create. It must not exist
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// The quorate.toml of a replica
    #[arg(long, value_name = "FILE")]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
}

impl Export {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let config = files::load_config(&self.config)?;
        check_owner(&config)?;
        if self.to.symlink_metadata().is_ok() {
            let message = format!("{} already exists", self.to.display());
            return Err(Failure::usage("backup-exists", message).hint("name a new folder"));
        }
        let (Exported { entry, time }, summary) = files::create_one(&self.to, |dir| {
            let created = fs::DirBuilder::new().mode(0o700).create(dir);
            created.map_err(|error| Failure::file(&self.to, &error))?;
            let exported = block_on(export_until_stopped(&config, dir, console))??;
            let summary = format!(
                "the data of {} up to entry {}, of {}",
                config.file().name,
                exported.entry,
                httpdate::fmt_http_date(UNIX_EPOCH + Duration::from_millis(exported.time.0))
            );
            files::write(&dir.join("export.txt"), format!("{summary}\n"))?;
            Ok((exported, summary))
        })?;
        let json = json!({ "folder": self.to, "entry": entry.0, "time": time.0 });
        console.result(&json, format_args!("exported: {summary}"));
        Ok(Exit::Done)
    }
}

/// A stop signal must leave no copy of the data.
async fn export_until_stopped(
    config: &Config,
    to: &Path,
    console: &Console,
) -> Result<Exported, Failure> {
    let listener = listener(console);
    let stop = stop_signal()?;
    tokio::select! {
        exported = export(config, to, &listener) => Ok(exported?),
        () = stop => Err(Failure::failed("stopped", "stopped before anything was exported")),
    }
}

/// The replica must be able to remove what a killed export leaves in its folder.
fn check_owner(config: &Config) -> Result<(), Failure> {
    let data = config.data();
    let owner = data.metadata().map_err(|error| Failure::file(&data, &error))?.uid();
    if owner == rustix::process::geteuid().as_raw() {
        return Ok(());
    }
    let message = format!("{} belongs to another user", data.display());
    Err(Failure::usage("export-failed", message)
        .hint(format!("run this as that user, for example with `sudo -u '#{owner}'`")))
}
