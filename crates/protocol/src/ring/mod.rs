//! The protocol of Cai, Yang and Ming's sharded network, with an ordering group that makes it safe.
//!
//! A group has 2f + 1 members. A majority's **poll** shows that a correct member has judged and
//! stored a block. It decides nothing, because one Byzantine member can complete two polls for one
//! height. The **ordering group**, a PBFT cluster that all groups share, takes the first. Its
//! proven answer is the **group record**. A term is a `View`, and a block height is a `Slot`.
//!
//! A **round** holds the blocks that were ordered at one agreed time, and yields the seed that
//! picks the next leaders. A leader also complains without a waiting block, if only its complaint
//! is missing for a view timeout. So f Byzantine members can end an idle term.
//!
//! # Epochs
//!
//! The next members post their epoch proof to the ordering group, and wait for a record that names
//! their policy. That record begins at the end slot, so later blocks of the ended epoch are
//! dropped. The ordering group takes such proofs only from its own epoch 1 on, so its older log
//! replays unchanged. Replacing a lost group takes two of its epochs. The first closes the group,
//! which makes its height final, so operators can count the blocks that a backup lacks. The second
//! names one recovery.
//!
//! # Deviations from the paper
//!
//! | paper | here | why |
//! |---|---|---|
//! | clients send to all members | they send to any gateway | plain HTTP clients work |
//! | a poll returns to the leader | it ends at a majority | it takes half the hops |
//! | one vote per request | one vote per block | a block with an invalid request is refused whole |
//! | leaders exchange blocks twice | the ordering group decides | two exchanges cannot agree |
//! | a round waits for all groups | it has the blocks that arrived | a slow group delays nobody |
//! | a leader makes one block | it makes 64 | several blocks can be in progress |
//! | the seed picks any leader | each member leads once per cycle | a seed can be steered |
//! | a group splits when it has doubled | operators decide | a split cannot be undone |
//! | all groups stop for a split | only that group pauses | no other has its state |
//! | any quarter of all nodes may be faulty | the bounds hold per group | groups are fixed |
//! | some groups may be captured | those can forge responses | only they execute their blocks |
//!
//! `tests.rs` has a test for each of the paper's six anomalies.
//!
//! # Messages
//!
//! | message | from -> to | when |
//! |---|---|---|
//! | `PrePrepare` | leader -> all | the window and the term have room |
//! | `Poll` | member -> the next one that is not silent | the leader's successor starts it |
//! | `Prepare` | member -> leader | nothing was ordered for a quarter of the view timeout; from then on at once |
//! | `Polls` | the member that completes a majority -> ordering group | one request at a time |
//! | `Read` | member -> ordering group | at the start; after half the view timeout |
//! | `Complaint` | member -> ordering group | after the view timeout; on a suspicion; if a new leader is silent |
//! | `GroupRecord` | the member that asked, and a new leader -> all | it says something new |
//! | `Status`, `Fetch`, `Payload`, `Stable` | between members | to catch up |
//!
//! There is no view change: a term ends after its blocks, or when a majority complains. The leader
//! complains too, because with f members down the others are no majority. A member knows no term
//! before its first record.
//!
//! A member votes once per term and height, but safety does not depend on that.
//!
//! | file | holds |
//! |---|---|
//! | [`rules`] | what the ordering group does |
//! | `member`, `order`, `blocks` | records and blocks; commits; restarts |
//! | `term`, `poll` | proposals and votes |
//! | `requests` | timeouts, and the requests to the ordering group |
//! | `catch_up` | statuses and fetching |

mod blocks;
mod catch_up;
mod member;
mod order;
mod poll;
mod requests;
pub mod rules;
mod term;
#[cfg(test)]
mod tests;

use crate::{
    Effect, Input, Outbox, Protocol, Stable, To,
    adversary::Equivocates,
    orderer::FromOrderer,
    ordering::{OrderingConfig, Timer, padding, three_phase},
    wire::{Body, Command, Header, Message, Payload, PrePrepare, Record},
};
use catch_up::CatchUp;
use member::{Member, send};
use quorate_crypto::{Claims as _, ProvenRecord, VoteSigner};
use quorate_types::{
    Moment, QueueUsage, ReplicaId, Slot, View,
    bug::{Bug, seeded},
};
use requests::Requests;
use std::{fmt, sync::Arc};
use term::Term;

