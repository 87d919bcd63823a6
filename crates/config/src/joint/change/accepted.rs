//! The file in which an operator tells the replica which proposal to accept.

use crate::config::{Config, participation::ProposalFile, read_text};
use quorate_proof::NextEpoch;
use quorate_system::files;
use quorate_types::UnixMillis;
use serde::{Deserialize, Serialize};
use std::{fs, io, path::PathBuf};

const LIFETIME_MS: u64 = 7 * 24 * 3_600_000;

/// An operator's acceptance. It lasts for seven days.
#[derive(Deserialize, Serialize)]
pub struct Accepted {
    until_ms: u64,
    #[serde(flatten)]
    proposal: ProposalFile,
}

impl Accepted {
    /// Where the file is.
    #[must_use]
    pub fn path(config: &Config) -> PathBuf {
        config.data().join("accepted.txt")
    }

    /// Returns the accepted proposal, unless its time or its epoch is over.
    #[must_use]
    pub fn read(config: &Config, now: UnixMillis) -> Option<NextEpoch> {
        let file: Self = toml::from_str(&read_text(&Self::path(config)).ok()?).ok()?;
        let next = file.proposal.into_proposal();
        (now.0 < file.until_ms && next.check(config.policy()).is_ok()).then_some(next)
    }

    /// Accepts a checked proposal instead of any other.
    pub fn write(config: &Config, next: &NextEpoch, now: UnixMillis) -> io::Result<()> {
        let file =
            Self { until_ms: now.0.saturating_add(LIFETIME_MS), proposal: ProposalFile::of(next) };
        files::write(&Self::path(config), toml::to_string(&file).map_err(io::Error::other)?)?;
        files::give_to_owner(&Self::path(config))
    }

    /// Takes the acceptance back.
    pub fn remove(config: &Config) -> io::Result<()> {
        files::ignore_not_found(fs::remove_file(Self::path(config)))?;
        files::sync_parent(&Self::path(config))
    }
}
