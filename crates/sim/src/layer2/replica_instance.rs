//! Layer 2 in front of a program's instance, as a replica's host runs it.
//!
//! The instance executes a slot before the log has it. It replays the slots that it missed, and
//! returns to its newest checkpoint if it executed a call that the log does not show as executed.

use super::service::{Files, Program};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::{ChainRules, Coverage, Policy, receipt::layer_members, sha256};
use quorate_replica::{checkpoints::PackedState, deploy, was_called};
use quorate_rollup::layered::ProgramLayer;
use quorate_types::{Call, Digest, Exchange, Index, Request, Response, UnixMillis, Wire as _};
use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

/// How many checkpoints a replica keeps.
const KEPT_MAX: usize = 2;

/// An entry of the replicas' log.
#[derive(Debug)]
pub(super) struct LoggedEntry {
    pub(super) time: UnixMillis,
    pub(super) exchange: Option<Exchange>,
}

impl LoggedEntry {
    /// Returns the call that layer 2 got for this entry, if any. Layer 2 derives its own seeds.
    pub(super) fn call(&self, index: Index) -> Option<Call> {
        let exchange = self.exchange.as_ref().filter(|it| was_called(ChainRules::NEWEST, it))?;
        Some(Call { index, time: self.time, seed: Digest::ZERO, request: exchange.request.clone() })
    }
}

/// The contents of a checkpoint's file.
#[derive(BorshDeserialize, BorshSerialize, Debug)]
pub(super) struct CheckpointFile {
    /// The first entry after it.
    pub(super) next: Index,
    pub(super) files: Files,
    pub(super) layer: Vec<u8>,
}

pub(super) struct ReplicaInstance {
    layer: ProgramLayer,
    program: Program,
    /// The first entry that was not read from the log.
    next: Index,
    /// The time of the slot in progress, and the deployments that join the queue after it.
    slot_time: UnixMillis,
    deployments: Vec<(Index, Request)>,
    /// The entries from `next` on that it has executed.
    ahead: BTreeSet<Index>,
    /// The checkpoints with their files, oldest first.
    pub(super) kept: VecDeque<(PackedState, Vec<u8>)>,
    /// The program's calls and answers, if the caller wants them.
    pub(super) executed: Option<Vec<(Call, Response)>>,
}

impl ReplicaInstance {
    pub(super) fn new(policy: &Arc<Policy>) -> Self {
        let sequencers = layer_members(policy.text()).expect("the policy names its sequencers");
        Self {
            layer: ProgramLayer::new(Coverage::default(), sequencers, policy.clone()),
            program: Program::start(&Files::default()),
            next: Index(1),
            slot_time: UnixMillis(0),
            deployments: Vec::new(),
            ahead: BTreeSet::new(),
            kept: VecDeque::new(),
            executed: None,
        }
    }

    /// Executes the calls of one slot. `log` has all earlier slots, and may have later ones.
    pub(super) fn call(&mut self, log: &[LoggedEntry], calls: &[Call]) -> Vec<Response> {
        let Some(first) = calls.first() else { return Vec::new() };
        let earlier = &log[..log.partition_point(|entry| entry.time < first.time)];
        if self.next.0 > earlier.len() as u64 || self.ahead.contains(&first.index) {
            self.restore(earlier.len() as u64);
        }
        self.catch_up(earlier);
        self.ahead.extend(calls.iter().map(|call| call.index));
        calls.iter().map(|call| self.execute(call)).collect()
    }

    /// Reads a log that ends with a whole slot.
    pub(super) fn catch_up(&mut self, log: &[LoggedEntry]) {
        let begin = self.next;
        while self.next.0 < log.len() as u64 {
            self.read_entry(log);
        }
        if self.next != begin {
            self.end_slot();
        }
    }

    /// Reads the next entry. Returns its response, if it is executed now.
    pub(super) fn read_entry(&mut self, log: &[LoggedEntry]) -> Option<Response> {
        let (index, entry) = (self.next, log.get(usize::try_from(self.next.0).ok()?)?);
        if entry.time != self.slot_time {
            self.end_slot();
            self.slot_time = entry.time;
        }
        let (call, was_executed) = (entry.call(index), self.ahead.remove(&index));
        if was_executed != call.is_some() && (was_executed || !self.ahead.is_empty()) {
            self.restore(index.0);
            return None;
        }
        self.next = index.next();
        let decided = |it: &&Exchange| deploy::decided(ChainRules::NEWEST, it).is_some();
        let decision = entry.exchange.as_ref().filter(decided);
        self.deployments.extend(decision.map(|it| (index, Request::clone(&it.request))));
        call.filter(|_| !was_executed).map(|call| self.execute(&call))
    }

    fn execute(&mut self, call: &Call) -> Response {
        let mut entry = self.layer.begin(call, false);
        while let Some(call) = entry.next_call() {
            let answer = self.program.call(call);
            self.executed.iter_mut().for_each(|all| all.push((call.clone(), answer.clone())));
            entry.add_answer(answer);
        }
        entry.finish()
    }

    fn end_slot(&mut self) {
        let time = std::mem::replace(&mut self.slot_time, UnixMillis(0));
        for (entry, request) in self.deployments.drain(..) {
            self.layer.add_deployment(entry, &request);
        }
        let Some(switch) = self.layer.switch().filter(|it| it.slot_time == time) else { return };
        let files = self.program.files(switch.next, switch.version);
        self.program = Program::start(&files);
        if self.kept.back().is_none_or(|(newest, _)| newest.next < self.next) {
            let file =
                CheckpointFile { next: self.next, files, layer: self.layer.save() }.to_wire();
            let (digest, bytes) = (sha256(&file), file.len() as u64);
            self.kept.push_back((PackedState { next: self.next, digest, bytes }, file));
            self.kept.drain(..self.kept.len().saturating_sub(KEPT_MAX));
        }
    }

    /// Returns to the newest checkpoint that is not after this entry, or to the start.
    pub(super) fn restore(&mut self, entry: u64) {
        self.layer.reset();
        self.ahead.clear();
        self.deployments.clear();
        (self.program, self.next) = (Program::start(&Files::default()), Index(1));
        self.slot_time = UnixMillis(0);
        if let Some((_, bytes)) = self.kept.iter().rfind(|(state, _)| state.next.0 <= entry) {
            let file = CheckpointFile::from_wire(bytes, usize::MAX).expect("it wrote this file");
            assert!(self.layer.load(&file.layer), "a saved layer can be loaded");
            (self.program, self.next) = (Program::start(&file.files), file.next);
        }
    }
}
