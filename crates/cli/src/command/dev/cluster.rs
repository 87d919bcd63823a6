//! Supervises the replica processes of a local cluster.

use super::{
    instances::{self, InstanceProblem},
    probe,
    process::{self, not_started},
};
use crate::Failure;
use quorate_config::Config;
use quorate_node::cometbft;
use quorate_system::{Child, Restart, signals::stop_signal};
use std::{
    io::ErrorKind,
    net::SocketAddr,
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

/// How often the replicas are checked for readiness and for having exited.
const POLL_PERIOD: Duration = Duration::from_millis(50);

/// How often the replicas are asked about their service instances.
const INSTANCE_POLL_PERIOD: Duration = Duration::from_millis(500);

/// One replica of the cluster.
pub(super) struct Replica {
    /// The path of its `quorate.toml`.
    pub(super) path: PathBuf,
    pub(super) config: Config,
}

impl Replica {
    pub(super) fn id(&self) -> u16 {
        self.config.me().0
    }

    /// Adds the replica's id and group to a JSON object.
    pub(super) fn named(&self, mut json: serde_json::Value) -> serde_json::Value {
        json["id"] = self.id().into();
        if let Some(group) = self.config.policy().group() {
            json["group"] = group.to_string().into();
        }
        json
    }

    pub(super) fn dir(&self) -> &Path {
        self.path.parent().unwrap_or(Path::new("."))
    }

    pub(super) fn gateway_url(&self) -> String {
        self.config.members()[self.config.me().position()].gateway.clone()
    }

    pub(super) fn operations(&self) -> SocketAddr {
        self.config.file().listen.operations
    }

    fn log(&self) -> PathBuf {
        self.dir().join("replica.log")
    }
}

/// An event in a running cluster.
pub(super) enum ClusterEvent<'a> {
    /// All live replicas are ready, and they form a quorum.
    Ready(Vec<(&'a Replica, u32)>),
    /// A replica exited.
    Died { replica: &'a Replica, pid: u32, reason: String },
    /// A replica was restarted.
    Restarted { replica: &'a Replica, pid: u32 },
    /// A replica's service instance fell out of step (`problem` says why), or is in step again.
    Instance { replica: &'a Replica, problem: Option<&'a InstanceProblem> },
    /// A replica has reported the rules and the warnings of its program.
    Program(&'a quorate_gateway::ProgramRules),
}

/// The environment variable that sets the number of a replica's tokio threads.
const WORKERS_VARIABLE: &str = "TOKIO_WORKER_THREADS";

/// The replicas and their processes.
pub(super) struct Cluster {
    replicas: Vec<Replica>,
    processes: Vec<Child>,
    /// The known problem of each replica's service instance.
    problems: Vec<Option<InstanceProblem>>,
    /// How many threads of each replica serve sockets.
    workers: usize,
    /// The CometBFT binary, if that is the engine.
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

    /// Supervises the replicas until a signal arrives. Fails if fewer than a quorum are alive
    /// before the cluster is ready.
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

    /// Returns whether start-up is over: the cluster is ready, or it waits for an operator because
    /// a replay differs from the log.
    async fn has_started(&mut self) -> Result<bool, Failure> {
        let (mut settled, mut differs) = (true, false);
        for (replica, known) in self.replicas.iter().zip(&mut self.problems) {
            if !instances::runs_program(replica) && !replica.config.file().service.contains("://") {
                continue;
            }
            let state = instances::fetch_state(replica.operations()).await;
            let keeps_differing = state.as_ref().is_some_and(|it| it.keeps_differing);
            differs |= keeps_differing;
            if instances::runs_program(replica) {
                settled &= keeps_differing || state.as_ref().is_some_and(|it| it.in_step);
                // A difference is not recorded here, so that the first poll reports it as new.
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
            let Some(state) = instances::fetch_state(replica.operations()).await else { continue };
            // Before its first start, an instance has no version, and so no rules.
            if let Some(rules) = state.rules.as_ref().filter(|it| state.in_step || it.is_traced()) {
                on_event(ClusterEvent::Program(rules));
            }
            if state.problem.is_none() && !state.in_step {
                continue;
            }
            let differs =
                |it: &Option<InstanceProblem>| it.as_ref().map(|it| it.code == "replay-differs");
            let changed = differs(known) != differs(&state.problem);
            *known = state.problem;
            if changed {
                on_event(ClusterEvent::Instance { replica, problem: known.as_ref() });
            }
        }
    }

    /// Fails if the program does not start at any replica, because waiting would not help.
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

    /// Stops every replica, and kills those that do not exit in time.
    pub(super) async fn stop(&mut self) {
        Child::terminate(&mut self.processes, STOP_TIMEOUT).await;
    }

    fn alive(&self) -> impl Iterator<Item = (&Replica, u32)> {
        self.replicas.iter().zip(&self.processes).filter_map(|(it, child)| Some((it, child.pid()?)))
    }

    fn reap_exited(&mut self, on_event: &mut impl FnMut(ClusterEvent<'_>)) -> Result<(), Failure> {
        for (replica, child) in self.replicas.iter().zip(&mut self.processes) {
            let exited = child.reap().map_err(|error| {
                let message = format!("cannot check the process of r{}: {error}", replica.id());
                Failure::failed("dev-wait", message)
            })?;
            if let Some((pid, status)) = exited {
                let reason = describe_exit(status, &replica.log());
                on_event(ClusterEvent::Died { replica, pid, reason });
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
                on_event(ClusterEvent::Restarted { replica, pid });
            }
        }
        Ok(())
    }

    async fn is_ready(&self) -> bool {
        for (replica, _) in self.alive() {
            if !probe::is_ready(replica.operations()).await {
                return false;
            }
        }
        true
    }

    /// Fails if too few replicas are alive for the cluster to ever become ready.
    fn check_quorum(&self) -> Result<(), Failure> {
        let has_quorum = |Replica { config, .. }: &Replica| {
            let alive = self
                .alive()
                .map(|it| &it.0.config)
                .filter(|it| it.policy().group() == config.policy().group());
            quorate_types::Tally::of(config.committee(), alive.map(Config::me)).is_quorum()
        };
        if self.replicas.iter().all(has_quorum) {
            return Ok(());
        }
        let dead = |(_, child): &(&Replica, &Child)| child.pid().is_none();
        let last = self.replicas.iter().zip(&self.processes).rfind(dead);
        let (log, reason) = match last {
            Some((replica, _)) => (replica.log(), last_error(&replica.log())),
            None => (PathBuf::new(), None),
        };
        let reason = reason.unwrap_or_else(|| format!("see {}", log.display()));
        Err(Failure::failed("dev-no-quorum", format_args!("too few replicas started: {reason}")))
    }
}

/// Returns how many threads serve a replica's sockets: its share of the cores, and at least one.
/// More threads would only wake each other.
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

/// Returns the last error in a replica's log.
fn last_error(log: &Path) -> Option<String> {
    let text = std::fs::read_to_string(log).ok()?;
    text.lines().rev().find(|line| line.starts_with("error[")).map(str::to_owned)
}
