//! Four replicas under `quorate start`, and the writes that they have acknowledged.

use super::{processes, program};
use crate::{binary::User, running::free_ports};
use quorate_testing::skip;
use std::{
    fs::{self, File},
    io::{self, Read as _, Write as _},
    net::TcpStream,
    path::PathBuf,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// This timeout only guards against a hang.
const WAIT_MAX: Duration = Duration::from_secs(600);

pub(super) const ALL: [usize; 4] = [0, 1, 2, 3];

pub(super) struct Replicas {
    pub(super) user: User,
    port: u16,
    /// The real CometBFT, and the program that the replicas run: CometBFT or the relay.
    real: String,
    launcher: String,
    /// `None` for a replica that should be down.
    running: [Option<Child>; 4],
    /// The replica that is not restarted when it dies.
    pub(super) stays_dead: Option<usize>,
    acknowledged: Vec<String>,
    sent: usize,
}

impl Replicas {
    /// Creates a cluster without starting it. Returns `None` if CometBFT is missing.
    pub(super) fn new(keep_blocks: u64) -> Option<Self> {
        let (real, user, port) = (program()?, User::new(), free_ports());
        let init = ["init", "--dir", "c", "--engine", "cometbft", "--port", &port.to_string()];
        user.run(&init).exits(0);
        for i in ALL {
            let path = user.path(&format!("c/r{i}/quorate.toml"));
            let text = fs::read_to_string(&path).unwrap();
            fs::write(path, format!("{text}\n[log]\nkeep_blocks = {keep_blocks}\n")).unwrap();
        }
        let (running, launcher) = (Default::default(), real.clone());
        let (stays_dead, acknowledged) = (None, Vec::new());
        Some(Self { user, port, real, launcher, running, stays_dead, acknowledged, sent: 0 })
    }

    /// Puts `relay.py` between each replica and its CometBFT. Returns `None` if Python is missing.
    pub(super) fn with_relay(mut self) -> Option<Self> {
        let code = "import sys; print(sys.executable)";
        let Ok(python) = Command::new("python3").args(["-c", code]).output() else {
            skip("the relay needs python3");
            return None;
        };
        let python = String::from_utf8(python.stdout).unwrap();
        let source = format!("#!{} -IS\n{}", python.trim(), include_str!("relay.py"));
        // `install` makes the copy: a file that this process wrote could still be open in another
        // test's child, and executing it would fail with ETXTBSY.
        let source = self.user.write("relay.py", source);
        self.launcher = self.user.path("relay");
        assert!(
            Command::new("install").args([&source, &self.launcher]).status().unwrap().success()
        );
        Some(self)
    }

    pub(super) fn path(&self, replica: usize, name: &str) -> PathBuf {
        self.user.home.path().canonicalize().unwrap().join(format!("c/r{replica}/{name}"))
    }

    pub(super) fn read(&self, replica: usize, name: &str) -> String {
        fs::read_to_string(self.path(replica, name)).unwrap_or_default()
    }

    /// Returns the port of a replica's CometBFT.
    pub(super) fn cometbft_port(&self, replica: usize) -> u16 {
        self.port + 300 + replica as u16
    }

    pub(super) fn start(&mut self, replicas: &[usize]) {
        for &i in replicas {
            let log = File::options().create(true).append(true).open(self.path(i, "log")).unwrap();
            let child = Command::new(env!("CARGO_BIN_EXE_quorate"))
                .args(["start", "--config"])
                .arg(self.path(i, "quorate.toml"))
                .env_clear()
                .env("HOME", self.user.home.path())
                .envs([("QUORATE_COMETBFT", &self.launcher), ("REAL_COMETBFT", &self.real)])
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(log)
                .spawn();
            self.running[i] = Some(child.unwrap());
        }
    }

    /// Kills replicas, and waits for their CometBFT processes to exit.
    pub(super) fn stop(&mut self, replicas: &[usize]) {
        for mut child in replicas.iter().filter_map(|i| self.running[*i].take()) {
            let _ = child.kill();
            let _ = child.wait();
        }
        let is_gone = |all: &Self, i: &usize| processes(&all.path(*i, "")).is_empty();
        self.wait_for("CometBFT to end", |all| replicas.iter().all(|i| is_gone(all, i)));
    }

    /// Waits for a condition, and meanwhile restarts the replicas that were killed.
    #[track_caller]
    pub(super) fn wait_for(&mut self, what: &str, mut done: impl FnMut(&mut Self) -> bool) {
        let deadline = Instant::now() + WAIT_MAX;
        while !done(self) {
            assert!(Instant::now() < deadline, "timed out waiting for {what}\n{}", self.report());
            let stays_dead = self.stays_dead;
            for i in ALL.into_iter().filter(|i| Some(*i) != stays_dead) {
                if self.running[i].as_mut().is_some_and(|it| it.try_wait().unwrap().is_some()) {
                    self.start(&[i]);
                }
            }
            thread::sleep(Duration::from_millis(50));
        }
    }

    #[track_caller]
    pub(super) fn wait_until_ready(&mut self, replicas: &[usize]) {
        let is_ready = |all: &Self, i: &usize| all.operations(*i, "/readyz").trim() == "ready";
        self.wait_for("readiness", |all| replicas.iter().all(|i| is_ready(all, i)));
    }

    /// Fetches a page from the operations listener. Returns an empty body if there is no response.
    pub(super) fn operations(&self, replica: usize, path: &str) -> String {
        http(self.port + 100 + replica as u16, "GET", path, "").unwrap_or_default().1
    }

    /// Returns the output of `quorate status`.
    pub(super) fn status(&self, replica: usize) -> String {
        let url = format!("http://127.0.0.1:{}", self.port + replica as u16);
        self.user.run(&["status", "--output", "text", &url]).stdout
    }

    /// Tries one write, and returns whether it was acknowledged.
    pub(super) fn write(&mut self, replica: usize) -> bool {
        self.sent += 1;
        let path = format!("/kv/k{}", self.sent);
        let response = http(self.port + replica as u16, "PUT", &path, &path);
        let is_acknowledged = response.is_ok_and(|(status, _)| (200..300).contains(&status));
        self.acknowledged.extend(is_acknowledged.then_some(path));
        is_acknowledged
    }

    /// Reads all acknowledged writes back through this replica.
    #[track_caller]
    pub(super) fn check_writes(&mut self, replica: usize) {
        let (port, mut unread) = (self.port + replica as u16, self.acknowledged.clone());
        assert!(!unread.is_empty());
        let is_read = |path: &String| match http(port, "GET", path, "") {
            Ok((200 | 404, body)) => {
                assert_eq!(&body, path, "an acknowledged write is lost");
                true
            }
            _ => false,
        };
        self.wait_for("all reads", |_| {
            let batch = unread.split_off(unread.len().saturating_sub(32));
            thread::scope(|scope| {
                let read = |path| scope.spawn(move || (!is_read(&path)).then_some(path));
                let reads: Vec<_> = batch.into_iter().map(read).collect();
                unread.extend(reads.into_iter().filter_map(|read| read.join().unwrap()));
            });
            unread.is_empty()
        });
    }

    /// Checks that this replica's CometBFT votes, by stopping another one so that a quorum needs
    /// it.
    #[track_caller]
    pub(super) fn check_votes(&mut self, replica: usize, without: usize) {
        self.stop(&[without]);
        self.wait_for("a write that needs its vote", |all| all.write(replica));
    }

    /// Returns the last block that a replica's CometBFT committed, and the first one that it keeps.
    pub(super) fn heights(&self, replica: usize) -> (u64, u64) {
        let text = self.read(replica, "data/cometbft/data/quorate-height");
        let number = |line| text.lines().nth(line).and_then(|it| it.parse().ok()).unwrap_or(0);
        (number(1), number(2))
    }

    fn report(&self) -> String {
        let tail = |i, name| {
            let text = self.read(i, name);
            let lines: Vec<&str> = text.lines().collect();
            lines[lines.len().saturating_sub(12)..].join("\n")
        };
        let describe = |i| {
            let (ready, heights) = (self.operations(i, "/readyz"), self.heights(i));
            let logs = ["plan", "log", "data/cometbft/cometbft.log"].map(|name| tail(i, name));
            format!("--- r{i} {heights:?} {ready}\n{}\n", logs.join("\n"))
        };
        ALL.map(describe).concat()
    }
}

impl Drop for Replicas {
    fn drop(&mut self) {
        for child in self.running.iter_mut().flatten() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Sends a request, and returns the status and body. Callers retry after a timeout.
fn http(port: u16, method: &str, path: &str, body: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(Duration::from_secs(if method == "PUT" { 3 } else { 20 })))?;
    let head = format!("Host: 127.0.0.1:{port}\r\nConnection: close\r\nContent-Length: ");
    stream.write_all(
        format!("{method} {path} HTTP/1.1\r\n{head}{}\r\n\r\n{body}", body.len()).as_bytes(),
    )?;
    let mut text = String::new();
    stream.read_to_string(&mut text)?;
    let status = text.split(' ').nth(1).and_then(|it| it.parse().ok()).unwrap_or(0);
    Ok((status, text.split_once("\r\n\r\n").unwrap_or_default().1.to_owned()))
}
