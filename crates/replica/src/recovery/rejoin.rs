//! Lets a replica that lost its disk vote again (rule `rejoin-before-voting`).
//!
//! Without its vote log, the replica does not know what it voted for. So it asks all peers for
//! their progress, and derives two bounds from a quorum of reports:
//!
//! - **Slots.** It voted at most one window above its own stable slot. A quorum executed that slot,
//!   and so did a correct reporter, which may since have lost one and a half windows in a power
//!   failure. So no vote is above the highest reported executed slot plus three windows. A
//!   Byzantine reporter may exaggerate, but a claim counts only up to three windows above the
//!   reporter's certificate.
//! - **Views.** It left a view only if that view had begun, or if others were already ahead. So a
//!   correct reporter knows at least the view before the highest one that it moved to.
//!
//! The replica does not vote, cosign or lead until it has a stable state at or above that slot. It
//! then moves to a view above all reported ones. The rejoin is ordered, so all replicas move to the
//! same view. They also fill the slots with no-ops, so that an idle cluster does not delay it.
//!
//! **With trusted counters**, ordering may be impossible without this replica, because new counter
//! keys need all replicas. So if it holds everything that is certified and nothing moves, it votes
//! early. Its counter keeps it from voting twice, and it counts among the f replicas whose
//! view-change messages may omit votes.
//!
//! # Rule `rejoin-before-voting`
//!
//! A replica that lost its disk does not vote, cosign or lead until it has a certified state at or
//! above every slot in which it may have voted. With trusted counters, it may vote early if it
//! holds everything certified and ordering has stalled.

use crate::config::Config;
use quorate_crypto::{Verifier, VoteSigner, rejoin_claims, rejoin_statement};
use quorate_types::{
    Committee, Digest, Rejoin, RejoinReport, ReplicaId, Signature, Slot, StableCertificate, Tally,
    View,
};
use std::{collections::BTreeMap, sync::Arc};

/// The largest difference between the views of two reports. Without this limit, a Byzantine replica
/// could name the highest possible view.
pub(crate) const VIEWS_APART_MAX: u64 = 1 << 32;

/// The bytes of offers, to all peers together, for which the next offer waits one tick.
const OFFER_BYTES_PER_TICK: usize = 128 << 10;

/// After this many ticks without progress, the replica assumes that the others need it.
const STALLED_TICKS: u32 = 20;

/// Creates and signs a report for a replica that lost its disk.
pub(crate) fn report(
    config: &Config,
    signer: &VoteSigner,
    nonce: &Digest,
    replica: ReplicaId,
    executed: Slot,
    view: View,
    stable: Option<Arc<StableCertificate>>,
) -> RejoinReport {
    let signature = Signature([0; 64]);
    let mut report = RejoinReport { reporter: config.me, executed, view, stable, signature };
    let bytes = rejoin_statement(&config.domain, nonce, replica, &report);
    report.signature = signer.sign(&bytes);
    report
}

/// The state of a rejoin, at the replica that lost its disk.
#[derive(Debug)]
pub(crate) struct Rejoining {
    pub(crate) nonce: Digest,
    reports: BTreeMap<ReplicaId, RejoinReport>,
    offer: Option<Rejoin>,
    /// The ticks since the offer was complete.
    ticks: u32,
    /// The tick from which the offer may be sent again.
    repeat_at: u32,
}

impl Rejoining {
    pub(crate) fn new(nonce: Digest) -> Self {
        Self { nonce, reports: BTreeMap::new(), offer: None, ticks: 0, repeat_at: 0 }
    }

    /// Adds a report if it answers this start's nonce.
    pub(crate) fn add(
        &mut self,
        config: &Config,
        verifier: &Verifier,
        nonce: &Digest,
        report: RejoinReport,
    ) {
        let known = self.reports.contains_key(&report.reporter);
        let is_foreign = report.reporter == config.me || *nonce != self.nonce;
        if known || is_foreign || self.offer.is_some() {
            return;
        }
        let claims: Vec<_> = rejoin_claims(&config.domain, nonce, config.me, &report).collect();
        if verifier.check(&claims) {
            self.reports.insert(report.reporter, report);
            self.offer = self.valid_offer(config);
        }
    }

