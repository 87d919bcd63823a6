//! Connects one client to four servers that share a log. Messages take no time.

use super::log::Log;
use crate::{
    base::{
        client::{BaseClient, ClientEffect, ClientInput, ClientSettings, Progress, Question},
        server::{BaseServer, ServerEffect, ServerInput, Work, read_signature},
        wire::{FromReplica, ToReplica},
    },
    port::Input,
    units::Position,
};
use quorate_proof::{PolicyChain, sha256};
use quorate_replica::checkpoints::ProgramSecret;
use quorate_types::{Committee, Digest, FaultModel, Index, ReplicaId, Request, Salt};
use std::collections::VecDeque;

pub(super) const SECRET: ProgramSecret = ProgramSecret { secret: [5; 32], hash_seed: 6 };

/// Changes a replica's message, and returns whether it arrives.
type Forge = Box<dyn FnMut(u16, &mut FromReplica) -> bool>;

pub(super) struct Net {
    pub(super) now: u64,
    pub(super) log: Log,
    pub(super) forge: Forge,
    /// What the client has sent, and to whom.
    pub(super) sent: Vec<(u16, ToReplica)>,
    pub(super) inputs: Vec<Input>,
    /// The client's effects that are neither messages nor inputs.
    pub(super) effects: Vec<ClientEffect>,
    client: BaseClient,
    servers: Vec<BaseServer>,
    queue: VecDeque<(u16, ServerInput)>,
}

pub(super) fn salt(number: u64) -> Salt {
    Salt(std::array::from_fn(|index| sha256(&number.to_be_bytes()).0[index]))
}

impl Net {
    pub(super) fn new() -> Self {
        Self::with("", |_| {})
    }

    pub(super) fn with(lines: &str, change: impl FnOnce(&mut ClientSettings)) -> Self {
        let log = Log::new(lines);
        let mut settings = ClientSettings {
            policies: PolicyChain::of((*log.policy).clone()).unwrap().into(),
            committee: Committee::new(4, FaultModel::Bft).unwrap(),
            is_program: false,
            install_lag: 1_000,
            needs_secret: false,
            nonce: Digest::ZERO,
        };
        change(&mut settings);
        let (sent, inputs, effects, queue) = Default::default();
        let (client, forge) = (BaseClient::new(settings), Box::new(|_, _: &mut _| true));
        let servers = (0..4).map(|_| BaseServer::new(1)).collect();
        let mut net = Self { now: 0, log, forge, sent, inputs, effects, client, servers, queue };
        (0..4).for_each(|replica| net.link(replica, true));
        net.tick(1);
        net
    }

    pub(super) fn link(&mut self, replica: u16, is_up: bool) {
        self.queue.push_back((replica, ServerInput::Link(0, is_up)));
        self.tell_client(ClientInput::Link(ReplicaId(replica), is_up));
    }

    /// Orders a request that did not come from the client.
    pub(super) fn order(&mut self, request: Request) -> Index {
        let request = Request { salt: salt(self.log.size()), ..request };
        let entry = self.log.order(request).facts.index;
        self.announce();
        entry
    }

    pub(super) fn tick(&mut self, count: u64) {
        (0..count).for_each(|_| _ = self.order(crate::ticker::tick(salt(0))));
    }

    pub(super) fn tell_server(&mut self, replica: u16, input: ServerInput) {
        self.queue.push_back((replica, input));
    }

    fn announce(&mut self) {
        let certificate = self.log.certificate.clone().unwrap();
        (0..4).for_each(|to| self.tell_server(to, ServerInput::Certified(certificate.clone())));
    }

    pub(super) fn ask(&mut self, question: Question) {
        self.tell_client(ClientInput::Ask(vec![question]));
    }

    pub(super) fn tell_client(&mut self, input: ClientInput) {
        let (mut effects, progress) =
            (Vec::new(), Progress { cursor: Index(1), settled: Position(0) });
        self.client.handle(self.now, progress, input, &mut effects);
        for effect in effects {
            match effect {
                ClientEffect::Input(input) => self.inputs.push(input),
                ClientEffect::Send(to, message) => {
                    self.sent.push((to.0, message.clone()));
                    self.tell_server(to.0, ServerInput::Message(0, message));
                }
                other => self.effects.push(other),
            }
        }
    }

    /// Delivers messages and lets time pass until the condition holds. Returns how long that took.
    pub(super) fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> u64 {
        let start = self.now;
        loop {
            while let Some((replica, input)) = self.queue.pop_front() {
                self.serve(replica, input);
            }
            if is_done(self) {
                return self.now - start;
            }
            assert!(self.now - start < 100_000, "no progress: {:?}", self.effects);
            self.now += 20;
            (0..4).for_each(|replica| self.tell_server(replica, ServerInput::Timer));
            self.tell_client(ClientInput::Timer);
        }
    }

    /// Asks a question, and returns the first input that follows, with the time that it took.
    pub(super) fn answer(&mut self, question: Question) -> (Input, u64) {
        self.ask(question);
        let elapsed_ms = self.run_until(|net| !net.inputs.is_empty());
        (self.inputs.remove(0), elapsed_ms)
    }

    /// Returns the inputs up to the end of a read.
    pub(super) fn finish_read(&mut self) -> Vec<Input> {
        self.run_until(|net| matches!(net.inputs.last(), Some(Input::BaseRead(..))));
        std::mem::take(&mut self.inputs)
    }

    fn serve(&mut self, replica: u16, input: ServerInput) {
        let mut effects = Vec::new();
        self.servers[usize::from(replica)].handle(self.now, input, &mut effects);
        for effect in effects {
            match effect {
                ServerEffect::Send(_, mut message) => {
                    if (self.forge)(replica, &mut message) {
                        self.tell_client(ClientInput::Message(ReplicaId(replica), message));
                    }
                }
                ServerEffect::Work(_, job, work) => {
                    let answer = self.work(work);
                    self.tell_server(replica, ServerInput::Done(0, job, answer));
                }
                ServerEffect::TakeSnapshot => {
                    self.tell_server(replica, ServerInput::Snapshot(self.log.snapshot()));
                }
            }
        }
    }

    fn work(&mut self, work: Work) -> Option<FromReplica> {
        match work {
            Work::Order { id, request } => {
                let result = Ok(self.log.order(request));
                self.announce();
                Some(FromReplica::Ordered { id, result })
            }
            Work::ReadEntries { from, until } => self.log.page(from, until),
            Work::ReadSignature(entry) => read_signature(entry, self.log.item(entry)),
            Work::ReadCheckpointPart { state, from } => {
                let bytes = vec![0; usize::try_from(state.bytes - from).unwrap()];
                Some(FromReplica::CheckpointPart { state, from, bytes })
            }
            Work::ReadSecret => Some(FromReplica::Secret(SECRET)),
        }
    }
}
