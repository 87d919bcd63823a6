//! Defines and checks `[log]`, the settings for pruning.

use super::{ConfigError, check_range, invalid};
use quorate_replica::Limits;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

const KEEP_BLOCKS_DEFAULT: u64 = 10_000;

/// Pruning of logged requests and responses, which is off by default. It keeps their proofs, and
/// whatever replicas and retries still need.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct LogTable {
    /// How many days to keep them: 1 to 100,000. Both this clock and the newest entry's time must
    /// be that much later, so an idle chain keeps them until its next entry.
    pub keep_days: Option<u64>,
    /// After how many days to erase (`docs/tasks/erase.md`) them, even on an idle chain, and
    /// although retries and lagging replicas could use them: 1 to 100,000.
    pub erase_after_days: Option<u64>,
    /// Their maximum total size, at least 64 KiB. The oldest are pruned first.
    pub keep_bytes: Option<u64>,
    /// A folder, preferably on another disk, that receives them before pruning. `quorate audit` and
    /// `quorate verify` read it.
    pub archive: Option<PathBuf>,
    /// How many recent entries are never pruned. The default and, outside development, the minimum
    /// is as many as retries may need.
    pub keep_entries: Option<u64>,
    /// How many blocks CometBFT keeps below the last certified one: at least 4, by default 10,000.
    /// A replica that misses more rejoins without them.
    pub keep_blocks: Option<u64>,
}

impl LogTable {
    /// Returns whether pruning is enabled.
    pub fn has_limit(&self) -> bool {
        self.keep_days.is_some() || self.keep_bytes.is_some() || self.erase_after_days.is_some()
    }

    /// Returns [`Self::keep_blocks`], or its default.
    pub fn blocks_kept(&self) -> u64 {
        self.keep_blocks.unwrap_or(KEEP_BLOCKS_DEFAULT)
    }

    /// Checks that each value is in its range.
    pub(super) fn check(&self, limits: &Limits, development: bool) -> Result<(), ConfigError> {
        if let Some(days) = self.erase_after_days {
            let refuse = |reason| Err(invalid("log.erase_after_days", days.to_string(), reason));
            if self.keep_entries.is_some() {
                return refuse("it would erase what `keep_entries` keeps; remove one of them");
            }
            if self.keep_days > Some(days) {
                return refuse("it would erase what `keep_days` keeps; remove that, or lower it");
            }
        }
        let entries_min = if development { 1 } else { limits.replay_window };
        let checks = [
            ("log.keep_days", self.keep_days, 1..=100_000),
            ("log.erase_after_days", self.erase_after_days, 1..=100_000),
            ("log.keep_bytes", self.keep_bytes, 1 << 16..=1 << 60),
            ("log.keep_entries", self.keep_entries, entries_min..=1 << 60),
            ("log.keep_blocks", self.keep_blocks, 4..=1 << 60),
        ];
        checks.into_iter().try_for_each(|(field, value, bounds)| {
            value.map_or(Ok(()), |value| check_range(field, value, bounds))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_is_refused_beside_a_promise_to_keep_more() {
        let is_valid = |text: &str| {
            let table: LogTable = toml::from_str(&text.replace(", ", "\n")).unwrap();
            table.check(&Limits::of(quorate_proof::ChainRules::NEWEST), false).is_ok()
        };
        assert!(is_valid("erase_after_days = 30, keep_days = 30, keep_bytes = 65536"));
        assert!(!is_valid("erase_after_days = 30, keep_days = 31"));
        assert!(!is_valid("erase_after_days = 30, keep_entries = 600000"));
        assert!(!is_valid("erase_after_days = 0"));
    }

    #[test]
    fn a_deadline_is_refused_for_a_service_that_needs_the_whole_log() {
        let folder = tempfile::tempdir().unwrap();
        let created = crate::init(&crate::ClusterPlan::example(folder.path())).unwrap();
        let mut file = crate::Config::load(&created.configs[0]).unwrap().file().clone();
        (file.service, file.log.erase_after_days) = ("http://127.0.0.1:9000".to_owned(), Some(30));
        let error = crate::Config::check(file, folder.path().to_owned()).unwrap_err();
        assert!(error.to_string().contains("erase_after_days"), "{error}");
    }
}
