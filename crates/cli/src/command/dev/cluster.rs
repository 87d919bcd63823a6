//! The processes of a local cluster.

use super::{
    instances::{self, InstanceProblem},
    probe,
    process::{self, not_started},
};
use crate::failure::Failure;
use quorate_config::Config;
use quorate_node::cometbft;
use quorate_system::{Child, Restart, signals::stop_signal};
use std::{
    io::ErrorKind,
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    pin::Pin,
    process::ExitStatus,
    time::Duration,
};
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

/// How long a replica may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// How often replicas are asked whether they are ready, and whether they live.
const POLL_PERIOD: Duration = Duration::from_millis(50);

/// How often replicas are asked how their instances of the service stand.
const INSTANCE_POLL_PERIOD: Duration = Duration::from_millis(500);

/// One replica of the cluster.
pub(super) struct Replica {
    /// Its configuration's file.
    pub(super) path: PathBuf,
    /// Its configuration.
    pub(super) config: Config,
}

impl Replica {
    /// Its number.
    pub(super) fn id(&self) -> u16 {
        self.config.me().0
    }

    /// Its folder.
    pub(super) fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    fn log(&self) -> PathBuf {
        self.dir().join("replica.log")
    }
}

/// What happens to a cluster.
pub(super) enum ClusterEvent<'a> {
    /// All replicas that live are ready, and they are a quorum.
    Ready(Vec<(&'a Replica, u32)>),
    /// A replica ended.
    Died {
        /// Which.
        id: u16,
        /// The process that it was.
        pid: u32,
        /// How it ended.
        reason: String,
    },
    /// A replica was started again.
    Restarted {
        /// Which.
        id: u16,
        /// The process that it is now.
        pid: u32,
    },
    /// The instance of the service that a replica runs is out of step, or no longer.
    Instance {
        /// Whose.
        id: u16,
        /// Why; none where it is in step again.
        problem: Option<&'a InstanceProblem>,
    },
}

/// What the runtime of a replica reads.
const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// The cluster.
pub(super) struct Cluster {
    replicas: Vec<Replica>,
    processes: Vec<Child>,
    /// What is known to be wrong with each replica's instance of the service.
    problems: Vec<Option<InstanceProblem>>,
    /// How many threads of each replica serve sockets.
    workers: usize,
    /// The program that orders, where the engine is one.
    cometbft: Option<PathBuf>,
    stop: Pin<Box<dyn Future<Output = ()>>>,
}

impl Cluster {
    /// Starts every replica.
    pub(super) fn start(
        replicas: Vec<Replica>,
        restart: Restart,
        cometbft: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        let stop = Box::pin(stop_signal().map_err(|error| Failure::failed("signals", error))?);
        let workers = worker_threads(replicas.len());
        let start = |replica: &Replica| {
            Child::start(&mut command(replica, workers, cometbft.as_deref())?, restart)
                .map_err(|error| not_started(replica.config.me(), &error))
        };
        let processes = replicas.iter().map(start).collect::<Result<_, _>>()?;
        let problems = vec![None; replicas.len()];
        Ok(Self { replicas, processes, problems, workers, cometbft, stop })
    }

    /// Watches until a signal comes. Fails when no quorum lives before the cluster was ready.
    pub(super) async fn run(
        &mut self,
        mut on_event: impl FnMut(ClusterEvent<'_>),
    ) -> Result<(), Failure> {
        let (mut reported_ready, mut last_poll) = (false, Instant::now());
        loop {
            tokio::select! {
                () = &mut self.stop => return Ok(()),
                () = sleep(POLL_PERIOD) => {}
            }
            self.reap_exited(&mut on_event)?;
            if !reported_ready {
                self.check_quorum()?;
                if self.has_started().await? {
                    reported_ready = true;
                    on_event(ClusterEvent::Ready(self.alive().collect()));
                }
            }
            if reported_ready && last_poll.elapsed() > INSTANCE_POLL_PERIOD {
                self.poll_instances(&mut on_event).await;
                last_poll = Instant::now();
            }
            self.restart_due(&mut on_event)?;
        }
    }

    /// Whether the start is over: the cluster is ready, or it waits for a person because a replay
    /// differs from the log.
    async fn has_started(&mut self) -> Result<bool, Failure> {
        let (mut settled, mut differs) = (true, false);
        for (replica, known) in self.replicas.iter().zip(&mut self.problems) {
            if !instances::runs_program(replica) && !replica.config.file().service.contains("://") {
                continue;
            }
            let state = instances::fetch_state(replica.config.file().listen.operations).await;
            let keeps_differing = state.as_ref().is_some_and(|it| it.keeps_differing);
            differs |= keeps_differing;
            if instances::runs_program(replica) {
                settled &= keeps_differing || state.as_ref().is_some_and(|it| it.in_step);
                // A difference is news after the start, so that it is reported then.
                *known = state.filter(|_| !keeps_differing).and_then(|it| it.problem);
            }
        }
        self.check_instances()?;
        Ok(settled && (differs || self.is_ready().await))
    }

    /// Reports changes of the instances that replicas run themselves.
    async fn poll_instances(&mut self, on_event: &mut impl FnMut(ClusterEvent<'_>)) {
        for (replica, known) in self.replicas.iter().zip(&mut self.problems) {
            if !instances::runs_program(replica) {
                continue;
            }
            let operations = replica.config.file().listen.operations;
            let Some(state) = instances::fetch_state(operations).await else { continue };
            if state.problem.is_none() && !state.in_step {
                continue;
            }
            let differs =
                |it: &Option<InstanceProblem>| it.as_ref().map(|it| it.code == "replay-differs");
            let changed = differs(known) != differs(&state.problem);
            *known = state.problem;
            if changed {
                on_event(ClusterEvent::Instance { id: replica.id(), problem: known.as_ref() });
            }
        }
    }

    /// A program that starts at no replica is an error, and not a thing to wait for.
    fn check_instances(&self) -> Result<(), Failure> {
        let fails = |it: &&InstanceProblem| it.code.starts_with("program-");
        let failing: Vec<_> = self.problems.iter().flatten().filter(fails).collect();
        match failing.first() {
            Some(InstanceProblem { code, reason }) if failing.len() == self.replicas.len() => {
                Err(Failure::failed(code.clone(), reason))
            }
            _ => Ok(()),
        }
    }

    /// Stops every replica, in an orderly way while there is time.
    pub(super) async fn stop(&mut self) {
        Child::terminate(&mut self.processes, STOP_TIMEOUT).await;
    }

    fn alive(&self) -> impl Iterator<Item = (&Replica, u32)> {
        self.replicas.iter().zip(&self.processes).filter_map(|(it, child)| Some((it, child.pid()?)))
    }

    fn reap_exited(&mut self, on_event: &mut impl FnMut(ClusterEvent<'_>)) -> Result<(), Failure> {
        for (replica, child) in self.replicas.iter().zip(&mut self.processes) {
            let exited = child.reap().map_err(|error| {
                Failure::failed("dev-wait", format_args!("r{} is lost: {error}", replica.id()))
            })?;
            if let Some((pid, status)) = exited {
                let reason = describe_exit(status, &replica.log());
                on_event(ClusterEvent::Died { id: replica.id(), pid, reason });
            }
        }
        Ok(())
    }

    fn restart_due(&mut self, on_event: &mut impl FnMut(ClusterEvent<'_>)) -> Result<(), Failure> {
        for (replica, child) in self.replicas.iter().zip(&mut self.processes) {
            if child.is_restart_due() {
                let pid =
                    child.restart(&mut command(replica, self.workers, self.cometbft.as_deref())?);
                let pid = pid.map_err(|error| not_started(replica.config.me(), &error))?;
                on_event(ClusterEvent::Restarted { id: replica.id(), pid });
            }
        }
        Ok(())
    }

    async fn is_ready(&self) -> bool {
        for (replica, _) in self.alive() {
            if !probe::is_ready(replica.config.file().listen.operations).await {
                return false;
            }
        }
        true
    }

    /// A cluster that never came up, and cannot, is an error and not a thing to wait for.
    fn check_quorum(&self) -> Result<(), Failure> {
        let Some(first) = self.replicas.first() else { return Ok(()) };
        if self.alive().count() >= first.config.committee().quorum() {
            return Ok(());
        }
        let dead = |(_, child): &(&Replica, &Child)| child.pid().is_none();
        let last = self.replicas.iter().zip(&self.processes).filter(dead).last();
        let (log, reason) = match last {
            Some((replica, _)) => (replica.log(), last_error(&replica.log())),
            None => (PathBuf::new(), None),
        };
        let reason = reason.unwrap_or_else(|| format!("see {}", log.display()));
        Err(Failure::failed("dev-no-quorum", format_args!("too few replicas started: {reason}")))
    }
}

/// How many threads serve a replica's sockets: its part of the cores that all share here, one at
/// least. More of them only wake each other.
fn worker_threads(replicas: usize) -> usize {
    let configured = std::env::var(WORKERS_VARIABLE).ok().and_then(|text| text.parse().ok());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    configured.unwrap_or(cores / replicas.max(1)).max(1)
}

/// Returns the command that starts a replica. Each start gets a fresh log, and keeps the last one.
fn command(replica: &Replica, workers: usize, cometbft: Option<&Path>) -> Result<Command, Failure> {
    let log = replica.log();
    match std::fs::rename(&log, log.with_extension("log.before")) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(Failure::file(&log, &error));
        }
        _ => {}
    }
    let mut command = process::command("start", &replica.path, &log)?;
    command.env(WORKERS_VARIABLE, workers.to_string());
    command.envs(cometbft.map(|program| (cometbft::VARIABLE, program)));
    Ok(command)
}

fn describe_exit(status: ExitStatus, log: &Path) -> String {
    if let Some(signal) = status.signal() {
        return format!("signal {signal}");
    }
    let code = status.code().unwrap_or(-1);
    match last_error(log) {
        Some(error) => format!("exit code {code}, {error}"),
        None => format!("exit code {code}"),
    }
}

/// The last error that a replica reported.
fn last_error(log: &Path) -> Option<String> {
    let text = std::fs::read_to_string(log).ok()?;
    text.lines().rev().find(|line| line.starts_with("error[")).map(str::to_owned)
}
