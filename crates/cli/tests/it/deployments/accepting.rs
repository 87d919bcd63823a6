//! Replays that differ from the log, and `quorate accept-difference`.

use super::{COUNTER, Fixture, run_line};
use crate::{
    binary::{Run, User},
    running::{Dev, free_ports, gateway, status_of, wait_for},
    spawned::Spawned,
    stored::{ArchiveLock, unpack_archive},
};
use serde_json::{Value, json};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::Path,
};

/// Four organisations on the chain in `testdata/clock-chain.tar.gz`.
struct Organisations {
    user: User,
    port: u16,
    _lock: ArchiveLock,
}

impl Organisations {
    /// Unpacks the chain, with free ports and a program that shows its real clock.
    fn unpack() -> Option<Self> {
        let (user, port) = (User::new(), free_ports());
        let line = run_line()?.replace("counter.py", "app.py");
        let stored = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/clock-chain.tar.gz");
        let lock = unpack_archive(&stored, user.home.path());
        for i in 0..4 {
            let name = format!("cluster/r{i}/quorate.toml");
            let mut text = fs::read_to_string(user.path(&name)).unwrap();
            text = text.replace("CLOCK=noon python3 app.py {port}", &line).replace(":21", ":old");
            for offset in [0, 100, 200].into_iter().flat_map(|kind| kind..kind + 4) {
                text = text.replace(&format!(":old{offset:03}"), &format!(":{}", port + offset));
            }
            user.write(&name, text);
        }
        Some(Self { user, port, _lock: lock })
    }

    fn start(&self) -> Vec<Spawned> {
        (0..4).map(|i| Spawned::replica(&self.user, i)).collect()
    }

    fn instance(&self, i: u16) -> Value {
        let url = format!("http://127.0.0.1:{}", self.port + i);
        status_of(&url)["copy"].take()
    }

    fn wait_for_all(&self, what: &str, condition: impl Fn(Value) -> bool) {
        (0..4).for_each(|i| wait_for(&format!("{what} at r{i}"), || condition(self.instance(i))));
    }

