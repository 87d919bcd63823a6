//! The driver of a sequencer, and the checks of everything that a correct one does.

use super::{
    host::Host,
    links::Message,
    promises::Promise,
    replicas::SECRET,
    run::{Event, Run},
    service::HashChains,
    store::{Job, Store, StoreError},
};
use crate::checks::violation::Check;
use quorate_ledger::{MemoryDisk, Owner};
use quorate_proof::{Coverage, receipt::LayerSeats, sha256};
use quorate_replica::checkpoints::PackedState;
use quorate_rollup::{
    execute::Executor,
    node::{NodeEffect, NodeInput, NodeSettings, SequencerNode},
    port::{InstanceJob, PeerMessage},
    sequencer::{Role, Sequencer, SequencerStatus, Settings},
};
use quorate_types::ReplicaId;
use std::{collections::VecDeque, time::Duration};

const TIMER_MS: u64 = 20;

/// The time after which writes that are not urgent are synced.
const IDLE_SYNC_MS: u64 = 200;

/// About how many operations a disk needs for a group of writes and a checkpoint.
const DISK_OPERATIONS_MAX: u64 = 16;

/// How many times its threshold a sequencer may keep in final records, for a program that lags.
const LAG_FACTOR: u64 = 5;

#[expect(clippy::large_enum_variant, reason = "each is in a boxed event")]
#[derive(Debug)]
pub(super) enum SequencerTask {
    Input(NodeInput),
    Flush,
    Save,
    Instance(InstanceJob),
    Adopt(PackedState),
}

#[derive(Default)]
pub(super) struct SequencerMachine {
    disk: MemoryDisk,
    pub(super) host: Host,
    process: Option<SequencerProcess>,
    incarnation: u64,
    /// The largest tail, or number of records that became final at once.
    stride: u64,
}

struct SequencerProcess {
    node: SequencerNode,
    store: Store,
    /// The process's clock, less the run's time. A Byzantine sequencer advances it.
    clock_offset_ms: i64,
    status: SequencerStatus,
    /// The tasks that wait, while the process is paused.
    paused: Option<VecDeque<SequencerTask>>,
    /// When the host has finished the work that it has.
    host_free_at: u64,
}

impl SequencerMachine {
    pub(super) fn running_incarnation(&self) -> Option<u64> {
        self.process.as_ref().map(|_| self.incarnation)
    }

    pub(super) fn sequencer(&self) -> Option<&Sequencer> {
        self.process.as_ref().map(|process| process.node.sequencer())
    }

    pub(super) fn status(&self) -> Option<&SequencerStatus> {
        self.process.as_ref().map(|process| &process.status)
    }

    pub(super) fn advance_clock(&mut self, ms: i64) {
        self.process.iter_mut().for_each(|process| process.clock_offset_ms += ms);
    }

    pub(super) fn pause(&mut self) {
        self.process.iter_mut().for_each(|process| _ = process.paused.get_or_insert_default());
    }
}

impl Run {
    pub(super) fn machine(&mut self, id: u8) -> &mut SequencerMachine {
        &mut self.sequencers[usize::from(id)]
    }

    fn owner(&self, id: u8) -> Owner {
        self.base.cluster.owner(ReplicaId(id.into()))
    }