/// How many messages of the next term a member keeps from each peer.
const EARLY_MAX: usize = 8;
/// The most bytes in a relayed record besides its votes, and the most for each vote.
const RECORD_BYTES_MAX: u64 = 256 << 10;
const VOTE_BYTES_MAX: u64 = 128;

const FORKED: &str = "the ordering group has proven two orders for this group; it was restored \
                      from a backup, or a third of it is faulty";

type Out<C> = Outbox<Ring<C>>;

/// One member's engine.
pub struct Ring<C: Command> {
    member: Member<C>,
    term: Term,
    requests: Requests,
    catch_up: CatchUp,
    /// The blocks and polls that overtook the record that begins their term.
    early: Vec<(ReplicaId, Body<C>)>,
    /// The value of the last `Effect::Room`.
    room: Option<u32>,
    is_running: bool,
    is_ticking: bool,
    follows_failed_term: bool,
}

impl<C: Command> Ring<C> {
    /// An engine that waits for [`Input::Start`].
    #[must_use]
    pub fn new(config: OrderingConfig, key: VoteSigner) -> Self {
        Self {
            term: Term::default(),
            requests: Requests::new(config.view_timeout),
            catch_up: CatchUp::new(&config),
            member: Member::new(config, key),
            early: Vec::new(),
            room: None,
            is_running: false,
            is_ticking: false,
            follows_failed_term: false,
        }
    }

    /// The newest term that this member knows.
    #[must_use]
    pub fn view(&self) -> View {
        self.member.order.term().unwrap_or_default()
    }

    /// Whether complaints ended the last term that this member saw.
    #[must_use]
    pub fn follows_failed_term(&self) -> bool {
        self.follows_failed_term
    }

    /// The last committed block.
    #[must_use]
    pub fn committed(&self) -> Slot {
        self.member.window.committed()
    }

    /// The size of each queue and map, with its bound.
    #[must_use]
    pub fn queue_usage(&self) -> Vec<QueueUsage> {
        let Member { config, order, blocks, .. } = &self.member;
        let windows = |count: u64| config.window.saturating_mul(count).saturating_add(1);
        let early_max = config.committee.n().saturating_mul(EARLY_MAX) as u64;
        vec![
            QueueUsage::new("ring.polls", self.term.len(), windows(4)),
            QueueUsage::new("ring.blocks", blocks.len(), windows(6)),
            QueueUsage::new("ring.records", order.len(), windows(7)),
            QueueUsage::new("ring.early", self.early.len(), early_max),
        ]
    }

    /// Checks the invariants behind the rules `proven-order`, `persist-block` and `current-term`.
    ///
    /// # Panics
    /// If an invariant is broken.
    pub fn check_invariants(&self) {
        let Member { order, window, blocks, .. } = &self.member;
        let proven = order.height().max(window.known().slot);
        assert!(window.committed() <= proven, "a block is committed without a proof");
        for Header { view, slot, digest } in self.term.voted().map(|it| it.header) {
            assert_eq!(Some(view), order.term(), "a poll has outlived its term");
            assert!(blocks.has(slot, digest), "a block with this member's vote is missing");
        }
    }

    fn start(&mut self, records: Vec<Record<C>>, stable: Stable, out: &mut Out<C>) {
        self.is_running = true;
        let voted = self.member.restore(records, stable);
        self.enter(out);
        self.member.advance(out);
        self.term.restore(&self.member, voted, out);
        self.requests.ask(&self.member, out);
        catch_up::request_state_if_behind(&self.member, out);
        self.on_status_timer(out);
    }

    fn enter(&mut self, out: &mut Out<C>) {
        self.room = None;
        out.push(match self.member.order.leader() {
            Some(primary) => Effect::Enter { view: self.view(), primary, proposer: primary },
            None => Effect::Leave { to: View(0), proposer: None },
        });
    }

    fn is_early(&self, from: ReplicaId, body: &Body<C>) -> bool {
        let header = match body {
            Body::PrePrepare(it) => it.vote.header,
            Body::Poll(it) if it.prepares.len() < self.member.config.committee.n() => it.header,
            _ => return false,
        };
        header.view == self.member.order.term().map_or(View(0), View::next)
            && self.early.iter().filter(|it| it.0 == from).count() < EARLY_MAX
            && padding(borsh::object_length(body).unwrap_or(0)) == 0
    }

