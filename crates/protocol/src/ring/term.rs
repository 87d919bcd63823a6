//! Proposes, judges and polls the blocks of one term.
//!
//! # Rule `persist-block`
//!
//! A member votes only after it has judged and persisted the whole block. So it still holds the
//! block after a restart.

use super::{
    Out,
    member::{Member, send},
    poll::{Poll, Step},
};
use crate::{
    Effect, To, Verdict,
    ordering::{OPEN_MEBIBYTES_MAX, evidence, padding},
    wire::{Body, Command, Header, Phase, PrePrepare, Prepared, Record, Vote, digest_of},
};
use quorate_types::{
    Slot,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, sync::Arc};

/// The unordered blocks of the current term. A new term drops all of this (rule `current-term`).
#[derive(Default)]
pub(super) struct Term {
    polls: BTreeMap<Slot, Poll>,
    /// Whether a poll has been late, so that votes also go straight to the leader.
    is_direct: bool,
    /// The height through which the leader proposes empty blocks.
    fill: Slot,
    /// Whether the leader has proposed what no correct one would.
    is_leader_faulty: bool,
    has_accused: bool,
}

impl Term {
    pub(super) fn len(&self) -> usize {
        self.polls.len()
    }

    pub(super) fn is_leader_faulty(&self) -> bool {
        self.is_leader_faulty
    }

    pub(super) fn has_block(&self, slot: Slot) -> bool {
        self.polls.get(&slot).is_some_and(|it| it.step() != Step::NoBlock)
    }

    /// Returns the leader's votes for the blocks that this member has voted for.
    pub(super) fn voted(&self) -> impl Iterator<Item = Vote> {
        self.polls.values().filter(|it| it.step() == Step::Voted).map(Poll::proposal)
    }

    /// Returns the polls that were completed here and can be ordered next.
    pub(super) fn complete<C: Command>(&self, member: &Member<C>) -> Vec<Prepared> {
        let first = member.order.height().next();
        let quorum = member.config.committee.quorum();
        let slots = (first.0..first.0.saturating_add(member.window.size())).map(Slot);
        let polls = slots.map_while(|it| self.polls.get(&it).filter(|it| it.is_complete(quorum)));
        polls.map(Poll::ballots).collect()
    }

    /// Drops the polls of blocks that are ordered or certified.
    pub(super) fn prune<C: Command>(&mut self, member: &Member<C>) {
        let floor = member.order.height().max(member.window.low());
        while self.polls.first_key_value().is_some_and(|(slot, _)| *slot <= floor) {
            self.polls.pop_first();
        }
    }

    /// Hands back this member's own blocks that were not ordered, and drops the others.
    pub(super) fn end<C: Command>(self, member: &mut Member<C>, out: &mut Out<C>) {
        for Vote { header, signer, .. } in self.polls.values().map(Poll::proposal) {
            if signer == member.config.me && member.order.digest(header.slot) != Some(header.digest)
            {
                let command = member.blocks.command(header.slot, header.digest);
                out.extend(command.map(Arc::unwrap_or_clone).map(Effect::Returned));
            }
        }
        member.blocks.keep(&(Slot(0)..=member.order.height()));
    }

    /// Takes up the blocks that this member voted for before a restart.
    pub(super) fn restore<C: Command>(
        &mut self,
        member: &Member<C>,
        voted: Vec<Vote>,
        out: &mut Out<C>,
    ) {
        for proposal in voted {
            self.polls.insert(proposal.header.slot, Poll::new(proposal));
            // A later block may have been accepted before an earlier one, which left a hole.
            self.fill = self.fill.max(proposal.header.slot);
            out.push(judge(member, proposal.header));
            self.vote(member, proposal.header.slot, out);
        }
    }

    // Leading.

    /// Returns the heights at which this member may propose now.
    pub(super) fn free<C: Command>(&self, member: &Member<C>) -> impl Iterator<Item = Slot> {
        let record = member.order.newest().filter(|it| it.height >= member.window.low());
        let led = if member.leads() { record } else { None };
        let slots =
            led.into_iter().flat_map(|it| it.height.next().0..=it.term_end.min(member.high()).0);
        slots.map(Slot).filter(|it| !self.polls.contains_key(it))
    }

