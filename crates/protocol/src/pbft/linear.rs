//! PBFT's phases through a collector (rule `linear-phases`). This is SBFT's linear path (Golan
//! Gueta and others, DSN 2019), without its fast path.
//!
//! ```text
//! primary -- PrePrepare --> all -- Prepare --> primary -- Prepares --> all
//!                           all -- Commit ---> primary -- Collected --> all
//! ```
//!
//! A certificate holds the votes that a replica would otherwise have received one by one. So the
//! records, the view change and the argument for safety are those of PBFT. [`collector`] describes
//! the deputies of a faulty collector.
//!
//! A received certificate stays apart from the single votes. Among those, a signer's conflicting
//! vote would hide its vote in the certificate.
//!
//! SBFT's fast path needs a vote from every replica, so the farthest one would set the latency. It
//! also needs another view change.
//!
//! # Rule `linear-phases`
//!
//! Under `linear-pbft` and `linear-dqpbft`, a backup sends its votes to the primary instead of to
//! all. The replicas after the primary are its *deputies*, and get the votes too if they are stuck.
//! When the primary or one of its first f deputies has collected a quorum of single votes, it sends
//! them to all as a certificate.
//!
//! A replica votes to commit on a prepared certificate only if that has a quorum of the current
//! view, and names the proposal that the replica has accepted and persisted. It keeps a certificate
//! that arrives before the proposal, and persists it before voting.

use super::voting::{PHASES, State};
use crate::{
    To,
    ordering::{
        Step, collector,
        three_phase::{self, ThreePhase},
    },
    wire::{Body, Command, Phase, Prepared, Stage},
};
use quorate_types::{
    ReplicaId, Slot,
    bug::{Bug, seeded},
};

/// PBFT's quorums, with votes that go only to the primary.
pub(super) const LINEAR_PHASES: ThreePhase = ThreePhase {
    recipients: |config, view, phase| match config.committee.primary(view) {
        _ if phase == Phase::PrePrepare => To::All,
        primary if primary == config.me => To::Group([].into()),
        primary => To::One(primary),
    },
    ..PHASES
};

pub(super) fn wants_prepares<C: Command>(state: &State<C>, prepared: &Prepared) -> bool {
    let view = prepared.header.view;
    let number = prepared.header.slot;
    let is_new = state.slots.get(&number).is_none_or(|slot| {
        slot.votes.collected.is_none() && !slot.is_prepared_in(view) && !slot.is_decided_in(view)
    });
    is_new
        && state.is_current(view)
        && number > state.window().low()
        && state.window().is_known(number)
        && (PHASES.proves_prepared(state.config.committee, prepared)
            || seeded(Bug::ShortPreparesCount))
}

/// Keeps a collector's certificate, until this replica has accepted its proposal.
pub(super) fn on_prepares<C: Command>(state: &mut State<C>, prepared: Prepared) -> Option<Step> {
    if !wants_prepares(state, &prepared) {
        return None;
    }
    let number = prepared.header.slot;
    state.slot(number).votes.collected = Some(prepared.into());
    try_commit(state, number)
}

/// Votes to commit the slot, if a collector's certificate or single votes have just prepared it.
pub(super) fn try_commit<C: Command>(state: &mut State<C>, number: Slot) -> Option<Step> {
    let own = three_phase::proposal_to_commit(state, number)?.header;
    let collected = &mut state.slot(number).votes.collected;
    let prepared =
        match collected.take_if(|it| it.header == own || seeded(Bug::CommitsUnacceptedHeader)) {
            Some(prepared) => *prepared,
            None => {
                let prepared = PHASES.prepared(state, number)?;
                if collector::collects(state) {
                    state.send(To::All, Body::Prepares(prepared.clone()));
                }
                prepared
            }
        };
    LINEAR_PHASES.commit(state, prepared).inspect(|step| announce(state, step))
}

/// Sends a decision that single votes have just completed, if this replica collects them.
pub(super) fn announce<C: Command>(state: &mut State<C>, step: &Step) {
    if let Step::Decided(header, votes) = step
        && votes.len() == state.config.committee.quorum()
        && !state.slot(header.slot).is_decided_in(header.view)
        && let Some(certificate) = collector::certificate(state, *header, votes)
    {
        state.send(To::All, Body::Collected(certificate));
    }
}

/// Returns the primary's certificate and this replica's votes, as far as a peer should get them
/// now.
pub(super) fn to_resend<C: Command>(
    state: &State<C>,
    number: Slot,
    peer: ReplicaId,
    stage: Stage,
) -> Vec<Body<C>> {
    let Some(slot) = state.slots.get(&number) else { return Vec::new() };
    let mut bodies = Vec::new();
    if state.leads() && stage == Stage::Proposed && slot.is_prepared_in(state.view()) {
        bodies.extend(slot.prepared.clone().map(Body::Prepares));
    }
    if state.now.since(slot.sent_at) >= collector::resend_delay(state, peer) {
        bodies.extend(three_phase::own_votes(state, number, stage));
    }
    bodies
}
