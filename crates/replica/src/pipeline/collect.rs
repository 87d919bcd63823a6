//! The way of cosignatures: from each replica to all, or through collectors.
//!
//! To all, a slot costs n(n-1) messages. Through a collector (arXiv 2109.00097, section 4: ExecSig
//! and ExecProof) it costs 2(n-1):
//!
//! ```text
//! each -- Cosign --> collector -- ExecProof --> all
//! ```
//!
//! Where there are lanes, the owner of each batch in the slot collects, so that its clients wait
//! for no further step; one of them shows the proof. Otherwise the primary does.
//!
//! Nobody trusts a collector, and none is blamed or replaced:
//!
//! | it shows | then |
//! |---|---|
//! | a wrong signature | the proof is dropped |
//! | nothing | each tick adds a deputy; after two deputies, or half a window, cosignatures go to all |
//! | something to some | they pass it on to whoever says that it waits |

use crate::{
    message::{Cosign, ExecProof, Message, Progress},
    port::Effect,
    replica::{Effects, Replica},
};
use quorate_protocol::{self as protocol, Accusation, Protocol, To};
use quorate_types::{Batch, Committee, Lanes, Moment, ReplicaId, Slot, StableCertificate};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// For so many ticks after a proof was overdue, deputies go on collecting.
const DEPUTY_TICKS: u32 = 20;

/// How many deputies are tried before cosignatures go to all.
const DEPUTIES: usize = 2;

/// What a replica knows of who collects.
pub(crate) struct Collectors {
    /// Where the lanes stood after the last slot that was cosigned.
    lanes: Option<(Slot, Lanes)>,
    routes: BTreeMap<Slot, Route>,
    /// The open slots for which a peer sent its cosignature here.
    asked: BTreeSet<Slot>,
    /// How many deputies are called on, and for how many more ticks.
    called: usize,
    ticks: u32,
}

/// Who gets the cosignatures of an open slot.
struct Route {
    collectors: Vec<ReplicaId>,
    /// The one of them that shows the proof, where that is known.
    shows: Option<ReplicaId>,
    deputies: Vec<ReplicaId>,
}

impl Collectors {
    pub(crate) fn new(committee: Committee) -> Self {
        let lanes = Some((Slot(0), Lanes::new(committee)));
        Self { lanes, routes: BTreeMap::new(), asked: BTreeSet::new(), called: 0, ticks: 0 }
    }

