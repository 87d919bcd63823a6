//! `quorate deploy`, which installs a new version of the replicas' program.

mod accepting;
mod backups;
mod checkpoints;
mod commands;
pub(crate) mod compose;
mod dumps;
mod exits;
mod fetching;
mod further;
mod holds;
mod images;
mod late_programs;
mod mail;
mod migrations;
mod missing;
mod outages;
mod protection;
mod rehearsals;
mod restarts;
mod ticks;
mod updates;
mod users;

use crate::{
    binary::{Run, User},
    running::{Dev, free_ports, gateway, pid, wait_for},
};
use quorate_testing::skip;
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{fs, path::PathBuf, process::Command, thread};

/// A program that keeps a count in the file `count`, and formats it with the template in `form`.
pub(crate) const COUNTER: &str = r#"
import http.server, sys

def read(path, default):
    try:
        return open(path).read()
    except OSError:
        return default

class Counter(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        count = int(read("count", "0")) + 1
        open("count", "w").write(str(count))
        text = read("form", "{}").format(count).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

http.server.HTTPServer(("127.0.0.1", int(sys.argv[1])), Counter).serve_forever()
"#;

/// Returns the command line that starts [`COUNTER`], or `None` if Python is missing.
pub(crate) fn run_line() -> Option<String> {
    let python = Command::new("python3").args(["-c", "import sys; print(sys.executable)"]).output();
    let Ok(python) = python.map(|python| String::from_utf8(python.stdout).unwrap()) else {
        skip("the program needs python3");
        return None;
    };
    Some(format!("exec {} counter.py {{port}}", python.trim()))
}

struct Fixture {
    user: User,
    line: String,
    ready: Value,
}

impl Fixture {
    /// Starts a cluster, which runs until the second value is dropped.
    fn start() -> Option<(Self, Dev)> {
        Self::start_with(COUNTER, &[])
    }

    fn start_with(program: &str, options: &[&str]) -> Option<(Self, Dev)> {
        Self::start_in(None, program, options)
    }

    /// Like `start_with`, but an `edition` replaces the newest.
    fn start_in(edition: Option<u8>, program: &str, options: &[&str]) -> Option<(Self, Dev)> {
        let (user, line) = (User::new(), run_line()?);
        fs::create_dir(user.home.path().join("app")).unwrap();
        user.write("app/counter.py", program);
        user.write("app/form", "{}");
        let base = free_ports().to_string();
        let arguments = ["--dir", "cluster", "--port", &base, "--run", &line, "--files", "app"];
        if let Some(edition) = edition {
            user.run(&[&["init", crate::machine::agree()], &arguments[..], options].concat())
                .exits(0);
            user.lower_edition("cluster", edition);
        }
        let all = [&arguments, options].concat();
        let dev = Dev::start(&user, if edition.is_some() { &arguments[..2] } else { &all });
        let ready = dev.event("ready");
        Some((Self { user, line, ready }, dev))
    }

    fn count(&self, i: usize) -> Run {
        self.user.run(&["curl", "-X", "POST", &gateway(&self.ready, i)])
    }

    fn deploy(&self, line: &str) -> Run {
        let url = gateway(&self.ready, 0);
        self.user.run(&["deploy", "--run", line, "--files", "app", &url])
    }

    fn status(&self, i: usize) -> Option<Value> {
        let operations = self.ready["operations"][i].as_str().unwrap();
        let run = self.user.run(&["--output", "json", "status", operations]);
        (run.exit == 0).then(|| run.json())
    }

    fn data(&self, i: usize) -> PathBuf {
        self.user.home.path().join(format!("cluster/r{i}/data"))
    }

    /// Kills a replica's original process. `quorate dev` restarts it shortly afterwards.
    fn kill(&self, i: usize) {
        let number = self.ready["replicas"][i]["pid"].as_u64().unwrap();
        kill_process(pid(number), Signal::KILL).unwrap();
    }

    /// Replaces a text in a replica's configuration, and restarts it as [`Self::kill`] does.
    fn reconfigure(&self, i: usize, old: &str, new: &str) {
        let path = self.data(i).with_file_name("quorate.toml");
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.contains(old), "{text}");
        fs::write(path, text.replace(old, new)).unwrap();
        self.kill(i);
    }

    /// Restarts a replica, which then runs only the versions that its operator supplies.
    fn stop_fetching(&self, i: usize) {
        self.reconfigure(i, "share_versions = \"both\"", "share_versions = \"send\"");
    }

    /// Waits until all replicas are ready, and their instances are in step.
    fn wait_until_serving(&self) {
        wait_for("all instances to serve", || {
            (0..4).all(|i| {
                let status = self.status(i).unwrap_or_default();
                status["ready"] == true && status["copy"]["standing"] == "in-step"
            })
        });
    }

    /// Waits until all instances are in step and have this count.
    #[track_caller]
    fn wait_for_count(&self, count: u64) {
        for i in 0..4 {
            wait_for(&format!("instance {i} to have counted to {count}"), || {
                let status = self.status(i).unwrap_or_default();
                let stored = fs::read_to_string(self.data(i).join("program/work/count"));
                status["copy"]["standing"] == "in-step"
                    && stored.is_ok_and(|it| it == count.to_string())
            });
        }
    }
}

