//! Runs the read instance: a second instance of the program, for reads that are not ordered.
//!
//! A read that writes after all cannot be undone, and a slow one would delay writes. So reads never
//! reach the first instance (rule `reads-leave-no-trace`). The read instance copies each of its
//! starts, follows it through the log, and stops at every slot that has reads.

use super::read_batch::{Answers, answer_all};
use crate::{
    CallHistory, CallRules, InstanceMetrics, InstanceState, REPLAY_TIMEOUT_FACTOR, ServiceInstance,
    program::{Program, ProgramPlan},
    status::first_instance::{FirstInstance, Start},
};
use quorate_ledger::Disk;
use quorate_replica::{instance::CallLog as _, reads::SLOW_CALL};
use quorate_system::{entries::remove_written, locked};
use quorate_types::{Call, Index};
use quorate_version::{Mechanism, route};
use std::{
    convert::Infallible,
    io,
    path::PathBuf,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{Instant, sleep, timeout},
};
use tracing::{info, warn};

/// The code under which a read instance is switched off.
pub const READ_ROUTE_WRITES: &str = "read-route-writes";

const JOBS_MAX: usize = 1_024;
const DIFFERENCES_MAX: u8 = 2;
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// The shortest and the longest pause before a failed read instance starts again.
const RESTART_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(300));

impl InstanceMetrics {
    /// Returns why the read routes are switched off, if they are.
    pub fn read_routes_problem(&self) -> Option<&'static str> {
        let reason = "the read instance differed from the log twice, so a read route probably \
                      writes; all reads are ordered";
        (self.first.differences.load(Relaxed) >= DIFFERENCES_MAX).then_some(reason)
    }
}

/// Reports the answers when it is dropped, so that no batch stays without a reply.
struct Reads {
    calls: Vec<Call>,
    deadline: Instant,
    answers: Answers,
    reply: Box<dyn Fn(Answers) + Send>,
}

impl Drop for Reads {
    fn drop(&mut self) {
        (self.reply)(std::mem::take(&mut self.answers));
    }
}

/// A size of the log to reach, and the reads to answer there.
type Job = (u64, Option<Reads>);

/// The handle of the read instance's thread.
pub struct ReadHost {
    jobs: mpsc::Sender<Job>,
    first: Arc<InstanceMetrics>,
    call_timeout: Duration,
}

impl ReadHost {
    /// Starts the thread. `first` belongs to the first instance. The thread drops `guard` at its
    /// end, and so in a panic.
    pub fn start<D: Disk>(
        history: CallHistory<D>,
        rules: CallRules,
        routes: Vec<String>,
        first: Arc<InstanceMetrics>,
        guard: impl Send + 'static,
    ) -> io::Result<Self> {
        let runtime = Program::runtime()?;
        let (sender, jobs) = mpsc::channel(JOBS_MAX);
        let host =
            Self { jobs: sender, first: Arc::clone(&first), call_timeout: rules.call_timeout };
        let follower =
            Follower { history, rules, routes, first, jobs, dropped_size: 0, waiting: None };
        Program::thread("read-instance").spawn(move || {
            let _guard = guard;
            runtime.block_on(follower.run());
        })?;
        Ok(host)
    }

    /// Deletes the files of a read instance that no longer runs, because no erasure would reach
    /// them. `first` is the plan of the first instance.
    pub fn remove_files(first: &ProgramPlan) {
        let path = read_home(first);
        if let Err(error) = remove_written(&path) {
            warn!(?path, %error, code = "program-files", "a read instance's files remain");
        }
    }

    /// Reports that the log has this size. Reads at smaller sizes have been queued by now.
    pub fn advance(&self, size: u64) {
        // A later job names a larger size.
        let _ = self.jobs.try_send((size, None));
    }

    /// Queues reads for the state after `size` entries. `reply` is called once in any case.
    pub fn read(&self, size: u64, calls: Vec<Call>, reply: impl Fn(Answers) + Send + 'static) {
        let deadline = Instant::now() + self.call_timeout;
        let reads = Reads { calls, deadline, answers: Vec::new(), reply: Box::new(reply) };
        if self.first.takes_reads() {
            let _ = self.jobs.try_send((size, Some(reads)));
        }
    }
}

