//! One sequencer, as leader or standby, without I/O.
//!
//! [`Sequencer::handle`] takes an input and returns effects, in order. The driver must report an
//! [`Effect::Persist`] as done only when its bytes are on disk. The *tail* is the records that are
//! not final yet. A *piece* is a run of records that is small enough for one seal.
//!
//! | module | contents |
//! |---|---|
//! | `context` | the settings, the time and the effects |
//! | `peer` | what is known about the other sequencer |
//! | `reader` | the known state of the base layer, and its age |
//! | `tail` | the records, their answers and their seals |
//! | `defects` | records that no batch may hold |
//! | `poster` | batches and steps in flight to the base layer |
//! | `fetcher` | forced requests that the peer's records refer to |
//! | `audit` | checking the stored data against the policy |
//! | `check` | the standby's checks and seals |
//! | `checkpoint` | a final state, and its stored forms |
//! | `follow` | the standby: executing the leader's records |
//! | `handover` | a leader without a program yields to its standby |
//! | `held` | requests that wait for room in the tail |
//! | `instance` | the instance of a program |
//! | `large` | requests that are too large for a record |
//! | `offers` | requests that must be ordered again |
//! | `order` | the leader: ordering, pieces, soft answers |
//! | `post` | posting to the base layer, and handling its answers |
//! | `settle` | marking records as final or void |
//! | `signing` | the checks that keep an honest sequencer from being convicted |
//! | `storage` | the write-ahead log's records, and recovery from them |
//! | `upgrade` | raising the layer's version |

mod audit;
mod check;
mod checkpoint;
mod context;
mod defects;
mod fetcher;
mod follow;
mod handover;
mod held;
mod instance;
mod large;
mod offers;
mod order;
mod peer;
mod post;
mod poster;
mod reader;
mod settle;
mod signing;
mod storage;
mod tail;
mod upgrade;

pub use audit::{AuditDefect, AuditSummary, audit};
pub use checkpoint::Checkpoint;
pub use context::Settings;
pub use instance::{InstanceStatus, replay::Difference};
pub use storage::WalRecord;

use crate::{
    accusation::QuorumOutcome,
    layer::Step,
    port::{Effect, Input, InstanceEvent, PeerMessage, Ticket},
    record::RequestId,
    units::{LocalTime, Position},
};
use check::Sealing;
use context::Context;
use fetcher::Fetcher;
use handover::Handover;
use held::HeldRequests;
use instance::{AheadAnswer, Instance, busy};
use large::LargeRequests;
use offers::Offers;
use order::PendingPiece;
use peer::{HELLO_INTERVAL_MS, PEER_TIMEOUT_MS, Peer};
use poster::Poster;
use quorate_proof::receipt::FinalReceipt;
use quorate_types::{Digest, Index, Refusal, Request};
use reader::Reader;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tail::Tail;
use upgrade::UpgradeProgress;

/// How long a starting sequencer waits for a leader, multiplied by its index plus one.
const LEADER_TIMEOUT_MS: u64 = 600;

/// A sequencer's current role.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// It has been looking for a leader since this time.
    Looking(u64),
    /// It wants to lead, and waits for the base layer to accept that.
    Claiming,
    /// It orders and answers requests.
    Leading,
    /// It is the standby.
    Following,
    /// Its outcomes differ from the quorum's, so it has stopped answering.
    Broken,
}

/// The state machine of a sequencer.
#[derive(Debug)]
pub struct Sequencer {
    role: Role,
    instance: Instance,
    upgrade: UpgradeProgress,
    peer: Peer,
    /// The number of executed records that are not in a piece yet.
    uncut: u64,
    pending: VecDeque<PendingPiece>,
    /// The clients that wait for the answer at each position.
    tickets: BTreeMap<Position, Vec<Ticket>>,
    /// The forced requests that the leader is fetching, or has in its tail.
    forced: BTreeSet<Index>,
    offers: Offers,
    held: HeldRequests,
    large: LargeRequests,
    handover: Handover,
    sealing: Sealing,
    /// When answers began to wait only for the standby's seal.
    unsealed_since: Option<LocalTime>,
    cx: Context,
    base: Reader,
    tail: Tail,
    /// The decided deployments that have no position yet, by their log entries.
    deployments: BTreeMap<Index, Request>,
    poster: Poster,
    fetcher: Fetcher,
}

/// The progress of a request.
#[derive(Debug)]
pub enum RequestStatus {
    /// This sequencer does not know the request.
    Unknown,
    /// It was executed at this position, and is not final yet.
    Pending(u64),
    /// It is final.
    Final(Box<FinalReceipt>),
    /// It was executed, but the replicas' instances did not confirm the sequencer's answer.
    Unconfirmed,
}

