//! A sequencer together with its client for the base layer: all of its process except the I/O.
//!
//! [`SequencerNode`] passes the sequencer's questions about the base layer to the client, and the
//! client's verified answers back. A driver only moves bytes, and performs the effects in order.

use crate::{
    base::{
        client::{BaseClient, ClientEffect, ClientInput, ClientSettings, Progress, Question},
        wire::{FromReplica, ToReplica},
    },
    execute::Executor,
    message::Evidence,
    port::{Effect, Input, InstanceEvent, InstanceJob, PeerMessage, SoftAnswer, Ticket},
    sequencer::{Checkpoint, Sequencer, Settings, WalRecord},
    units::Position,
};
use bytes::Bytes;
use quorate_proof::PolicyChain;
use quorate_replica::checkpoints::{PackedState, ProgramSecret};
use quorate_types::{Committee, Digest, Index, Refusal, ReplicaId, Request, Wire as _};
use std::{collections::VecDeque, sync::Arc};

/// How a sequencer uses the base layer.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The policies so far.
    pub policies: Arc<PolicyChain>,
    /// The replicas.
    pub committee: Committee,
    /// A sequencer that lags by more entries installs the replicas' state instead of reading them.
    pub install_lag: u64,
    /// Whether the program's secret must be fetched from the replicas.
    pub needs_secret: bool,
    /// Random bytes that differ at each start. The salts of its requests derive from them.
    pub nonce: Digest,
}

/// An event that a [`SequencerNode`] handles.
#[derive(Debug)]
pub enum NodeInput {
    /// A client sent a request.
    Request {
        /// The waiting client.
        ticket: Ticket,
        /// The request, as a gateway admitted it.
        request: Request,
    },
    /// All writes up to this [`NodeEffect::Persist`] are on disk.
    Persisted(u64),
    /// The other sequencer sent a message.
    Peer(PeerMessage),
    /// The link to the other sequencer went up or down.
    PeerLink(bool),
    /// A replica sent a message.
    Replica(ReplicaId, FromReplica),
    /// The link to a replica went up or down.
    ReplicaLink(ReplicaId, bool),
    /// The program's instance has finished its job, or has exited.
    Instance(InstanceEvent),
    /// The result of [`NodeEffect::AdoptCheckpoint`]: the first entry after the checkpoint, and the
    /// layer's saved state in it. `None` if a write failed or the file's hash is wrong.
    Adopted(Option<(Index, Bytes)>),
    /// A later epoch has begun, with these replicas. All links to replicas are down.
    Epoch(Arc<PolicyChain>, Committee),
    /// Time has passed. It is due every 20 ms.
    Timer,
}

/// An action for the driver, which performs them in order.
#[derive(Debug)]
pub enum NodeEffect {
    /// Answer a client.
    Answer(Ticket, Result<Box<SoftAnswer>, Refusal>),
    /// Write to the write-ahead log, and report when the write is on disk.
    Persist {
        /// The write's number for [`NodeInput::Persisted`].
        number: u64,
        /// The write is needed until a checkpoint passes this position.
        position: Position,
        /// Whether to sync at once. Otherwise the write can wait for the next sync.
        urgent: bool,
        /// The bytes.
        bytes: Bytes,
    },
    /// Sync the write-ahead log, then save a checkpoint and drop the writes that it covers.
    Checkpoint(Box<Checkpoint>),
    /// The same, but no later write may be reported before this checkpoint is on disk.
    Installed(Box<Checkpoint>),
    /// Send a message to the other sequencer.
    ToPeer(PeerMessage),
    /// Send a message to a replica.
    ToReplica(ReplicaId, ToReplica),
    /// Give the program's instance a job.
    Instance(InstanceJob),
    /// Write a part of the program's checkpoint that is being fetched. Offset 0 begins a new file.
    WriteCheckpointPart {
        /// The part's offset.
        from: u64,
        /// The part.
        bytes: Vec<u8>,
    },
    /// Check the fetched file and keep it for the instance. Always report [`NodeInput::Adopted`].
    AdoptCheckpoint(PackedState),
    /// Save the program's secret.
    SaveSecret(ProgramSecret),
    /// Save this evidence against the other sequencer, for the operator.
    SaveEvidence(Box<Evidence>),
    /// The records before this position are final.
    Final(Position),
    /// Log a message for the operator.
    Log(String),
    /// Log a problem for the operator.
    Warn(String),
}

/// A sequencer and its client for the base layer.
#[derive(Debug)]
pub struct SequencerNode {
    sequencer: Sequencer,
    base: BaseClient,
    /// The inputs that wait for the sequencer. It is empty between two calls.
    inputs: VecDeque<Input>,
}

impl SequencerNode {
    /// Recovers a sequencer from its checkpoint and write-ahead log. All links begin as down.
    pub fn new(
        settings: Settings,
        node: NodeSettings,
        executor: Executor,
        checkpoint: Checkpoint,
        wal: impl IntoIterator<Item = WalRecord>,
    ) -> Self {
        let NodeSettings { policies, committee, install_lag, needs_secret, nonce } = node;
        let is_program = executor.is_program();
        let base =
            ClientSettings { policies, committee, is_program, install_lag, needs_secret, nonce };
        let sequencer = Sequencer::new(settings, executor, checkpoint, wal);
        Self { sequencer, base: BaseClient::new(base), inputs: VecDeque::new() }
    }

