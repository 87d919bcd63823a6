//! Routes cosignatures: from each replica to all, or through collectors.
//!
//! Sending to all costs n(n-1) messages per slot. A collector (arXiv 2109.00097, section 4: ExecSig
//! and ExecProof) reduces that to 2(n-1):
//!
//! ```text
//! each -- Cosign --> collector -- ExecProof --> all
//! ```
//!
//! With lanes, the owner of each batch in the slot collects, so that its clients wait for no extra
//! step. One of the owners broadcasts the proof. Without lanes, the primary does both.
//!
//! Replicas do not trust a collector, and never replace one:
//!
//! | the collector sends | then |
//! |---|---|
//! | an invalid signature | the receiver drops the proof |
//! | nothing | each tick adds a deputy; after two deputies, or half a window, cosignatures go to all |
//! | the proof to only some replicas | they relay it to each peer that reports no progress |

use super::{Facts, log::Log};
use crate::{
    config::Config,
    message::{Cosign, ExecProof, Message, Progress},
    port::{Effect, Effects},
};
use quorate_proof::aggregate::Sum;
use quorate_protocol::{Protocol, To};
use quorate_types::{Lanes, ReplicaId, Slot, StableCertificate};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Deputies keep collecting for this many ticks after a proof was overdue.
const DEPUTY_TICKS: u32 = 20;

/// The number of deputies that a replica tries before it sends cosignatures to all.
const DEPUTIES: usize = 2;

/// Chooses the receivers of this replica's cosignatures and proofs.
pub(crate) struct Collectors {
    config: Arc<Config>,
    /// The lanes' positions after the last cosigned slot.
    lanes: Option<(Slot, Lanes)>,
    routes: BTreeMap<Slot, Route>,
    /// The uncertified slots for which a peer has sent its cosignature here.
    received: BTreeSet<Slot>,
    /// The number of deputies in use. Above [`DEPUTIES`], cosignatures go to all.
    deputies: usize,
    /// For how many more ticks the deputies stay in use.
    deputy_ticks: u32,
}

/// The receivers of one slot's cosignatures.
struct Route {
    collectors: Vec<ReplicaId>,
    /// The collector that broadcasts the proof, if this replica knows it.
    broadcaster: Option<ReplicaId>,
    deputies: Vec<ReplicaId>,
}

impl Collectors {
    pub(crate) fn new(config: Arc<Config>) -> Self {
        Self {
            lanes: Some((Slot(0), Lanes::new(config.committee))),
            routes: BTreeMap::new(),
            received: BTreeSet::new(),
            deputies: 0,
            deputy_ticks: 0,
            config,
        }
    }

    pub(crate) fn check_invariants(&self) {
        let is_unused = self.routes.is_empty() && self.received.is_empty() && self.deputies == 0;
        assert!(self.config.has_collectors || is_unused, "only collectors need routes");
        assert!(self.deputies == 0 || self.deputy_ticks > 0, "deputies serve for a limited time");
    }

    /// Sends this replica's cosignature. `engine` is the engine's state after the slot.
    pub(crate) fn send<P: Protocol>(
        &mut self,
        cosign: Cosign,
        engine: Option<&str>,
        primary: Option<ReplicaId>,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) {
        // An end slot gets no route: its collector leaves as soon as it has the certificate.
        if self.config.has_collectors && !facts.log.has_ended() {
            let stable = facts.log.stable_slot();
            self.add_route(cosign.slot, engine, primary, stable);
            // If the window filled up, replicas would blame the primary for it.
            if cosign.slot.0.saturating_sub(stable.0) > self.config.window / 2 {
                self.add_deputies(usize::MAX, facts, out);
            }
        }
        if facts.votes {
            let to = self.receivers(cosign.slot, facts.unreachable);
            out.push(Effect::Send { to, message: facts.log.certifier().cosign_message(cosign) });
        }
    }

    /// Sends the cosignatures of all uncertified slots again.
    pub(crate) fn retransmit<P: Protocol>(&self, facts: Facts<'_>, out: &mut Effects<P>) {
        if !facts.votes {
            return;
        }
        for cosign in facts.log.certifier().own_cosignatures() {
            let to = self.receivers(cosign.slot, facts.unreachable);
            out.push(Effect::Send { to, message: facts.log.certifier().cosign_message(cosign) });
        }
    }

    /// Adds a deputy if a slot that was executed at the last tick is still not certified.
    pub(crate) fn tick<P: Protocol>(
        &mut self,
        executed_before: Slot,
        facts: Facts<'_>,
        out: &mut Effects<P>,
    ) {
        self.deputy_ticks = self.deputy_ticks.saturating_sub(1);
        if self.config.has_collectors && executed_before > facts.log.stable_slot() {
            self.add_deputies(1, facts, out);
        } else if self.deputy_ticks == 0 {
            self.deputies = 0;
        }
    }

