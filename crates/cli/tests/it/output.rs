//! Output that cannot be written (a closed pipe, a full disk), log files, and clients that exhaust
//! the file descriptors.

use crate::{
    binary::{Run, User, example},
    cluster::{MockCluster, MockGateway},
    running::{free_ports, pid, wait_for},
};
use rustix::process::{Signal, kill_process};
use std::{
    fs::{self, File},
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::{Child, Command, Stdio},
    time::Duration,
};

/// One replica of four, running alone, so it keeps logging that its peers are unreachable.
struct Replica {
    child: Child,
    operations: u16,
}

impl Replica {
    fn start(user: &User, log: Stdio) -> Self {
        Self::limited(user, log, "true", &[])
    }

    /// Starts a replica from a shell, after a command that limits its resources.
    fn limited(user: &User, log: Stdio, limit: &str, more: &[&str]) -> Self {
        let base = free_ports();
        user.run(&["init", "--dir", "c", "--port", &base.to_string()]).exits(0);
        let child = Command::new("/bin/sh")
            .args(["-c", &format!("{limit} && exec \"$@\""), "sh", env!("CARGO_BIN_EXE_quorate")])
            .args(["start", "--config", &user.path("c/r0/quorate.toml")])
            .args(more)
            .env_clear()
            .env("HOME", user.home.path())
            .env("QUORATE_LOG", "trace")
            .stdin(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        Self { child, operations: base + 100 }
    }

    fn is_alive(&self) -> bool {
        let Ok(mut socket) = TcpStream::connect(("127.0.0.1", self.operations)) else {
            return false;
        };
        socket.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
        let request = "GET /livez HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        let mut response = String::new();
        let _ = socket.write_all(request.as_bytes());
        let _ = socket.read_to_string(&mut response);
        response.starts_with("HTTP/1.1 200 ")
    }

    /// Asserts that the replica keeps responding for two seconds, in which it logs many lines.
    #[track_caller]
    fn assert_stays_alive(&mut self) {
        for _ in 0..20 {
            assert!(self.is_alive(), "it exited: {:?}", self.child.try_wait());
            std::thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn a_replica_outlives_the_reader_of_its_log() {
    let user = User::new();
    let mut replica = Replica::start(&user, Stdio::piped());
    let mut log = BufReader::new(replica.child.stderr.take().unwrap());
    let mut line = String::new();
    while !line.contains("running") {
        line.clear();
        assert_ne!(log.read_line(&mut line).unwrap(), 0, "it exited at once");
    }
    drop(log);
    replica.assert_stays_alive();
}

#[test]
fn a_replica_outlives_a_full_disk_under_its_log() {
    let user = User::new();
    let full = File::options().write(true).open("/dev/full").unwrap();
    let mut replica = Replica::start(&user, full.into());
    wait_for("the replica to answer", || replica.is_alive());
    replica.assert_stays_alive();
}

#[test]
fn sighup_reopens_the_log_file_and_does_not_stop_the_replica() {
    let user = User::new();
    let (log, moved) = (user.path("replica.log"), user.path("replica.log.1"));
    let mut replica = Replica::limited(&user, Stdio::piped(), "true", &["--log", &log]);
    wait_for("the replica to answer", || replica.is_alive());
    let has = |path: &str, text: &str| fs::read_to_string(path).is_ok_and(|it| it.contains(text));
    wait_for("the first lines", || has(&log, "running"));
    fs::rename(&log, &moved).unwrap();
    let process = pid(u64::from(replica.child.id()));
    kill_process(process, Signal::HUP).unwrap();
    wait_for("lines in the new file", || has(&log, "reopened the log file"));
    assert!(!has(&moved, "reopened the log file"));
    replica.assert_stays_alive();
    kill_process(process, Signal::TERM).unwrap();
    assert_eq!(replica.child.wait().unwrap().code(), Some(0));
    assert!(has(&log, "stopping"), "the last lines are missing");
    let mut stderr = String::new();
    replica.child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    assert_eq!(stderr, "");
}

#[test]
fn sighup_changes_nothing_for_a_replica_that_logs_to_standard_error() {
    let user = User::new();
    let mut replica = Replica::start(&user, Stdio::null());
    wait_for("the replica to answer", || replica.is_alive());
    kill_process(pid(u64::from(replica.child.id())), Signal::HUP).unwrap();
    replica.assert_stays_alive();
}

#[test]
fn clients_cannot_take_the_descriptors_that_a_replica_needs() {
    let user = User::new();
    let log = File::create(user.path("log")).unwrap();
    let mut replica = Replica::limited(&user, log.into(), "ulimit -n 256", &[]);
    wait_for("the replica to answer", || replica.is_alive());
    let warned = || fs::read_to_string(user.path("log")).unwrap().contains("descriptors-few");
    wait_for("the warning", warned);
    let gateway = ("127.0.0.1", replica.operations - 100);
    let idle: Vec<_> = (0..300).filter_map(|_| TcpStream::connect(gateway).ok()).collect();
    assert!(idle.len() > 100);
    replica.assert_stays_alive();
    let log = fs::read_to_string(user.path("log")).unwrap();
    assert!(!log.contains("no connection can be accepted"), "{log}");
}

/// Runs the binary with its standard output on a full disk.
fn run_on_full_disk(user: &User, arguments: &[&str]) -> Run {
    let full = File::options().write(true).open("/dev/full").unwrap();
    let run = Command::new(env!("CARGO_BIN_EXE_quorate"))
        .args(arguments)
        .env_clear()
        .env("HOME", user.home.path())
        .stdout(full)
        .stderr(Stdio::piped())
        .spawn();
    run.unwrap().wait_with_output().unwrap().into()
}

#[test]
fn a_result_that_cannot_be_written_is_an_error() {
    let user = User::new();
    let cluster = MockCluster::new(1, "shop.localhost");
    let policy = user.write("policy.txt", cluster.policy.text());
    let gateway = MockGateway::honest(cluster);
    let (request, response) = (example("request.http"), example("response.http"));
    let verify = ["verify", "--policy", &example("policy.txt"), "--request", &request];
    for command in [
        &["curl", "--policy", &policy, &gateway.url][..],
        &[&verify[..], &["--response", &response]].concat(),
        &["completions", "bash"],
        &["explain"],
        &["policy", "show", "--raw", "--policy", &policy],
        &["--help"],
        &["--version"],
    ] {
        run_on_full_disk(&user, command).fails(1, "output");
    }
    // A failed verification takes precedence over the output error.
    let wrong = [&verify[..], &["--response", &request]].concat();
    assert_eq!(run_on_full_disk(&user, &wrong).exit, 3);
}

#[test]
fn a_closed_pipe_is_not_an_error() {
    let user = User::new();
    for command in [&["explain"][..], &["completions", "bash"], &["--help"]] {
        let mut child = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(command)
            .env("HOME", user.home.path())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        drop(child.stdout.take());
        let run = Run::from(child.wait_with_output().unwrap()).exits(0);
        assert_eq!(run.stderr, "");
    }
}