    pub(super) fn start_sequencer(&mut self, id: u8) {
        if self.machine(id).process.is_some() {
            return;
        }
        let owner = self.owner(id);
        let (store, recovered) = match Store::open(&self.machine(id).disk, owner) {
            Ok(opened) => opened,
            Err(error) => return self.fail(Check::Running, format!("s{id} cannot start: {error}")),
        };
        let settings = Settings {
            me: id,
            sequencers: LayerSeats::parse(self.policy.text()).unwrap_or_default(),
            policy: self.policy.clone(),
            key: self.keys[usize::from(id)].clone(),
            synced: true,
            thresholds: self.plan.thresholds[usize::from(id)],
            start_timeout: Duration::from_secs(2),
        };
        let node = NodeSettings {
            policies: self.base.cluster.policies.clone(),
            committee: self.base.cluster.committee,
            install_lag: self.plan.install_lag,
            needs_secret: self.plan.is_program() && !self.machine(id).host.has_secret,
            nonce: sha256(&self.rng.draw_bytes()),
        };
        let authority = &self.policy.origin().name;
        let executor = match self.plan.is_program() {
            true => Executor::for_program(Coverage::default(), authority),
            false => Executor::new(Box::new(HashChains), authority),
        };
        let mut node =
            SequencerNode::new(settings, node, executor, recovered.checkpoint, recovered.records);
        let mut effects = Vec::new();
        node.start(0, &mut effects);
        let (status, clock_offset_ms) = (node.sequencer().status(), -self.now_ms().cast_signed());
        self.trace(|| format!("*** s{id} starts: {status:?}"));
        let machine = self.machine(id);
        machine.incarnation += 1;
        machine.process = Some(SequencerProcess {
            node,
            store,
            clock_offset_ms,
            status,
            paused: None,
            host_free_at: 0,
        });
        effects.into_iter().for_each(|effect| self.perform(id, effect));
        self.schedule_sequencer(id, TIMER_MS, SequencerTask::Input(NodeInput::Timer));
        self.update_links();
    }

    /// Cuts a machine's power in the middle of the disk operations that are under way.
    pub(super) fn crash_sequencer(&mut self, id: u8, loses_disk: bool) {
        let (operations, seed) = (self.rng.below(DISK_OPERATIONS_MAX), self.rng.draw());
        let machine = self.machine(id);
        machine.disk.stop_after(operations);
        let mut store = machine.process.take().map(|process| process.store);
        let was_saving = store.as_ref().is_some_and(|store| store.saving.is_some());
        let result = store.as_mut().map(|store| store.flush().and_then(|_| store.save()));
        machine.host.kill();
        machine.disk = machine.disk.crash(seed);
        if loses_disk {
            machine.disk = MemoryDisk::new();
            (machine.host.files, machine.host.has_secret) = Default::default();
        } else if was_saving && result.is_some_and(|result| result.is_err()) {
            self.base.outcome.count_injected("checkpoint-interrupted");
        }
        self.update_links();
    }

    pub(super) fn resume_sequencer(&mut self, id: u8) {
        let tasks = self.machine(id).process.as_mut().and_then(|process| process.paused.take());
        tasks.into_iter().flatten().for_each(|task| self.run_sequencer_task(id, task));
    }

    fn schedule_sequencer(&mut self, id: u8, after_ms: u64, task: SequencerTask) {
        let incarnation = self.machine(id).incarnation;
        self.schedule(after_ms, Event::Sequencer { id, incarnation, task });
    }

    pub(super) fn input(&mut self, id: u8, input: NodeInput) {
        self.run_sequencer_task(id, SequencerTask::Input(input));
    }

    pub(super) fn on_peer_message(&mut self, id: u8, message: PeerMessage) {
        if let Some(byzantine) = self.byzantine.as_mut().filter(|it| it.id == id) {
            byzantine.observe(&message);
        }
        self.input(id, NodeInput::Peer(message));
    }

    pub(super) fn run_sequencer_task(&mut self, id: u8, task: SequencerTask) {
        let machine = self.machine(id);
        let Some(process) = &mut machine.process else { return };
        if let Some(waiting) = &mut process.paused {
            return waiting.push_back(task);
        }
        let input = match task {
            SequencerTask::Input(input) => Ok(Some(input)),
            SequencerTask::Flush => process.store.flush().map(|it| it.map(NodeInput::Persisted)),
            SequencerTask::Save => process.store.save().map(|()| None),
            SequencerTask::Instance(job) => {
                Ok(Some(NodeInput::Instance(machine.host.perform(job))))
            }
            SequencerTask::Adopt(state) => Ok(Some(NodeInput::Adopted(machine.host.adopt(&state)))),
        };
        match input {
            Ok(input) => input.into_iter().for_each(|input| self.handle(id, input)),
            Err(error) => self.fail(Check::Running, format!("the disk of s{id} fails: {error}")),
        }
    }

