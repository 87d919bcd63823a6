//! Checks the settings for trusted counters.

use super::{Config, ConfigError, ConfigFile, invalid};
use crate::member::parse_key;
use quorate_protocol::EngineKind;
use quorate_types::PublicKey;
use std::path::{Path, PathBuf};

impl Config {
    /// Returns the path of the identity key of this replica's counter, if it has one.
    pub fn counter_identity(&self) -> Option<PathBuf> {
        self.file.counter_identity.as_ref().map(|path| self.folder.join(path))
    }

    /// Returns the counters' public identity keys, by replica id. The list may be empty.
    pub fn counter_identities(&self) -> &[PublicKey] {
        &self.counter_identities
    }
}

/// Returns the path of the `counter.lock` of the counter that listens on `socket`.
pub fn counter_lock_path(socket: &Path) -> PathBuf {
    socket.with_extension("lock")
}

/// Parses and checks `counter_identities`.
pub(super) fn parse_identities(
    file: &ConfigFile,
    engine: EngineKind,
) -> Result<Vec<PublicKey>, ConfigError> {
    let texts = &file.counter_identities;
    let error = |text: &str, reason| invalid("counter_identities", text, reason);
    let key =
        |hex: &String| parse_key(hex.trim()).ok_or_else(|| error(hex, "expected 64 hex digits"));
    let keys = texts.iter().map(key).collect::<Result<Vec<_>, _>>()?;
    let reason = match engine.has_counters() {
        _ if keys.is_empty() => return Ok(keys),
        false => "this engine has no trusted counters; remove the setting",
        _ if keys.len() != file.members.len() => "expected one key for each member",
        _ if file.counter_identity.is_none() => "requires `counter_identity` to be set too",
        true => return Ok(keys),
    };
    Err(error(&texts.join(", "), reason))
}

/// Returns the largest window that the engine's counter supports. A counter must remember the votes
/// of more than seven windows, so that it can issue them again.
pub(super) fn window_max(engine: EngineKind) -> u64 {
    match engine.has_counters() {
        false => u64::MAX,
        true => quorate_crypto::counter::ISSUED_MAX as u64 / 8,
    }
}
