//! One member of layer 2, sequencer or standby, without IO.
//!
//! [`Sequencer::handle`] takes what happened and gives what is to be done, in order. The driver keeps
//! one rule: it tells of a [`Effect::Persist`] only when its bytes are on the disk.
//!
//! | file | holds |
//! |---|---|
//! | this | what a member knows, and who does what |
//! | `order` | the leader: places, groups of records, soft answers |
//! | `follow` | the standby: records of the leader |
//! | `post` | what is sent to the base layer, and what its answers change |
//! | `settle` | what is final, and what never will be |
//! | `check` | the standby: what it checks before it seals, and its seals |
//! | `known` | how old its knowledge of the base layer is |
//! | `offers` | requests that are to be ordered again |
//! | `upgrade` | the change of the layer's version |
//! | `vouch` | what it makes sure of before it signs |
//! | `instance` | its instance of a service that runs outside |
//! | `replay` | an instance that replays the records differently |
//! | `kept` | what lies on the disk, and how a member goes on from it |

mod check;
mod follow;
mod freshness;
mod instance;
mod offers;
mod order;
mod post;
mod replay;
mod settle;
mod signing;
mod storage;
mod upgrade;

pub use replay::Difference;
pub use storage::{Checkpoint, WalRecord};

use crate::{
    accusation::Computed,
    answers::{AnswerCache, SealedRecords},
    chain::Chain,
    layer::{LayerState, Step},
    port::{Effect, Input, PeerMessage, Ticket},
    record::RequestId,
    thresholds::Thresholds,
};
use instance::Source;
use order::Group;
use post::Post;
use quorate_crypto::SecretKey;
use quorate_proof::{
    Policy,
    receipt::{FinalReceipt, LayerMember, Seal, Word},
};
use quorate_types::{Digest, Index, Refusal, Request, Signature};
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

/// How often the other member hears from this one at least.
const HELLO_INTERVAL_MS: u64 = 100;

/// After which the other member is taken for silent.
const PEER_TIMEOUT_MS: u64 = 500;

/// How long a member that starts waits for a leader to show up, for each place in the policy.
const LEADER_TIMEOUT_MS: u64 = 600;

/// Who a member is.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Its position in the policy.
    pub me: u8,
    /// All members.
    pub members: Vec<LayerMember>,
    /// Whom receipts are checked by.
    pub policy: Arc<Policy>,
    /// What it signs by.
    pub key: SecretKey,
    /// Whether answers wait until both disks are synced, or only until both members have them.
    pub synced: bool,
    /// The sizes at which it changes what it does.
    pub thresholds: Thresholds,
    /// The longest time that its instance gets between a start and the replay.
    pub start_timeout: Duration,
}

/// What a member does at present.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Role {
    /// It looks for a leader, since then.
    Looking(u64),
    /// It wants to lead, and waits for the base layer's leave.
    Claiming,
    /// It orders and answers.
    Leading,
    /// It is the standby.
    Following,
    /// The quorum computed something else than this member: it answers nothing any more.
    Broken,
}

/// What is known of the other member.
#[derive(Debug, Default)]
struct Peer {
    is_up: bool,
    /// When it was heard last.
    heard_at: u64,
    leading: bool,
    /// The newest epoch that it spoke of.
    term: u64,
    /// How far its records go.
    next: Option<u64>,
    /// Whether its tail was asked for.
    is_tail_requested: bool,
    /// Whether it takes copies of what is ordered.
    is_following: bool,
    /// Its leave to be the standby, and the epoch that it is for.
    consent: Option<(u64, Signature)>,
    /// When it was asked for that.
    pair_asked_at: u64,
    /// When it was greeted.
    hello_sent_at: u64,
    /// Whether it seals before its disk is synced.
    is_unsynced: bool,
}