    /// Sends a request to the listener at `offset` from the first port, and returns the raw
    /// response.
    fn send(&self, offset: u16, request: &str, body: &str) -> String {
        let address = format!("127.0.0.1:{}", self.port + offset);
        let mut stream = TcpStream::connect(&address).unwrap();
        let headers = format!("Content-Type: application/json\r\nContent-Length: {}", body.len());
        let head =
            format!("{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{headers}");
        stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    fn order(&self) -> Run {
        let url = format!("http://127.0.0.1:{}/orders", self.port);
        self.user.run(&["curl", "--policy", "cluster/policy.txt", "-X", "POST", &url])
    }

    fn accept(&self, i: u16, entry: &str) -> Run {
        let config = format!("cluster/r{i}/quorate.toml");
        let options = ["--entry", entry, "--differs", "body", "--later", "GET", "--path", "/clock"];
        self.user.run(&[&["accept-difference", "--config", &config], &options[..]].concat())
    }

    fn audit(&self, arguments: &[&str]) -> Run {
        let audit = ["audit", "--output", "json", "--policy", "cluster/policy.txt"];
        self.user.run(&[&audit[..], arguments].concat())
    }

    /// Checks that the status, the 502, readiness and the metrics report the difference.
    fn assert_difference_is_reported(&self) {
        self.wait_for_all("all differences", |it| it["difference"]["later"] == 2);
        let command = "quorate accept-difference --entry 2 --differs body --later GET";
        let instance = self.instance(0);
        assert_eq!(instance["code"], "replay-differs", "{instance}");
        assert_eq!(instance["difference"]["accept"], command, "{instance}");
        let status = self.user.run(&["status", &format!("http://127.0.0.1:{}", self.port)]);
        // An acceptance names the end of the log, so a replica must know it before any request
        // arrives.
        assert!(!status.stdout.contains("last head:    none"), "{status:?}");
        let mut refusal = String::new();
        wait_for("a 502", || {
            refusal = self.send(1, "POST /orders", "");
            refusal.starts_with("HTTP/1.1 502")
        });
        for text in [status.stdout, refusal] {
            assert!(text.contains("entry 2 (GET) with a body that differs"), "{text}");
            assert!(text.contains(command) && !text.contains("noon"), "{text}");
        }
        assert!(self.send(100, "GET /readyz", "").starts_with("HTTP/1.1 503"));
        let metrics = self.send(100, "GET /metrics", "");
        assert!(
            metrics.contains("\nquorate_replay_differs_entry{differs=\"body\"} 2\n"),
            "{metrics}"
        );
        assert!(metrics.contains("\nquorate_has_instance 1\n"), "{metrics}");
    }
}

#[test]
#[ignore = "long"]
fn a_quorum_of_organisations_accepts_differing_clocks_in_a_chain_of_the_last_release_long() {
    let Some(all) = Organisations::unpack() else { return };
    let replicas = all.start();
    all.assert_difference_is_reported();

    let unsigned = json!({"entry": 2, "differs": "body", "through": 5, "methods": [], "path": "/"});
    let refused = all.send(100, "POST /accept-difference", &unsigned.to_string());
    assert!(refused.contains("difference-not-signed"), "{refused}");
    all.accept(0, "900").fails(1, "difference-malformed");
    all.accept(0, "2").exits(0);
    let second = all.accept(1, "2").exits(0);
    assert!(second.stdout.contains("by r0, r1; 3 operators are needed"), "{second:?}");
    let with_program = ["--config", "cluster/r0/quorate.toml", "cluster/r0/data"];
    assert_eq!(all.audit(&with_program).exits(3).json()["index"], 2);
    all.accept(3, "2").exits(0);
    all.wait_for_all("a replay", |it| it["standing"] == "in-step");
    assert_eq!(all.order().exits(0).stdout, "3");

    // The acceptances are in the log, so they outlive a crash of all replicas.
    drop(replicas);
    let _replicas = all.start();
    all.wait_for_all("a replay", |it| it["standing"] == "in-step");
    assert_eq!(all.order().exits(0).stdout, "4");
    assert_eq!(all.audit(&with_program).exits(0).json()["accepted_differences"], 3);

    // Without an instance, an audit lists the acceptances and does not accuse the log.
    all.user.line("snapshot --plain --config cluster/r0/quorate.toml backup").exits(0);
    for knows_the_service in [true, false] {
        if !knows_the_service {
            fs::remove_file(all.user.path("backup/manifest.json")).unwrap();
        }
        let report = all.audit(&["backup"]).exits(0).json();
        assert_eq!(report["re_executed"], false, "{report}");
        assert!(report["notes"].to_string().contains("r3 accepts a difference"), "{report}");
    }
}

#[test]
#[ignore = "long"]
fn a_replica_with_wrong_files_fetches_its_peers_files_before_its_last_attempt_long() {
    let (user, Some(line)) = (User::new(), run_line()) else { return };
    fs::create_dir(user.home.path().join("app")).unwrap();
    user.write("app/counter.py", COUNTER);
    let base = free_ports().to_string();
    let program =
        ["--run", &line, "--files", "app", "--checkpoint-entries", "10", crate::machine::agree()];
    user.run(&[&["init", "--dir", "cluster", "--port", &base], &program[..]].concat()).exits(0);
    // A later edition would take the files of the quorum before its replay differs.
    user.lower_edition("cluster", 2);
    // The last attempt of this replica outlasts the test.
    let text = fs::read_to_string(user.path("cluster/r3/quorate.toml")).unwrap();
    let text = text.replace("start_timeout_ms = 30000", "start_timeout_ms = 600000");
    assert!(text.contains("start_timeout_ms = 600000"));
    user.write("cluster/r3/quorate.toml", text);
    let dev = Dev::start(&user, &["--dir", "cluster"]);
    let fixture = Fixture { ready: dev.event("ready"), user, line };
    let instance = || fixture.status(3).unwrap_or_default()["copy"].clone();
    let kept_count = || {
        let folders = fs::read_dir(fixture.data(3).join("versions")).unwrap().flatten();
        let kept = folders.filter(|it| it.file_name().to_string_lossy().starts_with("kept-"));
        let committed = kept.map(|it| it.path()).find(|it| it.join("note").exists());
        committed.map(|it| it.join("work/count"))
    };
    let path = (1..).find_map(|count| {
        fixture.count(0).exits(0);
        fixture.wait_for_count(count);
        kept_count()
    });
    // Without their stored hash, the wrong files count as the program's own and not as damaged.
    let stored_hash = || {
        let mut files = fs::read_dir(fixture.data(3).join("versions")).unwrap().flatten();
        files.find(|file| file.file_name().to_string_lossy().ends_with(".index"))
    };
    wait_for("a hashed state", || stored_hash().is_some());
    fs::write(path.unwrap(), "9000").unwrap();
    fs::remove_file(stored_hash().unwrap().path()).unwrap();
    fixture.kill(3);
    fixture.count(0).exits(0);
    wait_for("a difference", || !instance()["difference"].is_null());
    wait_for("the instance to serve", || {
        fixture.count(0);
        instance()["standing"] == "in-step"
    });
    let log = fs::read_to_string(fixture.user.path("cluster/r3/replica.log")).unwrap();
    assert!(log.contains("fetched the instance's state"), "{log}");
}

#[test]
#[ignore = "slow"]
fn a_state_that_differs_is_kept_neither_at_a_checkpoint_nor_for_a_new_version_slow() {
    let (user, Some(line)) = (User::new(), run_line()) else { return };
    fs::create_dir(user.home.path().join("app")).unwrap();
    user.write("app/counter.py", COUNTER);
    user.write("app/form", "{}");
    let base = free_ports().to_string();
    let program =
        ["--run", &line, "--files", "app", "--checkpoint-entries", "10", crate::machine::agree()];
    user.run(&[&["init", "--dir", "cluster", "--port", &base], &program[..]].concat()).exits(0);
    // From edition 4 on, nobody votes for a checkpoint while no instance serves.
    user.lower_edition("cluster", 3);
    let dev = Dev::start(&user, &["--dir", "cluster"]);
    let fixture = Fixture { ready: dev.event("ready"), user, line };
    let url = gateway(&fixture.ready, 0);
    let accept = |entry: &str| {
        fixture.user.run(&["accept-difference", "--entry", entry, "--differs", "body", &url])
    };
    accept("1").fails(1, "difference-none");
    // No hash covers the target of a link, so its change below does not count as damage.
    fixture.user.write("linked-form", "count {}");
    fs::remove_file(fixture.user.path("app/form")).unwrap();
    std::os::unix::fs::symlink(fixture.user.path("linked-form"), fixture.user.path("app/form"))
        .unwrap();
    fixture.deploy(&fixture.line).exits(0);
    assert_eq!(fixture.count(0).exits(0).stdout, "count 1");

    // The program's files change on every machine, and all replicas are restarted.
    let version = fixture.status(0).unwrap()["copy"]["version"].as_str().unwrap().to_owned();
    for i in 0..4 {
        fs::write(fixture.data(i).join(format!("versions/{version}/files/form")), "other {}")
            .unwrap();
    }
    fixture.wait_for_count(1);
    (0..4).for_each(|i| fixture.kill(i));
    let difference = |i| fixture.status(i).unwrap_or_default()["copy"]["difference"].clone();
    (0..4).for_each(|i| wait_for("a difference", || !difference(i).is_null()));
    let entry = difference(0)["entry"].as_u64().unwrap();
    let kept = |i| {
        let names = fs::read_dir(fixture.data(i).join("versions")).unwrap();
        let names = names.map(|it| it.unwrap().file_name().into_string().unwrap());
        names.filter_map(|name| name.strip_prefix("kept-")?.parse::<u64>().ok()).max().unwrap()
    };
    let attempts = |i| difference(i)["attempts"].as_u64().unwrap();
    wait_for("the log to pass a checkpoint", || {
        assert_ne!(fixture.count(1).exit, 0, "no instance serves");
        difference(0)["checked"].as_u64().unwrap() > entry + 11
    });
    wait_for("a replay up to that checkpoint", || attempts(0) >= 3);
    assert!((0..4).all(|i| kept(i) <= entry));

    accept(&entry.to_string()).exits(0);
    assert!((0..4).all(|i| kept(i) > entry));
    wait_for("an answer", || fixture.count(2).stdout == "other 2");
}
