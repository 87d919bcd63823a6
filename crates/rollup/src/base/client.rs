//! A sequencer's client for the base layer.
//!
//! It trusts only what a quorum has proven, or what f + 1 replicas say. It never gives up, and a
//! silent, slow or Byzantine replica delays it only briefly (rule `base-errors-delay-posts`).
//!
//! Each task in progress is a value with a method `poll`, which sees every message and timer, sends
//! what is due, and returns its result once. Larger tasks own smaller ones.
//!
//! | module | contents |
//! |---|---|
//! | `context` | what all tasks share: the time, the links, salts and effects |
//! | `check` | the verification of answers, entries and certificates |
//! | `race` | the order and pace in which replicas are asked |
//! | `order` | one request that must be ordered |
//! | `posts` | batches, steps and evidence |
//! | `force` | clients' large requests, on their way into the forced queue |
//! | `size` | the size of the certified log |
//! | `page` | one proven page of the log |
//! | `lookup` | the forced request in an entry, and their cache |
//! | `waiting` | the forced requests that still wait |
//! | `derivation` | the records that one page executed |
//! | `read` | a whole read, and the choice between the log and a state |
//! | `snapshot` | the state of a Rust service |
//! | `program` | the checkpoint of a program |
//! | `history` | old pages, for an instance that replays them |
//! | `acceptances` | the replay differences that operators have accepted |
//! | `secret` | the program's secret |

mod acceptances;
mod check;
mod context;
mod derivation;
mod force;
mod history;
mod lookup;
mod order;
mod page;
mod posts;
mod program;
mod race;
mod read;
mod secret;
mod size;
mod snapshot;
mod waiting;

use super::wire::{FromReplica, ToReplica};
use crate::{
    port::{Input, Ticket},
    units::Position,
};
use acceptances::AcceptanceReader;
use bytes::Bytes;
use context::{Context, Heard};
use force::Submissions;
use history::History;
use posts::Posts;
use quorate_proof::PolicyChain;
use quorate_replica::checkpoints::{PackedState, ProgramSecret};
use quorate_types::{Committee, Digest, Index, ReplicaId, Request};
use read::Reader;
use secret::SecretVote;
use size::SizeQuery;
use std::sync::Arc;
use waiting::WaitingFetches;

/// The settings of a [`BaseClient`]. [`crate::node::NodeSettings`] describes them.
#[derive(Clone, Debug)]
pub(crate) struct ClientSettings {
    pub(crate) policies: Arc<PolicyChain>,
    pub(crate) committee: Committee,
    pub(crate) is_program: bool,
    pub(crate) install_lag: u64,
    pub(crate) needs_secret: bool,
    pub(crate) nonce: Digest,
}

/// How much of the base layer the sequencer has.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The first unread entry.
    pub(crate) cursor: Index,
    /// The first position that is not final.
    pub(crate) settled: Position,
}

/// An effect of the sequencer that needs the replicas. [`crate::port::Effect`] describes them.
#[derive(Debug)]
pub(crate) enum Question {
    Post { post: u64, path: &'static str, body: Bytes },
    Convict(Bytes),
    Force(Ticket, Box<Request>),
    LogSize,
    Forced(Index),
    Read(Index),
    State(Position),
    History(Index),
    Acceptance(Index),
}

#[derive(Debug)]
pub(crate) enum ClientInput {
    /// The questions that one input of the sequencer caused. They share a tick if they need one.
    Ask(Vec<Question>),
    Message(ReplicaId, FromReplica),
    Link(ReplicaId, bool),
    Adopted(Option<(Index, Bytes)>),
    Epoch(Arc<PolicyChain>, Committee),
    Timer,
}

#[derive(Debug)]
pub(crate) enum ClientEffect {
    /// A verified answer for the sequencer.
    Input(Input),
    Send(ReplicaId, ToReplica),
    WritePart {
        from: u64,
        bytes: Vec<u8>,
    },
    Adopt(PackedState),
    SaveSecret(ProgramSecret),
    Log(String),
    Warn(String),
}

/// Answers a sequencer's questions about the base layer.
#[derive(Debug)]
pub(crate) struct BaseClient {
    cx: Context,
    posts: Posts,
    submissions: Submissions,
    size: Option<SizeQuery>,
    waiting: WaitingFetches,
    reader: Reader,
    history: Option<History>,
    acceptances: AcceptanceReader,
    secret: Option<SecretVote>,
}

impl BaseClient {
    pub(crate) fn new(settings: ClientSettings) -> Self {
        Self {
            cx: Context::new(&settings),
            posts: Posts::default(),
            submissions: Submissions::default(),
            size: None,
            waiting: WaitingFetches::default(),
            reader: Reader::new(&settings),
            history: None,
            acceptances: AcceptanceReader::new(&settings.policies),
            secret: settings.needs_secret.then(SecretVote::default),
        }
    }