    /// Whose lanes a slot moved; `None` where the slot before it came by another way.
    fn owners(&mut self, slot: Slot, engine: Option<&str>) -> Option<Vec<ReplicaId>> {
        let before = self.lanes.take().filter(|(of, _)| of.next() == slot);
        let (_, after) = self.lanes.insert((slot, engine?.parse().ok()?));
        let pairs = before?.1.positions.into_iter().zip(&after.positions).zip(0..);
        Some(pairs.filter(|((was, is), _)| was < is).map(|(_, owner)| ReplicaId(owner)).collect())
    }
}

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// Sends the own cosignature of a slot, after which the engine has this state.
    pub(crate) fn send_cosign(
        &mut self,
        cosign: Cosign,
        engine: Option<&str>,
        out: &mut Effects<P>,
    ) {
        if self.config.collects {
            self.route(cosign.slot, engine);
            // A full window would be taken for the primary's fault.
            let open = cosign.slot.0.saturating_sub(self.certifier.stable_slot().0);
            if open > self.config.window / 2 {
                self.call_deputies(usize::MAX, out);
            }
        }
        if self.votes {
            out.push(Effect::Send {
                to: self.receivers(cosign.slot),
                message: Message::Cosign(cosign),
            });
        }
    }

    fn route(&mut self, slot: Slot, engine: Option<&str>) {
        let owners =
            if self.config.lanes { self.collectors.owners(slot, engine) } else { Some(Vec::new()) };
        let collectors = match owners {
            Some(owners) if owners.is_empty() => Vec::from_iter(self.primary),
            owners => owners.unwrap_or_default(),
        };
        let turn = usize::try_from(slot.0).unwrap_or(0).checked_rem(collectors.len());
        let shows = turn.and_then(|turn| collectors.get(turn)).copied();
        let others = || self.config.committee.replicas().filter(|it| !collectors.contains(it));
        let after = others().filter(|it| Some(*it) > shows);
        let deputies =
            after.chain(others().filter(|it| Some(*it) < shows)).take(DEPUTIES).collect();
        let stable = self.certifier.stable_slot();
        self.collectors.routes.retain(|open, _| *open > stable);
        self.collectors.asked.retain(|open| *open > stable);
        self.collectors.routes.insert(slot, Route { collectors, shows, deputies });
    }

    fn receivers(&self, slot: Slot) -> To {
        let Collectors { routes, called, .. } = &self.collectors;
        let is_there =
            |route: &&Route| route.shows.is_some_and(|it| !self.unreachable.contains(&it));
        let Some(route) = routes.get(&slot).filter(is_there).filter(|_| *called <= DEPUTIES) else {
            return To::All;
        };
        let all = route.collectors.iter().chain(route.deputies.iter().take(*called));
        To::Group(all.copied().filter(|it| *it != self.config.me).collect())
    }

    /// Sends what is open to so many more deputies, unless it goes to all already.
    fn call_deputies(&mut self, more: usize, out: &mut Effects<P>) {
        self.collectors.ticks = DEPUTY_TICKS;
        if self.collectors.called <= DEPUTIES {
            self.collectors.called = self.collectors.called.saturating_add(more);
            self.repeat_cosigns(out);
        }
    }

    /// Sends the cosignatures of all open slots again.
    pub(crate) fn repeat_cosigns(&self, out: &mut Effects<P>) {
        for cosign in self.certifier.repeat().filter(|_| self.votes) {
            out.push(Effect::Send {
                to: self.receivers(cosign.slot),
                message: Message::Cosign(cosign),
            });
        }
    }

    /// At each tick: whether what was executed at the one before is certified.
    pub(crate) fn mind_collectors(&mut self, out: &mut Effects<P>) {
        self.collectors.ticks = self.collectors.ticks.saturating_sub(1);
        if self.config.collects && self.at_last_tick.0 > self.certifier.stable_slot() {
            self.call_deputies(1, out);
        } else if self.collectors.ticks == 0 {
            self.collectors.called = 0;
        }
    }

    /// Shows a new certificate to all, if they wait for this replica to.
    pub(crate) fn show_proof(&mut self, certificate: &StableCertificate, out: &mut Effects<P>) {
        let (me, slot) = (self.config.me, certificate.slot());
        let Some(route) = self.collectors.routes.remove(&slot) else { return };
        let deputises = route.deputies.contains(&me) && self.collectors.asked.contains(&slot);
        if deputises || route.shows.is_none_or(|shows| shows == me) {
            out.push(Effect::Send { to: To::All, message: proof_of(certificate) });
        }
    }

    /// Passes a proof on to a peer that still waits for what it waited for at its last tick.
    pub(crate) fn pass_proof_on(&mut self, to: ReplicaId, now: Progress, out: &mut Effects<P>) {
        let waits = self.peers.get(&to).is_some_and(|before| before.executed > now.stable);
        if self.config.collects
            && waits
            && self.serves(to)
            && let Some(certificate) = self.certifier.between(now.stable, now.executed)
        {
            out.push(Effect::Send { to: To::One(to), message: proof_of(certificate) });
        }
    }

    /// Takes one cosignature of a peer.
    pub(crate) fn cosigned(
        &mut self,
        at: Moment,
        from: ReplicaId,
        cosign: Cosign,
        out: &mut Effects<P>,
    ) {
        let open = cosign.slot.0.saturating_sub(self.certifier.stable_slot().0);
        if self.config.collects && (1..=self.config.window).contains(&open) {
            self.collectors.asked.insert(cosign.slot);
        }
        let result = self.certifier.add(&self.verifier, from, cosign);
        if let Some(stable) = self.stabilised(result, out) {
            self.drive(at, protocol::Input::Stable(stable), out);
        }
    }

    /// Takes what a collector shows.
    pub(crate) fn collected(
        &mut self,
        at: Moment,
        from: ReplicaId,
        proof: Arc<ExecProof>,
        out: &mut Effects<P>,
    ) {
        if !self.certifier.keep_proof(&self.verifier, proof) {
            let (charge, evidence) = ("malformed", Vec::new());
            return out.push(Effect::Accuse(Accusation { replica: from, charge, evidence }));
        }
        let result = self.certifier.take_proof(&self.verifier);
        if let Some(stable) = self.stabilised(result, out) {
            self.drive(at, protocol::Input::Stable(stable), out);
        }
    }
}

fn proof_of<M>(certificate: &StableCertificate) -> Message<M> {
    let signatures = certificate.cosignatures.iter().map(|it| (it.replica, it.signature)).collect();
    let (head, time) = (certificate.head, certificate.record.time);
    Message::ExecProof(Arc::new(ExecProof { head, time, signatures }))
}