    fn wants_record(&self, proof: &ProvenRecord) -> bool {
        let Member { config, order, window, .. } = &self.member;
        let votes = config.window.saturating_mul(config.committee.n() as u64);
        let bytes_max = votes.saturating_mul(VOTE_BYTES_MAX).saturating_add(RECORD_BYTES_MAX);
        let record = self.member.record_in(proof);
        borsh::object_length(proof).is_ok_and(|it| it as u64 <= bytes_max)
            && record.is_some_and(|it| order.is_news(&it, window) || order.contradicts(&it))
    }

    fn on_message(&mut self, via: ReplicaId, body: Body<C>, out: &mut Out<C>) {
        self.member.hear(via);
        match body {
            Body::GroupRecord(proof) => self.on_record(proof, false, out),
            Body::Status(it) => self.catch_up.on_status(&self.member, &self.term, via, &it, out),
            Body::Fetch(fetch) => self.catch_up.on_fetch(&self.member, via, fetch, out),
            Body::Stable(certificate) => self.on_stable(Stable::certified(certificate), out),
            Body::Payload(Payload { slot, command, digest }) => {
                self.member.blocks.insert(slot, digest, Some(command));
            }
            Body::PrePrepare(PrePrepare { vote, command })
                if self.member.lacks(vote.header.slot, vote.header.digest) =>
            {
                self.member.blocks.insert(vote.header.slot, vote.header.digest, command);
            }
            body if self.is_early(via, &body) => self.early.push((via, body)),
            body => self.term.on_message(&mut self.member, body, out),
        }
    }

    /// Takes a proven record. `has_asked` says that it comes straight from the ordering group.
    fn on_record(&mut self, proof: Arc<ProvenRecord>, has_asked: bool, out: &mut Out<C>) {
        let Some(record) = self.member.record_in(&proof) else { return };
        let Member { config, order, window, .. } = &self.member;
        if has_asked {
            self.requests.on_answer();
        }
        if order.contradicts(&record) {
            self.is_running = false;
            return out.push(Effect::Halt(FORKED));
        }
        if !order.is_news(&record, window) {
            return;
        }
        self.requests.on_news();
        let leader = record.leader;
        let begins_term = Some(record.term) > order.term();
        if has_asked || begins_term && leader == config.me {
            send(To::All, Body::GroupRecord(Arc::clone(&proof)), out);
        }
        if begins_term {
            self.follows_failed_term = order.newest().is_some_and(|it| record.height < it.term_end);
        }
        if record.height > order.height() {
            self.requests.on_ordered();
        }
        self.member.learn(record, proof, out);
        if !begins_term {
            return;
        }
        // The commits go first, so that the replica does not hand their requests to the new leader.
        self.member.advance(out);
        std::mem::take(&mut self.term).end(&mut self.member, out);
        self.requests.on_new_term();
        self.enter(out);
        if self.member.is_silent(leader) {
            self.requests.complain(&self.member, out);
        }
        for (via, body) in std::mem::take(&mut self.early) {
            self.on_message(via, body, out);
        }
    }

    fn on_stable(&mut self, stable: Stable, out: &mut Out<C>) {
        if self.member.window.learn(stable) {
            catch_up::request_state_if_behind(&self.member, out);
        }
    }

    fn on_status_timer(&self, out: &mut Out<C>) {
        send(To::All, catch_up::status(&self.member, &self.term, false), out);
        let after = Some(self.member.config.status_idle);
        out.push(Effect::Timer { timer: Timer::Status, after });
    }

    fn on_tick(&mut self, out: &mut Out<C>) {
        self.is_ticking = false;
        self.catch_up.on_tick(&self.member, &self.term, out);
        if self.requests.on_tick(&self.member, out) && self.term.len() > 0 {
            self.term.vote_directly(&self.member, out);
            if self.member.leads() {
                send(To::All, catch_up::status(&self.member, &self.term, true), out);
            }
        }
    }