    pub(crate) fn linked_replicas(&self) -> usize {
        self.cx.links.up().count()
    }

    /// Handles one input. `now` is in milliseconds and never decreases.
    pub(crate) fn handle(
        &mut self,
        now: u64,
        progress: Progress,
        input: ClientInput,
        out: &mut Vec<ClientEffect>,
    ) {
        self.cx.begin(now, progress);
        match input {
            ClientInput::Ask(questions) => {
                questions.into_iter().for_each(|question| self.ask(question));
                self.poll(None);
            }
            ClientInput::Message(replica, message) => self.on_message(replica, message),
            ClientInput::Link(replica, is_up) => {
                self.cx.links.set(replica, is_up, now);
                self.reader.on_checkpoints(&mut self.cx, replica, Vec::new());
                self.poll(None);
            }
            ClientInput::Adopted(result) => {
                self.reader.on_adopted(&mut self.cx, result);
                self.poll(None);
            }
            ClientInput::Epoch(policies, committee) => self.enter_epoch(&policies, committee),
            ClientInput::Timer => self.poll(None),
        }
        self.cx.finish(out);
    }

    /// Begins every open task again, because ids now stand for other replicas.
    fn enter_epoch(&mut self, policies: &PolicyChain, committee: Committee) {
        let cx = &mut self.cx;
        cx.enter_epoch(policies, committee);
        self.posts.restart(cx);
        self.submissions.restart(cx);
        if self.size.take().is_some() {
            cx.deliver(Input::LogSize(None));
        }
        self.waiting.restart();
        self.reader.restart(cx);
        self.history.iter_mut().for_each(History::restart);
        self.acceptances.restart(cx, policies);
        self.secret = self.secret.take().map(|_| SecretVote::default());
    }

    fn ask(&mut self, question: Question) {
        let cx = &mut self.cx;
        match question {
            Question::Post { post, path, body } => self.posts.push(cx, post, path, body),
            Question::Convict(evidence) => self.posts.convict(cx, evidence),
            Question::Force(ticket, request) => self.submissions.push(cx, ticket, *request),
            Question::LogSize => self.size = Some(SizeQuery::start(cx)),
            Question::Forced(entry) => self.waiting.push(cx, entry),
            Question::Read(from) => self.reader.read(cx, from),
            Question::State(position) => self.reader.read_state(cx, position),
            Question::History(from) => self.history = Some(History::new(cx, from)),
            Question::Acceptance(entry) => self.acceptances.ask(cx, entry),
        }
    }

    fn on_message(&mut self, replica: ReplicaId, message: FromReplica) {
        let cx = &mut self.cx;
        if !cx.links.hear(replica, cx.now) {
            return;
        }
        match message {
            FromReplica::Certificate(certificate) => cx.links.store(replica, certificate),
            FromReplica::Checkpoints(states) => self.reader.on_checkpoints(cx, replica, states),
            FromReplica::CheckpointPart { state, from, bytes } => {
                self.reader.on_part(cx, replica, state, from, bytes);
            }
            message => self.poll(Some((replica, &message))),
        }
    }

    fn poll(&mut self, heard: Heard<'_>) {
        let cx = &mut self.cx;
        self.posts.poll(cx, heard);
        self.submissions.poll(cx, heard);
        if let Some(size) = self.size.as_mut().and_then(|query| query.poll(cx, heard)) {
            self.size = None;
            cx.deliver(Input::LogSize(size));
        }
        self.waiting.poll(cx, heard);
        self.reader.poll(cx, heard);
        if let Some(page) = self.history.as_mut().and_then(|history| history.poll(cx, heard)) {
            self.history = None;
            cx.deliver(Input::History(page.records, page.next));
        }
        self.acceptances.poll(cx, heard);
        if let Some(secret) = self.secret.as_mut().and_then(|vote| vote.poll(cx, heard)) {
            self.secret = None;
            cx.emit(ClientEffect::SaveSecret(secret));
        }
    }
}
