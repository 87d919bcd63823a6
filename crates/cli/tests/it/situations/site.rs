//! The processes of one cell, supervised as a service manager would.

use super::{
    clients::{Clients, put},
    layout,
    modes::{Kind, Mode, Tier},
    process::Process,
    route::Servers,
    session,
};
use crate::{binary::Run, kill_loop::random::seed, spawned::command_in, stored::ArchiveLock};
use quorate_client::{Call, Endpoint, plain, read_policy};
use rustix::process::Signal;
use serde_json::Value;
use std::{
    collections::BTreeMap,
    env, fs,
    net::TcpStream,
    path::{Path, PathBuf},
    sync::Arc,
    thread::sleep,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tokio::{runtime::Runtime, task::JoinHandle};

/// The time after which a wait counts as a hang.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// The timeout for fetching a status or metrics page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a request is sent while the site recovers. Only a request reveals some faults.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The options that `cargo xtask situations` passes.
#[derive(Clone)]
pub(super) struct Options {
    pub(super) binary: PathBuf,
    /// An earlier release, for the upgrade.
    pub(super) older: Option<PathBuf>,
    /// The first port. The site owns the 20 ports from there, and those 100, 200 and 300 above.
    pub(super) port: u16,
    pub(super) small_disks: bool,
    /// Whether an earlier release started the chain, which then lacks the newer settings.
    pub(super) is_older_chain: bool,
}

/// A running service with its clients.
pub(super) struct Site {
    pub(super) mode: Mode,
    pub(super) options: Options,
    pub(super) processes: Vec<Process>,
    pub(super) archive: Option<ArchiveLock>,
    /// The error codes with which a process may currently exit by itself. It is then restarted.
    pub(super) tolerated: Vec<&'static str>,
    clients: Option<Arc<Clients>>,
    /// The root of the log at each size that a replica has reported.
    heads: BTreeMap<(String, u64), String>,
    runtime: Runtime,
    began: Instant,
    folder: TempDir,
}

impl Options {
    pub(super) fn from_environment() -> Self {
        let path = |name| env::var_os(name).map(PathBuf::from);
        Self {
            binary: path("QUORATE_BINARY").unwrap_or(env!("CARGO_BIN_EXE_quorate").into()),
            older: path("QUORATE_OLDER"),
            port: env::var("QUORATE_PORT").map_or(26_000, |port| port.parse().expect("a port")),
            small_disks: false,
            is_older_chain: false,
        }
    }
}

impl Site {
    /// Creates a site with an empty directory and no processes.
    pub(super) fn new(mode: &Mode, options: Options) -> Self {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        Self {
            mode: *mode,
            options,
            processes: Vec::new(),
            // A gate may be started before its database is back.
            tolerated: vec!["gate-database"],
            archive: None,
            clients: None,
            heads: BTreeMap::new(),
            runtime: runtime.worker_threads(1).enable_all().build().unwrap(),
            began: Instant::now(),
            folder: tempfile::Builder::new().prefix("situation-").tempdir().unwrap(),
        }
    }

    /// Creates a site, and waits until it serves.
    pub(super) fn start(mode: &Mode, options: Options) -> Self {
        let mut site = Self::new(mode, options);
        match mode.tier {
            Tier::Session => session::create(&mut site),
            Tier::Ordered | Tier::Layer2 => layout::create(&mut site),
        }
        site.connect(if site.options.is_older_chain { "older-" } else { "" });
        site.start_all();
        site.recover();
        site
    }

    /// Creates the clients, whose keys begin with this prefix.
    pub(super) fn connect(&mut self, prefix: &'static str) {
        let all = |kind| self.all(kind).into_iter().map(|it| self.endpoint(it)).collect::<Vec<_>>();
        let policy = || Arc::new(read_policy(&self.path("policy.txt")).unwrap());
        let servers = match self.mode.tier {
            Tier::Ordered => Servers::Replicas(policy(), all(Kind::Replica)),
            Tier::Layer2 => Servers::Sequencers(policy(), all(Kind::Sequencer)),
            Tier::Session => Servers::ClientSide(all(Kind::ClientSide).remove(0)),
        };
        let seed = seed();
        self.note(&format!("clients draw from QUORATE_SEED={seed}"));
        self.clients = Some(Arc::new(Clients::new(servers, prefix, seed)));
    }

    pub(super) fn clients(&self) -> Arc<Clients> {
        self.clients.clone().expect("the site is connected")
    }

    pub(super) fn runs_older_release(&self) -> bool {
        self.options.older.as_ref() == Some(&self.options.binary) && self.options.is_older_chain
    }

    /// Returns whether the sequencers have a `quorate.toml`, as organisations set them up. The
    /// others have a `sequencer.toml`, as `quorate dev` writes it.
    pub(super) fn has_member_sequencers(&self) -> bool {
        self.mode.tier == Tier::Layer2 && self.has_checkpoints()
    }

    /// Returns whether the service is a program with checkpoints. With layer 2 the policy fixes
    /// them, and earlier releases had none.
    pub(super) fn has_checkpoints(&self) -> bool {
        self.mode.has_program()
            && match self.mode.tier {
                Tier::Ordered => true,
                Tier::Layer2 => !self.options.is_older_chain,
                Tier::Session => false,
            }
    }

    /// Prints a step, with its time.
    pub(super) fn note(&self, what: &str) {
        println!("{:6.1} s  {what}", self.began.elapsed().as_secs_f32());
    }

    pub(super) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Runs a `quorate` command in the site's directory, and asserts that it succeeds.
    #[track_caller]
    pub(super) fn quorate(&self, arguments: &[&str]) -> Run {
        let mut command = command_in(&self.options.binary, self.folder.path());
        Run::from(command.args(arguments).output().unwrap()).exits(0)
    }

    /// Returns the indices of the processes of a kind.
    pub(super) fn all(&self, kind: Kind) -> Vec<usize> {
        (0..self.processes.len()).filter(|it| self.processes[*it].kind == kind).collect()
    }

    pub(super) fn endpoint(&self, process: usize) -> Endpoint {
        Endpoint::parse(&format!("127.0.0.1:{}", self.processes[process].port)).unwrap()
    }

    /// Returns a process's log, across all its restarts.
    pub(super) fn log(&self, process: usize) -> String {
        let bytes = fs::read(self.processes[process].log_path(self.folder.path()));
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    pub(super) fn start_one(&mut self, process: usize) {
        self.processes[process].start(&self.options.binary, self.folder.path());
    }

    /// Starts all processes that are not running.
    pub(super) fn start_all(&mut self) {
        for process in 0..self.processes.len() {
            if !self.processes[process].is_running() {
                self.start_one(process);
            }
        }
    }

    /// Stops processes as a service manager does. Each must exit without an error.
    pub(super) fn stop(&mut self, processes: &[usize]) {
        for &process in processes {
            // On SIGTERM PostgreSQL waits for its clients.
            let is_database = self.processes[process].kind == Kind::Database;
            self.processes[process].signal(if is_database { Signal::INT } else { Signal::TERM });
        }
        for &process in processes {
            let status = self.reap(process);
            assert!(status.is_none_or(|it| it.success()), "{status:?}: {}", self.tail(process));
        }
    }

    pub(super) fn stop_all(&mut self) {
        self.stop(&(0..self.processes.len()).collect::<Vec<_>>());
    }

    /// Waits for a signalled process to exit.
    pub(super) fn reap(&mut self, process: usize) -> Option<std::process::ExitStatus> {
        let since = Instant::now();
        while self.processes[process].is_running() {
            if let Some(status) = self.processes[process].try_wait() {
                return Some(status);
            }
            assert!(since.elapsed() < WAIT_TIMEOUT, "it does not exit: {}", self.tail(process));
            sleep(Duration::from_millis(10));
        }
        None
    }

    /// Restarts processes that exited with a tolerated error. Any other exit is a failure.
    fn supervise(&mut self) {
        for process in 0..self.processes.len() {
            let Some(status) = self.processes[process].try_wait() else { continue };
            let (tail, Process { name, kind, .. }) = (self.tail(process), &self.processes[process]);
            // The error is text or JSON, and a hint may follow it.
            let last_lines = || tail.lines().rev().take(3);
            let code = self.tolerated.iter().find(|code| last_lines().any(|it| it.contains(*code)));
            // PostgreSQL does not start until the last process of its previous run has exited.
            let may_exit = code.is_some() && status.code() == Some(1) || *kind == Kind::Database;
            assert!(may_exit, "{name} exited unexpectedly with {status}: {tail}");
            self.note(&format!("{name} exited with {code:?}"));
            sleep(Duration::from_millis(300));
            self.start_one(process);
        }
    }

    /// Waits for an event, and supervises the processes meanwhile.
    #[track_caller]
    pub(super) fn wait(&mut self, what: &str, mut has_happened: impl FnMut(&mut Self) -> bool) {
        let (since, mut pause) = (Instant::now(), Duration::from_millis(2));
        while !has_happened(self) {
            self.supervise();
            let violations =
                self.clients.as_ref().map(|it| it.route.violations.lock().unwrap().clone());
            assert_eq!(violations.unwrap_or_default(), [""; 0], "clients saw violations");
            assert!(since.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}");
            sleep(pause);
            pause = (pause * 2).min(Duration::from_millis(100));
        }
    }

    /// Spawns a client task.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.runtime.spawn(work)
    }

    /// Waits for a client task to finish.
    #[track_caller]
    pub(super) fn join<T>(&mut self, what: &str, task: JoinHandle<T>) -> T {
        self.wait(what, |_| task.is_finished());
        self.runtime.block_on(task).expect("a client that does not panic")
    }

    /// Runs a client task to completion.
    #[track_caller]
    pub(super) fn run<T: Send + 'static>(
        &mut self,
        what: &str,
        work: impl Future<Output = T> + Send + 'static,
    ) -> T {
        let task = self.spawn(work);
        self.join(what, task)
    }

    /// Waits until the service has answered a new write.
    #[track_caller]
    pub(super) fn wait_for_write(&mut self, when: &str) {
        for key in self.mode.keys("probe") {
            self.run(
                &format!("service {when}"),
                self.clients().send_with_retries(put(&key, b"1".to_vec())),
            );
        }
    }

    /// Returns the replicas of each log.
    pub(super) fn groups(&self) -> Vec<Vec<usize>> {
        self.all(Kind::Replica).chunks(self.mode.replicas().into()).map(<[_]>::to_vec).collect()
    }

    /// Waits until the service is back, and every process takes part in it.
    #[track_caller]
    pub(super) fn recover(&mut self) {
        self.wait_for_write("to return");
        let height = |site: &mut Self, replica| site.status(replica)["height"].as_u64();
        let mut reached = Vec::new();
        for group in self.groups() {
            let highest = group.iter().filter_map(|replica| height(self, *replica)).max();
            reached.extend(group.into_iter().map(|replica| (replica, highest)));
        }
        let mut served = Instant::now();
        self.wait("every process to take part", |site| {
            if served.elapsed() > PROBE_INTERVAL {
                site.wait_for_write("to continue");
                served = Instant::now();
            }
            (0..site.processes.len()).all(|process| site.takes_part(process))
                && reached.iter().all(|(replica, reached)| height(site, *replica) >= *reached)
        });
        self.note("recovered");
    }

    fn takes_part(&mut self, process: usize) -> bool {
        let Process { kind, port, .. } = self.processes[process];
        let status = self.status(process);
        match kind {
            Kind::Orderer => status["ready"] == true,
            Kind::Replica => {
                let orders = || {
                    let operations = Endpoint::parse(&format!("127.0.0.1:{}", port + 100)).unwrap();
                    let metrics = self.page(&operations, "/metrics").unwrap_or_default().1;
                    String::from_utf8_lossy(&metrics).contains("\nquorate_cometbft_down 0")
                };
                status["ready"] == true
                    && (!self.mode.has_program() || status["copy"]["standing"] == "in-step")
                    && (!self.mode.has_cometbft() || orders())
            }
            Kind::Sequencer => {
                let has_role = status["role"] == "standby"
                    || status["role"] == "leading" && status["paired"] == true;
                has_role && status.get("instance").is_none_or(|it| it["state"] == "in-step")
            }
            Kind::Sidecar if self.processes[process].descendant("kv.py").is_none() => false,
            _ => TcpStream::connect(("127.0.0.1", port)).is_ok(),
        }
    }

    /// Returns the status and body of a page, if the server responds.
    pub(super) fn page(&self, endpoint: &Endpoint, path: &str) -> Option<(u16, Vec<u8>)> {
        let page =
            self.runtime.block_on(plain(endpoint, Call::get(path, "?"), PAGE_TIMEOUT)).ok()?;
        Some((page.status, page.body.to_vec()))
    }

    /// Returns a replica's or sequencer's status, or null if it does not respond. Asserts that all
    /// heads of one size that any replica ever reports are equal.
    pub(super) fn status(&mut self, process: usize) -> Value {
        let status = self.unchecked_status(process);
        let head = &status["last_head"];
        if let (Some(size), Some(root)) = (head["size"].as_u64(), head["root"].as_str()) {
            let known = self
                .heads
                .entry((status["origin"].to_string(), size))
                .or_insert_with(|| root.to_owned());
            assert_eq!(known, root, "two heads of size {size}");
        }
        status
    }

    fn unchecked_status(&self, process: usize) -> Value {
        let has_status =
            matches!(self.processes[process].kind, Kind::Replica | Kind::Orderer | Kind::Sequencer);
        let page =
            has_status.then(|| self.page(&self.endpoint(process), "/.well-known/quorate/status"));
        page.flatten().and_then(|(_, body)| serde_json::from_slice(&body).ok()).unwrap_or_default()
    }

    fn tail(&self, process: usize) -> String {
        let log = self.log(process);
        let lines: Vec<_> = log.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if std::thread::panicking() {
            if let Some(clients) = &self.clients {
                println!("refusals: {:#?}", clients.route.refusals.lock());
            }
            for (index, Process { name, .. }) in self.processes.iter().enumerate() {
                println!("--- {name}: {}\n{}", self.unchecked_status(index), self.tail(index));
            }
            self.folder.disable_cleanup(true);
            println!("kept for debugging: {}", self.folder.path().display());
        }
        let disks: Vec<_> = self.processes.drain(..).filter_map(|it| it.data.clone()).collect();
        if self.options.small_disks {
            disks.iter().for_each(|disk| layout::unmount(&self.path(disk)));
        }
    }
}
