//! The operators' commands on a chain whose replicas and sequencers were set up by organisations.

use super::{free_ports, members::NAMES};
use crate::{
    binary::{Run, User},
    metrics::check_documented,
    programs::{SHOP, run_line},
    running::{Dev, json_at, wait_for},
    situations::join,
    spawned::{Spawned, quorate_of},
};
use rustix::process::Signal;
use serde_json::Value;
use std::{collections::BTreeMap, fs, path::Path};

/// Six folders, and the processes that run in them.
struct Chain {
    running: BTreeMap<&'static str, Spawned>,
    user: User,
    port: usize,
}

impl Chain {
    /// Creates the folders. `scheme` is that of the sequencers' gateways.
    fn create(user: User, scheme: &str, options: &[&str]) -> Self {
        let chain = Self { user, port: free_ports().into(), running: BTreeMap::new() };
        let quorate = |arguments: &[&str]| {
            let sequencer =
                ["s0", "s1"].into_iter().find(|it| arguments.ends_with(&[it, "--sequencer"]));
            let gateway =
                sequencer.map(|it| format!("--gateway={scheme}://127.0.0.1:{}", chain.port(it)));
            chain.user.run(&[arguments, gateway.as_deref().as_slice()].concat()).exits(0);
        };
        let port = u16::try_from(chain.port).unwrap();
        join(quorate, port, &[&["--name", "shop.example"], options].concat());
        chain
    }

    fn port(&self, member: &str) -> usize {
        self.port + NAMES.iter().position(|it| *it == member).unwrap()
    }

    fn operations(&self, member: &str) -> String {
        format!("http://127.0.0.1:{}", self.port(member) + 100)
    }

    fn configure(&self, member: &str, tables: &str) {
        let name = format!("{member}/quorate.toml");
        self.user.write(&name, fs::read_to_string(self.user.path(&name)).unwrap() + tables);
    }

    fn start(&mut self, member: &'static str, environment: &[(&str, &Path)]) {
        let mut command = quorate_of(&self.user);
        command.args(["start", "--config", &self.user.path(&format!("{member}/quorate.toml"))]);
        let log = self.user.path(&format!("{member}.log"));
        self.running.insert(member, Spawned::new(command.envs(environment.iter().copied()), log));
    }

    fn start_all(&mut self) {
        NAMES.into_iter().for_each(|member| self.start(member, &[]));
        self.wait_for_pair();
    }

    /// Stops a sequencer, and removes its data.
    fn lose_disk(&mut self, member: &str) {
        self.stop(member);
        fs::remove_dir_all(self.user.path(&format!("{member}/data"))).unwrap();
    }

    fn stop(&mut self, member: &str) {
        let mut child = self.running.remove(member).unwrap();
        child.signal(Signal::TERM);
        child.wait();
    }

    /// Runs a command with a member's configuration.
    fn at(&self, member: &str, arguments: &[&str]) -> Run {
        self.user.run(&[arguments, &["--config", &format!("{member}/quorate.toml")]].concat())
    }

    fn status(&self, member: &str) -> Value {
        json_at(&self.operations(member), "/status")
    }

    fn wait_for_pair(&self) {
        wait_for("a pair", || {
            let statuses = ["s0", "s1"].map(|member| self.status(member));
            let has =
                |role: &str| statuses.iter().any(|it| it["role"] == role && it["paired"] == true);
            has("leading") && has("standby")
        });
    }

    /// Sends a request to the sequencers, waits for the quorum, and returns the response's body.
    fn send(&self, method: &str, path: &str, body: &str) -> String {
        let [first, other] = ["s0", "s1"].map(|it| format!("http://127.0.0.1:{}", self.port(it)));
        let curl = ["curl", "--policy", "r0/policy.txt", "--wait", "final", "--max-time", "100"];
        let request = ["-X", method, "-d", body, "--also", &other, &format!("{first}{path}")];
        self.user.run(&[&curl[..], &request].concat()).exits(0).stdout
    }
}

/// Writes the folders of three versions. The second shouts, and the third does not start.
fn user_with_shops() -> User {
    let user = User::new();
    let loud = SHOP.replace("write(text.encode())", "write(text.upper().encode())");
    for (folder, source) in [("shop", SHOP), ("loud", &loud), ("broken", "raise SystemExit(3)")] {
        fs::create_dir(user.path(folder)).unwrap();
        // A file with the process id would differ between the instances' checkpoints.
        user.write(
            &format!("{folder}/shop.py"),
            source.replace("open(\"pid\"", "open(\"shop.pid\""),
        );
    }
    user
}