    /// Does whatever an input has made possible.
    fn settle(&mut self, out: &mut Out<C>) {
        let Self { member, term, requests, catch_up, .. } = self;
        member.advance(out);
        term.prune(member);
        term.proceed(member, out);
        if seeded(Bug::PollDecides) {
            for poll in term.complete(member) {
                member.commit(poll.header.slot, poll.header.digest, out);
            }
        }
        requests.settle(member, term, out);
        catch_up.settle(member);
        if !self.is_ticking && (requests.is_busy(member) || catch_up.is_busy()) {
            self.is_ticking = true;
            let after = member.wait_time().checked_div(2);
            out.push(Effect::Timer { timer: Timer::Progress, after });
        }
        let room = u32::try_from(term.free(member).count()).unwrap_or(u32::MAX);
        if self.room.replace(room) != Some(room) {
            out.push(Effect::Room(room));
        }
    }
}

impl<C: Command> Protocol for Ring<C> {
    type Command = C;
    type Message = Message<C>;
    type Record = Record<C>;
    type Timer = Timer;

    fn wants(&self, from: ReplicaId, message: &Message<C>) -> bool {
        let member @ Member { config, window, .. } = &self.member;
        let is_peer = |it| it != config.me && config.committee.contains(it);
        let is_for_me =
            message.instance == 0 && is_peer(from) && message.signer().is_none_or(is_peer);
        match &message.body {
            _ if !self.is_running || !is_for_me => false,
            Body::GroupRecord(proof) => self.wants_record(proof),
            Body::Status(it) => it.stages.len() as u64 <= config.window.saturating_mul(2),
            Body::Fetch(_) => true,
            Body::Stable(certificate) => certificate.slot() > window.known().slot,
            Body::Payload(it) => member.lacks(it.slot, it.digest),
            Body::PrePrepare(it) if member.lacks(it.vote.header.slot, it.vote.header.digest) => {
                true
            }
            body => self.is_early(from, body) || self.term.wants(member, body),
        }
    }

    fn highest_ordered(&self) -> Slot {
        self.member.order.height()
    }

    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Out<C>) {
        self.member.now = self.member.now.max(at.now);
        match input {
            Input::Start { records, stable } if !self.is_running => {
                self.start(records, stable, out)
            }
            Input::Propose(command) if !self.is_running => out.push(Effect::Returned(command)),
            _ if !self.is_running => {}
            Input::Message { via, message, .. } if self.wants(via, message.get()) => {
                self.on_message(via, message.into_inner().body, out);
            }
            Input::FromOrderer(FromOrderer::Record(it)) => {
                self.on_record(it.into_inner(), true, out)
            }
            Input::Propose(command) => self.term.propose(&mut self.member, command, out),
            Input::Fill { through } => self.term.fill_through(through),
            Input::Verdict { instance: 0, slot, view, digest, verdict } => {
                self.term.on_verdict(&mut self.member, Header { view, slot, digest }, verdict, out);
            }
            Input::Stable(stable) => self.on_stable(stable, out),
            Input::Installed(stable) if stable.certificate.is_some() => {
                self.member.window.install(stable.slot);
                self.on_stable(stable, out);
                self.member.forget_if_due(out);
            }
            Input::Suspect | Input::SuspectPrimary => self.requests.suspect(&self.member, out),
            Input::Change { to } if to > self.view() => self.requests.complain(&self.member, out),
            Input::Timer(Timer::Status) => self.on_status_timer(out),
            Input::Timer(Timer::Progress) => self.on_tick(out),
            // The other inputs are for lanes, sites and trusted counters.
            _ => {}
        }
        if self.is_running {
            self.settle(out);
        }
        #[cfg(test)]
        self.check_invariants();
    }
}

impl<C: Command> Equivocates for Ring<C> {
    fn contradiction(&self, message: &Message<C>) -> Option<Message<C>> {
        three_phase::contradiction(&self.member.config, &self.member.key, message)
    }
}

impl<C: Command> fmt::Debug for Ring<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ring")
            .field("me", &self.member.config.me)
            .field("term", &self.member.order.term())
            .field("ordered", &self.member.order.height())
            .field("stable", &self.member.window.stable().slot)
            .field("committed", &self.committed())
            .finish_non_exhaustive()
    }
}
