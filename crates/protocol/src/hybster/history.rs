//! Computes what view-change messages prove, and how a view starts. Every replica does this itself.

use crate::{
    ordering::{VIEW_CHANGE_WINDOWS, ballots::distinct_signers},
    wire::{
        Established, HybsterNewView, HybsterViewChange, KeyAnnouncement, Prepared, ViewSummary,
        is_uncertified,
    },
};
use quorate_types::{
    Committee, Digest, PublicKey, ReplicaId, Slot, StableCertificate, Tally, View,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The most counter moves in one view-change message. A replica that left more views without
/// success must wait until all replicas are present.
pub(super) const MOVES_PER_MESSAGE_MAX: usize = 1_024;

/// How many key announcements are kept per replica. Whichever key a base lists, one of the two
/// newest keys differs from it.
const ANNOUNCEMENTS_PER_REPLICA: usize = 2;

/// The rules for view-change messages, with the parameters that all replicas of an instance share.
#[derive(Clone, Copy, Debug)]
pub(super) struct HistoryRules {
    /// The protocol instance.
    pub(super) instance: u32,
    /// The replicas that take part.
    pub(super) committee: Committee,
    /// How many slots above the stable one may be open.
    pub(super) window: u64,
    /// The digest of the no-op.
    pub(super) noop: Digest,
    /// The digest of the summary that needs no acknowledgements, because the epoch begins with it.
    pub(super) first: Option<Digest>,
}

/// The result of a valid new-view message.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct CheckedNewView {
    /// The summary that replicas acknowledge.
    pub(super) summary: ViewSummary,
    /// The certificate of its stable slot.
    pub(super) certificate: Option<Arc<StableCertificate>>,
}

impl HistoryRules {
    fn is_certified(&self, stable: Slot, certificate: Option<&Arc<StableCertificate>>) -> bool {
        certificate.map_or(Some(Slot(0)), |it| it.position(self.instance)) == Some(stable)
    }

    fn highest_slot(&self, stable: Slot) -> u64 {
        stable.0.saturating_add(self.window.saturating_mul(VIEW_CHANGE_WINDOWS))
    }

    /// Whether enough replicas have acknowledged a view. A quorum includes a correct replica. New
    /// keys need all replicas, so that no view can have two tables of keys.
    pub(super) fn is_established(&self, established: &Established) -> bool {
        let Established { summary, certificate, acks } = established;
        if acks.is_empty() {
            return self.first == Some(summary.digest()) && certificate.is_none();
        }
        let Some(tally) = distinct_signers(self.committee, acks) else { return false };
        let enough =
            if summary.all { tally.count() == self.committee.n() } else { tally.is_quorum() };
        let implied = u64::try_from(summary.implied.len()).unwrap_or(u64::MAX);
        enough
            && summary.keys.len() == self.committee.n()
            && summary.since <= summary.view
            && summary.stable.0.saturating_add(implied) <= self.highest_slot(summary.stable)
            && self.is_certified(summary.stable, certificate.as_ref())
    }

    /// Whether a correct replica could send this view-change message.
    pub(super) fn is_valid(&self, view_change: &HybsterViewChange) -> bool {
        let is_well_formed = self.committee.contains(view_change.signer)
            && view_change.view > View(0)
            && view_change.moves.len() <= MOVES_PER_MESSAGE_MAX
            && view_change.pending_keys.len()
                <= self.committee.n().saturating_mul(ANNOUNCEMENTS_PER_REPLICA)
            && view_change.pending_keys.iter().all(|it| it.view < view_change.view)
            && self.is_certified(view_change.stable, view_change.certificate.as_ref());
        let Some(base) = &view_change.base else {
            return is_well_formed && view_change.entries.is_empty();
        };
        let mut last = view_change.stable;
        is_well_formed
            && self.is_established(base)
            && base.summary.view < view_change.view
            && base.summary.stable <= view_change.stable
            && view_change.entries.iter().all(|entry| {
                let slot = entry.header.slot;
                let ascends = slot > last && slot.0 <= self.highest_slot(view_change.stable);
                last = slot;
                ascends && self.is_entry(entry, &base.summary)
            })
    }

