//! Copies a log and a program's states that fit together, while their replica may be running.

use super::failure;
use crate::{Error, Listener, overlay};
use quorate_config::Config;
use quorate_host::program::states::{KeptStates, OpenState, PackedState};
use quorate_ledger::FileDisk;
use quorate_node::backup::{self, BackupError, Contents, Copied, Folders, states_in};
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

/// Fills a backup's `log`, `snapshots` and `versions`.
pub fn capture(
    config: &Config,
    dir: &Path,
    listener: &Listener,
) -> Result<(Copied, Contents), Error> {
    let store = states_in(&config.data());
    let is_running =
        TcpStream::connect_timeout(&config.file().listen.operations, POLL_PERIOD).is_ok();
    let announces = store.announces_states(config.file().instance.checkpoint_entries);
    if is_running && announces && store.has_kept_state() {
        wait_for_signatures(config, &store);
    }
    let mut attempts_left = ATTEMPTS_MAX;
    let Attempt { copied, contents, states, .. } = loop {
        attempts_left -= 1;
        match attempt(config, &store, dir, listener) {
            // A running replica replaces the log's mark file, and deletes old snapshots.
            Err(error) if error.is_damage() && attempts_left > 0 => {}
            Ok(attempt) if attempt.is_outdated && is_running && attempts_left > 0 => {}
            last => break last.map_err(|error| failure(&error))?,
        }
        for part in ["log", "snapshots"].map(|part| dir.join(part)) {
            fs::remove_dir_all(&part).map_err(|error| Error::file(&part, &error))?;
        }
        sleep(if is_running { RETRY_PAUSE } else { POLL_PERIOD });
    };
    copy_program(&store, &states, &states_in(dir)).map_err(|error| failure(&error))?;
    Ok((copied, contents))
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
    dir: &Path,
    listener: &Listener,
) -> Result<Attempt, BackupError> {
    // States are opened first, because the log only grows and must reach them.
    let unpacked = store.open_unpacked(&dir.join("packing")).unwrap_or_else(|error| {
        listener.warning(error.code(), &format!("the newest state is left out: {error}"));
        None
    });
    let mut states: Vec<_> = unpacked.into_iter().chain(store.open_states()).collect();
    let to = Folders {
        log: FileDisk::open(dir.join("log"))?,
        snapshots: FileDisk::open(dir.join("snapshots"))?,
        owner: config.owner(),
    };
    let from = overlay::open_read_only(&config.data(), config.owner())?;
    let copied = backup::copy(&from, &to, config.policies())?;
    let copy = overlay::open_read_only(dir, to.owner)?;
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
