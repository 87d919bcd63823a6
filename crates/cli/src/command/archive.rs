//! `quorate archive`: writes the certified log to files that can be verified without the cluster.

use crate::{Console, Exit, Failure, files};
use quorate_audit::{archive::failure, overlay};
use quorate_config::Config;
use quorate_ledger::{
    FileDisk, Log, LogError, LogReader,
    archive::{self, ArchiveError, ArchiveReader},
};
use quorate_node::record::Organisations;
use serde::Serialize;
use std::{
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

/// How many attempts are made to open a log that is changing.
const ATTEMPTS_MAX: u32 = 3;

/// This command's name as a writer. A replica may write to the same folder.
const WRITER: &str = "command";

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate archive --config cluster/r3/quorate.toml --out archive\n  \
    quorate audit --policy policy.txt archive\n  \
    quorate verify --policy policy.txt --archive archive --entry 4711\n\n\
    Writes entries with their requests and responses, up to the newest certified head. It\n\
    continues after the last file in FOLDER. The replica may be running. Each file can be\n\
    verified on its own, so you can copy, move or delete files freely. They contain no keys and\n\
    no votes.")]
pub(crate) struct Archive {
    /// The replica's quorate.toml
    #[arg(long)]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
    /// The archive folder; created if it does not exist
    #[arg(long, value_name = "FOLDER")]
    out: PathBuf,
}

/// The command's result.
#[derive(Serialize)]
struct ArchiveReport<'a> {
    archive: &'a Path,
    /// The first entry written. `end` is the entry after the last one.
    first: u64,
    end: u64,
    files: Vec<String>,
}

impl Archive {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let config = files::load_config_for_log(&self.config)?;
        files::check_exists(&config.data())?;
        let to_failure = |error: ArchiveError| failure(&self.out, &error);
        let log = open_log(&config).map_err(to_failure)?;
        // Pruned exchanges are in the replica's own archive, if it has one.
        let first = self.archived_end(&config)?.max(log.pruned_below());
        let (mut end, mut files) = (first, Vec::new());
        loop {
            // A disk keeps its files open, and an archive may have many.
            let disk = FileDisk::open(&self.out).map_err(|error| to_failure(error.into()))?;
            quorate_ledger::policies::update(&disk, config.policies())
                .map_err(|error| to_failure(error.into()))?;
            let size_max = archive::size_max(config.policies(), end, log.size());
            match archive::write(&log, end, size_max, &disk, WRITER).map_err(to_failure)? {
                Some(part) => {
                    end = part.end;
                    files.push(part.to_string());
                }
                None => break,
            }
        }
        let names = Organisations::in_folder(&config.data());
        names.add_to(&self.out).map_err(|error| Failure::file(&self.out, &error))?;
        let text = match files.len() {
            0 => format!("archived: nothing new is certified from entry {first} on"),
            count => format!("archived: entries {first} to {}, files: {count}", end - 1),
        };
        console.result(&ArchiveReport { archive: &self.out, first, end, files }, text);
        Ok(Exit::Done)
    }

    /// Returns the entry after the last archived one. Rejects another cluster's archive.
    fn archived_end(&self, config: &Config) -> Result<u64, Failure> {
        let to_failure = |error: ArchiveError| failure(&self.out, &error);
        let disk = FileDisk::open(&self.out).map_err(|error| to_failure(error.into()))?;
        let parts = archive::parts(&disk).map_err(|error| to_failure(error.into()))?;
        let Some(last) = parts.into_iter().max_by_key(|part| part.end) else { return Ok(0) };
        ArchiveReader::open(disk, last, config.policies()).map_err(to_failure)?;
        Ok(last.end)
    }
}

/// Opens the log read-only. The replica may be running.
fn open_log(config: &Config) -> Result<LogReader<overlay::Overlay>, ArchiveError> {
    let mut attempts = 1;
    loop {
        let folders = overlay::open_read_only(&config.data(), config.owner())?;
        match Log::open(folders.log, folders.owner) {
            // A running replica may be replacing the log's mark file.
            Err(LogError::Corrupt { .. }) if attempts < ATTEMPTS_MAX => {
                attempts += 1;
                thread::sleep(Duration::from_millis(300));
            }
            opened => return Ok(opened?.log.reader()),
        }
    }
}
