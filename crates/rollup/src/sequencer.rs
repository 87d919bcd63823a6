//! One sequencer, as leader or standby, without I/O.
//!
//! [`Sequencer::handle`] takes an input and returns effects, in order. The driver must report an
//! [`Effect::Persist`] as done only when its bytes are on disk. The *tail* is the records that are
//! not final yet. A *piece* is a run of records that is small enough for one seal.
//!
//! The sequencer dispatches each input to its role and its parts, whose fields are private. The
//! first five modules hold the steps that involve several parts, or that may change the role.
//!
//! | module | contents |
//! |---|---|
//! | `role` | when it leads, follows, takes over or steps down |
//! | `follow` | the peer's records |
//! | `settle` | the base layer's answers: final records and rollbacks |
//! | `storage` | the write-ahead log's records, and recovery from them |
//! | `status` | reports for clients and operators |
//! | `leader` | only the leader: admission, ordering, pieces, soft answers |
//! | `standby` | only the standby: its checks and seals |
//! | `parts` | the parts, as a role borrows them |
//! | `context` | the settings, the time and the effects |
//! | `peer` | what is known about the other sequencer |
//! | `reader` | the known state of the base layer, and its age |
//! | `tail` | the records, their answers and their seals |
//! | `defects` | records that no batch may hold |
//! | `poster` | batches and steps in flight to the base layer |
//! | `capacity` | the sizes of batches and of the tail, by the replicas' speed |
//! | `fetcher` | forced requests that the peer's records refer to |
//! | `refusals` | refusals that several parts give |
//! | `audit` | checking the stored data against the policy |
//! | `checkpoint` | a final state, and its stored forms |
//! | `handover` | a leader without a program yields to its standby |
//! | `held` | requests that wait for room in the tail |
//! | `instance` | the instance of a program |
//! | `offers` | requests that must be ordered again |
//! | `signing` | the checks that keep an honest sequencer from being convicted |

mod audit;
mod capacity;
mod checkpoint;
mod context;
mod defects;
mod fetcher;
mod follow;
mod handover;
mod held;
mod instance;
mod leader;
mod offers;
mod parts;
mod peer;
mod poster;
mod reader;
mod refusals;
mod role;
mod settle;
mod signing;
mod standby;
mod status;
mod storage;
mod tail;

pub use audit::{AuditDefect, AuditSummary, audit};
pub use checkpoint::Checkpoint;
pub use context::Settings;
pub use instance::{InstanceStatus, replay::Difference};
pub use refusals::unconfirmed;
pub use role::Role;
pub use status::{RequestStatus, SequencerStatus};
pub use storage::WalRecord;

use crate::{
    layer::Step,
    port::{Effect, Input, InstanceEvent, PeerMessage, Ticket},
    record::RequestId,
    thresholds::INLINE_BYTES_MAX,
    units::{LocalTime, Position},
};
use context::Context;
use fetcher::Fetcher;
use handover::Handover;
use held::HeldRequests;
use instance::{AheadAnswer, Instance, Source};
use leader::Leader;
use offers::Offers;
use parts::Parts;
use peer::Peer;
use poster::Poster;
use quorate_types::{Index, Refusal, Request};
use reader::Reader;
use refusals::{busy, not_leading};
use role::RoleState;
use standby::{POST_TIMEOUT_MS, Standby};
use tail::Tail;

/// The state machine of a sequencer.
#[derive(Debug)]
pub struct Sequencer {
    role: RoleState,
    instance: Instance,
    peer: Peer,
    offers: Offers,
    held: HeldRequests,
    handover: Handover,
    cx: Context,
    base: Reader,
    tail: Tail,
    poster: Poster,
    fetcher: Fetcher,
}