#[test]
#[ignore = "long"]
fn a_new_version_continues_from_the_state_of_the_old_one_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    for count in 1..=3 {
        assert_eq!(fixture.count(count % 4).exits(0).stdout, count.to_string());
    }
    fixture.user.write("app/form", "count {}");
    // Requests during the deployment wait, and none is lost or executed twice.
    let responses = thread::scope(|scope| {
        let counting = scope.spawn(|| (0..12).map(|i| fixture.count(i % 4)).collect::<Vec<_>>());
        fixture.deploy(&fixture.line).exits(0);
        counting.join().unwrap()
    });
    let mut next = 4;
    for response in responses {
        let text = response.exits(0).stdout;
        assert!(text == next.to_string() || text == format!("count {next}"), "{next}: {text}");
        next += 1;
    }
    assert_eq!(fixture.count(1).exits(0).stdout, format!("count {next}"));
    fixture.deploy(&fixture.line).fails(1, "deploy-same-version");

    // A replica is killed during the next deployment.
    fixture.user.write("app/form", "{} counted");
    thread::scope(|scope| {
        let killing = scope.spawn(|| fixture.kill(2));
        let deployed = fixture.deploy(&fixture.line);
        killing.join().unwrap();
        if deployed.exit != 0 || deployed.stderr.contains("cannot be reached") {
            // The replica was down when the deployment reached it.
            wait_for("the replica to be back", || fixture.status(2).is_some());
            fixture.deploy(&fixture.line);
        }
    });
    next += 1;
    assert_eq!(fixture.count(0).exits(0).stdout, format!("{next} counted"));
    fixture.wait_for_count(next);

    // One replica replays the whole log, each request with the version that first executed it.
    fixture.kill(1);
    for entry in fs::read_dir(fixture.data(1).join("versions")).unwrap() {
        let path = entry.unwrap().path();
        if path.file_name().unwrap().to_str().unwrap().starts_with("kept-") {
            fs::remove_dir_all(path).unwrap();
        }
    }
    let _ = fs::remove_dir_all(fixture.data(1).join("program"));
    wait_for("the replica to be back", || fixture.status(1).is_some());
    fixture.wait_for_count(next);
    let log = fs::read_to_string(fixture.user.home.path().join("cluster/r1/replica.log")).unwrap();
    assert!(!log.contains("replay-differs"), "{log}");
}

#[test]
fn a_version_that_does_not_start_is_reported_and_the_old_one_can_be_redeployed() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    assert_eq!(fixture.count(0).exits(0).stdout, "1");
    let broken = fixture
        .deploy_with("echo no such shop; exit 3", &["--discard=/"])
        .fails(1, "program-ended");
    assert!(broken.stderr.contains("no such shop"), "{broken:?}");
    assert!(fixture.count(1).stdout.contains("copies-silent"));
    // Neither the deployment nor the request has waited for this replica's program.
    wait_for("the failed start", || fixture.status(0).unwrap()["copy"]["code"] == "program-ended");
    let status = fixture.status(0).unwrap();
    assert_eq!(status["deployment"]["count"], 1, "{status}");
    fixture.deploy(&fixture.line).exits(0);
    assert_eq!(fixture.count(2).exits(0).stdout, "2");
    fixture.wait_for_count(2);
}

