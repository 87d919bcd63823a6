//! The errors of a setup by several organisations.

use crate::member::MEMBER_FILE;
use std::path::PathBuf;

/// The reason why the member files do not form a cluster.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum JointSetupError {
    /// A member file is unreadable or invalid.
    #[error("the member file {}: {reason}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The problem with the file.
        reason: String,
    },
    /// A member file's time is in the future.
    #[error(
        "the member file {} is dated {ahead_s} s in the future: check both machines' clocks",
        path.display()
    )]
    Clock {
        /// The file.
        path: PathBuf,
        /// How many seconds the file's time is ahead.
        ahead_s: u64,
    },
    /// No member file matches the keys in this folder.
    #[error(
        "no member file matches the keys in {}: also list this folder's own {MEMBER_FILE}",
        .0.display()
    )]
    NotListed(PathBuf),
    /// The number of sequencers is neither 0 nor 2.
    #[error(
        "layer 2 needs exactly two sequencers, but the member files describe {}: {}",
        .0.len(),
        .0.join(", ")
    )]
    Sequencers(Vec<String>),
    /// The keys already serve another cluster.
    #[error("the keys in {} serve a cluster in which {difference}; {advice}", path.display())]
    KeysInUse {
        /// The folder of the keys.
        path: PathBuf,
        /// The first setting that differs.
        difference: String,
        /// The steps that the operator can take.
        advice: String,
    },
}

impl JointSetupError {
    /// Returns the stable code for `quorate explain`.
    pub fn code(&self) -> &'static str {
        match self {
            Self::File { .. } => "member-file",
            Self::Clock { .. } => "member-clock",
            Self::NotListed(_) => "member-not-listed",
            Self::Sequencers(_) => "member-sequencers",
            Self::KeysInUse { .. } => "member-used",
        }
    }
}
