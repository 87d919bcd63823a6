//! Runs a sequencer's instance of a program, on its own thread.
//!
//! The sequencer decides what the instance does, and hands over one [`InstanceJob`] at a time. The
//! host keeps the program's versions and its files at the last switch, as a replica does. Its kept
//! states are numbered by position, because a sequencer executes a record before it has an entry.

use crate::{
    call::instance::{CallRules, REPLAY_TIMEOUT_FACTOR, ServiceInstance},
    program::{Program, ProgramError, ProgramPlan, report},
    status::{
        full_disk::{DiskMargin, is_server_error},
        state_loss::StateLoss,
    },
    switching::{file_checks::FileChecks, run_blocking, saving::SaveAttempts},
};
use bytes::Bytes;
use quorate_replica::checkpoints::PackedState;
use quorate_rollup::{
    port::{InstanceEvent, InstanceJob, InstanceProblem},
    units::Position,
};
use quorate_store::{
    states::{DumpOrder, KeptLayer, KeptStates, NextState, ServedFiles, StartPoint},
    versions::ProgramVersions,
};
use quorate_system::room::Room;
use quorate_types::{Call, Digest, Index, Response, UnixMillis};
use quorate_version::FilesError;
use std::{io, path::PathBuf, pin::pin, sync::Arc, time::Duration};
use tokio::{
    sync::{
        OwnedSemaphorePermit,
        mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel},
        watch,
    },
    time::{Instant, sleep_until},
};
use tracing::{info, warn};

/// Limits how often a program that crashes at once is started.
const START_INTERVAL: Duration = Duration::from_secs(1);

/// What the host reports to the sequencer's driver.
#[derive(Debug)]
pub enum HostEvent {
    /// A job has ended, or the program has exited between jobs.
    Instance(InstanceEvent),
    /// The result of [`SequencerHost::adopt_checkpoint`]: the first entry after the checkpoint, and
    /// the saved layer. It is `None` if the file has another hash, or cannot be stored.
    Adopted(Option<(Index, Bytes)>),
}

/// The driver's handle to a sequencer's program. Dropping the last clone stops the program.
#[derive(Clone, Debug)]
pub struct SequencerHost {
    /// The queue is bounded: there is one job at a time, and each part holds its sender's permit.
    work: UnboundedSender<Work>,
    /// A change asks the thread to end.
    stop: Arc<watch::Sender<()>>,
    /// The channel closes when the thread has ended.
    ended: watch::Receiver<()>,
    states: KeptStates,
    disk: DiskMargin,
}

enum Work {
    Job(InstanceJob),
    Part(Part),
    Adopt(PackedState),
    Confirm(Option<Index>),
}

struct Part {
    from: u64,
    bytes: Vec<u8>,
    permit: Option<OwnedSemaphorePermit>,
}

impl SequencerHost {
    /// Starts the host's thread. The program starts with the first [`InstanceJob::Restart`].
    ///
    /// `versions_of` is the folder of a replica's program on this machine. The sequencer then
    /// begins with that replica's first version, and copies later ones from it.
    pub fn start(
        plan: ProgramPlan,
        rules: CallRules,
        versions_of: Option<PathBuf>,
        on_event: Arc<dyn Fn(HostEvent) + Send + Sync>,
    ) -> io::Result<Self> {
        let states = plan.store().states();
        states.open().map_err(io::Error::other)?;
        let runtime = Program::runtime()?;
        let (work, queue) = unbounded_channel();
        let (stop, mut stopping) = watch::channel(());
        let (running, ended) = watch::channel(());
        let disk = DiskMargin::new(&plan.home, rules.body_max);
        let mut instance = SequencerInstance {
            disk: disk.clone(),
            lacks_room: false,
            problem: None,
            process: Program::new(plan.clone()),
            plan,
            rules,
            states: states.clone(),
            source: versions_of
                .as_deref()
                .map(|home| quorate_store::Store::of_program(home).versions()),
            start: None,
            client: None,
            files: Files::Unknown,
            next_start: Instant::now(),
            saving: SaveAttempts::default(),
            checks: FileChecks::new(states.clone()),
        };
        Program::thread("instance").spawn(move || {
            runtime.block_on(async {
                tokio::select! {
                    () = serve(&mut instance, queue, &*on_event) => {}
                    _ = stopping.changed() => {}
                }
                instance.process.stop().await;
            });
            // This waits for file operations that are still in progress.
            drop(runtime);
            drop(running);
        })?;
        Ok(Self { work, stop: Arc::new(stop), ended, states, disk })
    }