/// See the module.
#[derive(Debug)]
pub struct Sequencer {
    settings: Settings,
    role: Role,
    now: u64,
    chain: Chain,
    answers: AnswerCache,
    instance: instance::Instance,
    /// The newest state of the base layer that it knows, and how old that may be.
    layer: LayerState,
    freshness: freshness::Freshness,
    upgrade: upgrade::UpgradeProgress,
    /// The first entry of the base layer's log that was not read.
    cursor: Index,
    /// The place behind the last that is final.
    settled: u64,
    peer: Peer,
    /// Records that were executed and are not yet in a group.
    ungrouped: u64,
    groups: VecDeque<Group>,
    /// Since when it reads what the base layer executed.
    reading_since: Option<u64>,
    /// Whether the leader had other records after the last reading.
    has_diverged: bool,
    /// Whether it keeps records that the leader lacks, and must ask again once it is free of them.
    keeps_sealed_tail: bool,
    /// Who waits for the answer at a place.
    tickets: BTreeMap<u64, Vec<Ticket>>,
    /// Seals behind the last final place, oldest first.
    seals: VecDeque<Arc<SealedRecords>>,
    /// When places were filled, oldest first: (the next place, when).
    ordered_at: VecDeque<(u64, u64)>,
    /// How many writes were asked for, and how many are on the disk.
    written: u64,
    persisted: u64,
    post: Option<Post>,
    post_count: u64,
    post_after: u64,
    /// Forced requests that are known here: asked for, or in the tail.
    forced: BTreeSet<Index>,
    offers: offers::Offers,
    sealing: check::Sealing,
    /// The last epoch in which it seals nothing any more; none before the base layer was read.
    closed_term: Option<u64>,
    /// Forced requests that the other member named: asked for, and as the base layer told them.
    fetching: BTreeSet<Index>,
    fetched: BTreeMap<Index, Request>,
    /// Since when answers wait for nothing but the standby's seal.
    unsealed_since: Option<u64>,
}

/// What became of a request.
#[derive(Debug)]
pub enum Fate {
    /// Nobody here knows it.
    Unknown,
    /// It is executed, and not yet final.
    Pending(u64),
    /// It is final.
    Final(Box<FinalReceipt>),
    /// It was executed, and the replicas' instances did not give the sequencer's answer.
    Unconfirmed,
}

/// How a member stands, for operators.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct MemberStatus {
    /// What it does.
    pub role: Role,
    /// The leader's run.
    pub epoch: u64,
    /// Who leads, as far as the base layer says.
    pub leader: Option<u8>,
    /// Whether a standby has every answer, too.
    pub paired: bool,
    /// Places that are filled.
    pub soft: u64,
    /// Places that are final.
    pub settled: u64,
    /// How many bytes the records have that are not final.
    pub unposted_bytes: u64,
    /// How many milliseconds the oldest place waits to become final.
    pub age_ms: u64,
    /// The version of the layer's execution.
    pub version: u32,
    /// Why its instance does not serve, once every attempt to replay the records has failed.
    pub difference: Option<Difference>,
}

impl Sequencer {
    /// Does what follows from an input. `now` is in milliseconds and never goes back.
    pub fn handle(&mut self, now: u64, input: Input, out: &mut Vec<Effect>) {
        self.now = now.max(self.now);
        match input {
            Input::Request { ticket, request } => self.submit(Source::Client(ticket), request, out),
            Input::Persisted(number) => {
                self.persisted = self.persisted.max(number);
            }
            Input::Message(message) => self.on_message(message, out),
            Input::Link(is_up) => {
                self.peer = Peer { is_up, heard_at: self.now, ..Peer::default() };
                if !self.settings.synced {
                    out.push(Effect::Send(PeerMessage::Unsynced));
                }
                self.send_hello(out);
            }
            Input::PostAnswered { post, answer, proof } => {
                self.on_post_answered(post, &answer, *proof, out)
            }
            Input::Fetched(entry, request) if self.fetching.remove(&entry) => {
                self.store_fetched(entry, request, out);
            }
            Input::Fetched(entry, request) => self.order_forced(entry, request, out),
            Input::LogSize(size) => self.on_log_size(size),
            Input::BaseRead(derived, answer) => self.on_base_read(derived, &answer, out),
            Input::Restarted => self.on_restarted(),
            Input::CallAnswered(answer) => self.on_call_answered(answer, out),
            Input::Acceptance(entry, is_accepted) => self.on_acceptance(entry, is_accepted, out),
            Input::Timer => {}
        }
        self.update_role(out);
        self.drain_offers(out);
        self.drive_instance(out);
        self.seal_checked(out);
        self.acknowledge(out);
        self.cut_groups(out);
        self.answer_ready(out);
        self.answer_final(out);
        self.post_next(out);
    }