    fn handle(&mut self, id: u8, input: NodeInput) {
        if matches!(input, NodeInput::Timer) {
            self.schedule_sequencer(id, TIMER_MS, SequencerTask::Input(NodeInput::Timer));
        }
        if let NodeInput::Instance(event) = &input {
            self.trace(|| format!("s{id} instance: {event:?}"));
        }
        let (now, mut effects) = (self.now_ms(), Vec::new());
        let Some(process) = &mut self.machine(id).process else { return };
        process.node.handle(
            now.saturating_add_signed(process.clock_offset_ms),
            input,
            &mut effects,
        );
        // With debug assertions, `Sequencer::handle` has already checked them.
        if !cfg!(debug_assertions) {
            process.node.sequencer().check_invariants();
        }
        let status = process.node.sequencer().status();
        let before = std::mem::replace(&mut process.status, status.clone());
        if (before.role, before.term, before.paired) != (status.role, status.term, status.paired) {
            self.trace(|| format!("s{id} is {status:?}"));
        }
        if self.plan.is_correct(id) {
            self.check_status(id, &before, &status);
            effects.iter().for_each(|effect| self.check_effect(id, status.role, effect));
        }
        effects.into_iter().for_each(|effect| self.perform(id, effect));
    }

    fn perform(&mut self, id: u8, effect: NodeEffect) {
        match effect {
            NodeEffect::Answer(ticket, answer) => self.on_answer(id, ticket, answer),
            NodeEffect::Persist { number, position, urgent, bytes } => {
                self.queue_job(id, Job::Write { number, position, bytes }, urgent);
            }
            NodeEffect::Checkpoint(checkpoint) => {
                let after_ms =
                    self.queue_job(id, Job::Save(checkpoint), true) + self.rng.below(300);
                self.schedule_sequencer(id, after_ms, SequencerTask::Save);
            }
            NodeEffect::Installed(checkpoint) => {
                self.queue_job(id, Job::Install(checkpoint), true);
            }
            NodeEffect::ToPeer(message) => self.send_as(id, Message::Peer(1 - id, message)),
            NodeEffect::ToReplica(replica, message) => {
                self.send_as(id, Message::ToReplica(id, replica, message));
            }
            NodeEffect::Instance(job) => {
                let ms_max = if matches!(job, InstanceJob::Call { .. }) { 5 } else { 150 };
                self.queue_host_task(id, ms_max, SequencerTask::Instance(job));
            }
            NodeEffect::WriteCheckpointPart { from, bytes } => {
                self.machine(id).host.write_part(from, &bytes);
            }
            NodeEffect::AdoptCheckpoint(state) => {
                self.queue_host_task(id, 50, SequencerTask::Adopt(state));
            }
            NodeEffect::SaveSecret(_) => self.machine(id).host.has_secret = true,
            NodeEffect::Log(line) | NodeEffect::Warn(line) => {
                self.trace(|| format!("s{id}: {line}"))
            }
            NodeEffect::SaveEvidence(_) | NodeEffect::Final(_) => {}
        }
    }

    /// Queues a job for the disk, and returns the time until it is done at the latest.
    fn queue_job(&mut self, id: u8, job: Job, is_urgent: bool) -> u64 {
        let after_ms = if is_urgent { self.rng.range(1, 10) } else { IDLE_SYNC_MS };
        self.machine(id).process.as_mut().into_iter().zip([job]).for_each(|(process, job)| {
            process.store.waiting.push(job);
        });
        self.schedule_sequencer(id, after_ms, SequencerTask::Flush);
        after_ms
    }

