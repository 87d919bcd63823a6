//! `[log]`: how much of the log is kept.

use super::ConfigError;
use quorate_replica::Limits;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The default of `keep_blocks`.
const KEEP_BLOCKS_DEFAULT: u64 = 10_000;

/// How long the log keeps requests and answers, which are most of it. Everything that they are
/// proven by stays. Each operator's own. By default all of it is kept. What replicas and retries
/// still need is kept whatever stands here.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogTable {
    /// Days for which they are kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_days: Option<u64>,
    /// Bytes that they take at most; above it the oldest go.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_bytes: Option<u64>,
    /// A folder, relative to this file, to which they are written before they go, in files that
    /// `quorate audit` and `quorate verify` read. Best on another disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<PathBuf>,
    /// How many of the newest entries keep theirs whatever the limits say: as many as retries may
    /// ask for, and fewer in development clusters alone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_entries: Option<u64>,
    /// With the engine `cometbft`: how many blocks CometBFT keeps below the last certified one;
    /// 10,000 if not set, and at least 4. A replica that misses more rejoins without them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_blocks: Option<u64>,
}

impl LogTable {
    /// Whether anything is ever pruned.
    #[must_use]
    pub fn has_limit(&self) -> bool {
        self.keep_days.is_some() || self.keep_bytes.is_some()
    }

    /// [`Self::keep_blocks`], or its default.
    pub fn blocks_kept(&self) -> u64 {
        self.keep_blocks.unwrap_or(KEEP_BLOCKS_DEFAULT)
    }

    /// Checks the numbers.
    pub(super) fn check(&self, limits: &Limits, development: bool) -> Result<(), ConfigError> {
        let entries_min = if development { 1 } else { limits.replay_window };
        let checks = [
            ("log.keep_days", self.keep_days, 1..=100_000),
            ("log.keep_bytes", self.keep_bytes, 1 << 16..=1 << 60),
            ("log.keep_entries", self.keep_entries, entries_min..=1 << 60),
            ("log.keep_blocks", self.keep_blocks, 4..=1 << 60),
        ];
        for (field, value, bounds) in checks {
            if let Some(value) = value.filter(|value| !bounds.contains(value)) {
                return Err(ConfigError::OutOfBounds { field, value, bounds });
            }
        }
        Ok(())
    }
}
