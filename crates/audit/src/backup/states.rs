//! Judges the program's states in a backup. Whoever supplies a backup must not choose the state.

#[cfg(test)]
mod tests;

use super::{NEW_BACKUP_HINT, failure};
use crate::{Error, Listener, overlay};
use quorate_config::{Config, is_external};
use quorate_host::DEPLOY_MISSING;
use quorate_ledger::Log;
use quorate_node::backup::{BackupError, Contents, Folders};
use quorate_proof::Entry;
use quorate_store::{
    Store,
    states::{KeptStates, PackedState, StateFile},
};
use quorate_types::{Digest, Index, ReplicaId, UnixMillis};
use serde::Serialize;
use std::{fmt, path::Path};

/// A backup's log, with the states beside it.
pub struct BackupStates {
    /// What its log and its snapshot offer.
    pub contents: Contents,
    /// Its states and versions.
    pub store: KeptStates,
    has_instance: bool,
}

/// What a command prints about a state.
#[derive(Serialize)]
pub struct StateReport {
    /// The state replaces everything before this entry.
    entry: u64,
    digest: String,
    /// Empty unless f + 1 members have signed it.
    signers: Vec<u16>,
}

impl fmt::Display for StateReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "state before entry {}: {}, ", self.entry, self.digest)?;
        let names: Vec<_> = self.signers.iter().map(|id| format!("r{id}")).collect();
        if names.is_empty() {
            f.write_str("not signed")
        } else {
            write!(f, "signed by {}", names.join(", "))
        }
    }
}

impl BackupStates {
    /// Opens the states of the backup in `dir`.
    pub fn new(dir: &Path, contents: Contents, service: &str) -> Self {
        Self { contents, store: Store::at(dir).states(), has_instance: is_external(service) }
    }

    fn signers(&self, state: &PackedState) -> Option<Vec<ReplicaId>> {
        self.store.signatures(state).verify(state, &self.contents.policy)
    }

    /// Describes a state, with the members whose signatures on it are valid.
    pub fn report(&self, state: &PackedState) -> StateReport {
        let signers = self.signers(state).into_iter().flatten().map(|signer| signer.0).collect();
        StateReport { entry: state.next.0, digest: state.digest.to_string(), signers }
    }

    /// Describes all states.
    pub fn reports(&self) -> Vec<StateReport> {
        self.store.offered().iter().map(|state| self.report(state)).collect()
    }

    /// Checks that the last head can be reached, if need be from a state without signatures.
    pub fn check_reach(&self) -> Result<(), BackupError> {
        self.contents.check_reach(self.has_instance.then_some(&self.store.offered()))
    }

    /// Returns the newest signed state, or `None` if a recovery can do without a state.
    pub fn proven(&self) -> Result<Option<StateFile>, Error> {
        self.check_reach().map_err(|error| failure(&error))?;
        let is_usable = |state: &PackedState| {
            self.contents.continues(state.next.0) && self.signers(state).is_some()
        };
        let Some(state) = self.store.offered().into_iter().rfind(is_usable) else {
            let claims_signers = |state: &PackedState| {
                self.signers(state).is_none() && self.store.signatures(state).0.len() > 1
            };
            let missing = if self.store.offered().iter().any(claims_signers) {
                "signed state of the program (one has invalid signatures, and may be altered)"
            } else {
                "signed state of the program"
            };
            return self.check_replayable(missing).map(|()| None);
        };
        let path = self.store.state_path(state.next, &state.digest);
        let reason = match StateFile::read(&path) {
            Ok(file) if file.state == state => return Ok(Some(file)),
            Ok(_) => format!("{} is not the state that the members signed", path.display()),
            Err(error) => error.to_string(),
        };
        Err(Error::not_verified("backup-damaged", reason).hint("use another member's backup"))
    }

    /// Checks that an instance needs no state. `missing` says which one it lacks.
    pub fn check_replayable(&self, missing: &'static str) -> Result<(), Error> {
        if self.has_instance && !self.contents.is_whole() {
            return Err(failure(&BackupError::LacksState {
                from: self.contents.complete_from,
                missing,
            }));
        }
        self.contents.check_reach(None).map_err(|error| failure(&error))
    }

