//! What a report names must be here, and be fit to order, before the report counts.
//!
//! In PBFT a report holds what a quorum prepared. Here it holds what one replica voted for, which
//! may be a Byzantine primary's own proposal. A view that implied a command for which nobody votes
//! would hand it on to every later one. So the new primary leaves such a report out, and no correct
//! replica acknowledges an opening that takes the command over.

use super::{history::candidates, message::HybsterViewChange};
use crate::{
    Effect, Verdict,
    pbft::{Command, Out, Pbft, message::Header},
};
use quorate_types::{
    Digest, Slot,
    bug::{Bug, seeded},
};
use std::collections::BTreeSet;

impl<C: Command> Pbft<C> {
    /// What a report names above a slot that this replica does not hold, or has not vetted.
    pub(super) fn lacking(&self, leave: &HybsterViewChange, stable: Slot) -> Vec<(Slot, Digest)> {
        let named = candidates(leave).map(|(slot, (_, _, digest))| (slot, digest));
        let missing = named.filter(|(slot, digest)| !self.holds(*slot, digest));
        let is_implied = |slot| leave.base.iter().any(|it| it.summary.implied_at(slot).is_some());
        let proposed = leave.entries.iter().filter(|entry| entry.prepares.is_empty());
        let unvetted = proposed
            .map(|entry| (entry.header.slot, entry.header.digest))
            .filter(|(slot, digest)| !is_implied(*slot) && !self.is_vetted(*slot, *digest));
        let settled = stable.max(self.window.committed());
        missing.chain(unvetted).filter(|(slot, _)| *slot > settled).collect()
    }

    fn holds(&self, slot: Slot, digest: &Digest) -> bool {
        *digest == self.noop || self.slots.get(&slot).is_some_and(|it| it.payload(digest).is_some())
    }

    fn is_vetted(&self, slot: Slot, digest: Digest) -> bool {
        let has_votes = self.slots.get(&slot).is_some_and(|state| {
            let own = state.prepared.as_ref().map(|it| it.header.digest);
            [own, state.decided_digest()].contains(&Some(digest))
        });
        let vetted = self.trusted.as_ref().and_then(|it| it.vetted.get(&(slot, digest)));
        has_votes || vetted == Some(&true) || seeded(Bug::ReportedProposalUnvetted)
    }

    /// Asks others for the payloads among these that are not here, and the replica about the rest.
    pub(super) fn want(&mut self, lacking: BTreeSet<(Slot, Digest)>, out: &mut Out<C>) {
        let (instance, view, noop) = (self.config.instance, self.view, self.noop);
        for &(slot, digest) in &lacking {
            if !self.holds(slot, &digest) {
                self.fetch(slot, digest, out);
            } else if let Some(trusted) = self.trusted()
                && !trusted.vetted.contains_key(&(slot, digest))
            {
                trusted.vetted.insert((slot, digest), false);
                let proposal = self.slots.get(&slot).and_then(|it| it.content(&digest, &noop)?);
                out.push(Effect::Vet { instance, slot, view, digest, proposal });
            }
        }
        if let Some(trusted) = self.trusted() {
            trusted.wanted = lacking;
        }
    }

    pub(in crate::pbft) fn on_vetted(&mut self, of: Header, verdict: Verdict, out: &mut Out<C>) {
        let is_good = verdict == Verdict::Accepted && of.view == self.view;
        let asked = self.trusted().and_then(|it| it.vetted.get_mut(&(of.slot, of.digest)));
        if let Some(vetted) = asked.filter(|_| is_good) {
            *vetted = true;
            self.collect_leaves(out);
            self.acknowledge(out);
        }
    }

    /// What came too early may have its time, or its place, by now.
    pub(in crate::pbft) fn vet_anew(&mut self) {
        if let Some(trusted) = self.trusted() {
            trusted.vetted.retain(|_, is_good| *is_good);
        }
    }
}