    /// Queues a job. A [`HostEvent::Instance`] reports its end.
    pub fn submit(&self, job: InstanceJob) {
        self.send(Work::Job(job));
    }

    /// Queues a part of a replica's packed state. The part at offset 0 begins a new file. `permit`
    /// is released once the part is written, so that the caller can limit the parts that wait.
    pub fn write_checkpoint_part(
        &self,
        from: u64,
        bytes: Vec<u8>,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        self.send(Work::Part(Part { from, bytes, permit }));
    }

    /// Makes the written parts the point from which the program restarts, unless a later state
    /// is kept. A [`HostEvent::Adopted`] reports the result.
    pub fn adopt_checkpoint(&self, state: PackedState) {
        self.send(Work::Adopt(state));
    }

    /// Reports that the program has matched all records, so its earlier files can go. They stay if
    /// its replay has passed an `accepted` difference in an entry.
    pub fn confirm_files(&self, accepted: Option<Index>) {
        self.send(Work::Confirm(accepted));
    }

    /// Returns the store to which a deployment adds its version.
    pub fn versions(&self) -> ProgramVersions {
        self.states.versions().clone()
    }

    /// Returns the free space that the program's disk must have.
    pub fn disk(&self) -> DiskMargin {
        self.disk.clone()
    }

    /// Stops the program, also during a job, and waits until it has exited.
    pub async fn stop(&self) {
        self.stop.send_replace(());
        // Nothing is ever sent, so this returns when the channel closes.
        let _ = self.ended.clone().changed().await;
    }

    fn send(&self, work: Work) {
        // Nobody waits for an event from a host that was stopped.
        let _ = self.work.send(work);
    }
}

/// Does the queued work in order, until all handles are dropped.
async fn serve(
    instance: &mut SequencerInstance,
    mut queue: UnboundedReceiver<Work>,
    on_event: &(dyn Fn(HostEvent) + Send + Sync),
) {
    let states = instance.states.clone();
    let mut held = None;
    loop {
        let work = match held.take() {
            Some(work) => Some(work),
            None => tokio::select! {
                biased;
                work = queue.recv() => work,
                () = instance.watch() => {
                    on_event(HostEvent::Instance(InstanceEvent::Exited));
                    continue;
                }
            },
        };
        match work {
            None => return,
            Some(Work::Part(part)) => write_part(&states, part),
            Some(Work::Confirm(accepted)) => instance.confirm_files(accepted).await,
            Some(Work::Adopt(state)) => {
                let adopted = adopt(&states, state).await;
                // The program may have started from files that were just replaced. A switch must
                // not keep what it made of them.
                instance.start.take_if(|_| adopted.is_some());
                on_event(HostEvent::Adopted(adopted));
            }
            Some(Work::Job(job)) => {
                let mut job = pin!(instance.run(job));
                // A start can take long, and the fetch of a checkpoint must not wait for it.
                let event = loop {
                    tokio::select! {
                        biased;
                        event = &mut job => break event,
                        Some(work) = queue.recv(), if held.is_none() => match work {
                            Work::Part(part) => write_part(&states, part),
                            other => held = Some(other),
                        },
                    }
                };
                on_event(HostEvent::Instance(event));
            }
        }
    }
}

fn write_part(states: &KeptStates, Part { from, bytes, permit }: Part) {
    // The hash shows the gap when the file is adopted.
    if let Err(error) = states.write_fetched_part(from, &bytes) {
        warn!(%error, code = "program-files", "a part of a fetched checkpoint was not written");
    }
    drop(permit);
}

