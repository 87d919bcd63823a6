//! Room for the outcome.
//!
//! One slot is with the instances at a time. Those behind it wait among the decided ones, and must
//! leave room for the outcome that the first of them needs: without it nothing is executed, and the
//! window never moves. So the window above the stable slot has three parts, and backups hold back
//! their votes for what has no place in its part until the window moves:
//!
//! | slots | what they take |
//! |---|---|
//! | the lower half | anything |
//! | those above | outcomes alone, and each slot once all before it are decided |
//! | the last quarter of all | of these, what settles an uncertified slot for the first time |
//!
//! What a view change proposes again is exempt: a quorum gave it its place. The second row leaves
//! it no gap to fill in the upper half; the third keeps outcomes that nobody needs (who has all n
//! reports may have executed the slot already) from taking the last slot. As the slot that awaits
//! an outcome is the first of the window, one free slot is always enough.

use crate::{
    outcomes::outcome,
    pipeline::{batch::Backlog, order::Ordered},
    replica::{Effects, Replica},
};
use quorate_protocol::{self as protocol, Protocol, Verdict};
use quorate_types::{Batch, Digest, Item, Moment, Slot, View};

#[derive(Debug)]
pub(super) struct HeldBack {
    view: View,
    digest: Digest,
    verdict: Verdict,
    /// What the proposal settles, if it is nothing but an outcome.
    settles: Option<Slot>,
    /// What its outcome is about, if further reports could still change that.
    cuts_short: Option<Slot>,
}

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// Keeps back the verdict on a proposal that has no place where it stands. `true` if it may go.
    pub(crate) fn may_judge(
        &mut self,
        (slot, view, digest): (Slot, View, Digest),
        proposal: Option<&Batch>,
        fresh: bool,
        verdict: Verdict,
    ) -> bool {
        let stable = self.certifier.stable_slot();
        if !self.config.instances || !self.instances.is_near(slot, stable) {
            return true;
        }
        self.instances.judged.insert(slot, view);
        let items = proposal.map_or(&[][..], |batch| &batch.items);
        let outcome = items.iter().find_map(|item| match item {
            Item::Outcome(outcome) => Some(outcome),
            _ => None,
        });
        let committee = self.config.committee;
        let sound = outcome.filter(|_| verdict == Verdict::Accepted);
        let cuts_short =
            sound.filter(|it| !outcome::is_conclusive(it, committee)).map(|it| it.slot);
        let outcome = outcome.map(|it| it.slot);
        match outcome {
            Some(about) => _ = self.instances.proposed.insert(slot, (view, about)),
            None => _ = self.instances.proposed.remove(&slot),
        }
        let settles = outcome.filter(|_| items.len() == 1);
        let held = HeldBack { view, digest, verdict, settles, cuts_short };
        if !fresh || self.is_due(slot, &held) {
            self.instances.held_back.remove(&slot);
            return true;
        }
        self.instances.held_back.insert(slot, held);
        false
    }

    fn is_due(&self, slot: Slot, held: &HeldBack) -> bool {
        self.has_place(slot, held.settles) && held.cuts_short.is_none_or(|it| self.waited_for(it))
    }

    /// Whether a slot of the window takes a proposal that settles nothing but this.
    pub(crate) fn has_place(&self, slot: Slot, settles: Option<Slot>) -> bool {
        if slot <= self.last_for_all() {
            return true;
        }
        let Some(about) = settles else { return false };
        let before = self.executed().next().0..slot.0;
        let follows = before.map(Slot).all(|slot| self.decided.contains_key(&slot));
        let (stable, window) = (self.certifier.stable_slot(), self.config.window);
        let last = slot.0 > stable.0.saturating_add(window - (window / 4).max(1));
        let first = about > stable && !self.instances.ordered.contains_key(&about);
        follows && (!last || first)
    }

    /// The last slot that takes anything: above it there is room for outcomes alone.
    pub(crate) fn last_for_all(&self) -> Slot {
        let stable = self.certifier.stable_slot();
        let half = if self.config.instances { self.config.window / 2 } else { u64::MAX };
        Slot(stable.0.saturating_add(half))
    }

    /// Whether the slot that is proposed next takes outcomes alone. The engine may know a later
    /// slot to be stable than this replica has executed: after a loss of power it executes again.
    pub(crate) fn is_crowded(&self) -> bool {
        let of_view = |(slot, view): (&Slot, View)| (view == self.view).then_some(*slot);
        let judged =
            self.instances.judged.iter().rev().find_map(|(slot, view)| of_view((slot, *view)));
        let decided = self.decided.last_key_value().map(|(slot, _)| *slot);
        let last = judged.max(decided).unwrap_or_default().max(self.executed());
        self.config.instances && last.next() > self.last_for_all()
    }

    /// Gives the verdicts for which there is a place by now, and fills further.
    pub(super) fn release_held_back(&mut self, at: Moment, out: &mut Effects<P>) {
        let fits = |it: &Self| {
            let mut held = it.instances.held_back.iter();
            held.find(|(slot, held)| it.is_due(**slot, held)).map(|(slot, _)| *slot)
        };
        while let Some(slot) = fits(self)
            && let Some(HeldBack { view, digest, verdict, .. }) =
                self.instances.held_back.remove(&slot)
        {
            self.drive(
                at,
                protocol::Input::Verdict { instance: 0, slot, view, digest, verdict },
                out,
            );
        }
        if self.fill > self.executed()
            && let Some(through) = self.filling()
        {
            self.drive(at, protocol::Input::Fill { through }, out);
        }
    }

    /// What the instances have before them; `None` where they execute nothing.
    pub(crate) fn backlog(&self) -> Option<Backlog> {
        let first = self.instances.awaited()?;
        let has_requests = |ordered: &&Ordered| {
            let items = ordered.batch().map_or(&[][..], |batch| &batch.items);
            items.iter().any(|item| matches!(item, Item::Request(_)))
        };
        let last = self.decided.values().rev().find(has_requests).map(Ordered::slot);
        Some(Backlog { first, last: last.map_or(first, |last| last.max(first)) })
    }

    /// Whether requests wait because the instances do, which is not the primary's fault.
    pub(crate) fn is_backlogged(&self) -> bool {
        // What the primary has in the air, of which nobody knows how much; of a small window less.
        let ahead = (self.config.limits.pipeline as u64).min(self.config.window / 4);
        let waiting = self.decided.len() as u64;
        self.instances.is_awaiting() && waiting.saturating_add(ahead) >= self.config.window / 2
    }
}
