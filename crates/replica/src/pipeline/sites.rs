//! Carries cosignatures and outcome reports between sites.
//!
//! ```text
//! each -- Cosign --> its site;  representative -- ExecProof      --> representative --> its site
//! each -- Report --> its site;  representative -- OutcomeReports --> representative --> its site
//! ```
//!
//! The engine chooses the representatives. A replica tells it of a site whose proof or reports are
//! overdue (rule `shared-turns`). If that holds up the log, the replica also sends its own
//! cosignatures and report to all. Without sites, this part does nothing.

use super::{Facts, log::Log};
use crate::{
    config::Config,
    message::{ExecProof, Message},
    outcomes::Outcomes,
    port::{Effect, Effects, Timer},
};
use quorate_protocol::{Protocol, To};
use quorate_types::{ReplicaId, Report, SiteId, Slot, StableCertificate, Tally, Time};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// How long a representative waits for the rest of its site's reports, once it has a quorum.
const REPORTS_GRACE: Duration = Duration::from_millis(40);

/// After this many turn timeouts, a proof or a report is overdue.
const OVERDUE_TIMEOUTS: u32 = 2;

/// After this many, a site no longer owes a proof. It never signs slots that it got by transfer.
const FORGIVEN_TIMEOUTS: u32 = 32;

/// What a replica knows of another site.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SiteLink {
    /// This site's representative, and that of the other site.
    pub representatives: (ReplicaId, ReplicaId),
    /// The size of the log in the other site's newest proof.
    pub height: u64,
    /// The size up to which it owes no proof.
    excused: u64,
    /// The size that it owes a proof for, and since when.
    owed: Option<(u64, Time)>,
}

/// This site's reports on one slot, at a representative.
#[derive(Default)]
struct Carried {
    sent: BTreeSet<ReplicaId>,
    /// When the reports leave at the latest.
    due: Option<Time>,
}

/// The slot that something waits for, and since when.
#[derive(Default)]
struct Wait(Option<(Slot, Time)>);

impl Wait {
    fn note(&mut self, now: Time, slot: Option<Slot>) {
        self.0 = slot.map(|slot| self.0.filter(|it| it.0 == slot).unwrap_or((slot, now)));
    }

    fn overdue(&self, now: Time, timeout: Duration) -> Option<Slot> {
        self.0.filter(|(_, since)| now.since(*since) >= timeout).map(|(slot, _)| slot)
    }
}

pub(crate) struct SiteRelay {
    config: Arc<Config>,
    links: BTreeMap<SiteId, SiteLink>,
    /// This site's newest proof, and its size at the last tick.
    newest: Option<Arc<ExecProof>>,
    height_at_tick: u64,
    /// The slots above the stable one whose proofs have left.
    proven: BTreeSet<Slot>,
    carried: BTreeMap<Slot, Carried>,
    for_certificate: Wait,
    for_reports: Wait,
}