fn read_home(first: &ProgramPlan) -> PathBuf {
    first.home.with_file_name("read-program")
}

struct Follower<D: Disk> {
    history: CallHistory<D>,
    rules: CallRules,
    routes: Vec<String>,
    first: Arc<InstanceMetrics>,
    jobs: mpsc::Receiver<Job>,
    /// The size that the last dropped job named. An idle log sends no further one.
    dropped_size: u64,
    /// The reads whose size the instance is about to reach.
    waiting: Option<Reads>,
}

/// A running read instance, which has executed every entry before `next`.
struct Running<'a> {
    start: &'a Arc<Start>,
    program: &'a mut Program,
    client: ServiceInstance,
    next: Index,
    has_served: bool,
}

impl<D: Disk> Follower<D> {
    async fn run(mut self) {
        let mut state = self.first.first.state.subscribe();
        let mut pause = RESTART_PAUSE.0;
        while !self.jobs.is_closed() {
            let Ok(Some(start)) = state.wait_for(|it| it.0.is_some()).await.map(|it| it.0.clone())
            else {
                return;
            };
            if start.plan.rules().has(Mechanism::Timers) {
                // A read would move the clock, so all are ordered.
                ReadHost::remove_files(&start.plan);
                drop(state.wait_for(|published| !is_same(published.0.as_ref(), &start)).await);
                continue;
            }
            let home = read_home(&start.plan);
            let notices = start.plan.notices.shared();
            let mut program =
                Program::new(ProgramPlan { home, notices, system: None, ..start.plan.clone() });
            // A start that is cancelled would go on writing the folder.
            let launched = program.launch().await.map_err(|it| it.to_string());
            let following = async { self.follow(&start, &mut program, launched?).await };
            let failure = tokio::select! {
                Err(reason) = following => Some(reason),
                _ = state.wait_for(|it| !is_same(it.0.as_ref(), &start)) => None,
            };
            let was_ready = self.drop_reads();
            program.stop().await;
            if let Some(reason) = self.first.read_routes_problem() {
                ReadHost::remove_files(&start.plan);
                return warn!(code = READ_ROUTE_WRITES, "{reason}");
            }
            if let Some(reason) = failure
                && !self.jobs.is_closed()
            {
                warn!(reason, "the read instance must be restored; reads are ordered meanwhile");
                pause = if was_ready { RESTART_PAUSE.0 } else { RESTART_PAUSE.1.min(pause * 2) };
                sleep(pause).await;
            }
        }
    }

    /// Serves until the instance has to be restored. Returns why.
    async fn follow(
        &mut self,
        start: &Arc<Start>,
        program: &mut Program,
        port: u16,
    ) -> Result<Infallible, String> {
        let address = program.wait_until_started(port).await.map_err(|it| it.to_string())?;
        let client = ServiceInstance::new(address, self.rules.clone());
        let started = Instant::now();
        let mut running =
            Running { start, program, client, next: start.point.next, has_served: false };
        while !matches!(self.first.state(), InstanceState::InStep { .. }) && !self.jobs.is_closed()
        {
            sleep(POLL_PERIOD).await;
        }
        let wait = locked(&self.first.first.lessons).wait;
        sleep(wait.saturating_sub(started.elapsed())).await;
        self.replay(&mut running, self.history.end().0).await?;
        running.program.set_live(true).await;
        info!(next = running.next.0, "the read instance runs");
        loop {
            while running.next.0 < self.dropped_size.min(self.history.end().0) {
                let size = self.dropped_size.min(self.history.end().0);
                self.replay(&mut running, size).await?;
            }
            self.first.first.takes_reads.fetch_or(self.jobs.is_empty(), Relaxed);
            let (size, reads) = tokio::select! {
                job = self.jobs.recv() => job.ok_or("the replica stops")?,
                exit = running.program.wait() => return Err(exit.to_string()),
            };
            self.waiting = reads;
            self.replay(&mut running, size).await?;
            if let Some(reads) = self.waiting.take()
                && running.next.0 == size
            {
                self.read(&mut running, reads).await?;
            }
        }
    }