    /// Whether an entry is a proposal of the base's primary that matches the base's start, or a
    /// decision under the same keys.
    fn is_entry(&self, entry: &Prepared, base: &ViewSummary) -> bool {
        let header = entry.header;
        let primary = self.committee.primary(header.view);
        let is_proposal = header.view == base.view
            && entry.proposal.signer == primary
            && entry.prepares.is_empty()
            && base.implied_at(header.slot).is_none_or(|implied| implied == header.digest);
        is_proposal || {
            let votes = std::iter::once(&entry.proposal).chain(&entry.prepares);
            (base.since..=base.view).contains(&header.view)
                && distinct_signers(self.committee, votes).is_some_and(|it| it.is_quorum())
        }
    }

    /// The messages that count towards a quorum. They are complete, use the keys of the newest base
    /// among them, and come from replicas that announced no other key.
    pub(super) fn complete_among(
        &self,
        view_changes: &[Arc<HybsterViewChange>],
    ) -> Vec<Arc<HybsterViewChange>> {
        let complete = view_changes.iter().filter(|view_change| view_change.is_complete());
        let mut kept: Vec<Arc<HybsterViewChange>> = complete.cloned().collect();
        loop {
            let newest = newest_base(&kept);
            let changed = with_changed_keys(&kept, newest.as_deref());
            let before = kept.len();
            kept.retain(|view_change| {
                let key = newest.as_ref().and_then(|base| base.summary.key(view_change.signer));
                key == Some(view_change.key) && !changed.contains(&view_change.signer)
            });
            if kept.len() == before {
                return kept;
            }
        }
    }

    /// Evaluates a new-view message. Returns `None` if no correct primary would send it.
    pub(super) fn check_new_view(&self, new_view: &HybsterNewView) -> Option<CheckedNewView> {
        let HybsterNewView { view, view_changes, signer, .. } = new_view;
        let mut tally = Tally::new(self.committee);
        let is_valid = |message: &Arc<HybsterViewChange>| {
            message.view == *view && tally.add(message.signer) && self.is_valid(message)
        };
        let is_well_formed =
            *signer == self.committee.primary(*view) && view_changes.iter().all(is_valid);
        if !is_well_formed {
            return None;
        }
        let newest = newest_base(view_changes);
        let changed = with_changed_keys(view_changes, newest.as_deref());
        let known = newest.as_ref().map(|base| &base.summary);
        let complete = self.complete_among(view_changes).len() == view_changes.len();
        let is_everyone = tally.count() == self.committee.n();
        let keys: Vec<Option<PublicKey>> = match known {
            Some(known) if complete && tally.is_quorum() => {
                let replicas = self.committee.replicas();
                let unchanged_key =
                    |replica| if changed.contains(&replica) { None } else { known.key(replica) };
                replicas.map(unchanged_key).collect()
            }
            // With all replicas present, a correct one reports whatever a quorum committed.
            _ if is_everyone => {
                let mut keys = vec![None; self.committee.n()];
                for view_change in view_changes {
                    let entry = keys.get_mut(view_change.signer.position())?;
                    *entry = Some(view_change.key);
                }
                keys
            }
            _ => return None,
        };
        let kept = known.filter(|known| known.keys == keys && changed.is_empty());
        let since = kept.map_or(*view, |known| known.since);
        let all = !complete && kept.is_none();
        let (stable, certificate, implied) = self.choose(view_changes);
        let summary = ViewSummary { view: *view, stable, implied, keys, since, all };
        Some(CheckedNewView { summary, certificate })
    }

    /// The highest stable slot in the messages with its certificate, and for each slot above it,
    /// through the last known one, the digest proposed in the highest view.
    pub(super) fn choose(
        &self,
        view_changes: &[Arc<HybsterViewChange>],
    ) -> (Slot, Option<Arc<StableCertificate>>, Vec<Digest>) {
        let highest = view_changes.iter().max_by_key(|view_change| view_change.stable);
        let stable = highest.map_or(Slot(0), |view_change| view_change.stable);
        let mut best: BTreeMap<Slot, (View, Weight, Digest)> = BTreeMap::new();
        for (slot, candidate) in view_changes.iter().flat_map(|it| candidates(it)) {
            if slot > stable {
                let known = best.entry(slot).or_insert(candidate);
                *known = candidate.max(*known);
            }
        }
        let last = best.last_key_value().map_or(stable, |(slot, _)| *slot);
        let digest = |slot| best.get(&slot).map_or(self.noop, |(_, _, digest)| *digest);
        let implied = (stable.next().0..=last.0).map(|slot| digest(Slot(slot))).collect();
        (stable, highest.and_then(|view_change| view_change.certificate.clone()), implied)
    }
}

