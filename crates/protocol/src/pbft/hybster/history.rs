//! What reports prove, and what follows from a quorum of them. Everyone computes it by himself.

use super::{
    epoch::ANNOUNCEMENTS_EACH,
    message::{Established, Leave, Opening, Summary, is_bare},
};
use crate::pbft::{message::Prepared, view_change::REPORT_WINDOWS};
use quorate_types::{
    Committee, Digest, PublicKey, ReplicaId, Slot, StableCertificate, Tally, View,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Moves of a counter that a report may hold: who left more views in vain waits until everybody is
/// there.
pub const LINKS_MAX: usize = 1_024;

/// What all replicas of an instance were told alike.
#[derive(Clone, Copy, Debug)]
pub struct Frame {
    /// Which instance.
    pub instance: u32,
    /// Who takes part.
    pub committee: Committee,
    /// How many slots above the stable one may be open.
    pub window: u64,
    /// The digest of the no-op.
    pub noop: Digest,
}

/// What a sound opening comes to.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Opened {
    /// What is acknowledged.
    pub summary: Summary,
    /// What proves its stable slot.
    pub certificate: Option<Arc<StableCertificate>>,
}

impl Frame {
    fn stands_at(&self, stable: Slot, certificate: Option<&Arc<StableCertificate>>) -> bool {
        certificate.map_or(Some(Slot(0)), |it| it.position(self.instance)) == Some(stable)
    }

    fn far(&self, stable: Slot) -> u64 {
        stable.0.saturating_add(self.window.saturating_mul(REPORT_WINDOWS))
    }

    /// Whether enough replicas acknowledged a view: a quorum, of which one is correct; or all,
    /// where a counter got a new key, so that no two tables of keys can be established for one
    /// view.
    #[must_use]
    pub fn is_established(&self, established: &Established) -> bool {
        let Established { summary, certificate, acks } = established;
        let mut tally = Tally::new(self.committee);
        let distinct = acks.iter().all(|ack| tally.add(ack.signer));
        let enough =
            if summary.all { tally.count() == self.committee.n() } else { tally.is_quorum() };
        let implied = u64::try_from(summary.implied.len()).unwrap_or(u64::MAX);
        distinct
            && enough
            && summary.keys.len() == self.committee.n()
            && summary.since <= summary.view
            && summary.stable.0.saturating_add(implied) <= self.far(summary.stable)
            && self.stands_at(summary.stable, certificate.as_ref())
    }

    /// Whether a report is one that a correct replica can make.
    #[must_use]
    pub fn is_sound(&self, leave: &Leave) -> bool {
        let formed = self.committee.contains(leave.signer)
            && leave.view > View(0)
            && leave.links.len() <= LINKS_MAX
            && leave.doubts.len() <= self.committee.n().saturating_mul(ANNOUNCEMENTS_EACH)
            && leave.doubts.iter().all(|it| it.view < leave.view)
            && self.stands_at(leave.stable, leave.certificate.as_ref());
        let Some(base) = &leave.base else { return formed && leave.entries.is_empty() };
        let mut last = leave.stable;
        formed
            && self.is_established(base)
            && base.summary.view < leave.view
            && base.summary.stable <= leave.stable
            && leave.entries.iter().all(|entry| {
                let slot = entry.header.slot;
                let ascends = slot > last && slot.0 <= self.far(leave.stable);
                last = slot;
                ascends && self.is_entry(entry, &base.summary)
            })
    }

    /// Whether an entry is a proposal of the base's primary that fits how its view began, or a
    /// decision under the same keys.
    fn is_entry(&self, entry: &Prepared, base: &Summary) -> bool {
        let header = entry.header;
        let primary = self.committee.primary(header.view);
        let is_proposal = header.view == base.view
            && entry.proposal.signer == primary
            && entry.prepares.is_empty()
            && base.implied_at(header.slot).is_none_or(|implied| implied == header.digest);
        is_proposal || {
            let mut tally = Tally::new(self.committee);
            let votes = std::iter::once(&entry.proposal).chain(&entry.prepares);
            (base.since..=base.view).contains(&header.view)
                && votes.map(|vote| vote.signer).all(|signer| tally.add(signer))
                && tally.is_quorum()
        }
    }

    /// The reports among these that open a view by themselves: complete ones, under the keys that
    /// the newest of them knows, of replicas whose keys are beyond doubt.
    #[must_use]
    pub fn complete_among(&self, leaves: &[Arc<Leave>]) -> Vec<Arc<Leave>> {
        let complete = leaves.iter().filter(|leave| leave.is_complete());
        let mut kept: Vec<Arc<Leave>> = complete.cloned().collect();
        loop {
            let newest = newest_base(&kept);
            let doubted = doubted(&kept, newest.as_deref());
            let before = kept.len();
            kept.retain(|leave| {
                let key = newest.as_ref().and_then(|base| base.summary.key(leave.signer));
                key == Some(leave.key) && !doubted.contains(&leave.signer)
            });
            if kept.len() == before {
                return kept;
            }
        }
    }

