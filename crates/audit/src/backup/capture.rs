//! Copies a log and a program's states that fit together, while their replica may be running.

use super::{
    encryption::{BackupSecret, Encryption},
    failure,
};
use crate::{Error, Listener, overlay};
use quorate_config::Config;
use quorate_ledger::{DiskKey, Encrypted, FileDisk};
use quorate_node::backup::{self, BackupError, Contents, Copied, Folders};
use quorate_store::{
    Store,
    states::{KeptStates, OpenState, PackedState},
};
use std::{
    fs,
    net::TcpStream,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

/// How many attempts are made to copy a folder that is changing.
const ATTEMPTS_MAX: u32 = 3;

/// The pause between attempts, in which a replica exchanges signatures once.
const RETRY_PAUSE: Duration = Duration::from_millis(2_100);

/// How long a running replica gets to collect signatures on a state.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_PERIOD: Duration = Duration::from_millis(200);

/// One copy of the log, with the states that it continues.
struct Attempt {
    copied: Copied,
    contents: Contents,
    states: Vec<OpenState>,
    /// Whether the replica may have moved on between the reads, so that another attempt gets more.
    is_outdated: bool,
}

/// What a backup has got.
pub struct Captured {
    /// Where its log ends.
    pub copied: Copied,
    /// What that log offers.
    pub contents: Contents,
    /// `None` if it is plain.
    pub key: Option<(Encryption, DiskKey)>,
}

/// Fills a backup's `log`, `snapshots` and `versions`. Without a secret, it is plain.
pub fn capture(
    config: &Config,
    dir: &Path,
    secret: Option<&BackupSecret>,
    listener: &Listener,
) -> Result<Captured, Error> {
    let store = Store::at(&config.data()).states();
    let is_running =
        TcpStream::connect_timeout(&config.file().listen.operations, POLL_PERIOD).is_ok();
    let announces = store.announces_states(config.file().instance.checkpoint_entries);
    if is_running && announces && store.has_kept_state() {
        wait_for_signatures(config, &store);
    }
    let mut attempts_left = ATTEMPTS_MAX;
    let (Attempt { copied, contents, states, .. }, key) = loop {
        attempts_left -= 1;
        // Another attempt may write other bytes, so it needs another key.
        let key = secret.map(BackupSecret::new_key).transpose();
        let key = key.map_err(|error| Error::failed("runtime", error))?;
        match attempt(config, &store, (dir, key.as_ref().map(|(_, key)| *key)), listener) {
            // A running replica replaces the log's mark file, and deletes old snapshots.
            Err(error) if error.is_damage() && attempts_left > 0 => {}
            Ok(attempt) if attempt.is_outdated && is_running && attempts_left > 0 => {}
            last => break (last.map_err(|error| failure(&error))?, key),
        }
        for part in ["log", "snapshots"].map(|part| dir.join(part)) {
            fs::remove_dir_all(&part).map_err(|error| Error::file(&part, &error))?;
        }
        sleep(if is_running { RETRY_PAUSE } else { POLL_PERIOD });
    };
    copy_program(&store, &states, &Store::at(dir).states()).map_err(|error| failure(&error))?;
    Ok(Captured { copied, contents, key })
}

fn wait_for_signatures(config: &Config, store: &KeptStates) {
    let is_signed =
        |state: &PackedState| store.signatures(state).verify(state, config.policy()).is_some();
    let began = Instant::now();
    while !store.offered().iter().any(is_signed) && began.elapsed() < SIGNING_TIMEOUT {
        sleep(POLL_PERIOD);
    }
}

fn attempt(
    config: &Config,
    store: &KeptStates,
    (dir, key): (&Path, Option<DiskKey>),
    listener: &Listener,
) -> Result<Attempt, BackupError> {
    // States are opened first, because the log only grows and must reach them.
    let unpacked = store.open_unpacked(&dir.join("packing")).unwrap_or_else(|error| {
        listener.warning(error.code(), &format!("the newest state is left out: {error}"));
        None
    });
    let mut states: Vec<_> = unpacked.into_iter().chain(store.open_states()).collect();
    let to = Folders {
        log: Encrypted::new(FileDisk::open(dir.join("log"))?, key),
        snapshots: Encrypted::new(FileDisk::open(dir.join("snapshots"))?, key),
        owner: config.owner(),
    };
    let from = overlay::open_read_only(&config.data(), config.owner())?;
    let copied = backup::copy(&from, &to, config.policies())?;
    let copy = overlay::open_backup(dir, to.owner, key)?;
    let contents = Contents::read(&copy, config.policies())?;

    let had_signatures = states.iter().any(|open| !open.signatures.0.is_empty());
    let is_signed =
        |open: &OpenState| open.signatures.verify(&open.state, &contents.policy).is_some();
    states.retain(|open| contents.continues(open.state.next.0));
    states.sort_by_key(|open| (open.state.next, is_signed(open)));
    let signed = states.iter().rposition(is_signed).map(|position| states.remove(position));
    let lost_signatures = had_signatures && signed.is_none() && !contents.is_whole();
    let signed_next = signed.as_ref().map(|open| open.state.next);
    let later = states.pop().filter(|open| Some(open.state.next) > signed_next);
    let states: Vec<_> = signed.into_iter().chain(later).collect();
    let described: Vec<_> = states.iter().map(|open| open.state).collect();
    let reach = contents.check_reach(config.instance().is_some().then_some(&described));
    Ok(Attempt { copied, contents, states, is_outdated: lost_signatures || reach.is_err() })
}

/// This comes last, so that the versions include all that the log and the states name.
fn copy_program(
    from: &KeptStates,
    states: &[OpenState],
    to: &KeptStates,
) -> Result<(), BackupError> {
    states.iter().try_for_each(|state| to.put_state(state))?;
    from.versions().copy_versions_to(to.versions())?;
    Ok(from.versions().copy_first_to(to.versions())?)
}