#[test]
#[ignore = "long"]
fn an_acceptance_outwaits_a_program_that_is_busy_for_longer_than_clients_wait_long() {
    let slow = COUNTER.replace("text = read", "import time; time.sleep(13); text = read");
    let Some((fixture, _dev)) = Fixture::start_with(&slow, &["--call-timeout", "60000"]) else {
        return;
    };
    fixture.user.write("app/form", "{} again");
    thread::scope(|scope| {
        scope.spawn(|| fixture.count(1));
        wait_for("the request to begin", || fixture.data(0).join("program/work/count").exists());
        let config = "cluster/r0/quorate.toml";
        let run = ["deploy", "--config", config, "--run", &fixture.line, "--files", "app"];
        fixture.user.run(&run).exits(0);
    });
    assert_eq!(fixture.status(0).unwrap()["deployment"]["accepted"][0]["replica"], 0);
}

#[test]
#[ignore = "long"]
fn an_operator_who_accepts_a_version_just_after_the_quorum_learns_that_it_is_deployed_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    for count in 1..=3 {
        fixture.user.write("app/form", format!("{{}} by version {count}"));
        let accept = |i: usize| {
            let config = format!("cluster/r{i}/quorate.toml");
            let run = ["deploy", "--config", &config, "--run", &fixture.line, "--files", "app"];
            fixture.user.run(&run)
        };
        // All accept at once, so that the last acceptance is in flight while the third one decides.
        let runs = thread::scope(|scope| {
            [0, 1, 2, 3].map(|i| scope.spawn(move || accept(i))).map(|it| it.join().unwrap())
        });
        for run in runs {
            run.exits(0);
        }
        let late = accept(3).exits(0);
        assert!(late.stderr.contains("already deployed"), "{late:?}");
        assert_eq!(fixture.count(0).exits(0).stdout, format!("{count} by version {count}"));
        fixture.wait_for_count(count);
    }
}

#[test]
#[ignore = "long"]
fn an_acceptance_that_was_rolled_back_no_longer_counts_long() {
    let Some((fixture, _dev)) = Fixture::start() else { return };
    let deploy = |operator: usize, form: &str| {
        fixture.user.write("app/form", form);
        let config = format!("--config=cluster/r{operator}/quorate.toml");
        fixture.user.run(&["deploy", &config, "--run", &fixture.line, "--files", "app"])
    };
    for (running, next) in [("{}", "second {}"), ("second {}", "third {}")] {
        for operator in [0, 1] {
            deploy(operator, next).exits(0);
            assert!(deploy(operator, running).exits(0).stdout.contains("withdrawn"));
        }
        assert!(!deploy(1, running).stdout.contains("withdrawn"));
        deploy(2, next).exits(0);
        deploy(3, next).exits(0);
        let accepted = &fixture.status(3).unwrap()["deployment"]["accepted"];
        assert_eq!(accepted.as_array().unwrap().len(), 2, "{accepted}");
        assert!(deploy(0, next).exits(0).stdout.contains("decided by entry"));
        deploy(1, next).exits(0);
    }
    assert_eq!(fixture.count(0).exits(0).stdout, "third 1");
}

#[test]
#[ignore = "long"]
fn an_audit_restarts_the_program_at_each_checkpoint_long() {
    let program = COUNTER.replace("format(count)", "format(SECRET)");
    let program = format!("import os; SECRET = os.urandom(8).hex(){program}");
    let Some((fixture, _dev)) = Fixture::start_with(&program, &["--checkpoint-entries", "10"])
    else {
        return;
    };
    let mut secrets = std::collections::BTreeSet::new();
    // Each start draws its own secret.
    wait_for("two checkpoints", || {
        secrets.insert(fixture.count(0).exits(0).stdout);
        secrets.len() == 3
    });
    let audit = "audit --output json --policy cluster/policy.txt --config cluster/r0/quorate.toml";
    let audit: Vec<_> = audit.split(' ').chain(["cluster/r0/data"]).collect();
    assert_eq!(fixture.user.run(&audit).exits(0).json()["re_executed"], true);
}
