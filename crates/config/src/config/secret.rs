//! Where a chain's common secrets are. Old ones stay, for replays.

use super::{Config, MembershipConfig};
use crate::member::parse_key;
use std::{path::PathBuf, sync::Arc};

impl Config {
    /// The hashes of the secrets that configs name, oldest first.
    #[must_use]
    pub fn secrets(&self) -> Vec<String> {
        let all = self.policies.proofs().map(|it| &it.next).chain(self.joining().map(Arc::as_ref));
        let mut hashes: Vec<_> = all
            .filter_map(|it| MembershipConfig::of(it.successors.first()?).ok()?.secret)
            .collect();
        hashes.dedup();
        hashes
    }

    /// The folder whose `common.key` has this hash, given the hash of the chain's `first` secret.
    #[must_use]
    pub fn secret_folder(&self, hash: &str, first: Option<&String>) -> PathBuf {
        match parse_key(hash).filter(|_| first.is_some_and(|it| it != hash)) {
            Some(hash) => self.keys().join(format!("secret-{hash}")),
            None => self.keys(),
        }
    }
}
