//! The systems that Quorate is compared with: how each one starts, and how a client writes to it.

mod cometbft;

use super::{
    load::{Generator, Load, Request, Sample},
    runner::Runner,
    system::{System, fetch},
};
use crate::require_program;
use cometbft::Tuning;
use serde_json::Value;
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// A system in the comparison.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Peer {
    /// Its name in options and tables.
    pub(super) name: &'static str,
    /// Its label in the chart.
    pub(super) title: &'static str,
    pub(super) kind: PeerKind,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum PeerKind {
    /// Four replicas of the binary under test.
    Quorate,
    /// Four replicas of the binary that `--baseline` names.
    Baseline,
    CometBft(Tuning),
    /// Three etcd nodes, through their JSON gateway.
    Etcd,
    /// Three etcd nodes, through etcd's own gRPC client.
    EtcdClient,
    /// One HTTP server that does nothing.
    Plain,
}

impl Peer {
    pub(super) const COMETBFT_TUNED: Self =
        Self::new("cometbft-tuned", "CometBFT, tuned", PeerKind::CometBft(Tuning::Commit));

    /// All systems, in the order of the table.
    pub(super) const ALL: [Self; 8] = [
        Self::new("quorate", "Quorate", PeerKind::Quorate),
        Self::new("baseline", "Quorate, baseline", PeerKind::Baseline),
        Self::COMETBFT_TUNED,
        Self::new("cometbft", "CometBFT, default", PeerKind::CometBft(Tuning::Default)),
        Self::new("cometbft-sync", "CometBFT, tuned, no result", PeerKind::CometBft(Tuning::Sync)),
        Self::new("etcd", "etcd", PeerKind::Etcd),
        Self::new("etcd-client", "etcd, gRPC client", PeerKind::EtcdClient),
        Self::new("plain", "plain axum", PeerKind::Plain),
    ];

    const fn new(name: &'static str, title: &'static str, kind: PeerKind) -> Self {
        Self { name, title, kind }
    }

    /// Checks that its programs are installed, records its version, and returns the server's path.
    pub(super) fn locate(self, runner: &mut Runner) -> Result<PathBuf, String> {
        let (name, program, argument) = match self.kind {
            PeerKind::Quorate => return Ok(runner.quorate.clone()),
            PeerKind::Plain => return runner.example("quorate-gateway", "plain"),
            PeerKind::Baseline => {
                let path = runner.options.text("baseline").ok_or("--baseline is not set")?;
                ("baseline", require_program(path)?, "--version")
            }
            PeerKind::CometBft(_) => ("cometbft", require_program("cometbft")?, "version"),
            PeerKind::Etcd => ("etcd", require_program("etcd")?, "--version"),
            PeerKind::EtcdClient => {
                require_program(Generator::Etcd.name())?;
                ("etcd", require_program("etcd")?, "--version")
            }
        };
        runner.record_version(name, Command::new(&program).arg(argument))?;
        Ok(program)
    }

    /// Starts the `program` that [`Self::locate`] returned, and waits until the system serves.
    pub(super) fn start(self, runner: &Runner, program: &Path) -> Result<System, String> {
        // All peers use one directory, so each start removes the data of the previous peer.
        let (dir, port) = (runner.dir.join("peer"), runner.port);
        match self.kind {
            PeerKind::Quorate | PeerKind::Baseline => {
                System::start_cluster(program, &dir, port, &[])
            }
            PeerKind::CometBft(tuning) => cometbft::start(program, &dir, port, tuning),
            PeerKind::Etcd | PeerKind::EtcdClient => start_etcd(program, &dir, port),
            PeerKind::Plain => {
                let (mut system, address) = (System::new(&dir)?, format!("127.0.0.1:{port}"));
                system.spawn("plain", Command::new(program).arg(&address))?;
                system.wait_until_ready(|| fetch(&address, "GET", "/", ""))?;
                system.nodes = vec![address];
                Ok(system)
            }
        }
    }

    /// Returns a load that writes `payload` bytes to a new key with each request.
    pub(super) fn writes(self, targets: &[String], payload: u64, connections: u64) -> Load {
        let load = Load::new(targets, Request::put(payload), connections);
        match self.kind {
            PeerKind::Quorate | PeerKind::Baseline | PeerKind::Plain => load,
            PeerKind::CometBft(tuning) => Load { request: tuning.request(payload), ..load },
            PeerKind::Etcd => Load { request: etcd_request(payload as usize), ..load },
            PeerKind::EtcdClient => Load { generator: Generator::Etcd, ..load },
        }
    }