    pub(crate) fn check_invariants(&self, config: &Config) {
        assert!(!self.reports.contains_key(&config.me), "only peers report");
        let is_valid = self.offer.as_ref().is_none_or(|offer| is_valid(offer, config.committee));
        assert!(is_valid, "an offer has a quorum");
    }

    /// The number of reports so far.
    pub(crate) fn reports(&self) -> usize {
        self.reports.len()
    }

    /// The rejoin to order, once a quorum of peers has sent plausible reports. It does not change.
    pub(crate) fn offer(&self) -> Option<&Rejoin> {
        self.offer.as_ref()
    }

    pub(crate) fn tick(&mut self) {
        self.ticks = self.ticks.saturating_add(self.offer.is_some().into());
    }

    /// Returns the offer, if it is time to send it. It holds a quorum of certificates, so its
    /// repeats would fill a large cluster's links.
    pub(crate) fn due_offer(&mut self, n: usize) -> Option<Rejoin> {
        if self.ticks < self.repeat_at {
            return None;
        }
        let offer = self.offer.clone()?;
        let pause = borsh::object_length(&offer).unwrap_or(0) * n / OFFER_BYTES_PER_TICK;
        self.repeat_at = self.ticks.saturating_add(u32::try_from(pause).unwrap_or(u32::MAX));
        Some(offer)
    }

    /// Whether to vote before the rejoin is ordered, after `stalled` ticks at this stable slot.
    pub(crate) fn is_needed(&self, config: &Config, stable: Slot, stalled: u32) -> bool {
        config.has_counters
            && stalled.min(self.ticks) >= STALLED_TICKS
            && self.reports.values().all(|report| report.stable_slot() <= stable)
    }

    /// Picks a quorum of reports with close views, because a Byzantine replica may name any view.
    fn valid_offer(&self, config: &Config) -> Option<Rejoin> {
        let mut reports: Vec<_> = self.reports.values().cloned().collect();
        reports.sort_by_key(|report| report.view);
        let lengths = config.committee.quorum_min()..=config.committee.quorum();
        let quorums = lengths.flat_map(|length| reports.windows(length));
        let offer = |reports: &[RejoinReport]| Rejoin {
            replica: config.me,
            nonce: self.nonce,
            reports: reports.to_vec(),
        };
        quorums.map(offer).find(|offer| is_valid(offer, config.committee))
    }
}

/// The highest slot in which the rejoining replica may have voted.
pub(crate) fn bound(rejoin: &Rejoin, window: u64) -> Slot {
    let end = |report: &RejoinReport| {
        let proven = report.stable_slot().0.saturating_add(window.saturating_mul(3));
        Slot(report.executed.0.min(proven).saturating_add(window.saturating_mul(3)))
    };
    rejoin.reports.iter().map(end).max().unwrap_or_default()
}

/// The view in which the rejoining replica resumes. It is above every view that the replica may
/// have moved to. Another replica leads it, because this one may not have the state yet.
pub(crate) fn view(rejoin: &Rejoin, committee: Committee) -> View {
    let known = rejoin.reports.iter().map(|report| report.view).max().unwrap_or_default();
    // A site can be many views ahead of a global quorum (rule `view-votes`).
    let ahead = if committee.has_sites() { committee.n() as u64 } else { 2 };
    let view = View(known.0.saturating_add(ahead));
    if committee.primary(view) == rejoin.replica { view.next() } else { view }
}

/// Whether a rejoin holds plausible reports from a quorum of other replicas. Its signatures and
/// certificates are verified as its claims.
pub(crate) fn is_valid(rejoin: &Rejoin, committee: Committee) -> bool {
    let mut reporters = Tally::new(committee);
    reporters.extend(rejoin.reports.iter().map(|report| report.reporter));
    let views = || rejoin.reports.iter().map(|report| report.view.0);
    let apart = views().max().unwrap_or(0).saturating_sub(views().min().unwrap_or(0));
    committee.contains(rejoin.replica)
        && rejoin.reports.len() == reporters.count()
        && reporters.is_quorum()
        && !reporters.contains(rejoin.replica)
        && apart <= VIEWS_APART_MAX
}