    /// What an opening comes to; `None` if no correct primary opens a view like this.
    #[must_use]
    pub fn open(&self, opening: &Opening) -> Option<Opened> {
        let Opening { view, leaves, signer, .. } = opening;
        let mut tally = Tally::new(self.committee);
        let formed = *signer == self.committee.primary(*view)
            && leaves.iter().all(|leave| {
                leave.view == *view && tally.add(leave.signer) && self.is_sound(leave)
            });
        if !formed {
            return None;
        }
        let newest = newest_base(leaves);
        let doubted = doubted(leaves, newest.as_deref());
        let known = newest.as_ref().map(|base| &base.summary);
        let complete = self.complete_among(leaves).len() == leaves.len();
        let everybody = tally.count() == self.committee.n();
        let keys: Vec<Option<PublicKey>> = match known {
            Some(known) if complete && tally.is_quorum() => {
                let replicas = self.committee.replicas();
                replicas.map(|it| known.key(it).filter(|_| !doubted.contains(&it))).collect()
            }
            // Whatever a quorum committed, a correct replica among all of them tells.
            _ if everybody => {
                let mut keys = vec![None; self.committee.n()];
                for leave in leaves {
                    let place = keys.get_mut(leave.signer.position())?;
                    *place = Some(leave.key);
                }
                keys
            }
            _ => return None,
        };
        let kept = known.filter(|known| known.keys == keys && doubted.is_empty());
        let since = kept.map_or(*view, |known| known.since);
        let all = !complete && kept.is_none();
        let (stable, certificate, implied) = self.choose(leaves);
        let summary = Summary { view: *view, stable, implied, keys, since, all };
        Some(Opened { summary, certificate })
    }

    /// The highest stable slot reported, and for each slot above it, through the last one that
    /// anybody knows of, what was proposed in the highest view.
    #[must_use]
    pub fn choose(
        &self,
        leaves: &[Arc<Leave>],
    ) -> (Slot, Option<Arc<StableCertificate>>, Vec<Digest>) {
        let highest = leaves.iter().max_by_key(|leave| leave.stable);
        let stable = highest.map_or(Slot(0), |leave| leave.stable);
        let mut best: BTreeMap<Slot, (View, Weight, Digest)> = BTreeMap::new();
        for (slot, candidate) in leaves.iter().flat_map(|leave| candidates(leave)) {
            if slot > stable {
                let known = best.entry(slot).or_insert(candidate);
                *known = candidate.max(*known);
            }
        }
        let last = best.last_key_value().map_or(stable, |(slot, _)| *slot);
        let digest = |slot| best.get(&slot).map_or(self.noop, |(_, _, digest)| *digest);
        let implied = (stable.next().0..=last.0).map(|slot| digest(Slot(slot))).collect();
        (stable, highest.and_then(|leave| leave.certificate.clone()), implied)
    }
}

impl Leave {
    /// Whether a sound report also proves that it is complete: the counter that is known by that
    /// key moved from the base, or from below it, to the reported view without a gap, and there is
    /// an entry for every slot of the base's view that it certified a vote for. What was committed
    /// below, the base implies.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let Some(base) = &self.base else { return false };
        let Some(first) = self.links.first() else { return false };
        let mut at = first.from;
        let chained = self.links.iter().all(|link| {
            let follows = link.from == at && link.to > at.view;
            at = quorate_crypto::counter::Value::begin(link.to);
            follows
        });
        let voted = first.from.view == base.summary.view;
        let last = if voted { first.from.slot } else { self.stable };
        let certified = last.0.saturating_sub(self.stable.0);
        let told =
            self.entries.iter().filter(|it| it.header.slot <= last && !is_bare(it, self.signer));
        let told = told.count();
        base.summary.key(self.signer) == Some(self.key)
            && first.from.view <= base.summary.view
            && chained
            && at.view == self.view
            && u64::try_from(told) == Ok(certified)
    }
}

/// How much is behind a candidate, among those of one view.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Weight {
    /// The view began with it.
    Implied,
    /// Its primary says that it proposed it.
    Said,
    /// Its primary's counter certified it.
    Certified,
}

/// What a report says of slots: what its base implied, and above all what was proposed there. A
/// vote for a slot that an earlier view committed is in neither only if the base implies it.
pub fn candidates(leave: &Leave) -> impl Iterator<Item = (Slot, (View, Weight, Digest))> + '_ {
    let implied = leave.base.iter().flat_map(|base| {
        base.summary.slots().map(|(slot, it)| (slot, (base.summary.view, Weight::Implied, it)))
    });
    let voted = leave.entries.iter().map(|entry| {
        let header = entry.header;
        let bare = is_bare(entry, leave.signer);
        let weight = if bare { Weight::Said } else { Weight::Certified };
        (header.slot, (header.view, weight, header.digest))
    });
    implied.chain(voted)
}

fn newest_base(leaves: &[Arc<Leave>]) -> Option<Arc<Established>> {
    let bases = leaves.iter().filter_map(|leave| leave.base.as_ref());
    bases.max_by_key(|base| base.summary.view).cloned()
}

/// Who named another key after the newest known base, for all that these reports know.
fn doubted(leaves: &[Arc<Leave>], newest: Option<&Established>) -> BTreeSet<ReplicaId> {
    let Some(Established { summary, .. }) = newest else { return BTreeSet::new() };
    let later = leaves.iter().flat_map(|leave| &leave.doubts).filter(|it| it.view > summary.view);
    later.filter(|it| summary.key(it.signer) != Some(it.key)).map(|it| it.signer).collect()
}