    /// What became of a request.
    #[must_use]
    pub fn request_status(&self, id: &RequestId) -> Fate {
        let Some((position, _)) = self.lookup(id) else { return Fate::Unknown };
        match self.answers.final_receipt(position) {
            _ if self.answers.is_unconfirmed(position) => Fate::Unconfirmed,
            Some(receipt) => Fate::Final(Box::new(receipt)),
            None if position < self.settled => Fate::Unknown,
            None => Fate::Pending(position),
        }
    }

    /// The quorum's outcome at a place, where that is known here.
    #[must_use]
    pub fn quorum_outcome(&self, position: u64) -> Option<Computed> {
        self.answers.quorum_outcome(position)
    }

    /// How the member stands.
    #[must_use]
    pub fn status(&self) -> MemberStatus {
        MemberStatus {
            // A leader takes no request before the upgrade.
            role: if self.is_upgrading() { Role::Claiming } else { self.role },
            epoch: self.layer.term,
            leader: self.layer.leader,
            paired: self.is_paired(),
            soft: self.chain.tip().next,
            settled: self.settled,
            unposted_bytes: self.chain.bytes_from(self.settled),
            age_ms: self.age_ms(),
            version: self.layer.version(),
            difference: self.instance.replay.fatal_difference(),
        }
    }

    /// Where a request was executed, and what it asked.
    fn lookup(&self, id: &RequestId) -> Option<(u64, RequestId)> {
        self.chain.keys().find(id, self.next_time())
    }

    fn age_ms(&self) -> u64 {
        self.ordered_at.front().map_or(0, |(_, since)| self.now.saturating_sub(*since))
    }

    fn origin(&self) -> &str {
        self.settings.policy.origin_text()
    }

    fn is_paired(&self) -> bool {
        self.layer.pair.is_some()
    }

    fn sign(&self, seal: &Seal, kind: Word) -> Signature {
        self.settings.key.sign(seal.text(kind, self.origin()).as_bytes())
    }

    /// The position of the other member.
    fn other(&self) -> u8 {
        u8::from(self.settings.me == 0)
    }

    fn on_message(&mut self, message: PeerMessage, out: &mut Vec<Effect>) {
        self.peer.heard_at = self.now;
        match message {
            PeerMessage::Hello { term, leading, next } => {
                self.on_hello(term, leading, next, out);
            }
            PeerMessage::CatchUp { next, chain } => self.send_missing(next, &chain, out),
            PeerMessage::Diverged => self.on_diverged(out),
            PeerMessage::Piece(copied) => self.on_piece(copied, out),
            PeerMessage::Ack { seal, signature } => self.on_ack(&seal, signature),
            PeerMessage::Unconfirmed(seal) => self.on_unconfirmed(&seal, out),
            PeerMessage::Settled(proof) => self.on_settled(*proof, out),
            PeerMessage::Pair { term, next, chain } => self.consent_to_pair(term, next, chain, out),
            PeerMessage::Consent { term, signature } => self.peer.consent = Some((term, signature)),
            PeerMessage::Offer(requests) => self.on_offer(requests),
            PeerMessage::Unsynced => self.peer.is_unsynced = true,
        }
    }

    fn send_hello(&mut self, out: &mut Vec<Effect>) {
        self.peer.hello_sent_at = self.now;
        let leading = self.role == Role::Leading;
        let (term, next) = (self.layer.term, self.chain.tip().next);
        out.push(Effect::Send(PeerMessage::Hello { term, leading, next }));
        if self.is_paired() && !self.may_seal() {
            // To pair again begins an epoch in which the standby may seal.
            self.consent_to_pair(term, 0, Digest::ZERO, out);
        }
    }

    fn is_peer_silent(&self) -> bool {
        !self.peer.is_up || self.now.saturating_sub(self.peer.heard_at) > PEER_TIMEOUT_MS
    }