impl SiteRelay {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        let committee = config.committee;
        let own = config.committee.home_of(config.me);
        let link = |site| {
            let representatives = (committee.member_at(own, 0), committee.member_at(site, 0));
            (site, SiteLink { representatives, height: 0, excused: 0, owed: None })
        };
        Self {
            links: committee.sites().filter(|site| *site != own).map(link).collect(),
            newest: None,
            height_at_tick: 0,
            proven: BTreeSet::new(),
            carried: BTreeMap::new(),
            for_certificate: Wait::default(),
            for_reports: Wait::default(),
            config,
        }
    }

    pub(crate) fn check_invariants(&self, stable: Slot) {
        assert!(
            self.carried.len() as u64 <= 2 * Outcomes::slots_max(&self.config),
            "carried reports are bounded"
        );
        assert!(self.proven.first().is_none_or(|it| *it > stable), "stable slots are forgotten");
        assert!(
            self.config.committee.has_sites() || self.newest.is_none(),
            "only sites have proofs"
        );
    }

    /// The other sites, in order.
    pub(crate) fn links(&self) -> Vec<SiteLink> {
        self.links.values().copied().collect()
    }

    pub(crate) fn set_representatives(&mut self, pairs: &[(ReplicaId, ReplicaId)]) {
        self.links.values_mut().zip(pairs).for_each(|(link, pair)| link.representatives = *pair);
    }

    pub(crate) fn is_representative(&self) -> bool {
        self.counterparts().next().is_some()
    }

    fn counterparts(&self) -> impl Iterator<Item = ReplicaId> {
        let pairs = self.links.values().map(|link| link.representatives);
        pairs.filter(|(own, _)| *own == self.config.me).map(|(_, other)| other)
    }

    fn is_remote(&self, replica: ReplicaId) -> bool {
        self.config.committee.are_apart(self.config.me, replica)
    }

    fn send_across<P: Protocol>(&self, message: Message<P::Message>, out: &mut Effects<P>) {
        if self.is_representative() {
            out.push(Effect::Send { to: To::Group(self.counterparts().collect()), message });
        }
    }

    fn send_home<P: Protocol>(&self, message: Message<P::Message>, out: &mut Effects<P>) {
        out.push(Effect::Send { to: To::site_of(self.config.me, self.config.committee), message });
    }

    fn height(&self) -> u64 {
        self.newest.as_ref().map_or(0, |proof| proof.head.size)
    }

    // --- proofs --------------------------------------------------------------------------------

    /// Whether a proof is a site's newest. Even for a stable slot, it shows that the link works.
    pub(crate) fn wants_proof(&self, proof: &ExecProof, log: &Log) -> bool {
        let link = || self.links.get(&log.certifier().site_of(proof)?);
        !self.links.is_empty() && link().is_some_and(|it| it.height < proof.head.size)
    }

    /// Notes a verified proof, and passes it on if it comes from another site.
    pub(crate) fn on_proof<P: Protocol>(
        &mut self,
        via: ReplicaId,
        proof: Arc<ExecProof>,
        log: &Log,
        out: &mut Effects<P>,
    ) {
        let Some(link) = log.certifier().site_of(&proof).and_then(|it| self.links.get_mut(&it))
        else {
            return;
        };
        link.height = link.height.max(proof.head.size);
        if self.is_remote(via) {
            self.send_home(Message::ExecProof(proof), out);
        }
    }

    /// Sends this site's proof for a slot.
    pub(crate) fn on_own_proof<P: Protocol>(
        &mut self,
        slot: Slot,
        proof: ExecProof,
        out: &mut Effects<P>,
    ) {
        let proof = Arc::new(proof);
        if proof.head.size > self.height() {
            self.newest = Some(proof.clone());
        }
        if self.proven.insert(slot) {
            self.send_across(Message::ExecProof(proof), out);
        }
    }

    /// Sends this site's part of a stable certificate, in case this site was the last to sign.
    pub(crate) fn on_certified<P: Protocol>(
        &mut self,
        certificate: &StableCertificate,
        out: &mut Effects<P>,
    ) {
        let own = certificate.cosignatures.iter().filter(|it| !self.is_remote(it.replica));
        if !self.links.is_empty() && own.clone().count() >= self.config.committee.site().quorum() {
            let signatures = own.map(|it| (it.replica, it.signature)).collect();
            let proof =
                ExecProof { head: certificate.head, time: certificate.record.time, signatures };
            self.on_own_proof(certificate.slot(), proof, out);
        }
    }

    pub(crate) fn forget(&mut self, stable: Slot) {
        self.proven.retain(|slot| *slot > stable);
        self.carried.retain(|slot, _| *slot > stable);
    }

    // --- outcome reports -----------------------------------------------------------------------

    /// Passes on the new reports among those that have come from another site.
    pub(crate) fn pass_on_reports<P: Protocol>(
        &self,
        via: ReplicaId,
        reports: &[Report],
        outcomes: &Outcomes,
        out: &mut Effects<P>,
    ) {
        let is_new = |it: &&Report| self.is_remote(via) && outcomes.is_new(it);
        let new: Vec<_> = reports.iter().filter(is_new).cloned().collect();
        if !new.is_empty() {
            self.send_home(Message::OutcomeReports(new), out);
        }
    }

    /// Sends this site's reports on a slot: all at once if they come in time, and late ones later.
    pub(crate) fn carry_reports<P: Protocol>(
        &mut self,
        now: Time,
        slot: Slot,
        outcomes: &Outcomes,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) {
        if !self.is_representative() || slot <= facts.log.stable_slot() {
            return;
        }
        let committee = self.config.committee;
        let site = self.config.committee.site_of(self.config.me);
        let own = || outcomes.reports(slot).filter(|it| committee.site_of(it.reporter) == site);
        let reporters = Tally::of(committee, own().map(|it| it.reporter));
        if !reporters.has_site_quorum(site) {
            return;
        }
        let expects_more = committee
            .members_of(site)
            .any(|it| !reporters.contains(it) && !facts.unreachable.contains(&it));
        let carried = self.carried.entry(slot).or_default();
        let due = *carried.due.get_or_insert(now.plus(REPORTS_GRACE));
        if expects_more && now < due {
            return out
                .push(Effect::Timer { timer: Timer::SiteReports, after: Some(due.since(now)) });
        }
        let new: Vec<_> = own().filter(|it| carried.sent.insert(it.reporter)).cloned().collect();
        if !new.is_empty() {
            self.send_across(Message::OutcomeReports(new), out);
        }
    }

    pub(crate) fn on_reports_timer<P: Protocol>(
        &mut self,
        now: Time,
        outcomes: &Outcomes,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) {
        for slot in self.carried.keys().copied().collect::<Vec<_>>() {
            self.carry_reports(now, slot, outcomes, facts, out);
        }
    }

    // --- timeouts ------------------------------------------------------------------------------

    /// Notes what the replica waits for, after each input.
    pub(crate) fn note_waits(&mut self, now: Time, outcomes: &Outcomes, log: &Log) {
        if !self.links.is_empty() {
            self.for_certificate
                .note(now, Some(log.stable_slot()).filter(|it| *it < log.executed()));
            self.for_reports.note(now, outcomes.awaited());
        }
    }

    /// Repeats what may have been lost. Returns the sites whose proofs or reports are overdue.
    pub(crate) fn tick<P: Protocol>(
        &mut self,
        now: Time,
        outcomes: &Outcomes,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) -> Vec<SiteId> {
        let turn = self.config.limits.turn_timeout;
        let height = self.height();
        if std::mem::replace(&mut self.height_at_tick, height) == height
            && let Some(proof) = &self.newest
        {
            self.send_across(Message::ExecProof(proof.clone()), out);
        }
        if let Some(slot) = self.for_reports.overdue(now, turn / 2) {
            self.carried.entry(slot).and_modify(|it| it.sent.clear());
            self.carry_reports(now, slot, outcomes, facts, out);
        }
        if facts.votes {
            self.bypass_representatives(now, outcomes, facts.log, out);
        }
        let reporters = self.for_reports.overdue(now, turn * OVERDUE_TIMEOUTS).map(|slot| {
            Tally::of(self.config.committee, outcomes.reports(slot).map(|it| it.reporter))
        });
        // If this site's instances are slow too, the request is the cause.
        let reporters = reporters
            .filter(|it| it.has_site_quorum(self.config.committee.site_of(self.config.me)));
        let is_overdue = |(site, link): (&SiteId, &mut SiteLink)| {
            let lacks_reports = reporters.as_ref().is_some_and(|it| !it.has_site_quorum(*site));
            (link.owes_proof(now, height, turn) || lacks_reports).then_some(*site)
        };
        self.links.iter_mut().filter_map(is_overdue).collect()
    }

    fn bypass_representatives<P: Protocol>(
        &self,
        now: Time,
        outcomes: &Outcomes,
        log: &Log,
        out: &mut Effects<P>,
    ) {
        let timeout = self.config.limits.turn_timeout * OVERDUE_TIMEOUTS;
        let stalled = self.for_certificate.overdue(now, timeout).into_iter();
        let cosigns = stalled.flat_map(|_| log.certifier().own_cosignatures()).map(Message::Cosign);
        let report = self.for_reports.overdue(now, timeout).and_then(|slot| {
            outcomes.reports(slot).find(|it| it.reporter == self.config.me).cloned()
        });
        let messages = cosigns.chain(report.map(Message::Report));
        out.extend(messages.map(|message| Effect::Send { to: To::All, message }));
    }
}

impl SiteLink {
    /// Whether the site has taken too long to sign as far as this site, which is at `own` now.
    fn owes_proof(&mut self, now: Time, own: u64, turn: Duration) -> bool {
        if let Some((size, _)) = self.owed.filter(|it| now.since(it.1) >= turn * FORGIVEN_TIMEOUTS)
        {
            self.excused = size;
        }
        let is_open = |(size, _): &(u64, Time)| *size > self.height.max(self.excused);
        self.owed = self.owed.filter(is_open).or(Some((own, now)).filter(is_open));
        self.owed.is_some_and(|(_, since)| now.since(since) >= turn * OVERDUE_TIMEOUTS)
    }
}