    pub(super) fn propose<C: Command>(
        &mut self,
        member: &mut Member<C>,
        command: C,
        out: &mut Out<C>,
    ) {
        let free = self.free(member).next();
        match free {
            Some(slot) => self.propose_at(member, slot, Some(Arc::new(command))),
            None => out.push(Effect::Returned(command)),
        }
    }

    pub(super) fn fill_through(&mut self, slot: Slot) {
        self.fill = self.fill.max(slot);
    }

    fn propose_at<C: Command>(
        &mut self,
        member: &mut Member<C>,
        slot: Slot,
        command: Option<Arc<C>>,
    ) {
        let view = member.order.term().unwrap_or_default();
        let digest = digest_of(command.as_deref());
        let mut poll = Poll::new(member.sign(Header { view, slot, digest }, Phase::PrePrepare));
        poll.set_step(Step::Received);
        self.polls.insert(slot, poll);
        member.blocks.insert(slot, digest, command);
    }

    /// Proposes the empty blocks that are due, and has the blocks in the window judged.
    pub(super) fn proceed<C: Command>(&mut self, member: &mut Member<C>, out: &mut Out<C>) {
        let open = member.order.height().0.saturating_add(crate::ordering::OPEN_NO_OPS_MAX);
        let end = self.fill.min(Slot(open));
        for slot in self.free(member).take_while(|slot| *slot <= end).collect::<Vec<_>>() {
            self.propose_at(member, slot, None);
        }
        for (_, poll) in self.polls.range_mut(..=member.high()) {
            if poll.step() == Step::Received {
                poll.set_step(Step::Judging);
                out.push(judge(member, poll.header()));
            }
        }
    }

    // Voting.

    pub(super) fn wants<C: Command>(&self, member: &Member<C>, body: &Body<C>) -> bool {
        let committee = member.config.committee;
        let needs_votes = |poll: &Poll| poll.needs_votes(committee.quorum());
        match body {
            Body::PrePrepare(PrePrepare { vote, command }) => {
                self.wants_proposal(member, vote, |it| it.step() == Step::NoBlock)
                    && has_room(member, vote.header.slot, command.as_deref())
            }
            Body::Poll(Prepared { header, proposal, prepares }) => {
                prepares.len() < committee.n()
                    && self.wants_proposal(member, &proposal.vote(*header), needs_votes)
            }
            Body::Prepare(Vote { header, signer, .. }) if member.leads() => {
                let poll =
                    self.polls.get(&header.slot).filter(|it| it.header().view == header.view);
                poll.is_some_and(|it| needs_votes(it) && !it.has_voted(*signer))
            }
            _ => false,
        }
    }

    fn wants_proposal<C: Command>(
        &self,
        member: &Member<C>,
        vote: &Vote,
        is_needed: impl Fn(&Poll) -> bool,
    ) -> bool {
        let Header { view, slot, .. } = vote.header;
        let is_open = member.order.newest().is_some_and(|it| {
            (it.term, it.leader) == (view, vote.signer) && slot > it.height && slot <= it.term_end
        });
        let is_useful = |poll: &Poll| match poll.header() == vote.header {
            true => is_needed(poll),
            false => !self.has_accused,
        };
        is_open
            && !member.leads()
            && (member.window.low().next()..=member.window.highest_kept()).contains(&slot)
            && self.polls.get(&slot).is_none_or(is_useful)
    }

    pub(super) fn on_message<C: Command>(
        &mut self,
        member: &mut Member<C>,
        body: Body<C>,
        out: &mut Out<C>,
    ) {
        match body {
            _ if !self.wants(member, &body) => {}
            Body::PrePrepare(PrePrepare { vote, command }) => {
                let Some(poll) = self.poll_for(vote, out) else { return };
                poll.set_step(Step::Received);
                member.blocks.insert(vote.header.slot, vote.header.digest, command);
            }
            Body::Poll(Prepared { header, proposal, prepares }) => {
                let Some(poll) = self.poll_for(proposal.vote(header), out) else { return };
                // This member's vote may be from a disk that it has lost since, with the block.
                let others = prepares.iter().filter(|it| it.signer != member.config.me);
                others.for_each(|it| poll.add(it.vote(header)));
                poll.arrive();
                pass_on(member, poll, out);
            }
            Body::Prepare(vote) => {
                _ = self.polls.entry(vote.header.slot).and_modify(|it| it.add(vote))
            }
            _ => {}
        }
    }