    /// Executes the log up to `size`. It never passes the first instance, which notices switches.
    async fn replay(&mut self, running: &mut Running<'_>, size: u64) -> Result<(), String> {
        let first = Arc::clone(&self.first);
        let mut state = first.first.state.subscribe();
        let reached = async {
            drop(state.wait_for(|it| it.1 >= size && is_same(it.0.as_ref(), running.start)).await);
        };
        self.without_delaying_reads(reached).await;
        for index in (running.next.0..size).map(Index) {
            let found = self.history.item(index).and_then(|it| self.history.call_at(index, &it));
            let FirstInstance { differences, lessons, .. } = &first.first;
            if let Some((call, logged)) = found.map_err(|it| it.to_string())?
                && !locked(lessons).leaves_out(index, &logged)
            {
                let pause = locked(lessons).pause_before(&call);
                if let Some(pause) = pause {
                    sleep(pause).await;
                }
                while self.first.disk.check_before().is_err() && !self.jobs.is_closed() {
                    self.first.first.takes_reads.store(false, Relaxed);
                    sleep(RESTART_PAUSE.0).await;
                }
                running.client.announce(running.program, &call).await;
                let answer = running.client.call_scaled(&call, REPLAY_TIMEOUT_FACTOR);
                let answer = self.without_delaying_reads(answer).await;
                let answer = answer.map_err(|it| it.to_string())?;
                locked(lessons).pacing.note_answer(&call, Instant::now());
                let rules = &self.history.rules;
                let mut lessons = locked(lessons);
                if let Some(difference) = lessons.difference(rules, (index, &logged), answer) {
                    // Before the first read, no read route can be the cause.
                    match running.has_served {
                        true if lessons.shed.learn(&difference, &logged) => {}
                        true => _ = differences.fetch_add(1, Relaxed),
                        false if lessons.shed.on_difference(&difference, &logged) => {}
                        false => lessons.note_difference(index),
                    }
                    return Err(format!("it answers entry {index} differently"));
                }
            }
            running.next = index.next();
        }
        Ok(())
    }

    /// Gives the waiting reads up if this work is slow.
    async fn without_delaying_reads<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = std::pin::pin!(work);
        if let Ok(result) = timeout(SLOW_CALL, &mut work).await {
            return result;
        }
        self.drop_reads();
        work.await
    }

    async fn read(&mut self, running: &mut Running<'_>, mut reads: Reads) -> Result<(), String> {
        if Instant::now() >= reads.deadline {
            return Ok(());
        }
        let Some(first) = reads.calls.first() else {
            return Ok(());
        };
        running.program.begin_reads(first.time, first.seed).await;
        if running.program.awaits_restart() {
            return Ok(());
        }
        let ended = running.program.count_ended_services().await;
        // Some servers serve one connection at a time, so none stays open.
        running.client.disconnect();
        running.has_served = true;
        let is_allowed = |call: &Call| route::is_read_path(&self.routes, &call.request.path);
        let calls = Vec::from_iter(reads.calls.drain(..).map(|call| (is_allowed(&call), call)));
        let calls = calls.into_iter().map(|(is_allowed, call)| {
            let client = is_allowed.then(|| running.client.sibling(running.program));
            async move { client?.call(&call).await.ok() }
        });
        answer_all(calls, reads.deadline, &mut reads.answers, || _ = self.drop_reads()).await;
        let has_ended_service = running.program.count_ended_services().await > ended;
        if has_ended_service || running.program.find_ended_image(false).await.is_some() {
            reads.answers.clear();
        }
        // The first instance still has that service.
        if has_ended_service {
            Err("a read has ended one of its services".to_owned())
        } else {
            Ok(())
        }
    }

    /// Lets gateways order the waiting reads and new ones. Returns whether reads were taken before.
    fn drop_reads(&mut self) -> bool {
        let was_ready = self.first.first.takes_reads.swap(false, Relaxed);
        self.waiting = None;
        while let Ok((size, _)) = self.jobs.try_recv() {
            self.dropped_size = size;
        }
        was_ready
    }
}

fn is_same(published: Option<&Arc<Start>>, own: &Arc<Start>) -> bool {
    published.is_some_and(|it| Arc::ptr_eq(it, own))
}