    /// Reads the state for which an operator vouches.
    pub fn trusted(
        &self,
        path: &Path,
        config: &Config,
        from: &Folders<overlay::Overlay>,
        listener: &Listener,
    ) -> Result<StateFile, Error> {
        if config.program().is_none() {
            return Err(Error::usage("arguments", "--trust-state needs a replica with a program"));
        }
        let file = read_named(path)?;
        // Layer 2 gives a state the time of a record, which no entry shows.
        let time = if config.layer2().is_empty() {
            time_before(file.state.next, from)
        } else {
            Some(file.time)
        };
        self.check_fit(&file, time)?;
        let PackedState { next, digest, .. } = file.state;
        let advice = format!(
            "no signature is checked; make sure that other members have state-{next}-{digest} \
             too, or that you trust its source"
        );
        listener.warning("state-unsigned", &advice);
        Ok(file)
    }

    fn check_fit(&self, file: &StateFile, logged_time: Option<UnixMillis>) -> Result<(), Error> {
        let (next, Contents { complete_from, size, .. }) = (file.state.next, &self.contents);
        let reason = if !self.contents.continues(next.0) {
            format!("the backup needs one from entry {complete_from} to {size}")
        } else if logged_time != Some(file.time) {
            "it belongs to another log".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::usage(
            "backup-lacks-state",
            format!("the state is that before entry {next}, but {reason}"),
        ))
    }

    /// Warns of everything that a recovery from this backup would lack.
    pub fn warn_of_gaps(&self, listener: &Listener) {
        match self.proven() {
            Ok(state) => self.warn_of_missing_versions(state.as_ref(), listener),
            Err(Error { code, message, .. }) => {
                let warning = format!(
                    "this backup alone cannot serve a recovery: {message}; {NEW_BACKUP_HINT}"
                );
                listener.warning(&code, &warning);
            }
        }
    }

    /// Returns the versions that a recovery runs, apart from the first one of a whole replay.
    pub fn needed_versions(&self, state: Option<&StateFile>) -> Vec<Digest> {
        let start = state.map_or(Index(0), |file| file.state.next);
        let later = self.contents.deployed.iter().filter(|(entry, _)| *entry >= start);
        state
            .map(|file| file.version)
            .into_iter()
            .chain(later.map(|(_, version)| *version))
            .collect()
    }

    /// Names what the backup lacks to continue from a state, or else from the first version.
    pub fn warn_of_missing_versions(&self, state: Option<&StateFile>, listener: &Listener) {
        let first = if state.is_none() { self.store.versions().stored_first() } else { None };
        for version in self.needed_versions(state).into_iter().chain(first) {
            for (option, hash) in self.store.versions().missing_inputs(&version) {
                let warning =
                    format!("the backup lacks {hash}; `quorate deploy {option}` can supply it");
                listener.warning(DEPLOY_MISSING, &warning);
            }
            if !self.store.versions().contains(&version) {
                let warning = format!(
                    "the backup lacks the version {version}; `quorate deploy` can supply it"
                );
                listener.warning(DEPLOY_MISSING, &warning);
            }
        }
    }
}

/// Reads a state. If its name has a hash, its bytes must match that.
fn read_named(path: &Path) -> Result<StateFile, Error> {
    let file = StateFile::read(path).map_err(|error| Error::usage(error.code(), error))?;
    let (name, digest) =
        (path.file_name().unwrap_or_default().to_string_lossy(), file.state.digest.to_string());
    let mut words = name.split(|character: char| !character.is_ascii_hexdigit());
    if words.any(|word| word.len() == digest.len() && !word.eq_ignore_ascii_case(&digest)) {
        let reason = format!("{} was changed: its hash is {digest}", path.display());
        return Err(
            Error::not_verified("backup-damaged", reason).hint("use another member's state")
        );
    }
    Ok(file)
}

fn time_before(next: Index, from: &Folders<overlay::Overlay>) -> Option<UnixMillis> {
    let reader = Log::open(from.log.clone(), from.owner).ok()?.log.reader();
    let entry = reader.entry(Index(next.0.checked_sub(1)?)).ok()??;
    Some(Entry::parse(&entry).ok()?.time)
}
