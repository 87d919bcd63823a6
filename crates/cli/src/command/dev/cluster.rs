//! The processes of a local cluster.

use super::{
    instances::{self, Trouble},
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
const STOP_MAX: Duration = Duration::from_secs(10);

/// How often replicas are asked whether they are ready, and whether they live.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How often replicas are asked how their instances of the service stand.
const LOOK_AT_INSTANCES_EVERY: Duration = Duration::from_millis(500);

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
pub(super) enum Event<'a> {
    /// All replicas that live are ready, and they are a quorum.
    Ready(Vec<(&'a Replica, u32)>),
    /// A replica ended.
    Died {
        /// Which.
        id: u16,
        /// The process that it was.
        pid: u32,
        /// How it ended.
        how: String,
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
        trouble: Option<&'a Trouble>,
    },
}

/// What the runtime of a replica reads.
const WORKERS: &str = "TOKIO_WORKER_THREADS";

/// The cluster.
pub(super) struct Cluster {
    replicas: Vec<Replica>,
    processes: Vec<Child>,
    /// What is known to be wrong with each replica's instance of the service.
    troubles: Vec<Option<Trouble>>,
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
        let workers = workers_of(replicas.len());
        let start = |replica: &Replica| {
            Child::start(&mut command(replica, workers, cometbft.as_deref())?, restart)
                .map_err(|error| not_started(replica.config.me(), &error))
        };
        let processes = replicas.iter().map(start).collect::<Result<_, _>>()?;
        let troubles = vec![None; replicas.len()];
        Ok(Self { replicas, processes, troubles, workers, cometbft, stop })
    }

    /// Watches until a signal comes. Fails when no quorum lives before the cluster was ready.
    pub(super) async fn run(&mut self, mut tell: impl FnMut(Event<'_>)) -> Result<(), Failure> {
        let (mut told_ready, mut looked) = (false, Instant::now());
        loop {
            tokio::select! {
                () = &mut self.stop => return Ok(()),
                () = sleep(LOOK_EVERY) => {}
            }
            self.reap_exited(&mut tell)?;
            if !told_ready {
                self.check_quorum()?;
                if self.has_started().await? {
                    told_ready = true;
                    tell(Event::Ready(self.alive().collect()));
                }
            }
            if told_ready && looked.elapsed() > LOOK_AT_INSTANCES_EVERY {
                self.look_at_instances(&mut tell).await;
                looked = Instant::now();
            }
            self.restart_due(&mut tell)?;
        }
    }

    /// Whether the start is over: the cluster is ready, or it waits for a person because a replay
    /// differs from the log.
    async fn has_started(&mut self) -> Result<bool, Failure> {
        let (mut settled, mut differs) = (true, false);
        for (replica, known) in self.replicas.iter().zip(&mut self.troubles) {
            if !instances::is_run(replica) && !replica.config.file().service.contains("://") {
                continue;
            }
            let standing = instances::ask(replica.config.file().listen.operations).await;
            let keeps_differing = standing.as_ref().is_some_and(|it| it.keeps_differing);
            differs |= keeps_differing;
            if instances::is_run(replica) {
                settled &= keeps_differing || standing.as_ref().is_some_and(|it| it.in_step);
                // A difference is news after the start, so that it is reported then.
                *known = standing.filter(|_| !keeps_differing).and_then(|it| it.trouble);
            }
        }
        self.check_instances()?;
        Ok(settled && (differs || self.is_ready().await))
    }

    /// Reports changes of the instances that replicas run themselves.
    async fn look_at_instances(&mut self, tell: &mut impl FnMut(Event<'_>)) {
        for (replica, known) in self.replicas.iter().zip(&mut self.troubles) {
            if !instances::is_run(replica) {
                continue;
            }
            let operations = replica.config.file().listen.operations;
            let Some(standing) = instances::ask(operations).await else { continue };
            if standing.trouble.is_none() && !standing.in_step {
                continue;
            }
            let differs = |it: &Option<Trouble>| it.as_ref().map(|it| it.code == "replay-differs");
            let changed = differs(known) != differs(&standing.trouble);
            *known = standing.trouble;
            if changed {
                tell(Event::Instance { id: replica.id(), trouble: known.as_ref() });
            }
        }
    }

    /// A program that starts at no replica is an error, and not a thing to wait for.
    fn check_instances(&self) -> Result<(), Failure> {
        let fails = |it: &&Trouble| it.code.starts_with("program-");
        let failing: Vec<_> = self.troubles.iter().flatten().filter(fails).collect();
        match failing.first() {
            Some(Trouble { code, reason }) if failing.len() == self.replicas.len() => {
                Err(Failure::failed(code.clone(), reason))
            }
            _ => Ok(()),
        }
    }

    /// Stops every replica, in an orderly way while there is time.
    pub(super) async fn stop(&mut self) {
        Child::terminate(&mut self.processes, STOP_MAX).await;
    }

    fn alive(&self) -> impl Iterator<Item = (&Replica, u32)> {
        self.replicas.iter().zip(&self.processes).filter_map(|(it, child)| Some((it, child.pid()?)))
    }

    fn reap_exited(&mut self, tell: &mut impl FnMut(Event<'_>)) -> Result<(), Failure> {
        for (replica, child) in self.replicas.iter().zip(&mut self.processes) {
            let exited = child.reap().map_err(|error| {
                Failure::failed("dev-wait", format_args!("r{} is lost: {error}", replica.id()))
            })?;
            if let Some((pid, status)) = exited {
                let how = how_it_ended(status, &replica.log());
                tell(Event::Died { id: replica.id(), pid, how });
            }
        }
        Ok(())
    }

    fn restart_due(&mut self, tell: &mut impl FnMut(Event<'_>)) -> Result<(), Failure> {
        for (replica, child) in self.replicas.iter().zip(&mut self.processes) {
            if child.is_restart_due() {
                let pid =
                    child.restart(&mut command(replica, self.workers, self.cometbft.as_deref())?);
                let pid = pid.map_err(|error| not_started(replica.config.me(), &error))?;
                tell(Event::Restarted { id: replica.id(), pid });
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
            Some((replica, _)) => (replica.log(), last_words(&replica.log())),
            None => (PathBuf::new(), None),
        };
        let reason = reason.unwrap_or_else(|| format!("see {}", log.display()));
        Err(Failure::failed("dev-no-quorum", format_args!("too few replicas started: {reason}")))
    }
}

/// How many threads serve a replica's sockets: its part of the cores that all share here, one at
/// least. More of them only wake each other.
fn workers_of(replicas: usize) -> usize {
    let asked = std::env::var(WORKERS).ok().and_then(|text| text.parse().ok());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    asked.unwrap_or(cores / replicas.max(1)).max(1)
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
    command.env(WORKERS, workers.to_string());
    command.envs(cometbft.map(|program| (cometbft::VARIABLE, program)));
    Ok(command)
}

fn how_it_ended(status: ExitStatus, log: &Path) -> String {
    if let Some(signal) = status.signal() {
        return format!("signal {signal}");
    }
    let code = status.code().unwrap_or(-1);
    match last_words(log) {
        Some(words) => format!("exit code {code}, {words}"),
        None => format!("exit code {code}"),
    }
}

/// The last error that a replica reported.
fn last_words(log: &Path) -> Option<String> {
    let text = std::fs::read_to_string(log).ok()?;
    text.lines().rev().find(|line| line.starts_with("error[")).map(str::to_owned)
}
