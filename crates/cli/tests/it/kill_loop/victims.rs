//! Kills the replica processes, and tracks their restarts.

use super::instances::Instances;
use crate::{
    binary::User,
    running::{Dev, EVENT_TIMEOUT, free_ports, pid},
};
use quorate_client::{Client, Endpoint, Url};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fs,
    path::PathBuf,
    time::{Duration, Instant},
};
use tokio::runtime::Handle;

/// The bytes of requests between two snapshots. This is the minimum that a configuration allows.
const SNAPSHOT_BYTES: u64 = 64 << 10;

/// The lag, in entries, at which a replica installs a snapshot. This is a few seconds of load.
const INSTALL_LAG: u64 = 200;

/// How long replicas may take to be ready after a kill, on a machine that also compiles.
const READY_MAX: Duration = Duration::from_secs(180);

/// A moment at which processes were killed.
#[derive(Clone, Debug)]
pub(crate) struct Kill {
    pub(crate) kind: &'static str,
    pub(crate) at: Instant,
}

/// A cluster whose processes a test kills.
pub(crate) struct Victims {
    user: User,
    dev: Dev,
    pids: Vec<Pid>,
    /// The processes that this test killed. Any other exit is a failure.
    killed: HashSet<Pid>,
    folders: Vec<PathBuf>,
    /// For each replica, the logs of its earlier processes.
    earlier_logs: Vec<String>,
    heads: BTreeMap<u64, String>,
    runtime: Handle,
    client: Option<Client>,
    pub(crate) policy: PathBuf,
    pub(crate) gateways: Vec<Endpoint>,
    pub(crate) kills: Vec<Kill>,
}

impl Victims {
    /// Starts four replicas that take snapshots often, with a built-in service or with instances.
    pub(crate) fn start(runtime: Handle, service: &str, instances: Option<&Instances>) -> Self {
        let user = User::new();
        // Use a copy, so that a concurrent build cannot replace the binary between restarts.
        let binary = user.home.path().join("quorate");
        fs::copy(env!("CARGO_BIN_EXE_quorate"), &binary).unwrap();
        let port = free_ports().to_string();
        user.run(&["init", "--dir", "cluster", "--port", &port, "--service", service]).exits(0);
        for i in 0..4_usize {
            let path = user.path(&format!("cluster/r{i}/quorate.toml"));
            let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
            let snapshots =
                format!("every_bytes = {SNAPSHOT_BYTES}\ninstall_lag = {INSTALL_LAG}\n");
            config.insert("snapshots".into(), snapshots.parse::<toml::Table>().unwrap().into());
            if let Some(instances) = instances {
                config.insert("copy".into(), instances.table(i).into());
            }
            fs::write(&path, config.to_string()).unwrap();
        }
        let dev = Dev::start_binary(&binary, &user, &["--dir", "cluster"]);
        let ready = dev.event("ready");
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        let gateways = ready["gateways"].as_array().unwrap().iter();
        let gateways = gateways.map(|url| Url::parse(&text(url)).unwrap().endpoint).collect();
        let replicas = ready["replicas"].as_array().unwrap();
        Self {
            pids: replicas.iter().map(|replica| pid(replica["pid"].as_u64().unwrap())).collect(),
            folders: replicas.iter().map(|replica| text(&replica["dir"]).into()).collect(),
            policy: text(&ready["policy"]).into(),
            gateways,
            user,
            dev,
            killed: HashSet::new(),
            earlier_logs: vec![String::new(); 4],
            heads: BTreeMap::new(),
            runtime,
            client: None,
            kills: Vec::new(),
        }
    }

    /// Sets the client that fetches statuses.
    pub(crate) fn set_client(&mut self, client: Client) {
        self.client = Some(client);
    }

    /// Returns how many processes were killed.
    pub(crate) fn killed(&self) -> usize {
        self.killed.len()
    }

    /// Kills replicas with SIGKILL, and records a kill of this kind.
    pub(crate) fn kill(&mut self, kind: &'static str, replicas: &[usize]) {
        self.kills.push(Kill { kind, at: Instant::now() });
        for &replica in replicas {
            kill_process(self.pids[replica], Signal::KILL).unwrap();
            self.killed.insert(self.pids[replica]);
        }
    }

    /// Waits until these replicas have restarted, and calls `meanwhile` repeatedly.
    pub(crate) fn wait_restarted(&mut self, replicas: &[usize], mut meanwhile: impl FnMut()) {
        let mut waiting: BTreeSet<_> = replicas.iter().copied().collect();
        let mut last_event = Instant::now();
        while !waiting.is_empty() {
            meanwhile();
            let Ok(event) = self.dev.events.recv_timeout(Duration::from_millis(50)) else {
                assert!(
                    last_event.elapsed() < EVENT_TIMEOUT,
                    "{waiting:?} did not restart in time"
                );
                continue;
            };
            last_event = Instant::now();
            if let Some(restarted) = self.handle_event(&event) {
                waiting.remove(&restarted);
            }
        }
    }

    /// Removes the data of a replica that was just killed.
    pub(crate) fn empty_disk(&self, replica: usize) {
        fs::remove_dir_all(self.folders[replica].join("data")).unwrap();
    }

