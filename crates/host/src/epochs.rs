//! What an instance must know about changes of members. It keeps running across them.

use quorate_proof::{Policy, PublicUrl};
use quorate_system::locked;
use quorate_types::Index;
use std::{
    path::PathBuf,
    sync::{Arc, Mutex},
};

/// An epoch after the first.
#[derive(Debug, Eq, PartialEq)]
pub struct LaterEpoch {
    /// The index of its first entry.
    pub first: Index,
    /// Its operators' keys.
    pub policy: Policy,
    /// How many of them must accept a difference.
    pub quorum: usize,
    /// The public URLs that earlier epochs did not have.
    pub new_urls: Vec<PublicUrl>,
    /// The folder of its common secret.
    pub secret_dir: PathBuf,
    /// Whether a program with checkpoints takes one where it begins.
    pub restarts: bool,
}

/// The later epochs so far, in order. Clones share the list.
#[derive(Clone, Debug, Default)]
pub struct LaterEpochs(Arc<Mutex<Arc<[LaterEpoch]>>>);

impl PartialEq for LaterEpochs {
    fn eq(&self, other: &Self) -> bool {
        self.get() == other.get()
    }
}

impl Eq for LaterEpochs {}

impl LaterEpochs {
    /// Returns the list.
    #[must_use]
    pub fn get(&self) -> Arc<[LaterEpoch]> {
        locked(&self.0).clone()
    }

    /// Replaces the list with a longer one, before any entry of its last epoch is executed.
    pub fn set(&self, epochs: Arc<[LaterEpoch]>) {
        *locked(&self.0) = epochs;
    }

    /// The first entry in which a URL counts, if a later epoch has added it.
    #[must_use]
    pub fn first_use(&self, url: &PublicUrl) -> Option<Index> {
        locked(&self.0).iter().find(|it| it.new_urls.contains(url)).map(|it| it.first)
    }

    /// Whether an epoch that restarts the program begins at this entry.
    pub(crate) fn restarts_at(&self, next: Index) -> bool {
        locked(&self.0).iter().any(|epoch| epoch.restarts && epoch.first == next)
    }
}