    /// Notes that a peer uses this replica as a collector or a deputy for a slot.
    pub(crate) fn note_cosign(&mut self, slot: Slot, stable: Slot) {
        let ahead = slot.0.saturating_sub(stable.0);
        if self.config.has_collectors && (1..=self.config.window).contains(&ahead) {
            self.received.insert(slot);
        }
    }

    /// Sends a new certificate to all, if they expect it from this replica.
    pub(crate) fn broadcast_proof<P: Protocol>(
        &mut self,
        certificate: &StableCertificate,
        sum: Option<Arc<Sum>>,
        out: &mut Effects<P>,
    ) {
        let me = self.config.me;
        let slot = certificate.slot();
        let Some(route) = self.routes.remove(&slot) else { return };
        let is_deputy = route.deputies.contains(&me) && self.received.contains(&slot);
        if is_deputy || route.broadcaster.is_none_or(|broadcaster| broadcaster == me) {
            out.push(Effect::Send { to: To::All, message: proof_of(certificate, sum) });
        }
    }

    /// Sends a peer the newest proof for a slot that it has executed and not yet certified.
    pub(crate) fn relay_proof<P: Protocol>(
        to: ReplicaId,
        progress: Progress,
        log: &Log,
        out: &mut Effects<P>,
    ) {
        if let Some(certificate) = log.certifier().between(progress.stable, progress.executed) {
            out.push(Effect::Send { to: To::One(to), message: proof_of(certificate, None) });
        }
    }

    fn add_route(
        &mut self,
        slot: Slot,
        engine: Option<&str>,
        primary: Option<ReplicaId>,
        stable: Slot,
    ) {
        let owners =
            if self.config.has_lanes { self.owners(slot, engine) } else { Some(Vec::new()) };
        let collectors = match owners {
            Some(owners) if owners.is_empty() => Vec::from_iter(primary),
            owners => owners.unwrap_or_default(),
        };
        let turn = usize::try_from(slot.0).unwrap_or(0).checked_rem(collectors.len());
        let broadcaster = turn.and_then(|turn| collectors.get(turn)).copied();
        let others = || self.config.committee.replicas().filter(|it| !collectors.contains(it));
        let after = others().filter(|it| Some(*it) > broadcaster);
        let before = others().filter(|it| Some(*it) < broadcaster);
        let deputies = after.chain(before).take(DEPUTIES).collect();
        self.routes.retain(|open, _| *open > stable);
        self.received.retain(|open| *open > stable);
        self.routes.insert(slot, Route { collectors, broadcaster, deputies });
    }

    /// The owners of the lanes that a slot advanced. Returns `None` if this replica did not cosign
    /// the slot before.
    fn owners(&mut self, slot: Slot, engine: Option<&str>) -> Option<Vec<ReplicaId>> {
        let before = self.lanes.take().filter(|(of, _)| of.next() == slot);
        let (_, after) = self.lanes.insert((slot, engine?.parse().ok()?));
        let pairs = before?.1.positions.into_iter().zip(&after.positions).zip(0..);
        Some(pairs.filter(|((was, is), _)| was < is).map(|(_, owner)| ReplicaId(owner)).collect())
    }

    fn receivers(&self, slot: Slot, unreachable: &BTreeSet<ReplicaId>) -> To {
        let is_usable = |route: &&Route| {
            self.deputies <= DEPUTIES
                && route.broadcaster.is_some_and(|it| !unreachable.contains(&it))
        };
        let Some(route) = self.routes.get(&slot).filter(is_usable) else {
            return To::site_of(self.config.me, self.config.committee);
        };
        let all = route.collectors.iter().chain(route.deputies.iter().take(self.deputies));
        To::Group(all.copied().filter(|it| *it != self.config.me).collect())
    }

    /// Retransmits to `count` more deputies, unless cosignatures already go to all.
    fn add_deputies<P: Protocol>(&mut self, count: usize, facts: Facts<'_>, out: &mut Effects<P>) {
        self.deputy_ticks = DEPUTY_TICKS;
        if self.deputies <= DEPUTIES {
            self.deputies = self.deputies.saturating_add(count);
            self.retransmit(facts, out);
        }
    }
}

fn proof_of<M>(certificate: &StableCertificate, sum: Option<Arc<Sum>>) -> Message<M> {
    let signatures = certificate.cosignatures.iter().map(|it| (it.replica, it.signature)).collect();
    let head = certificate.head;
    let time = certificate.record.time;
    let proof = Arc::new(ExecProof { head, time, signatures });
    match sum {
        Some(sum) => Message::ExecProofWithSum(proof, sum),
        None => Message::ExecProof(proof),
    }
}