#[test]
#[ignore = "long"]
fn a_sequencer_audits_and_restores_only_its_own_intact_backup_long() {
    let mut chain = Chain::create(User::new(), "http", &[]);
    chain.configure("s1", "\n[thresholds]\ncheckpoint_records = 4\n");
    chain.start_all();
    (0..10).for_each(|key| drop(chain.send("PUT", &format!("/kv/{key}"), "tea")));
    let mut names = (0..).map(|number| format!("backup{number}"));
    let mut backup = String::new();
    wait_for("a backup with a snapshot", || {
        backup = names.next().unwrap();
        chain.at("s1", &["snapshot", "--output", "json", &backup]).exits(0).json()["snapshot"]
            .is_u64()
    });
    let run = chain.at("s1", &["start"]).fails(1, "key-in-use");
    assert!(run.stderr.contains("the seal key "), "{run:?}");
    chain.at("s1", &["snapshot", &backup]).fails(2, "backup-exists");
    chain.at("s1", &["restore", &backup]).fails(2, "restore-exists");
    chain.at("r0", &["snapshot", "of-replica"]).exits(0);
    chain.at("r0", &["archive", "--out", "archive"]).exits(0);
    for source in ["r0/data", "of-replica", "archive"] {
        let run = chain.user.run(&["audit", "--policy", "r0/policy.txt", source]).exits(0);
        assert!(run.stdout.contains("re-executed, all state roots equal"), "{run:?}");
    }
    let audit = |source: &str| chain.user.run(&["audit", "--policy", "r0/policy.txt", source]);
    let with_config = [&["audit", "r0/data"][..], &["archive", "--out", "none"]];
    for run in with_config.map(|it| chain.at("s1", it)) {
        assert!(run.exit == 2 && run.stderr.contains("run this at a replica"), "{run:?}");
    }
    let own_backup = chain.at("s1", &["audit", "--policy", "s1/policy.txt", &backup]);
    for run in [audit("s1/data"), own_backup] {
        assert!(run.exits(0).stdout.starts_with("audited: sequencer s1, "));
    }
    audit(&format!("http://127.0.0.1:{}", chain.port("s1"))).fails(2, "audit-folder");
    let run = audit(&backup).fails(2, "backup-other-member");
    assert!(run.stderr.contains("that sequencer's quorate.toml with --config"), "{run:?}");

    chain.lose_disk("s0");
    chain.lose_disk("s1");
    chain.at("s0", &["restore", &backup]).fails(2, "backup-other-member");
    chain.at("s1", &["restore", "of-replica"]).fails(2, "backup-other-member");
    let other = Chain::create(User::new(), "http", &[]);
    other.at("s1", &["restore", &chain.user.path(&backup)]).fails(2, "backup-other-cluster");
    let name = format!("{backup}/manifest.json");
    let manifest = fs::read_to_string(chain.user.path(&name)).unwrap();
    chain.user.write(&name, manifest.replace("policy.txt", "police.txt"));
    let run = chain.at("s1", &["restore", &backup]).fails(3, "backup-damaged");
    assert!(run.stderr.contains("signature") && !Path::new(&chain.user.path("s1/data")).exists());
    chain.user.write(&name, manifest);
    chain.at("s1", &["restore", &backup]).exits(0);
    chain.start("s1", &[]);
    assert_eq!(chain.send("GET", "/kv/9", ""), "tea");
    assert_eq!(chain.status("s1")["installs"], 0);
}