    /// Waits until all replicas are ready, and calls `meanwhile` repeatedly.
    pub(crate) fn wait_ready(&mut self, mut meanwhile: impl FnMut()) {
        let start = Instant::now();
        loop {
            meanwhile();
            self.check_deaths();
            let statuses: Vec<_> = (0..self.pids.len()).map(|i| self.status(i)).collect();
            let in_step = |s: &Value| s["copy"].is_null() || s["copy"]["standing"] == "in-step";
            let ready = |status: &Option<Value>| {
                status.as_ref().is_some_and(|s| s["ready"] == true && in_step(s))
            };
            if statuses.iter().all(ready) {
                return;
            }
            let log =
                || statuses.iter().position(|status| !ready(status)).map(|i| self.last_log(i));
            assert!(start.elapsed() < READY_MAX, "not ready: {statuses:#?}\n{:?}", log());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the primary that most replicas report.
    pub(crate) fn primary(&mut self) -> usize {
        let statuses: Vec<_> = (0..self.pids.len()).filter_map(|i| self.status(i)).collect();
        let primaries = statuses.iter().filter_map(|status| status["primary"].as_u64());
        let mut votes = BTreeMap::new();
        primaries.for_each(|primary| *votes.entry(primary).or_insert(0) += 1);
        let most = votes.into_iter().max_by_key(|(_, votes)| *votes);
        usize::try_from(most.expect("a replica that responds").0).unwrap()
    }

    /// Waits until a replica writes a snapshot.
    pub(crate) fn wait_snapshot(&self) -> usize {
        let start = Instant::now();
        let writes =
            |replica: &usize| self.folders[*replica].join("data/snapshots/snapshot.new").exists();
        loop {
            if let Some(replica) = (0..self.folders.len()).find(writes) {
                return replica;
            }
            assert!(start.elapsed() < EVENT_TIMEOUT, "no snapshot is ever written");
            std::thread::sleep(Duration::from_micros(200));
        }
    }

    /// Returns a replica's status, if it responds. Asserts that all heads of one size that any
    /// replica ever reports are equal.
    pub(crate) fn status(&mut self, replica: usize) -> Option<Value> {
        let client = self.client.as_ref().expect("a client was given");
        let response =
            self.runtime.block_on(client.fetch(&self.gateways[replica], "status")).ok()?;
        let status: Value = serde_json::from_slice(&response.body).ok()?;
        if let (Some(size), Some(root)) =
            (status["last_head"]["size"].as_u64(), status["last_head"]["root"].as_str())
        {
            let known = self.heads.entry(size).or_insert_with(|| root.to_owned());
            assert_eq!(known, root, "r{replica} has another head of size {size}");
        }
        Some(status)
    }

    /// Returns how many different log sizes the reported heads had.
    pub(crate) fn heads(&self) -> usize {
        self.heads.len()
    }

    /// Fails if a replica died that the test did not kill.
    pub(crate) fn check_deaths(&mut self) {
        loop {
            match self.dev.events.try_recv() {
                Ok(event) => drop(self.handle_event(&event)),
                Err(_) => return,
            }
        }
    }

    /// Handles an event of `quorate dev`, and returns the replica that restarted, if any.
    fn handle_event(&mut self, event: &Value) -> Option<usize> {
        let process = pid(event["pid"].as_u64().unwrap());
        let replica = usize::try_from(event["id"].as_u64().unwrap()).unwrap();
        if event["event"] == "restarted" {
            self.pids[replica] = process;
            let before = self.read_log(replica, "replica.log.before");
            self.earlier_logs[replica].push_str(&before);
            return Some(replica);
        }
        let log = self.last_log(replica);
        assert!(self.killed.contains(&process), "a replica failed: {event}\n{log}");
        None
    }

    /// Audits a gateway's log, and executes it again on a fresh instance.
    pub(crate) fn audit(&self, fresh: &str) {
        let gateway = format!("http://{}", self.gateways[1].authority());
        let policy = self.policy.to_str().unwrap();
        let audit =
            ["audit", "--output", "json", "--policy", policy, "--upstream", fresh, &gateway];
        let report = self.user.run(&audit).exits(0).json();
        assert_eq!(report["re_executed"], true, "{report}");
    }

    /// Records a fault that is not the kill of a replica.
    pub(crate) fn record_fault(&mut self, kind: &'static str) {
        self.kills.push(Kill { kind, at: Instant::now() });
    }

    /// Returns each replica's log, across all its restarts.
    pub(crate) fn logs(&self) -> Vec<String> {
        let log = |replica: usize| {
            self.earlier_logs[replica].clone() + &self.read_log(replica, "replica.log")
        };
        (0..self.folders.len()).map(log).collect()
    }

    fn read_log(&self, replica: usize, name: &str) -> String {
        fs::read_to_string(self.folders[replica].join(name)).unwrap_or_default()
    }

    fn last_log(&self, replica: usize) -> String {
        let text = self.read_log(replica, "replica.log");
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    /// Stops the cluster with SIGTERM.
    pub(crate) fn stop(mut self) {
        self.check_deaths();
        assert_eq!(self.dev.stop(), Some(0));
    }
}

impl Drop for Victims {
    /// Keeps the data directories after a failure, for debugging.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.user.home.disable_cleanup(true);
            println!("kept for debugging: {}", self.user.home.path().display());
        }
    }
}