async fn adopt(states: &KeptStates, state: PackedState) -> Option<(Index, Bytes)> {
    let states = states.clone();
    match run_blocking(move || states.adopt_by_position(&state)).await {
        Ok(Some((entry, layer))) => {
            info!(%entry, position = %layer.position, "fetched the instance's state");
            Some((entry, layer.state.into()))
        }
        Ok(None) => {
            warn!(code = "state-forged", "a fetched checkpoint does not have the announced hash");
            None
        }
        Err(reason) => {
            warn!(%reason, code = reason.code(), "a fetched checkpoint was not stored");
            None
        }
    }
}

/// What the program's folder holds.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Files {
    /// Nothing worth keeping: the program has had no call since its start point.
    Unused,
    /// The effects of every call since the start point.
    Used,
    /// The effects of an unknown number of calls. Only a restart helps.
    Unknown,
}

/// The state of the host's thread.
struct SequencerInstance {
    /// The program as it is configured.
    plan: ProgramPlan,
    rules: CallRules,
    states: KeptStates,
    /// The store of the replica from which versions are copied.
    source: Option<ProgramVersions>,
    /// The point from which the program was last started, or failed to start.
    start: Option<StartPoint>,
    process: Program,
    /// The client for the program, while the program can take calls.
    client: Option<ServiceInstance>,
    files: Files,
    next_start: Instant,
    saving: SaveAttempts,
    checks: FileChecks,
    disk: DiskMargin,
    /// Whether the disk lacked its margin at the last check.
    lacks_room: bool,
    /// Why the last start failed. A repeated reason is not logged again.
    problem: Option<InstanceProblem>,
}

impl SequencerInstance {
    async fn run(&mut self, job: InstanceJob) -> InstanceEvent {
        match job {
            InstanceJob::Restart => {
                let loss = self.restart().await.err();
                let problem = loss
                    .map(|loss| InstanceProblem { code: loss.code(), reason: loss.to_string() });
                if let Some(InstanceProblem { code, reason }) = &problem
                    && problem != self.problem
                {
                    warn!(reason, code, "the service's program does not run");
                }
                self.problem.clone_from(&problem);
                let version = self.start.as_ref().map(|start| start.version);
                InstanceEvent::Restarted { next: self.states.kept_position(), version, problem }
            }
            InstanceJob::Call { call, is_ahead } => {
                InstanceEvent::Answered(self.call(&call, is_ahead).await)
            }
            InstanceJob::Switch { next, time, version } => {
                if let Err(reason) = self.switch(next, time, version).await {
                    warn!(%reason, code = reason.code(), "the program's files were not kept");
                }
                InstanceEvent::Switched
            }
        }
    }

    async fn confirm_files(&mut self, accepted: Option<Index>) {
        let served = ServedFiles::of(&self.plan.home);
        let confirmed = run_blocking(move || {
            if let Some(entry) = accepted {
                served.pass_difference(entry, entry)?;
            }
            served.confirm()
        });
        if let Err(reason) = confirmed.await {
            warn!(%reason, code = reason.code(), "the program's files were not marked as checked");
        }
    }

    /// Waits until a program that could take calls exits. It is safe to cancel this.
    async fn watch(&mut self) {
        if self.client.is_none() {
            return std::future::pending().await;
        }
        let exit = self.process.wait().await;
        self.on_exit(&exit);
    }

    fn on_exit(&mut self, reason: &ProgramError) {
        warn!(%reason, code = reason.code(), "the instance must be restored");
        self.client = None;
        if self.files == Files::Used {
            self.files = Files::Unknown;
        }
    }

    /// Notices an exit. Another process may own the program's port by now.
    fn check_running(&mut self) {
        if let Some(exit) = self.process.try_wait()
            && self.client.is_some()
        {
            self.on_exit(&exit);
        }
    }