#[test]
#[ignore = "slow"]
fn deploy_at_a_sequencer_tells_what_the_version_does_and_a_backup_keeps_it_slow() {
    let line = run_line();
    let options =
        ["--run", &line, "--files", "shop", "--checkpoint-entries", "10", crate::machine::agree()];
    let mut chain = Chain::create(user_with_shops(), "http", &options);
    chain.start_all();
    assert_eq!(chain.send("POST", "/order/tea", ""), "tea");
    let deploy = |chain: &Chain, member: &str, files: &str| {
        chain.at(member, &["deploy", "--output", "json", "--run", &line, "--files", files])
    };
    assert_eq!(deploy(&chain, "s0", "loud").exits(0).json()["awaiting_quorum"], true);
    for (replica, is_running) in [("r0", false), ("r1", false), ("r2", true), ("r3", true)] {
        assert_eq!(deploy(&chain, replica, "loud").exits(0).json()["running"], is_running);
    }
    wait_for("a missing version", || chain.status("s1")["instance"]["code"] == "deploy-missing");
    let run = deploy(&chain, "s1", "broken").exits(1);
    assert!(run.stderr.contains("\"deploy-missing\""), "{run:?}");
    for sequencer in ["s1", "s0"] {
        assert_eq!(deploy(&chain, sequencer, "loud").exits(0).json()["running"], true);
    }
    assert_eq!(chain.send("POST", "/order/rum", ""), "TEA,RUM");

    let saved = chain.at("s1", &["snapshot", "--output", "json", "backup"]).exits(0).json();
    assert!(saved["versions"] == 3 && saved["kept"].is_u64(), "{saved}");
    chain.lose_disk("s1");
    chain.at("s1", &["restore", "backup"]).exits(0);
    chain.stop("s0");
    chain.start("s1", &[]);
    assert_eq!(chain.send("POST", "/order/gin", ""), "TEA,RUM,GIN");

    // Without any sequencer, the replicas order the switch themselves.
    chain.stop("s1");
    for replica in ["r0", "r1"] {
        deploy(&chain, replica, "broken").exits(0);
    }
    let run = deploy(&chain, "r2", "broken").exits(1);
    assert!(run.stderr.contains("\"program-"), "{run:?}");
    chain.start("s1", &[]);
    wait_for("a failed start", || chain.status("s1")["instance"]["code"].is_string());
    let run = deploy(&chain, "s1", "broken").exits(1);
    assert!(run.stderr.contains("\"program-"), "{run:?}");
}

#[test]
#[ignore = "long"]
fn deploy_in_a_development_cluster_returns_when_the_sequencers_run_the_version_long() {
    let (user, port, line) = (user_with_shops(), free_ports().to_string(), run_line());
    let arguments = ["--layer2", "--dir", "c", "--port", &port, "--run", &line, "--files", "shop"];
    let mut dev = Dev::start(&user, &arguments);
    let ready = dev.event("ready");
    let deploy = ["deploy", "--output", "json", "--run", &line, "--files", "loud"];
    let deployed = user.run(&[&deploy[..], &[&format!("http://127.0.0.1:{port}")]].concat());
    let version = deployed.exits(0).json()["version"].clone();
    for sequencer in [0, 1].map(|number| super::sequencer(&ready, number)) {
        let status = user.run(&["status", "--output", "json", &sequencer]).exits(0).json();
        assert_eq!(status["instance"]["version"], version, "{status}");
    }
    let run = user.run(&[&deploy[..], &["--config", "c/s0/sequencer.toml"]].concat()).exits(2);
    assert!(run.stderr.contains("`program_of`"), "{run:?}");
    user.run(&["sequencer", "--config", "c/s2/sequencer.toml"]).fails(1, "file");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn a_replica_shows_sequencers_behind_tls_or_says_why_not_and_their_metrics_are_documented() {
    let mut chain = Chain::create(User::new(), "https", &[]);
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/testdata/tls");
    let (certificate, key) = (fixtures.join("one.pem"), fixtures.join("one.key.pem"));
    for member in NAMES {
        if member.starts_with('s') {
            chain.configure(
                member,
                &format!("\n[tls]\ncertificate = {certificate:?}\nkey = {key:?}\n"),
            );
        }
        let trusted = [("SSL_CERT_FILE", certificate.as_path())];
        chain.start(member, if member == "r0" { &trusted } else { &[] });
    }
    chain.wait_for_pair();
    let text =
        |member: &str| chain.user.run(&["status", &chain.operations(member)]).exits(0).stdout;
    wait_for("a leader in the status", || text("r0").contains(" leads in term "));
    wait_for("the reason in the status", || text("r1").contains("certificate"));
    wait_for("all links", || text("s0").contains("replicas:     4 of 4 linked\n"));
    let operations = chain.operations("s0");
    chain.user.run(&["top", "--count", "1", &operations]).fails(2, "status-is-sequencer");
    chain.at("s0", &["deploy", "--run", "true"]).fails(1, "deploy-no-program");
    let metrics = crate::metrics::fetch(&operations);
    check_documented(&metrics, true);
}
