//! Buffers votes for a view that this replica has not entered yet.

use crate::wire::Body;
use quorate_types::{ReplicaId, View};
use std::collections::BTreeMap;

/// How many proposals are buffered per signer. The primary sends the others again on request.
pub(super) const PROPOSALS_MAX: usize = 8;

/// For each signer, its votes of one view, up to a quota.
#[derive(Clone, Debug)]
pub(super) struct EarlyVotes<C: Clone> {
    quota: usize,
    by_signer: BTreeMap<ReplicaId, (View, Vec<Body<C>>)>,
}

impl<C: Clone> EarlyVotes<C> {
    pub(super) fn new(window: u64) -> Self {
        // Two votes for each slot of two windows.
        let quota = usize::try_from(window.saturating_mul(4)).unwrap_or(usize::MAX);
        Self { quota, by_signer: BTreeMap::new() }
    }

    pub(super) fn quota(&self) -> usize {
        self.quota
    }

    pub(super) fn has_room(&self, signer: ReplicaId, view: View) -> bool {
        let known = self.by_signer.get(&signer);
        known.is_none_or(|(of, kept)| view > *of || (view == *of && kept.len() < self.quota))
    }

    /// Buffers a vote. It replaces the signer's votes of a lower view.
    pub(super) fn keep(&mut self, signer: ReplicaId, view: View, body: Body<C>) {
        if !self.has_room(signer, view) {
            return;
        }
        let (of, kept) = self.by_signer.entry(signer).or_insert_with(|| (view, Vec::new()));
        if *of != view {
            *of = view;
            *kept = Vec::new();
        }
        if !matches!(body, Body::PrePrepare(_)) || proposals_in(kept) < PROPOSALS_MAX {
            kept.push(body);
        }
    }

    /// Takes out the votes of this view, and drops those of lower views.
    pub(super) fn take(&mut self, view: View) -> Vec<(ReplicaId, Body<C>)> {
        let mut taken = Vec::new();
        self.by_signer.retain(|signer, (of, kept)| {
            if *of == view {
                taken.extend(kept.drain(..).map(|body| (*signer, body)));
            }
            *of > view
        });
        taken
    }

    /// The most votes that are buffered for one signer.
    pub(super) fn most_votes(&self) -> usize {
        self.by_signer.values().map(|(_, kept)| kept.len()).max().unwrap_or(0)
    }

    /// The most proposals that are buffered for one signer.
    pub(super) fn most_proposals(&self) -> usize {
        self.by_signer.values().map(|(_, kept)| proposals_in(kept)).max().unwrap_or(0)
    }

    pub(super) fn signers(&self) -> usize {
        self.by_signer.len()
    }
}

fn proposals_in<C: Clone>(bodies: &[Body<C>]) -> usize {
    bodies.iter().filter(|body| matches!(body, Body::PrePrepare(_))).count()
}
