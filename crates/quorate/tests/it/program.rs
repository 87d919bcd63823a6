//! Tests the binary `counter`, which contains one custom service.

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    fs,
    io::{BufRead as _, BufReader},
    net::TcpListener,
    path::{Path, PathBuf},
    process::{Child, Command, Output, Stdio},
};
use tempfile::TempDir;

/// Returns the path of the example's binary, which cargo builds beside the tests.
fn counter_binary() -> PathBuf {
    let tests = std::env::current_exe().unwrap();
    let folder = tests.parent().and_then(Path::parent).unwrap();
    let binary = folder.join("examples/counter");
    assert!(binary.exists(), "run `cargo build --package quorate --examples` before a single test");
    binary
}

fn command(home: &TempDir, arguments: &[&str]) -> Command {
    let mut command = Command::new(counter_binary());
    command
        .args(arguments)
        .current_dir(home.path())
        .env_clear()
        .env("HOME", home.path())
        .env("TMPDIR", home.path())
        .stdin(Stdio::null());
    command
}

/// Runs a command, checks its exit code, and returns its stdout and stderr.
#[track_caller]
fn run(home: &TempDir, arguments: &[&str], exit_code: i32) -> (String, String) {
    let Output { status, stdout, stderr } = command(home, arguments).output().unwrap();
    let (stdout, stderr) =
        (String::from_utf8(stdout).unwrap(), String::from_utf8_lossy(&stderr).into_owned());
    assert_eq!(status.code(), Some(exit_code), "{arguments:?}: {stdout}\n{stderr}");
    (stdout, stderr)
}

/// A running `dev` process with four replicas, and its `ready` event.
struct DevCluster(Child, Value);

impl DevCluster {
    fn start(home: &TempDir, port: u16) -> Self {
        let port = port.to_string();
        let arguments = ["--output", "json", "dev", "--dir", "c", "--port", &port];
        let mut child = command(home, &arguments).stdout(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let ready: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(ready["event"], "ready", "{ready}");
        Self(child, ready)
    }

    fn gateway(&self, i: usize) -> &str {
        self.1["gateways"][i].as_str().unwrap()
    }

    fn stop(mut self) {
        let pid = Pid::from_raw(i32::try_from(self.0.id()).unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        assert_eq!(self.0.wait().unwrap().code(), Some(0));
    }
}

impl Drop for DevCluster {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns a base port at which the ports of four replicas are all free.
fn free_port() -> u16 {
    let first = u16::try_from(std::process::id() % 90).unwrap();
    let mut bases = (0..90).map(|step| 9_000 + (first + step) % 90);
    let free = |base: &u16| {
        let mut ports = (0..3).flat_map(|step| (0..4).map(move |i| base + 100 * step + i));
        ports.all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
    };
    bases.find(free).expect("twelve free ports")
}

#[test]
fn a_service_in_rust_is_written_restarted_and_audited_by_its_own_program() {
    let home = tempfile::tempdir().unwrap();
    let port = free_port();
    let dev = DevCluster::start(&home, port);
    assert_eq!(dev.1["replicas"][3]["service"], "counter");
    let url = |dev: &DevCluster, i, path: &str| format!("{}{path}", dev.gateway(i));
    for (i, count) in ["1", "2", "3"].into_iter().enumerate() {
        let (body, verdict) = run(&home, &["curl", "-X", "POST", &url(&dev, i, "/tickets")], 0);
        assert_eq!(body.trim_end(), count);
        assert!(verdict.starts_with("verified: "), "{verdict}");
    }
    run(&home, &["curl", "-X", "POST", &url(&dev, 3, "/tickets/draw")], 0);
    dev.stop();

    let dev = DevCluster::start(&home, port);
    assert_eq!(run(&home, &["curl", &url(&dev, 1, "/tickets")], 0).0.trim_end(), "3");
    let audit = ["--output", "json", "audit", "--policy", "c/policy.txt"];
    let audited = |source: &str| -> Value {
        serde_json::from_str(&run(&home, &[&audit[..], &[source]].concat(), 0).0).unwrap()
    };
    let report = audited(dev.gateway(2));
    assert_eq!((&report["re_executed"], &report["entries"]["exchange"]), (&true.into(), &5.into()));
    dev.stop();
    assert_eq!(audited("c/r3/data")["re_executed"], true);
}

#[test]
fn a_program_names_its_services_and_refuses_a_folder_with_another() {
    let home = tempfile::tempdir().unwrap();
    let help = run(&home, &["dev", "--help"], 0).0;
    let help = Vec::from_iter(help.split_whitespace()).join(" ");
    assert!(
        help.contains("`counter`, `cart`, `kv`") && help.contains("[default: counter]"),
        "{help}"
    );
    let version = run(&home, &["version", "--verbose"], 0).0;
    assert!(version.contains("counter, cart, kv\n"), "{version}");
    run(&home, &["init", "--dir", "d"], 0);
    let path = home.path().join("d/r0/quorate.toml");
    let text = fs::read_to_string(&path).unwrap();
    assert!(text.contains("service = \"counter\"\n"), "{text}");
    fs::write(&path, text.replace("\"counter\"", "\"shop\"")).unwrap();
    for arguments in [&["start", "--config", "d/r0/quorate.toml"][..], &["dev", "--dir", "d"]] {
        let (_, error) = run(&home, arguments, 2);
        assert!(error.starts_with("error[config-unknown-service]: "), "{error}");
        assert!(error.contains("d/r0/quorate.toml: "), "{error}");
        assert!(error.contains("no service \"shop\"; it has counter, cart, kv,"), "{error}");
    }
}