    /// Returns the poll for a proposal, unless the leader has made another one for that height.
    fn poll_for<C: Command>(&mut self, proposal: Vote, out: &mut Out<C>) -> Option<&mut Poll> {
        let poll = self.polls.entry(proposal.header.slot).or_insert_with(|| Poll::new(proposal));
        if poll.header() == proposal.header {
            return Some(poll);
        }
        out.push(Effect::Accuse(evidence::charge(0, Phase::PrePrepare, poll.proposal(), proposal)));
        self.has_accused = true;
        self.is_leader_faulty = true;
        None
    }

    pub(super) fn on_verdict<C: Command>(
        &mut self,
        member: &mut Member<C>,
        header: Header,
        verdict: Verdict,
        out: &mut Out<C>,
    ) {
        let Header { slot, digest, .. } = header;
        let is_asked = |it: &&mut Poll| it.step() == Step::Judging && it.header() == header;
        let Some(poll) = self.polls.get_mut(&slot).filter(is_asked) else { return };
        match (verdict, member.blocks.command(slot, digest)) {
            (Verdict::Accepted, command) => {
                // Rule `persist-block`.
                if !seeded(Bug::BlockNotPersisted) {
                    member.blocks.mark_persisted(slot, digest);
                    let record = Record::Proposal(PrePrepare { vote: poll.proposal(), command });
                    out.push(Effect::Persist { slot: Some(slot), record });
                }
                self.vote(member, slot, out);
            }
            // A leader that refuses its own block proposes an empty one, so that no hole remains.
            (_, Some(command)) if member.leads() => {
                out.push(Effect::Returned(Arc::unwrap_or_clone(command)));
                self.propose_at(member, slot, None);
            }
            _ => {
                poll.set_step(Step::Refused);
                self.is_leader_faulty |= verdict == Verdict::Refused;
            }
        }
    }

    fn vote<C: Command>(&mut self, member: &Member<C>, slot: Slot, out: &mut Out<C>) {
        let Some(poll) = self.polls.get_mut(&slot) else { return };
        let proposal @ Vote { header, signer: leader, .. } = poll.proposal();
        poll.set_step(Step::Voted);
        if member.leads() {
            poll.arrive();
            let command = member.blocks.command(slot, header.digest);
            return send(To::All, Body::PrePrepare(PrePrepare { vote: proposal, command }), out);
        }
        let vote = member.sign(header, Phase::Prepare);
        poll.add(vote);
        if member.after(leader).next() == Some(member.config.me) {
            poll.arrive();
        }
        pass_on(member, poll, out);
        if self.is_direct {
            send(To::One(leader), Body::Prepare(vote), out);
        }
    }

    /// Sends this member's votes straight to the leader, now and for the rest of the term.
    pub(super) fn vote_directly<C: Command>(&mut self, member: &Member<C>, out: &mut Out<C>) {
        self.is_direct = true;
        for poll in self.polls.values() {
            if let Some(vote) = poll.vote_of(member.config.me) {
                send(To::One(poll.proposal().signer), Body::Prepare(vote), out);
            }
        }
    }
}

fn judge<C: Command>(member: &Member<C>, header: Header) -> Effect<super::Ring<C>> {
    let Header { view, slot, digest } = header;
    let proposal = member.blocks.command(slot, digest);
    Effect::Judge { instance: 0, slot, view, digest, proposal, fresh: true }
}

fn pass_on<C: Command>(member: &Member<C>, poll: &mut Poll, out: &mut Out<C>) {
    if let Some(next) = member.after(member.config.me).find(|it| !poll.has_voted(*it))
        && let Some(ballots) = poll.leave(member.config.committee.quorum())
    {
        send(To::One(next), Body::Poll(ballots), out);
    }
}

/// Large blocks must not fill a whole window. The leader sends a dropped one again.
fn has_room<C: Command>(member: &Member<C>, slot: Slot, command: Option<&C>) -> bool {
    let height = member.order.height();
    slot == height.next()
        || member.blocks.sizes_above(height).map(padding).sum::<u64>() < OPEN_MEBIBYTES_MAX
        || padding(borsh::object_length(&command).unwrap_or(0)) == 0
}
