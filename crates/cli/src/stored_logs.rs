//! Tests of the commands that read stored logs. They change a log as its supplier could.

mod edits;
mod forged;
mod outsider;
mod proofs;
mod pruning;
mod recovery;
mod search;
mod since;

use crate::{Failure, Program, command::Command, console::tests::json_lines};
use clap::{FromArgMatches as _, Subcommand as _};
use quorate_audit::{
    backup::{Manifest, list_files},
    overlay::open_read_only,
};
use quorate_ledger::{FileDisk, Log, LogError, Owner, archive};
use quorate_proof::PolicyChain;
use quorate_types::{LogItem, ReplicaId, Slot, StableCertificate};
use serde_json::Value;
use std::{fs, path::PathBuf, process};
use tempfile::TempDir;

/// An unpacked file of `testdata`.
pub(crate) struct Unpacked(TempDir);

impl Unpacked {
    pub(crate) fn new(name: &str) -> Self {
        let home = tempfile::tempdir().unwrap();
        let packed = format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"));
        let mut tar = process::Command::new("tar");
        tar.args(["--no-same-owner", "-xf", &packed]).current_dir(&home);
        assert!(tar.status().unwrap().success());
        Self(home)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Runs a command, in which `~` stands for this folder. Returns its result, without its
    /// duration.
    pub(crate) fn run(&self, line: &str) -> Result<Value, Failure> {
        let mut result = self.lines(line)?.pop().unwrap();
        result.as_object_mut().unwrap().remove("elapsed_s");
        Ok(result)
    }

    /// Like [`Self::run`], but returns all its lines.
    fn lines(&self, line: &str) -> Result<Vec<Value>, Failure> {
        let home = self.0.path().to_str().unwrap();
        let words = ["quorate"].into_iter().chain(line.split(' '));
        let parser = Command::augment_subcommands(clap::Command::new("quorate"));
        let matches = parser.get_matches_from(words.map(|word| word.replace('~', home)));
        let (command, mut failure) = (Command::from_arg_matches(&matches).unwrap(), None);
        let lines = json_lines(|console| failure = command.run(&Program::new(), console).err());
        failure.map_or(Ok(lines), Err)
    }

    pub(crate) fn policies(&self, policy: &str) -> PolicyChain {
        crate::policies::read(&self.path(policy)).unwrap().chains()[0].clone()
    }

    /// Reads the log in a data folder or a backup of r0.
    pub(crate) fn read(&self, policy: &str, folder: &str) -> StoredLog {
        let chain = self.policies(policy).first().origin().chain;
        let owner = Owner { chain, replica: ReplicaId(0) };
        let disk = open_read_only(&self.path(folder), owner).unwrap().log;
        let reader = Log::open(disk, owner).unwrap().log.reader();
        let first = reader.certificate_from(Slot(0)).unwrap();
        let next = |last: &StableCertificate| reader.certificate_from(last.slot().next()).unwrap();
        let certificates = std::iter::successors(first, next).collect();
        StoredLog { owner, items: reader.verified_items().unwrap(), certificates }
    }

    /// Replaces the log in a folder, with valid checksums. Also repairs its manifest, if any.
    pub(crate) fn write(&self, log: &StoredLog, folder: &str) -> Result<(), LogError> {
        let dir = self.path(folder);
        let manifest = fs::read(dir.join("manifest.json")).ok();
        let _ = fs::remove_dir_all(dir.join("log"));
        log.write_to(FileDisk::open(dir.join("log"))?)?;
        if let Some(text) = manifest {
            let manifest = serde_json::from_slice(&text).unwrap();
            let manifest = Manifest { files: list_files(&dir).unwrap(), ..manifest };
            fs::write(dir.join("manifest.json"), serde_json::to_vec(&manifest).unwrap()).unwrap();
        }
        Ok(())
    }

    /// Replaces the folder `archive` with one file for each of these ranges of a log.
    pub(crate) fn write_archive(&self, log: &StoredLog, bounds: &[u64]) -> Option<()> {
        let _ = fs::remove_dir_all(self.path("archive"));
        let to = FileDisk::open(self.path("archive")).unwrap();
        let reader = log.write_to(quorate_ledger::MemoryDisk::default()).ok()?.reader();
        for range in bounds.windows(2) {
            let part = archive::write(&reader, range[0], range[1], &to, "test").ok()??;
            if part.end != range[1] {
                return None;
            }
        }
        Some(())
    }
}

/// All that a whole log holds.
#[derive(Clone, PartialEq)]
pub(crate) struct StoredLog {
    owner: Owner,
    pub(crate) items: Vec<LogItem>,
    pub(crate) certificates: Vec<StableCertificate>,
}

impl StoredLog {
    fn write_to<D: quorate_ledger::Disk>(&self, disk: D) -> Result<Log<D>, LogError> {
        let mut log = Log::open(disk, self.owner)?.log;
        log.append(&self.items)?;
        for certificate in &self.certificates {
            log.put_certificate(certificate)?;
        }
        Ok(log)
    }
}
