//! Fetches and checks the commands that a view-change message names, before the message counts.
//!
//! In PBFT such a message holds what a quorum prepared. Here it holds what one replica voted for,
//! which may be a Byzantine primary's own proposal. If a view implied a command that no correct
//! replica votes for, every later view would inherit it. So the new primary leaves such a message
//! out, and no correct replica acknowledges a new view that takes the command over.

use super::{State, history::candidates};
use crate::{
    Effect,
    wire::{Command, HybsterViewChange},
};
use quorate_types::{
    Digest, Slot,
    bug::{Bug, seeded},
};
use std::collections::{BTreeMap, BTreeSet, btree_map::Entry};

/// The commands that the current view change waits for.
#[derive(Clone, Debug, Default)]
pub(super) struct Vetting {
    /// The commands without which this replica cannot start or acknowledge the view.
    wanted: BTreeSet<(Slot, Digest)>,
    /// The commands that the replica was asked about, and whether it has accepted them.
    verdicts: BTreeMap<(Slot, Digest), bool>,
}

impl Vetting {
    pub(super) fn wants(&self, slot: Slot, digest: Digest) -> bool {
        self.wanted.contains(&(slot, digest))
    }

    /// The commands above `stable` that a message names, and that are missing or not vetted.
    pub(super) fn unchecked<C: Command>(
        &self,
        state: &State<C>,
        message: &HybsterViewChange,
        stable: Slot,
    ) -> Vec<(Slot, Digest)> {
        let named = candidates(message).map(|(slot, (_, _, digest))| (slot, digest));
        let missing = named.filter(|(slot, digest)| !state.has_command(*slot, digest));
        let is_implied = |slot| message.base.iter().any(|it| it.summary.implied_at(slot).is_some());
        let proposed = message.entries.iter().filter(|entry| entry.prepares.is_empty());
        let unvetted = proposed
            .map(|entry| (entry.header.slot, entry.header.digest))
            .filter(|(slot, digest)| !is_implied(*slot) && !self.is_vetted(state, *slot, *digest));
        let settled = stable.max(state.window().committed());
        missing.chain(unvetted).filter(|(slot, _)| *slot > settled).collect()
    }

    fn is_vetted<C: Command>(&self, state: &State<C>, slot: Slot, digest: Digest) -> bool {
        let known = state.slots.get(&slot).map(|it| [it.prepared_digest(), it.decided_digest()]);
        known.is_some_and(|known| known.contains(&Some(digest)))
            || self.verdicts.get(&(slot, digest)) == Some(&true)
            || seeded(Bug::ReportedProposalUnvetted)
    }

    /// Fetches the missing commands among these, and asks the replica to vet the others.
    pub(super) fn request<C: Command>(
        &mut self,
        state: &mut State<C>,
        commands: BTreeSet<(Slot, Digest)>,
    ) {
        let instance = state.config.instance;
        let view = state.view();
        let noop = state.noop;
        for &(slot, digest) in &commands {
            if !state.has_command(slot, &digest) {
                state.fetch(slot, digest);
            } else if let Entry::Vacant(verdict) = self.verdicts.entry((slot, digest)) {
                verdict.insert(false);
                let proposal = state.slots.get(&slot).and_then(|it| it.command(&digest, &noop)?);
                state.out.push(Effect::Vet { instance, slot, view, digest, proposal });
            }
        }
        self.wanted = commands;
    }

    /// Notes that the replica has accepted a command. Returns `false` if it was not asked.
    pub(super) fn accept(&mut self, slot: Slot, digest: Digest) -> bool {
        self.verdicts.get_mut(&(slot, digest)).map(|is_accepted| *is_accepted = true).is_some()
    }

    /// Lets the next request ask again about commands that were not accepted. One that came too
    /// early may be acceptable by now.
    pub(super) fn retry_refused(&mut self) {
        self.verdicts.retain(|_, is_accepted| *is_accepted);
    }

    pub(super) fn forget_verdicts(&mut self) {
        self.verdicts.clear();
    }
}
