//! Reads the configurations, texts and policies that lie beside a log, and makes temporary folders.

use crate::Error;
use quorate_config::{Config, SequencerConfig};
use quorate_ledger::{FileDisk, policies};
use quorate_proof::{PolicyChain, PolicyTree, Strict};
use quorate_system::entries::remove_written;
use quorate_types::plain_text;
use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    thread::sleep,
    time::{Duration, Instant},
};

/// How long an exiting program may still write to its folder.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(3);

/// The advice for a command that needs a log, and got a sequencer's files.
pub const NO_LOG_HINT: &str =
    "a sequencer keeps no log; run this at a replica, whose log has every request of layer 2";

/// Reads a text file. Accepts a BOM, UTF-16 and CRLF, as editors write them.
pub(crate) fn read_text(path: &Path) -> Result<String, Error> {
    let bytes = fs::read(path).map_err(|error| Error::file(path, &error))?;
    plain_text(&bytes).map_err(|error| {
        Error::usage("file-encoding", format_args!("{} is {error}", path.display()))
    })
}

/// Loads a sequencer's configuration. Returns `None` if the file is not a sequencer's.
pub fn load_sequencer(path: &Path) -> Result<Option<SequencerConfig>, Error> {
    let loaded = SequencerConfig::is_sequencer_file(path).then(|| SequencerConfig::load(path));
    loaded.transpose().map_err(|error| Error::config(path, &error))
}

/// Loads the `quorate.toml` of a replica whose log is needed.
pub fn load_config_for_log(path: &Path) -> Result<Config, Error> {
    Config::load(path).map_err(|error| match error.code() {
        "config-is-sequencer" => Error::config(path, &error).hint(NO_LOG_HINT),
        _ => Error::config(path, &error),
    })
}

/// Adds what a log's folder or an archive can prove. Its files fail later if they are unrelated.
pub fn add_stored_policies(chain: &mut PolicyChain, disk: &FileDisk) -> Result<(), Error> {
    let text = policies::read(disk).map_err(|error| Error::failed(error.code(), error))?;
    let half = policies::group(disk).map_err(|error| Error::failed(error.code(), error))?;
    let stored = text.map(|text| PolicyTree::parse(&text, &Strict)).transpose()?;
    Ok(chain.add_related(stored.as_ref(), half)?)
}

/// Creates a temporary folder whose name begins with `prefix`. Other users cannot enter it.
pub fn create_temp_folder(prefix: &str) -> Result<PathBuf, Error> {
    let mut random = [0; 8];
    getrandom::fill(&mut random)
        .map_err(|error| Error::failed("key-randomness", format_args!("no randomness: {error}")))?;
    let name = format!("{prefix}-{:016x}", u64::from_le_bytes(random));
    let path = std::env::temp_dir().join(name);
    fs::DirBuilder::new().mode(0o700).create(&path).map_err(|error| {
        Error::file(&path, &error).hint("set TMPDIR to a writable folder that allows executables")
    })?;
    Ok(path)
}

/// Removes a folder, and retries while a program that is ending still writes to it.
pub fn remove_folder(path: &Path) {
    let deadline = Instant::now() + REMOVE_TIMEOUT;
    while remove_written(path).is_err() && path.exists() && Instant::now() < deadline {
        sleep(Duration::from_millis(50));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::MetadataExt as _;

    #[test]
    fn a_temporary_folder_is_private_and_is_removed_whatever_its_modes() {
        let folder = create_temp_folder("quorate-test").unwrap();
        assert_eq!(folder.metadata().unwrap().mode() & 0o777, 0o700);
        fs::create_dir_all(folder.join("closed/inner")).unwrap();
        let no_mode = std::os::unix::fs::PermissionsExt::from_mode(0o0);
        fs::set_permissions(folder.join("closed"), no_mode).unwrap();
        remove_folder(&folder);
        assert!(!folder.exists());
    }
}