    /// Makes one attempt to start the program from the newest kept state.
    async fn restart(&mut self) -> Result<(), StateLoss> {
        self.client = None;
        self.files = Files::Unknown;
        self.process.stop().await;
        if self.lacks_room {
            // A restart would take more space.
            self.check_margin()?;
        }
        let served = ServedFiles::of(&self.plan.home);
        run_blocking(move || served.set_aside()).await?;
        sleep_until(self.next_start).await;
        self.next_start = Instant::now() + START_INTERVAL;
        let states = self.states.clone();
        let source = self.source.clone();
        let plan = self.plan.clone();
        let previous = self.start.take();
        let is_first = previous.is_none();
        let find = move |previous| find_start(&states, source.as_ref(), &plan, previous);
        let start = self.start.insert(self.checks.find_start(previous, find).await?);
        if is_first {
            report::warn_of_old_rules(self.states.versions(), &start.version);
        }
        self.files = Files::Unused;
        let plan = self.plan.at(&self.states, start);
        self.process = Program::new(plan.ok_or(StateLoss::MissingVersion(start.version))?);
        self.checks.on_start();
        let address = self.process.restart().await?;
        self.check_margin()?;
        self.process.set_live(true).await;
        self.client = Some(ServiceInstance::new(address, self.rules.clone()));
        Ok(())
    }

    fn check_margin(&mut self) -> Result<Room, StateLoss> {
        let room = self.disk.check_before();
        self.lacks_room = room.is_err();
        room
    }

    async fn call(&mut self, call: &Call, is_ahead: bool) -> Option<Response> {
        self.check_running();
        self.files = Files::Unknown;
        let mut client = self.client.take()?;
        match self.execute(&mut client, call, is_ahead).await {
            Ok(answer) => {
                self.client = Some(client);
                self.files = Files::Used;
                Some(answer)
            }
            Err(reason) => {
                warn!(%reason, code = reason.code(), "the instance must be restored");
                None
            }
        }
    }

    async fn execute(
        &mut self,
        client: &mut ServiceInstance,
        call: &Call,
        is_ahead: bool,
    ) -> Result<Response, StateLoss> {
        let room = self.check_margin()?;
        self.process.set_live(is_ahead).await;
        client.announce(&mut self.process, call).await;
        let timeout_factor = if is_ahead { 1 } else { REPLAY_TIMEOUT_FACTOR };
        let answer = match client.call_for_layer2(call, timeout_factor).await {
            Ok(answer) => answer,
            Err(error) => {
                return Err(StateLoss::of_call(call.index, error, Some(&mut self.process)).await);
            }
        };
        self.process.set_live(true).await;
        if is_server_error(&answer) {
            self.disk.check_failure(room)?;
        }
        self.disk.check_after().and(Ok(answer))
    }

    /// Stops the program, and keeps its files as the state before the position `next`.
    async fn switch(
        &mut self,
        next: Position,
        time: UnixMillis,
        version: Option<Digest>,
    ) -> Result<(), StateLoss> {
        self.check_running();
        self.client = None;
        let files = std::mem::replace(&mut self.files, Files::Unknown);
        // An adopted checkpoint may have replaced the state from which the program started.
        let start = self.start.clone().filter(|start| self.states.is_newest(start));
        let is_newer = next > self.states.kept_position();
        if !is_newer || files == Files::Unknown {
            self.process.stop().await;
            return Ok(());
        }
        let Some(start) = start else {
            self.process.stop().await;
            return Ok(());
        };
        self.check_margin()?;
        self.saving
            .stop(&mut self.process, start.version, time, (&format!("position {next}"), &self.disk))
            .await?;
        let version = version.unwrap_or(start.version);
        let layer = Some(KeptLayer::at(next));
        let state = NextState { next: Index(next.0), time, version, layer, dump: DumpOrder::None };
        let states = self.states.clone();
        let home = self.plan.home.clone();
        run_blocking(move || states.switch(&home, &start, files == Files::Used, &state)).await?;
        self.checks.on_switch();
        // The limit is for a program that fails. It would slow down a sequencer that catches up.
        self.next_start = Instant::now();
        Ok(())
    }
}

/// Returns the point from which the program starts, and copies its version from `source`.
fn find_start(
    states: &KeptStates,
    source: Option<&ProgramVersions>,
    plan: &ProgramPlan,
    previous: Option<StartPoint>,
) -> Result<StartPoint, FilesError> {
    let Some(source) = source else { return states.refresh_start_point(previous, &plan.version) };
    let start = states.refresh_start_point(previous, &plan.first(source).version)?;
    states.versions().copy_version(source, &start.version)?;
    Ok(start)
}