    /// Starts the sequencer. Call it once, before the first input.
    pub fn start(&mut self, now: u64, out: &mut Vec<NodeEffect>) {
        let mut effects = Vec::new();
        self.sequencer.start(now, &mut effects);
        self.route(now, effects, out);
        self.run_sequencer(now, out);
    }

    /// Handles one input. `now` is in milliseconds and never decreases.
    pub fn handle(&mut self, now: u64, input: NodeInput, out: &mut Vec<NodeEffect>) {
        match input {
            NodeInput::Request { ticket, request } => {
                self.inputs.push_back(Input::Request { ticket, request });
            }
            NodeInput::Persisted(number) => self.inputs.push_back(Input::Persisted(number)),
            NodeInput::Peer(message) => self.inputs.push_back(Input::Message(message)),
            NodeInput::PeerLink(is_up) => self.inputs.push_back(Input::Link(is_up)),
            NodeInput::Instance(event) => self.inputs.push_back(Input::Instance(event)),
            NodeInput::Replica(replica, message) => {
                self.run_client(now, ClientInput::Message(replica, message), out);
            }
            NodeInput::ReplicaLink(replica, is_up) => {
                self.run_client(now, ClientInput::Link(replica, is_up), out);
            }
            NodeInput::Adopted(result) => self.run_client(now, ClientInput::Adopted(result), out),
            NodeInput::Epoch(policies, committee) => {
                self.inputs.push_back(Input::Epoch(policies.newest().clone().into()));
                self.run_client(now, ClientInput::Epoch(policies, committee), out);
            }
            NodeInput::Timer => {
                self.run_client(now, ClientInput::Timer, out);
                self.inputs.push_back(Input::Timer);
            }
        }
        self.run_sequencer(now, out);
    }

    /// The sequencer, for its status and receipts.
    pub fn sequencer(&self) -> &Sequencer {
        &self.sequencer
    }

    /// The number of replicas whose links are up.
    pub fn linked_replicas(&self) -> usize {
        self.base.linked_replicas()
    }

    fn run_sequencer(&mut self, now: u64, out: &mut Vec<NodeEffect>) {
        while let Some(input) = self.inputs.pop_front() {
            let mut effects = Vec::new();
            self.sequencer.handle(now, input, &mut effects);
            self.route(now, effects, out);
        }
    }

    /// Passes each of the sequencer's effects to the driver or to the client.
    fn route(&mut self, now: u64, effects: Vec<Effect>, out: &mut Vec<NodeEffect>) {
        let mut questions = Vec::new();
        for effect in effects {
            match effect {
                Effect::Answer(ticket, answer) => out.push(NodeEffect::Answer(ticket, answer)),
                Effect::Persist { number, position, urgent, bytes } => {
                    out.push(NodeEffect::Persist { number, position, urgent, bytes });
                }
                Effect::Checkpoint(checkpoint) => out.push(NodeEffect::Checkpoint(checkpoint)),
                Effect::Installed(checkpoint) => out.push(NodeEffect::Installed(checkpoint)),
                Effect::Send(message) => out.push(NodeEffect::ToPeer(message)),
                Effect::Instance(job) => out.push(NodeEffect::Instance(job)),
                Effect::Final(position) => out.push(NodeEffect::Final(position)),
                Effect::Warn(message) => out.push(NodeEffect::Warn(message)),
                Effect::Log(message) => out.push(NodeEffect::Log(message)),
                Effect::Convict(evidence) => {
                    questions.push(Question::Convict(evidence.to_wire().into()));
                    out.push(NodeEffect::SaveEvidence(evidence));
                }
                Effect::Post { post, path, body } => {
                    questions.push(Question::Post { post, path, body });
                }
                Effect::ReadLogSize => questions.push(Question::LogSize),
                Effect::FetchForced(entry) => questions.push(Question::Forced(entry)),
                Effect::ReadBase(from) => questions.push(Question::Read(from)),
                Effect::ReadState(position) => questions.push(Question::State(position)),
                Effect::ReadHistory(from) => questions.push(Question::History(from)),
                Effect::ReadAcceptance(entry) => questions.push(Question::Acceptance(entry)),
                Effect::Force(ticket, request) => {
                    questions.push(Question::Force(ticket, Box::new(request)));
                }
            }
        }
        if questions.iter().any(|it| matches!(it, Question::Read(_) | Question::State(_))) {
            // The end of a replaced read would pass for that of the new one, which began later.
            self.inputs.retain(|input| !matches!(input, Input::BaseRead(..)));
        }
        if !questions.is_empty() {
            self.run_client(now, ClientInput::Ask(questions), out);
        }
    }

    fn run_client(&mut self, now: u64, input: ClientInput, out: &mut Vec<NodeEffect>) {
        let (cursor, settled) = (self.sequencer.cursor(), self.sequencer.settled());
        let mut effects = Vec::new();
        self.base.handle(now, Progress { cursor, settled }, input, &mut effects);
        for effect in effects {
            out.push(match effect {
                ClientEffect::Input(input) => {
                    self.inputs.push_back(input);
                    continue;
                }
                ClientEffect::Send(replica, message) => NodeEffect::ToReplica(replica, message),
                ClientEffect::WritePart { from, bytes } => {
                    NodeEffect::WriteCheckpointPart { from, bytes }
                }
                ClientEffect::Adopt(state) => NodeEffect::AdoptCheckpoint(state),
                ClientEffect::SaveSecret(secret) => NodeEffect::SaveSecret(secret),
                ClientEffect::Log(message) => NodeEffect::Log(message),
                ClientEffect::Warn(message) => NodeEffect::Warn(message),
            });
        }
    }
}