    /// Decides who leads, as far as that is for this member to decide.
    fn update_role(&mut self, out: &mut Vec<Effect>) {
        if self.peer.is_up && self.now.saturating_sub(self.peer.hello_sent_at) >= HELLO_INTERVAL_MS
        {
            self.send_hello(out);
        }
        let is_banned = self.layer.leader.is_none() && self.peer.term <= self.layer.term;
        if is_banned {
            // Whatever a convicted member says, it does not lead.
            self.peer.leading = false;
        }
        match self.role {
            Role::Looking(since) if self.reading_since.is_none() => {
                self.look_for_leader(since, out)
            }
            Role::Claiming if self.peer.leading && !self.is_peer_silent() => self.follow(out),
            // Health is progress: who is silent is not followed, however old his last word is.
            Role::Following if self.is_peer_silent() || !self.peer.leading => {
                out.push(Effect::Log("the sequencer is silent: taking over".to_owned()));
                self.role = Role::Claiming;
            }
            Role::Following if self.keeps_sealed_tail && !self.has_sealed_tail() => {
                self.keeps_sealed_tail = false;
                self.request_records(out);
            }
            Role::Leading if self.peer.leading && !self.is_peer_silent() => self.check_leader(out),
            _ => {}
        }
        let is_stopped = self.instance.replay.fatal_difference().is_some();
        if is_stopped && matches!(self.role, Role::Claiming | Role::Leading) {
            self.step_down(out);
        }
    }

    fn look_for_leader(&mut self, since: u64, out: &mut Vec<Effect>) {
        let waited = self.now.saturating_sub(since);
        if self.peer.leading && !self.is_peer_silent() {
            return self.follow(out);
        }
        // Who leads must have all that the other one sealed: its tail comes first.
        let is_behind = self.peer.next.is_none_or(|next| next > self.chain.tip().next);
        if self.peer.is_up && is_behind && waited < LEADER_TIMEOUT_MS {
            if self.peer.next.is_some()
                && !std::mem::replace(&mut self.peer.is_tail_requested, true)
            {
                self.request_records(out);
            }
            return;
        }
        let was_leader = self.layer.leader == Some(self.settings.me);
        let resumes = was_leader && (self.peer.is_up || waited >= LEADER_TIMEOUT_MS / 2);
        if resumes || waited >= LEADER_TIMEOUT_MS * (u64::from(self.settings.me) + 1) {
            self.role = Role::Claiming;
        }
    }

    /// Two cannot lead: the base layer says who does.
    fn check_leader(&mut self, out: &mut Vec<Effect>) {
        if self.post.is_none()
            && self.now.saturating_sub(self.freshness.answered_at) > PEER_TIMEOUT_MS
        {
            self.post_step(Step::Tick, Vec::new(), out);
        }
    }

    /// It no longer leads, or no longer wants to.
    fn step_down(&mut self, out: &mut Vec<Effect>) {
        if self.role != Role::Broken {
            self.role = Role::Looking(self.now);
        }
        self.groups.clear();
        self.sealing.cancel();
        self.unsealed_since = None;
        self.peer.is_following = false;
        self.refuse_all(out);
    }

    fn read_base(&mut self, out: &mut Vec<Effect>) {
        if self.reading_since.is_none() {
            self.reading_since = Some(self.now);
            out.push(Effect::ReadBase(self.cursor));
        }
    }

    fn refuse_all(&mut self, out: &mut Vec<Effect>) {
        for (_, tickets) in std::mem::take(&mut self.tickets) {
            for ticket in tickets {
                out.push(Effect::Answer(ticket, Err(not_leading())));
            }
        }
    }
}

/// What a client is told of [`Fate::Unconfirmed`].
#[must_use]
pub fn unconfirmed() -> Refusal {
    let detail = "the request was executed, and the service's instances gave different answers";
    Refusal::new(502, "copies-disagree", detail)
}

/// The refusal of a member that does not lead.
fn not_leading() -> Refusal {
    let detail = "this sequencer does not lead now; ask the other one, or try again with the same \
                  Idempotency-Key";
    Refusal::new(503, "layer2-not-leading", detail).retry_after(1)
}