impl HybsterViewChange {
    /// Whether a valid message proves that it hides no vote. The counter that the base lists must
    /// have moved without a gap from the base, or from below it, to the message's view. And there
    /// must be an entry for every slot that it certified in the base view. The base implies what
    /// was committed earlier.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        let Some(base) = &self.base else { return false };
        let Some(first) = self.moves.first() else { return false };
        let mut at = first.from;
        let chained = self.moves.iter().all(|link| {
            let follows = link.from == at && link.to > at.view;
            at = quorate_crypto::counter::CounterValue::start_of(link.to);
            follows
        });
        let voted = first.from.view == base.summary.view;
        let last = if voted { first.from.slot } else { self.stable };
        let certified = last.0.saturating_sub(self.stable.0);
        let entries = self.entries.iter().filter(|it| it.header.slot <= last);
        let listed = entries.filter(|it| !is_uncertified(it, self.signer)).count();
        base.summary.key(self.signer) == Some(self.key)
            && first.from.view <= base.summary.view
            && chained
            && at.view == self.view
            && u64::try_from(listed) == Ok(certified)
    }
}

impl KeyAnnouncement {
    /// Adds this announcement to those of earlier views, and keeps the signer's two newest keys.
    ///
    /// A replica that acknowledged new keys may never learn whether all others did. A Byzantine
    /// replica could then vote with one counter, and prove with another that it did not. The stored
    /// announcements expose that. They cannot harm a replica whose counter lives, because it never
    /// announces another key.
    pub(super) fn insert_into(self, kept: &mut Vec<Self>) {
        let own = kept.extract_if(.., |it| it.signer == self.signer);
        let before = own.filter(|it| it.key != self.key).max_by_key(|it| it.view);
        kept.extend(before.into_iter().chain([self]));
    }
}

/// How strong the evidence for a candidate is, among those of one view.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Weight {
    /// The view began with it.
    Implied,
    /// Its primary claims to have proposed it.
    Claimed,
    /// Its primary's counter certified it.
    Certified,
}

/// The digests that a message names for slots: those that its base implied, and those proposed in
/// the base view.
pub(super) fn candidates(
    view_change: &HybsterViewChange,
) -> impl Iterator<Item = (Slot, (View, Weight, Digest))> + '_ {
    let implied = view_change.base.iter().flat_map(|base| {
        base.summary.slots().map(|(slot, it)| (slot, (base.summary.view, Weight::Implied, it)))
    });
    let voted = view_change.entries.iter().map(|entry| {
        let header = entry.header;
        let bare = is_uncertified(entry, view_change.signer);
        let weight = if bare { Weight::Claimed } else { Weight::Certified };
        (header.slot, (header.view, weight, header.digest))
    });
    implied.chain(voted)
}

/// View 0 of a later epoch, with the keys that the ordered ready approvals name (rule
/// `named-disk`).
pub(super) fn first_base(keys: &[Option<PublicKey>]) -> Established {
    let summary = ViewSummary {
        view: View(0),
        stable: Slot(0),
        implied: Vec::new(),
        keys: keys.to_vec(),
        since: View(0),
        all: false,
    };
    Established { summary, certificate: None, acks: Vec::new() }
}

fn newest_base(view_changes: &[Arc<HybsterViewChange>]) -> Option<Arc<Established>> {
    let bases = view_changes.iter().filter_map(|view_change| view_change.base.as_ref());
    bases.max_by_key(|base| base.summary.view).cloned()
}

/// The replicas that announced another key after the newest base, as far as these messages show.
fn with_changed_keys(
    view_changes: &[Arc<HybsterViewChange>],
    newest: Option<&Established>,
) -> BTreeSet<ReplicaId> {
    let Some(Established { summary, .. }) = newest else { return BTreeSet::new() };
    let announced = view_changes.iter().flat_map(|view_change| &view_change.pending_keys);
    let later = announced.filter(|it| it.view > summary.view);
    later.filter(|it| summary.key(it.signer) != Some(it.key)).map(|it| it.signer).collect()
}
