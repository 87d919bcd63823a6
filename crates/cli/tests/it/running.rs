//! Starts `quorate dev`, allocates ports and waits for events.

use crate::binary::User;
use quorate_client::{Call, Url, plain};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::{
    io::{BufRead as _, BufReader},
    net::TcpListener,
    ops::Range,
    path::Path,
    process::{Child, Command, Stdio},
    sync::{
        atomic::{AtomicU16, Ordering},
        mpsc::{Receiver, channel},
    },
    thread,
    time::{Duration, Instant},
};

/// How long a test waits for an event. It only guards against a hang, so it is long enough for a
/// slow machine that also compiles.
pub(crate) const EVENT_TIMEOUT: Duration = Duration::from_secs(180);

/// Many conditions start `quorate`, and take processor time from the cluster that they wait for. So
/// a wait pauses for this many times as long as its last look took, within these bounds.
const PAUSE_FACTOR: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(400);

/// The ports of stored clusters that cannot move, because their policy chains name them.
pub(crate) const STORED_PORTS: Range<u16> = 18_500..19_000;

/// The ports of a stored cluster whose replay depends on its gateways' URLs.
const REPLAYED_PORTS: Range<u16> = 17_500..18_000;

/// A running `quorate dev`.
pub(crate) struct Dev {
    pub(crate) child: Child,
    pub(crate) events: Receiver<Value>,
}

/// Returns the first port of a free range for up to ten members.
pub(crate) fn free_ports() -> u16 {
    free_ports_for(10)
}

/// Returns the first port of a free range for the members' gateways, operations listeners, links
/// and engines.
pub(crate) fn free_ports_for(members: u16) -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let process = u16::try_from(std::process::id() % 43).unwrap();
    loop {
        // The ranges take turns, because a killed cluster's ports look free.
        let sequence = NEXT.fetch_add(members.div_ceil(10), Ordering::Relaxed);
        let base = 11_000 + (process + sequence / 10) % 43 * 500 + sequence % 10 * 10;
        let mut ports = (0..4).flat_map(|step| (0..members).map(move |i| base + 100 * step + i));
        if base % 100 + members <= 100
            && !STORED_PORTS.contains(&base)
            && !REPLAYED_PORTS.contains(&base)
            && ports.all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
        {
            return base;
        }
    }
}

/// Returns a member's status page, or null if it has none.
pub(crate) fn status_of(gateway: &str) -> Value {
    json_at(gateway, "/.well-known/quorate/status")
}

pub(crate) fn json_at(url: &str, path: &str) -> Value {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let call = Call::get(path, "?");
    let page =
        runtime.block_on(plain(&Url::parse(url).unwrap().endpoint, call, Duration::from_secs(30)));
    page.ok().and_then(|page| serde_json::from_slice(&page.body).ok()).unwrap_or_default()
}

/// Binds listeners for up to ten service instances, on ports that differ in their last digit. Also
/// returns their URL, with `{i}` for that digit.
pub(crate) fn instance_listeners(instances: u16) -> (String, Vec<TcpListener>) {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    loop {
        // These ports are below the ephemeral range. Each goes to one test only, because a killed
        // instance's port looks free.
        let process = u16::try_from(std::process::id() % 170).unwrap();
        let tens = 200 + (process + NEXT.fetch_add(1, Ordering::Relaxed)) % 170;
        let bind = |i| TcpListener::bind(("127.0.0.1", tens * 10 + i));
        if let Ok(listeners) = (0..instances).map(bind).collect() {
            return (format!("http://127.0.0.1:{tens}{{i}}"), listeners);
        }
    }
}

/// Passes a child's piped standard error to the test harness, which shows it if the test fails.
pub(crate) fn capture_stderr(child: &mut Child) {
    let stderr = BufReader::new(child.stderr.take().unwrap());
    thread::spawn(move || {
        for line in stderr.split(b'\n').map_while(Result::ok) {
            eprintln!("{}", String::from_utf8_lossy(&line));
        }
    });
}

pub(crate) fn pid(number: u64) -> Pid {
    Pid::from_raw(i32::try_from(number).unwrap()).unwrap()
}

pub(crate) fn wait_for(what: &str, done: impl FnMut() -> bool) {
    wait_longer_for(what, Duration::ZERO, done);
}

/// Like [`wait_for`], for an event that may follow a pause of the product.
pub(crate) fn wait_longer_for(what: &str, pause: Duration, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + pause + EVENT_TIMEOUT;
    loop {
        let began = Instant::now();
        if done() {
            return;
        }
        assert!(Instant::now() < deadline, "timed out waiting for {what}");
        thread::sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

impl Dev {
    pub(crate) fn start(user: &User, arguments: &[&str]) -> Self {
        Self::start_binary(Path::new(env!("CARGO_BIN_EXE_quorate")), user, arguments)
    }

    /// Starts `quorate dev` from the given binary.
    pub(crate) fn start_binary(binary: &Path, user: &User, arguments: &[&str]) -> Self {
        Self::start_command(&mut Command::new(binary), user, arguments)
    }

    /// Starts `quorate dev` through a command that passes on further arguments.
    pub(crate) fn start_command(command: &mut Command, user: &User, arguments: &[&str]) -> Self {
        let mut child = command
            .args(["--output", "json", "dev"])
            .args(arguments)
            .current_dir(user.home.path())
            .env_clear()
            .envs(crate::machine::limit())
            .env("HOME", user.home.path())
            .env("TMPDIR", user.home.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        capture_stderr(&mut child);
        let (sender, events) = channel();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        thread::spawn(move || {
            for line in stdout.lines().map_while(Result::ok) {
                let _ = sender.send(serde_json::from_str(&line).unwrap());
            }
        });
        Self { child, events }
    }

    /// Waits for the next event, and asserts its name.
    #[track_caller]
    pub(crate) fn event(&self, name: &str) -> Value {
        let event = self.events.recv_timeout(EVENT_TIMEOUT).expect("an event in time");
        assert_eq!(event["event"], name, "{event}");
        event
    }

    /// Stops the cluster with SIGTERM, and returns the exit code.
    pub(crate) fn stop(&mut self) -> Option<i32> {
        kill_process(pid(u64::from(self.child.id())), Signal::TERM).unwrap();
        self.child.wait().unwrap().code()
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the URL of a gateway.
pub(crate) fn gateway(ready: &Value, i: usize) -> String {
    ready["gateways"][i].as_str().unwrap().to_owned()
}
