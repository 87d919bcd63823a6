//! The processes of a local cluster.

use super::{
    instances::{self, Trouble},
    probe,
};
use crate::failure::Failure;
use quorate_config::Config;
use quorate_node::cometbft;
use std::{
    fs::{File, OpenOptions},
    os::unix::process::ExitStatusExt as _,
    path::{Path, PathBuf},
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    process::{Child, Command},
    signal::unix::{Signal, SignalKind, signal},
    time::{Instant, sleep, timeout_at},
};

/// How long a replica that died stays dead.
const RESTART_AFTER: Duration = Duration::from_secs(3);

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

/// A replica's process.
enum Process {
    Alive { child: Child, pid: u32 },
    Dead { again: Option<Instant> },
}

/// The cluster.
pub(super) struct Cluster {
    replicas: Vec<Replica>,
    processes: Vec<Process>,
    /// What is known to be wrong with each replica's instance of the service.
    troubles: Vec<Option<Trouble>>,
    restart: bool,
    /// How many threads of each replica serve sockets.
    workers: usize,
    /// The program that orders, where the engine is one.
    cometbft: Option<PathBuf>,
    signals: [Signal; 3],
}

impl Cluster {
    /// Starts every replica.
    pub(super) fn start(
        replicas: Vec<Replica>,
        restart: bool,
        cometbft: Option<PathBuf>,
    ) -> Result<Self, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| Failure::failed("signals", format_args!("{error}")))
        };
        let signals = [
            listen(SignalKind::interrupt())?,
            listen(SignalKind::terminate())?,
            listen(SignalKind::hangup())?,
        ];
        let workers = workers_of(replicas.len());
        let start = |replica| spawn(replica, workers, cometbft.as_deref());
        let processes = replicas.iter().map(start).collect::<Result<_, _>>()?;
        let troubles = vec![None; replicas.len()];
        Ok(Self { replicas, processes, troubles, restart, workers, cometbft, signals })
    }

    /// Watches until a signal comes. Fails when no quorum lives before the cluster was ready.
    pub(super) async fn run(&mut self, mut tell: impl FnMut(Event<'_>)) -> Result<(), Failure> {
        let (mut told_ready, mut looked) = (false, Instant::now());
        loop {
            let [interrupt, terminate, hangup] = &mut self.signals;
            tokio::select! {
                _ = interrupt.recv() => return Ok(()),
                _ = terminate.recv() => return Ok(()),
                _ = hangup.recv() => return Ok(()),
                () = sleep(LOOK_EVERY) => {}
            }
            self.bury(&mut tell)?;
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
            self.start_again(&mut tell)?;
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
        for process in &mut self.processes {
            if let Process::Alive { pid, .. } = process
                && let Some(pid) = i32::try_from(*pid).ok().and_then(rustix::process::Pid::from_raw)
            {
                let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
            }
        }
        let deadline = Instant::now() + STOP_MAX;
        for process in &mut self.processes {
            if let Process::Alive { child, .. } = process
                && timeout_at(deadline, child.wait()).await.is_err()
            {
                let _ = child.kill().await;
            }
        }
    }

    fn alive(&self) -> impl Iterator<Item = (&Replica, u32)> {
        self.replicas.iter().zip(&self.processes).filter_map(|(replica, process)| match process {
            Process::Alive { pid, .. } => Some((replica, *pid)),
            Process::Dead { .. } => None,
        })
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
        let dead = |(_, process): &(&Replica, &Process)| matches!(process, Process::Dead { .. });
        let last = self.replicas.iter().zip(&self.processes).filter(dead).last();
        let (log, reason) = match last {
            Some((replica, _)) => (replica.log(), last_words(&replica.log())),
            None => (PathBuf::new(), None),
        };
        let reason = reason.unwrap_or_else(|| format!("see {}", log.display()));
        Err(Failure::failed("dev-no-quorum", format_args!("too few replicas started: {reason}")))
    }

    fn bury(&mut self, tell: &mut impl FnMut(Event<'_>)) -> Result<(), Failure> {
        for (replica, process) in self.replicas.iter().zip(&mut self.processes) {
            let Process::Alive { child, pid } = process else { continue };
            let ended = child.try_wait().map_err(|error| {
                Failure::failed("dev-wait", format_args!("r{} is lost: {error}", replica.id()))
            })?;
            if let Some(status) = ended {
                let how = how_it_ended(status, &replica.log());
                tell(Event::Died { id: replica.id(), pid: *pid, how });
                let again = self.restart.then(|| Instant::now() + RESTART_AFTER);
                *process = Process::Dead { again };
            }
        }
        Ok(())
    }

    fn start_again(&mut self, tell: &mut impl FnMut(Event<'_>)) -> Result<(), Failure> {
        for (replica, process) in self.replicas.iter().zip(&mut self.processes) {
            let Process::Dead { again: Some(again) } = process else { continue };
            if *again <= Instant::now() {
                *process = spawn(replica, self.workers, self.cometbft.as_deref())?;
                if let Process::Alive { pid, .. } = process {
                    tell(Event::Restarted { id: replica.id(), pid: *pid });
                }
            }
        }
        Ok(())
    }
}

/// How many threads serve a replica's sockets: its part of the cores that all share here, one at
/// least. More of them only wake each other.
fn workers_of(replicas: usize) -> usize {
    let asked = std::env::var(WORKERS).ok().and_then(|text| text.parse().ok());
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    asked.unwrap_or(cores / replicas.max(1)).max(1)
}

/// Starts a replica as a process of this very binary.
///
/// It gets a pipe as its standard input, which ends when this process does, however that happens;
/// and a process group of its own, so that Ctrl-C reaches it through [`Cluster::stop`] alone.
fn spawn(replica: &Replica, workers: usize, cometbft: Option<&Path>) -> Result<Process, Failure> {
    let failed = |error: &dyn std::fmt::Display| {
        Failure::failed("dev-spawn", format_args!("r{} cannot be started: {error}", replica.id()))
    };
    let binary = own_binary().map_err(|error| failed(&error))?;
    let log = log_file(&replica.log()).map_err(|error| Failure::file(&replica.log(), &error))?;
    let child = Command::new(binary)
        .arg("start")
        .arg("--with-parent")
        .arg("--config")
        .arg(&replica.path)
        .env(WORKERS, workers.to_string())
        .envs(cometbft.map(|program| (cometbft::VARIABLE, program)))
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(log)
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .map_err(|error| failed(&error))?;
    let pid = child.id().unwrap_or(0);
    Ok(Process::Alive { child, pid })
}

/// The binary that runs. Where its file was replaced or removed meanwhile, as a build does, the
/// kernel still has it; a replica never starts again as another program.
fn own_binary() -> std::io::Result<PathBuf> {
    let path = std::env::current_exe()?;
    Ok(if path.exists() { path } else { PathBuf::from("/proc/self/exe") })
}

/// A fresh log for each start, with the one before kept aside.
fn log_file(path: &Path) -> std::io::Result<File> {
    match std::fs::rename(path, path.with_extension("log.before")) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    OpenOptions::new().create(true).append(true).open(path)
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