impl Sequencer {
    /// Handles one input. `now` is in milliseconds and never decreases.
    pub fn handle(&mut self, now: u64, input: Input, out: &mut Vec<Effect>) {
        self.cx.now = self.cx.now.max(LocalTime(now));
        match input {
            Input::Request { ticket, request } => self.on_request(ticket, request),
            Input::Persisted(number) => self.tail.on_persisted(number),
            Input::Message(message) => self.on_message(message),
            Input::Link(is_up) => {
                self.peer.on_link(is_up, &mut self.cx);
                self.send_hello();
            }
            Input::PostAnswered { post, answer, proof } => self.on_answer(post, &answer, *proof),
            Input::Fetched(entry, request) => self.on_fetched(entry, request),
            Input::Forced(ticket, result) => self.on_forced(ticket, result),
            Input::LogSize(size) => self.base.on_log_size(size, self.role.kind()),
            Input::BaseRead(derived, answer) => self.on_base_read(derived, &answer),
            Input::ReadBegan(answer) => self.adopt_version(&answer.layer),
            Input::Derived(derived, next) => self.on_derived(derived, next),
            Input::Install(state, next) => self.install(state, next),
            Input::History(derived, next) => {
                self.instance.on_history(derived, next, &mut self.tail)
            }
            Input::Instance(event) => self.on_instance(event),
            Input::Acceptance(entry, is_accepted) => {
                self.instance.on_acceptance(entry, is_accepted, &self.tail, &mut self.cx)
            }
            Input::Epoch(policy) => self.on_epoch(policy),
            Input::Timer => {}
        }
        self.update_role();
        self.drain_offers();
        self.release_held();
        self.drive_instance();
        if let Some(clients) = self.role.clients() {
            clients.resolve_large(&self.instance, &self.tail, &self.base, &mut self.cx);
        }
        self.as_standby(|standby, parts| standby.advance(parts));
        self.as_leader(|leader, parts| leader.advance(parts));
        self.post_next();
        self.trim_answers();
        out.append(&mut self.cx.effects);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Checks the invariants of every part.
    ///
    /// # Panics
    /// If one is broken.
    pub fn check_invariants(&self) {
        self.peer.check_invariants(&self.cx);
        self.base.check_invariants(&self.cx);
        self.tail.check_invariants();
        self.instance.check_invariants(&self.tail);
        self.poster.check_invariants();
        self.fetcher.check_invariants();
        self.held.check_invariants(self.role.leads());
    }

    fn on_message(&mut self, message: PeerMessage) {
        self.peer.hear(&message, &self.cx);
        match message {
            PeerMessage::Hello { .. } | PeerMessage::Consent { .. } | PeerMessage::Unsynced => {}
            PeerMessage::CatchUp { next, chain } => self.send_missing(next, &chain),
            PeerMessage::Diverged => self.on_diverged(),
            PeerMessage::Piece(piece) => self.on_piece(piece),
            PeerMessage::Ack { seal, signature } => {
                self.as_leader(|leader, parts| leader.pieces().on_ack(&seal, signature, parts))
            }
            PeerMessage::Unconfirmed(seal) => {
                self.as_leader(|leader, parts| leader.pieces().on_unconfirmed(&seal, parts))
            }
            PeerMessage::Settled(proof) => self.on_settled(*proof),
            PeerMessage::Pair { term, next, chain } => {
                self.as_standby(|standby, parts| standby.consent_to_pair(term, next, chain, parts))
            }
            PeerMessage::Offer(requests) => self.offers.on_offer(requests, &self.tail, &self.base),
            PeerMessage::Expect(entry) => self.on_expect(entry),
            PeerMessage::Yield { term, next } => {
                if self.role.follows() {
                    self.handover.consent_to_lead(
                        term,
                        next,
                        &self.instance,
                        &self.tail,
                        &self.base,
                        &mut self.cx,
                    );
                }
            }
            PeerMessage::YieldConsent(signature) => self.handover.on_consent(signature),
        }
    }

    /// Submits a client's request, or holds it. A retry needs no room.
    fn on_request(&mut self, ticket: Ticket, request: Request) {
        let must_wait = self.must_hold() && self.held.has_room();
        if must_wait && self.tail.lookup(&RequestId::of(&request), &self.base, &self.cx).is_none() {
            self.held.push(ticket, request, self.cx.now);
        } else {
            self.submit_or_refuse(ticket, request);
        }
    }

    /// Submits the requests that find room, or that must be refused now.
    fn release_held(&mut self) {
        while let Some((ticket, request)) = self.held.pop(self.must_hold(), self.cx.now) {
            self.submit_or_refuse(ticket, request);
        }
    }

    fn must_hold(&self) -> bool {
        self.role.leads() && self.poster.is_tail_full(&self.tail, &self.cx)
    }

    fn submit_or_refuse(&mut self, ticket: Ticket, request: Request) {
        if self.role.leads() {
            return self
                .as_leader(|leader, parts| leader.submit(Source::Client(ticket), request, parts));
        }
        let refusal =
            self.instance.fatal_difference().map_or_else(not_leading, Difference::refusal);
        self.cx.effects.push(Effect::Answer(ticket, Err(refusal)));
    }

    fn on_forced(&mut self, ticket: Ticket, result: Result<(), Refusal>) {
        match result {
            // The next answer of the base layer shows the request in the queue.
            Ok(()) => self.base.mark_stale(),
            Err(refusal) => {
                if let Some(clients) = self.role.clients() {
                    clients.refuse_large(ticket, refusal, &mut self.cx);
                }
            }
        }
    }

    /// Orders a forced request that was fetched, or keeps it for the peer's records.
    fn on_fetched(&mut self, entry: Index, request: Option<Request>) {
        if request.as_ref().is_some_and(|it| it.body.len() > INLINE_BYTES_MAX) {
            self.peer.expect_work(&self.cx);
        }
        if self.fetcher.end_fetch(entry) && !self.role.leads() {
            return self.store_fetched(entry, request);
        }
        match request {
            Some(request) => {
                self.as_leader(|leader, parts| leader.submit(Source::Forced(entry), request, parts))
            }
            None => self.as_leader(|leader, _| leader.forget_forced(entry)),
        }
    }

    /// Orders the queued offers, or sends them to the leader.
    fn drain_offers(&mut self) {
        if self.offers.is_empty() || self.base.is_reading() {
            return;
        }
        self.as_leader(|leader, parts| leader.order_offers(parts));
        if self.role.follows() {
            self.offers.send(&self.tail, &self.base, &mut self.cx);
        }
    }

    /// Gives the instance its next job if it is idle.
    fn drive_instance(&mut self) {
        if !self.tail.chain().executor.is_program() {
            return;
        }
        let leads = self.role.leads();
        while let Some((source, request)) = self.instance.take_refused(leads, &self.cx) {
            self.refuse(source, request, if leads { busy() } else { not_leading() });
        }
        self.instance.ask_acceptance(&mut self.cx);
        self.as_leader(|leader, parts| leader.order_deployment(parts));
        self.instance.check_files(leads, &self.tail, &mut self.base, &mut self.cx);
        while let Some((source, request)) =
            self.instance.advance(self.must_hold(), &mut self.tail, &mut self.base, &mut self.cx)
        {
            self.as_leader(|leader, parts| leader.call_ahead(source, request, parts));
        }
        self.instance.advance_checkpoint(&mut self.tail, &self.base, &mut self.cx);
        self.instance.note_time(&self.tail, &self.cx);
    }

    fn on_instance(&mut self, event: InstanceEvent) {
        let Some(AheadAnswer { source, call, response }) =
            self.instance.on_event(event, &mut self.tail, &mut self.cx)
        else {
            return;
        };
        let request = Request::clone(&call.request);
        let Some(response) = response.filter(|_| self.role.leads()) else {
            return self.refuse(source, request, not_leading());
        };
        let result = self.tail.chain().executor.finish_call(&request, response);
        self.as_leader(|leader, parts| {
            leader.order(source, request, call.time, Some(result), parts)
        });
        self.instance.on_ordered(&self.tail);
    }

    fn refuse(&mut self, source: Source, request: Request, refusal: Refusal) {
        match source {
            Source::Client(ticket) => self.cx.effects.push(Effect::Answer(ticket, Err(refusal))),
            Source::Offer(expiry) => self.offers.push(request, expiry),
            Source::Forced(entry) => self.as_leader(|leader, _| leader.forget_forced(entry)),
        }
    }

    fn trim_answers(&mut self) {
        self.tail.trim_answers(
            self.role.clients().and_then(|it| it.first_awaited()).unwrap_or(Position::MAX),
        );
    }

    /// Sends the next post, if there is one.
    fn post_next(&mut self) {
        if self.poster.is_paused(&self.cx) || self.role.kind() == Role::Broken {
            return;
        }
        if !self.poster.is_idle() {
            return self.as_leader(|leader, parts| leader.post_more(parts));
        }
        // Post what the pair sealed once the leader is late, or the pair has ended. The peer cannot
        // prevent this, either by silence or by making this sequencer read the base layer.
        if !self.role.leads()
            && (!self.base.is_paired() || self.tail.age_ms(&self.cx) > POST_TIMEOUT_MS)
        {
            self.poster.post_batch(&self.tail, &self.base, &mut self.cx);
        }
        if self.role.leads() && self.instance.is_repairing() {
            // A repair's read lasts as long as the download of the files.
            self.handover.yield_if_down(
                &mut self.poster,
                &self.instance,
                &self.tail,
                &self.base,
                &mut self.cx,
            );
        }
        if !self.poster.is_idle() || self.base.is_reading() {
            return;
        }
        match self.role.kind() {
            Role::Claiming => {
                let is_free =
                    self.base.layer().leader.is_none_or(|leader| leader == self.cx.settings.me);
                let may_lead = is_free || self.base.layer().clock >= self.base.layer().lease_end;
                let step = if may_lead { Step::Lead } else { Step::Tick };
                self.poster.post_step(step, Vec::new(), &self.tail, &self.base, &mut self.cx);
            }
            Role::Leading => self.as_leader(|leader, parts| leader.post(parts)),
            Role::Following => self.as_standby(|standby, parts| standby.post(parts)),
            // With no leader, only the log shows that a version has replaced the missing one.
            Role::Looking(_) if self.instance.lacks_version() => {
                self.base.poll_log_size(false, &mut self.cx);
                if self.base.is_stale() {
                    self.base.read(&mut self.cx);
                }
            }
            Role::Spare => self.read_as_spare(),
            Role::Looking(_) | Role::Broken => {}
        }
    }

    fn split(&mut self) -> (&mut RoleState, Parts<'_>) {
        let Self { role, handover, offers, poster, instance, peer, tail, base, cx, .. } = self;
        (role, Parts { handover, offers, poster, instance, peer, tail, base, cx })
    }

    /// Does nothing unless this sequencer is the leader.
    fn as_leader(&mut self, work: impl FnOnce(&mut Leader, &mut Parts<'_>)) {
        if let (RoleState::Leading(leader), mut parts) = self.split() {
            work(leader, &mut parts);
        }
    }

    /// Does nothing unless this sequencer is the standby.
    fn as_standby(&mut self, work: impl FnOnce(&mut Standby, &mut Parts<'_>)) {
        if let (RoleState::Following(standby), mut parts) = self.split() {
            work(standby, &mut parts);
        }
    }
}
