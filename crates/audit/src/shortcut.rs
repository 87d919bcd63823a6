//! Finds the signed states with which a member's audit gets past entries that it cannot execute.

use crate::{folder::DataFolder, program::store_in};
use quorate_proof::{Policy, PolicyChain};
use quorate_store::states::{KeptStates, OpenState};
use quorate_types::Index;
use std::path::Path;

/// The states of an audited folder.
pub(crate) struct Shortcuts {
    store: KeptStates,
    /// The policy at the log's newest head. Only its members can prove a state.
    policy: Policy,
}

impl Shortcuts {
    pub(crate) fn of(log: &DataFolder, folder: &Path, policies: &PolicyChain) -> Option<Self> {
        let policy = policies.up_to(log.certified_size()?).newest().clone();
        Some(Self { store: store_in(folder)?, policy })
    }

    /// Returns the signed state that skips the least, among those that replace the entries before
    /// `needed`.
    pub(crate) fn first_from(&self, needed: Index) -> Option<OpenState> {
        let is_usable = |open: &OpenState| {
            open.state.next >= needed && open.signatures.verify(&open.state, &self.policy).is_some()
        };
        self.store.open_states().into_iter().filter(is_usable).min_by_key(|open| open.state.next)
    }
}
