//! Fetches the blocks that this member lacks, and sends peers what they lack.

use super::{
    Out,
    member::{Member, send},
    term::Term,
};
use crate::{
    Effect, To,
    ordering::{OrderingConfig, Peers},
    wire::{Body, Command, Fetch, PrePrepare, Stage, Status},
};
use quorate_types::{ReplicaId, Slot, Time};

/// After this many attempts with single peers, a member asks all of them for the next block.
const SINGLE_FETCHES: usize = 2;
/// After this many attempts, a member below a certified block asks for a state transfer.
const FETCHES_PER_TRANSFER: usize = 8;

/// A time during which the member is behind, and commits nothing.
struct Stall {
    committed: Slot,
    tried_at: Time,
    attempts: usize,
}

pub(super) struct CatchUp {
    peers: Peers,
    stall: Option<Stall>,
    /// Selects the peer to fetch from. It stays the same while that peer helps.
    turn: usize,
}

/// Returns this member's status. With `pull`, a leader asks which blocks the members lack, and a
/// member asks for them.
pub(super) fn status<C: Command>(member: &Member<C>, term: &Term, pull: bool) -> Body<C> {
    let Member { window, order, .. } = member;
    let stage = |slot| match order.digest(slot) {
        Some(_) => Stage::Decided,
        None if term.has_block(slot) => Stage::Proposed,
        None => Stage::Nothing,
    };
    let mut stages: Vec<_> = upcoming(member).map(stage).collect();
    while stages.pop_if(|it| *it == Stage::Nothing).is_some() {}
    Body::Status(Status {
        view: order.term().unwrap_or_default(),
        active: order.term().is_some(),
        suspects: false,
        pull,
        round: 0,
        stable: window.known().slot,
        committed: window.committed(),
        stages,
    })
}

/// The two windows after the last committed block.
fn upcoming<C: Command>(member: &Member<C>) -> impl Iterator<Item = Slot> {
    let first = member.window.committed().next().0;
    (first..first.saturating_add(member.window.size().saturating_mul(2))).map(Slot)
}

/// Asks for a state transfer if the peers no longer keep what this member needs.
pub(super) fn request_state_if_behind<C: Command>(member: &Member<C>, out: &mut Out<C>) {
    let window = &member.window;
    let known = member.window.known();
    if window.needs_state_transfer(window.committed(), known.slot) {
        out.push(Effect::Behind { stable: known.clone() });
    }
}

impl CatchUp {
    pub(super) fn new(config: &OrderingConfig) -> Self {
        Self { peers: Peers::new(config, config.window), stall: None, turn: 0 }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.stall.is_some()
    }

    /// Follows every input.
    pub(super) fn settle<C: Command>(&mut self, member: &Member<C>) {
        let committed = member.window.committed();
        self.stall.take_if(|it| it.committed != committed);
        if committed < member.order.height().max(member.window.known().slot) {
            self.stall.get_or_insert(Stall { committed, tried_at: member.now, attempts: 0 });
        }
    }

    /// Fetches ordered blocks. It first waits, because the leader's copy is usually on its way.
    pub(super) fn on_tick<C: Command>(
        &mut self,
        member: &Member<C>,
        term: &Term,
        out: &mut Out<C>,
    ) {
        let is_due = |it: &&mut Stall| member.now.since(it.tried_at) >= member.wait_time();
        let Some(stall) = self.stall.as_mut().filter(is_due) else { return };
        self.turn = self.turn.wrapping_add(usize::from(stall.attempts > 0));
        stall.tried_at = member.now;
        stall.attempts = stall.attempts.saturating_add(1);
        let peers: Vec<_> = member.after(member.config.me).collect();
        let peer = self.turn.checked_rem(peers.len()).and_then(|it| peers.get(it));
        for slot in upcoming(member) {
            if let Some(digest) = member.order.digest(slot).filter(|it| member.lacks(slot, *it)) {
                let asks_all = stall.attempts > SINGLE_FETCHES && slot == stall.committed.next();
                let to = match peer {
                    Some(peer) if !asks_all => To::One(*peer),
                    _ => To::All,
                };
                send(to, Body::Fetch(Fetch { slot, digest }), out);
            }
        }
        send(To::All, status(member, term, false), out);
        let known = member.window.known();
        if stall.attempts.is_multiple_of(FETCHES_PER_TRANSFER) && stall.committed < known.slot {
            out.push(Effect::Behind { stable: known.clone() });
        }
    }

    pub(super) fn on_fetch<C: Command>(
        &mut self,
        member: &Member<C>,
        from: ReplicaId,
        fetch: Fetch,
        out: &mut Out<C>,
    ) {
        let payload = member.blocks.payload(fetch.slot, fetch.digest).cloned();
        self.answer(member, from, payload.map(Body::Payload), out);
    }

    pub(super) fn on_status<C: Command>(
        &mut self,
        member: &Member<C>,
        term: &Term,
        from: ReplicaId,
        theirs: &Status,
        out: &mut Out<C>,
    ) {
        // A status is out of date when it arrives, so a peer that moves only seems to lag.
        let is_stuck = self.peers.committed(from).is_none_or(|it| it >= theirs.committed);
        self.peers.record(member.now, from, theirs, false);
        if (is_stuck || theirs.pull) && self.peers.may_update(member.now, from) {
            self.answer(member, from, news_for(member, theirs), out);
        }
        if !theirs.pull {
            return;
        }
        if member.leads() {
            let lacks = |slot: Slot| {
                let at = slot.0.checked_sub(theirs.committed.next().0);
                let at = at.and_then(|it| usize::try_from(it).ok());
                at.is_some_and(|it| theirs.stages.get(it).is_none_or(|it| *it == Stage::Nothing))
            };
            let blocks = term.voted().filter(|it| lacks(it.header.slot)).map(|vote| {
                let command = member.blocks.command(vote.header.slot, vote.header.digest);
                Body::PrePrepare(PrePrepare { vote, command })
            });
            self.answer(member, from, blocks, out);
        } else if member.order.term() < Some(theirs.view) || member.order.leader() == Some(from) {
            let pull = member.order.term() == Some(theirs.view);
            self.answer(member, from, [status(member, term, pull)], out);
        }
    }

    /// Sends as much as the peer's quota allows.
    fn answer<C: Command>(
        &mut self,
        member: &Member<C>,
        to: ReplicaId,
        bodies: impl IntoIterator<Item = Body<C>>,
        out: &mut Out<C>,
    ) {
        for body in bodies {
            if !self.peers.may_answer(member.now, to) {
                return;
            }
            self.peers.charge_bytes(to, borsh::object_length(&body).unwrap_or(0));
            send(To::One(to), body, out);
        }
    }
}

/// Returns the certificate and the group records that a peer lacks.
fn news_for<C: Command>(member: &Member<C>, theirs: &Status) -> impl Iterator<Item = Body<C>> {
    let Member { window, order, .. } = member;
    let decided = theirs.stages.iter().take_while(|it| **it == Stage::Decided).count();
    let known = Slot(theirs.committed.0.saturating_add(decided as u64));
    let lags = theirs.active.then_some(theirs.view) < order.term() || known < order.height();
    let newest = if lags { order.newest_proof() } else { None };
    // The newest record names only one window of blocks.
    let reach = Slot(known.0.saturating_add(window.size()));
    let older = if reach < order.height() { order.proof_up_to(reach) } else { None };
    let stable = window.known().certificate.clone().filter(|it| theirs.stable < it.slot());
    stable
        .map(Body::Stable)
        .into_iter()
        .chain(older.into_iter().chain(newest).map(Body::GroupRecord))
}