/// A sequencer's status, for operators.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SequencerStatus {
    /// Its role.
    pub role: Role,
    /// The current term.
    pub term: u64,
    /// The leader, according to the base layer.
    pub leader: Option<u8>,
    /// Whether a standby also has every answer.
    pub paired: bool,
    /// The number of filled positions.
    pub soft: u64,
    /// The number of final positions.
    pub settled: u64,
    /// The size of the records that are not final.
    pub unposted_bytes: u64,
    /// How long the oldest record has waited to become final.
    pub age_ms: u64,
    /// The version of the layer's execution.
    pub version: u32,
    /// The reason why its instance does not serve, once every attempt to replay has failed.
    pub difference: Option<Difference>,
    /// The position of its checkpoint.
    pub checkpoint: u64,
    /// The number of records in memory.
    pub records_kept: u64,
    /// How many states of the base layer it has installed since its start.
    pub installs: u64,
    /// Its instance, if the service is a program.
    pub instance: Option<InstanceStatus>,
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
            Input::LogSize(size) => self.base.on_log_size(size, self.role == Role::Following),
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
            Input::Timer => {}
        }
        self.update_role();
        self.drain_offers();
        self.release_held();
        self.drive_instance();
        self.resolve_large();
        self.seal_checked();
        self.acknowledge();
        self.cut_pieces();
        self.answer_ready();
        self.answer_final();
        self.post_next();
        self.trim_answers();
        out.append(&mut self.cx.effects);
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Returns the progress of a request.
    pub fn request_status(&self, id: &RequestId) -> RequestStatus {
        let Some((position, _)) = self.tail.lookup(id, &self.base, &self.cx) else {
            return RequestStatus::Unknown;
        };
        match self.tail.answers().final_receipt(position) {
            _ if self.tail.answers().is_unconfirmed(position) => RequestStatus::Unconfirmed,
            Some(receipt) => RequestStatus::Final(Box::new(receipt)),
            None if position < self.tail.settled() => RequestStatus::Unknown,
            None => RequestStatus::Pending(position.0),
        }
    }

    /// Returns the quorum's outcome at a position, if it is cached.
    pub fn quorum_outcome(&self, position: u64) -> Option<QuorumOutcome> {
        self.tail.answers().quorum_outcome(Position(position))
    }

    /// Returns the status.
    pub fn status(&self) -> SequencerStatus {
        SequencerStatus {
            // A leader takes no request before the upgrade.
            role: if self.is_upgrading() { Role::Claiming } else { self.role },
            term: self.base.layer().term,
            leader: self.base.layer().leader,
            paired: self.base.is_paired(),
            soft: self.tail.next().0,
            settled: self.tail.settled().0,
            unposted_bytes: self.tail.chain().bytes_from(self.tail.settled()),
            age_ms: self.tail.age_ms(&self.cx),
            version: self.base.layer().version(),
            difference: self.instance.fatal_difference(),
            checkpoint: self.tail.chain().start.next.0,
            records_kept: self.tail.chain().record_count(),
            installs: self.base.installs(),
            instance: self.instance.status(self.knows_deployment(), &self.tail, &self.cx),
        }
    }

    /// The first unread entry of the base layer's log.
    pub fn cursor(&self) -> Index {
        self.base.cursor()
    }

    /// The first position that is not final.
    pub fn settled(&self) -> Position {
        self.tail.settled()
    }

    fn trim_answers(&mut self) {
        self.tail.trim_answers(self.tickets.keys().next().copied().unwrap_or(Position::MAX));
    }

    fn on_message(&mut self, message: PeerMessage) {
        self.peer.hear(&message, &self.cx);
        match message {
            PeerMessage::Hello { .. } | PeerMessage::Consent { .. } | PeerMessage::Unsynced => {}
            PeerMessage::CatchUp { next, chain } => self.send_missing(next, &chain),
            PeerMessage::Diverged => self.on_diverged(),
            PeerMessage::Piece(piece) => self.on_piece(piece),
            PeerMessage::Ack { seal, signature } => self.on_ack(&seal, signature),
            PeerMessage::Unconfirmed(seal) => self.on_unconfirmed(&seal),
            PeerMessage::Settled(proof) => self.on_settled(*proof),
            PeerMessage::Pair { term, next, chain } => self.consent_to_pair(term, next, chain),
            PeerMessage::Offer(requests) => self.offers.on_offer(requests, &self.tail, &self.base),
            PeerMessage::Expect(entry) => self.on_expect(entry),
            PeerMessage::Yield { term, next } => {
                if self.role == Role::Following {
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

    fn send_hello(&mut self) {
        let leading = self.role == Role::Leading;
        let (term, next) = (self.base.layer().term, self.tail.next());
        self.peer.greet(term, leading, next, &mut self.cx);
        if self.base.is_paired() && !self.tail.may_seal(&self.base) {
            // Pairing again begins a new term, in which the standby may seal.
            self.consent_to_pair(term, 0, Digest::ZERO);
        }
    }

    /// A Byzantine or banned peer can claim any term, so the base layer must name it too.
    fn is_peer_leading(&self) -> bool {
        self.peer.claims_to_lead(&self.cx)
            && self.base.layer().leader == Some(self.cx.settings.peer())
    }

    /// Sends a hello if one is due, and changes the role if the peer's state requires it.
    fn update_role(&mut self) {
        if self.peer.is_hello_due(&self.cx) {
            self.send_hello();
        }
        match self.role {
            Role::Looking(since) if !self.base.is_reading() => {
                self.look_for_leader(LocalTime(since))
            }
            Role::Claiming if self.is_peer_leading() => self.follow(),
            // Only silence causes a takeover, not the age of records (rule `health-is-progress`).
            Role::Following if !self.is_peer_leading() => {
                self.cx.log("the leader is silent or has stepped down: taking over");
                self.role = Role::Claiming;
            }
            Role::Following if self.tail.release_kept(&self.base) => self.request_records(),
            Role::Leading => self.check_leader(),
            _ => {}
        }
        if self.instance.is_stopped(&self.cx) && matches!(self.role, Role::Claiming | Role::Leading)
        {
            self.step_down();
        }
    }

    fn look_for_leader(&mut self, since: LocalTime) {
        let waited = self.cx.now.since(since);
        if self.is_peer_leading() {
            return self.follow();
        }
        self.check_leader();
        // A leader needs every record that the peer sealed, so it fetches the peer's tail first.
        let is_behind = self.peer.next().is_none_or(|next| next > self.tail.next());
        if self.peer.is_up() && is_behind && waited < LEADER_TIMEOUT_MS {
            if self.peer.should_request_tail() {
                self.request_records();
            }
            return;
        }
        let was_leader = self.base.layer().leader == Some(self.cx.settings.me);
        let resumes = was_leader && (self.peer.is_up() || waited >= LEADER_TIMEOUT_MS / 2);
        if resumes || waited >= LEADER_TIMEOUT_MS * (u64::from(self.cx.settings.me) + 1) {
            self.role = Role::Claiming;
        }
    }

    /// Asks the base layer who leads, if the peer claims to.
    fn check_leader(&mut self) {
        let is_later = self.peer.term() > self.base.layer().term;
        let pause_ms = if is_later { HELLO_INTERVAL_MS } else { PEER_TIMEOUT_MS };
        let is_due = self.poster.is_idle() && self.cx.now.since(self.base.answered_at()) > pause_ms;
        if is_due && self.peer.claims_to_lead(&self.cx) {
            self.poster.post_step(Step::Tick, Vec::new(), &self.tail, &self.base, &mut self.cx);
        }
    }

    /// Stops leading, or trying to lead.
    fn step_down(&mut self) {
        if self.role != Role::Broken {
            self.role = Role::Looking(self.cx.now.0);
        }
        self.pending.clear();
        self.sealing.cancel();
        self.unsealed_since = None;
        self.peer.set_following(false);
        let tickets = std::mem::take(&mut self.tickets).into_values().flatten();
        for ticket in tickets.chain(self.large.take_tickets()) {
            self.cx.effects.push(Effect::Answer(ticket, Err(not_leading())));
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
    }

    /// Whether a decided deployment waits for its position.
    fn knows_deployment(&self) -> bool {
        let is_deployment = |entry| {
            let request = self.fetcher.fetched().get(&entry);
            request.is_some_and(|it| self.tail.chain().executor.deployed_version(it).is_some())
        };
        !self.deployments.is_empty()
            || self.base.layer().waiting.iter().any(|forced| is_deployment(forced.entry))
    }

    /// Gives the instance its next job if it is idle.
    fn drive_instance(&mut self) {
        if !self.tail.chain().executor.is_program() {
            return;
        }
        let leads = self.role == Role::Leading;
        while let Some((source, request)) = self.instance.take_refused(leads, &self.cx) {
            self.refuse(source, request, if leads { busy() } else { not_leading() });
        }
        self.instance.ask_acceptance(&mut self.cx);
        self.order_deployment();
        self.instance.check_files(leads, &self.tail, &mut self.base, &mut self.cx);
        while let Some((source, request)) =
            self.instance.advance(&mut self.tail, &mut self.base, &mut self.cx)
        {
            self.call_ahead(source, request);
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
        let Some(response) = response.filter(|_| self.role == Role::Leading) else {
            return self.refuse(source, request, not_leading());
        };
        let result = self.tail.chain().executor.finish_call(&request, response);
        self.order(source, request, call.time, Some(result));
        self.instance.on_ordered(&self.tail);
    }
}

/// The refusal for a request that is [`RequestStatus::Unconfirmed`].
pub fn unconfirmed() -> Refusal {
    let detail = "the request was executed, and the service's instances gave different answers";
    Refusal::new(502, "copies-disagree", detail)
}

fn not_leading() -> Refusal {
    let detail = "this sequencer does not lead now; ask the other one, or try again with the same \
                  Idempotency-Key";
    Refusal::new(503, "layer2-not-leading", detail).retry_after(1)
}