    fn queue_host_task(&mut self, id: u8, ms_max: u64, task: SequencerTask) {
        let (now, duration_ms) = (self.now_ms(), self.rng.range(1, ms_max));
        let Some(process) = &mut self.machine(id).process else { return };
        process.host_free_at = process.host_free_at.max(now) + duration_ms;
        let after_ms = process.host_free_at - now;
        self.schedule_sequencer(id, after_ms, task);
    }

    fn check_effect(&mut self, id: u8, role: Role, effect: &NodeEffect) {
        match effect {
            NodeEffect::Answer(_, Ok(answer)) => self.note_seal(id, &answer.receipt.seal),
            NodeEffect::ToPeer(PeerMessage::Piece(piece)) if role == Role::Leading => {
                self.note_seal(id, &piece.seal);
            }
            NodeEffect::ToPeer(PeerMessage::Ack { seal, .. }) => {
                self.note_seal(id, seal);
                if !self.plan.is_correct(1 - id) && seal.first < seal.next {
                    let (seal, receipt) = (*seal, None);
                    self.add_promise(Promise {
                        seal,
                        is_binding: true,
                        has_correct_signer: true,
                        receipt,
                        awaited_since: Some(self.now_ms()),
                    });
                }
            }
            NodeEffect::SaveEvidence(_) if self.plan.is_correct(1 - id) => {
                self.fail(Check::Evidence, format!("s{id} accuses the correct sequencer"));
            }
            NodeEffect::SaveSecret(secret) if *secret != SECRET => {
                self.fail(Check::State, format!("s{id} saves a wrong secret"));
            }
            NodeEffect::Instance(InstanceJob::Switch { next, .. }) => {
                self.count("switches");
                if next.0 > self.order.next() {
                    self.fail(Check::State, format!("s{id} switches at the open position {next}"));
                }
            }
            _ => {}
        }
    }

    fn check_status(&mut self, id: u8, before: &SequencerStatus, status: &SequencerStatus) {
        if status.installs > before.installs {
            self.count(if self.plan.is_program() { "program_installs" } else { "installs" });
        }
        if status.role == Role::Broken || status.difference.is_some() {
            self.fail(Check::Execution, format!("s{id} differs from the replicas: {status:?}"));
        }
        if status.settled > self.order.next() {
            let reason = format!("s{id} takes {} positions for final", status.settled);
            self.fail(Check::State, reason);
        }
        let machine = self.machine(id);
        let (tail, step) = (status.soft - status.settled, status.settled - before.settled);
        machine.stride = machine.stride.max(tail).max(step);
        let bound = self.records_max(id);
        if status.records_kept > bound {
            let reason = format!("s{id} keeps {} records, not {bound}", status.records_kept);
            self.fail(Check::Bounds, reason);
        }
    }

    /// The most records in memory. A checkpoint is due at the threshold, and is taken once it is
    /// final. Each of these steps may be one stride late, and the tail comes on top.
    fn records_max(&self, id: u8) -> u64 {
        let threshold = self.plan.thresholds[usize::from(id)].checkpoint_records;
        let threshold = self.plan.checkpoint_positions().unwrap_or(threshold);
        let factor = if self.plan.is_program() { LAG_FACTOR } else { 1 };
        factor * threshold + 3 * self.sequencers[usize::from(id)].stride
    }

    /// Checks that the write-ahead log reaches back at most a few checkpoints.
    pub(super) fn check_disk(&mut self, id: u8) -> Result<(), StoreError> {
        let (owner, bound) = (self.owner(id), 3 * self.records_max(id));
        let (_, recovered) = Store::open(&self.machine(id).disk.fork(), owner)?;
        let saved = recovered.checkpoint.point.next.0;
        let oldest = recovered.oldest.unwrap_or(saved).min(saved);
        match self.order.next().saturating_sub(oldest) {
            reach if reach > bound => {
                Err(format!("it holds {reach} positions, not {bound}").into())
            }
            _ => Ok(()),
        }
    }
}