    /// Returns a load that writes one key, and the loads that read it, each with a name.
    pub(super) fn reads(
        self,
        targets: &[String],
        payload: u64,
        connections: u64,
    ) -> Option<(Load, Vec<(&'static str, Load)>)> {
        let load = |request: Request, is_current| {
            let [path, body] = [&request.path, &request.body].map(|it| it.replace("{n}", "read"));
            Load::new(targets, Request { path, body, ..request }, connections).reading(is_current)
        };
        let write = self.writes(targets, payload, 1).request;
        let reads = match self.kind {
            PeerKind::Quorate => [("current", true), ("ordered", false)]
                .map(|it| (it.0, load(Request::get(&write.path), it.1)))
                .into(),
            PeerKind::Etcd => {
                let (path, body) = ("/v3/kv/range".to_owned(), r#"{"key":"{n}"}"#.to_owned());
                vec![("linearizable", load(Request { path, body, ..write.clone() }, false))]
            }
            _ => return None,
        };
        Some((load(write, false), reads))
    }

    /// Measures a load. Only a failed request to Quorate makes the run invalid, because CometBFT
    /// with its default settings refuses more than 100 waiting clients.
    pub(super) fn measure(self, runner: &mut Runner, load: &Load) -> Result<Sample, String> {
        if matches!(self.kind, PeerKind::Quorate | PeerKind::Baseline) {
            return runner.measure(load);
        }
        runner.warm_up(load)?;
        let mut apply = || runner.apply(load, runner.options.seconds("seconds"));
        match self.kind {
            PeerKind::CometBft(Tuning::Sync) => cometbft::count_commits(&load.targets[0], apply),
            _ => apply(),
        }
    }
}

/// Returns a write for etcd's JSON gateway, which takes base64. A key of 16 digits is valid base64.
fn etcd_request(payload: usize) -> Request {
    let zeros = "AAAA".repeat(payload / 3) + ["", "AA==", "AAA="][payload % 3];
    let body = format!("{{\"key\":\"{{n}}\",\"value\":\"{zeros}\"}}");
    Request { method: "POST", body, media_type: "application/json", ..Request::get("/v3/kv/put") }
}

fn start_etcd(program: &Path, dir: &Path, port: u16) -> Result<System, String> {
    let mut system = System::new(dir)?;
    let nodes: Vec<_> = (0..3).map(|index| format!("127.0.0.1:{}", port + index)).collect();
    let peer_url = |index| format!("http://127.0.0.1:{}", usize::from(port) + 10 + index);
    let members: Vec<_> = (0..nodes.len()).map(|it| format!("n{it}={}", peer_url(it))).collect();
    for (index, node) in nodes.iter().enumerate() {
        let (name, client_url) = (format!("n{index}"), format!("http://{node}"));
        let mut command = Command::new(program);
        command
            .args(["--name", &name, "--log-level", "error", "--logger", "zap"])
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url(index)])
            .args(["--initial-advertise-peer-urls", &peer_url(index)])
            .args(["--initial-cluster", &members.join(","), "--data-dir"])
            .arg(dir.join(&name));
        system.spawn(&name, &mut command)?;
    }
    let is_leader = |node: &String| {
        let status = fetch(node, "POST", "/v3/maintenance/status", "{}")?;
        let status: Value = serde_json::from_str(&status).ok()?;
        let leader = status.get("leader").filter(|leader| *leader != "0")?;
        Some(*leader == status["header"]["member_id"])
    };
    system.leader = system.wait_until_ready(|| {
        let roles: Vec<bool> = nodes.iter().map(is_leader).collect::<Option<_>>()?;
        roles.iter().position(|is_leader| *is_leader)
    })?;
    system.nodes = nodes;
    Ok(system)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_system_gets_a_payload_of_the_same_size() {
        assert_eq!(Request::put(512).body.len(), 512);
        assert_eq!(Tuning::Default.request(512).path.matches('q').count(), 512);
        let body: Value = serde_json::from_str(&etcd_request(512).body).unwrap();
        // 512 bytes are 170 groups of three bytes and one group of two.
        assert_eq!(body["value"].as_str().unwrap().len(), 171 * 4);
    }
}
