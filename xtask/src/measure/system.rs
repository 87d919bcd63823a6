//! Starts and stops the processes of a system under test.
//!
//! The processes stay in the runner's process group, unlike those of `quorate_system::Child`, so
//! Ctrl-C also ends the peers, which do not watch their standard input.

use super::load::{Load, Request};
use crate::path_error;
use serde_json::Value;
use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::{Duration, Instant},
};

/// The longest wait for a system to start, to stop or to reach an expected state.
pub(super) const TIMEOUT: Duration = Duration::from_secs(120);

/// A group of processes that serve requests. Dropping it stops them.
#[derive(Debug, Default)]
pub(super) struct System {
    /// The directory for its data and logs.
    pub(super) dir: PathBuf,
    /// The `HOST:PORT` at which each node serves clients.
    pub(super) nodes: Vec<String>,
    /// The index of the leading node, or 0 if the leader does not matter.
    pub(super) leader: usize,
    /// The process id of each node.
    pub(super) pids: Vec<u32>,
    /// The `HOST:PORT` of each replica's operations listener. Only Quorate has them.
    pub(super) operations: Vec<String>,
    /// The gateway's `HOST:PORT` and the process id of each sequencer of layer 2.
    pub(super) sequencers: Vec<(String, u32)>,
    children: Vec<Child>,
}

impl System {
    /// Returns a system without processes, and empties its directory.
    pub(super) fn new(dir: &Path) -> Result<Self, String> {
        remove_dir(dir)?;
        fs::create_dir_all(dir).map_err(path_error(dir))?;
        Ok(Self::at(dir))
    }

    /// Returns a system without processes, in a directory that exists.
    pub(super) fn at(dir: &Path) -> Self {
        let mut system = Self::default();
        system.dir = dir.to_owned();
        system
    }

    /// Runs `quorate dev` with further `arguments`, and waits until the cluster is ready.
    pub(super) fn start_cluster(
        quorate: &Path,
        dir: &Path,
        port: u16,
        arguments: &[&str],
    ) -> Result<Self, String> {
        Self::new(dir)?;
        Self::resume_cluster(quorate, dir, port, arguments)
    }

    /// Like [`Self::start_cluster`], but keeps the cluster that has run in the directory.
    pub(super) fn resume_cluster(
        quorate: &Path,
        dir: &Path,
        port: u16,
        arguments: &[&str],
    ) -> Result<Self, String> {
        // The earlier run's output must not count as this one's.
        let _ = fs::remove_file(dir.join("quorate.log"));
        let mut system = Self::at(dir);
        let mut command = Command::new(quorate);
        command.args(["dev", "--output", "json", "--no-restart", "--port", &port.to_string()]);
        command.arg("--dir").arg(system.cluster_dir()).args(arguments);
        let log = system.spawn("quorate", &mut command)?;
        let ready = system.wait_until_ready(|| {
            let text = fs::read_to_string(&log).ok()?;
            let mut events = text.lines().filter_map(|line| serde_json::from_str(line).ok());
            events.find(|event: &Value| event["event"] == "ready")
        })?;
        let items = |name: &str| ready[name].as_array().into_iter().flatten();
        let address = |url: &Value| Some(url.as_str()?.trim_start_matches("http://").to_owned());
        let pid = |replica: &Value| u32::try_from(replica["pid"].as_u64()?).ok();
        system.nodes = items("gateways").filter_map(address).collect();
        system.operations = items("operations").filter_map(address).collect();
        system.pids = items("replicas").filter_map(pid).collect();
        let sequencer = |sequencer: &Value| address(&sequencer["gateway"]).zip(pid(sequencer));
        system.sequencers = items("sequencers").filter_map(sequencer).collect();
        Ok(system)
    }

    /// Returns the directory of a Quorate cluster, which holds its policy and replicas.
    pub(super) fn cluster_dir(&self) -> PathBuf {
        self.dir.join("cluster")
    }

    /// Returns a load that writes new keys through all of a Quorate cluster's gateways.
    pub(super) fn writes(&self, payload: u64, connections: u64) -> Load {
        Load::new(&self.nodes, Request::put(payload), connections)
    }

    /// Starts a process, and returns the path of the file to which its output is appended.
    pub(super) fn spawn(&mut self, name: &str, command: &mut Command) -> Result<PathBuf, String> {
        let log = self.dir.join(format!("{name}.log"));
        let stdout = fs::File::options().create(true).append(true).open(&log);
        let stdout = stdout.map_err(path_error(&log))?;
        let stderr = stdout.try_clone().map_err(path_error(&log))?;
        let child = command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn();
        let child = child.map_err(|error| format!("cannot start {name}: {error}"))?;
        self.pids.push(child.id());
        self.children.push(child);
        Ok(log)
    }

    /// Polls `probe` until it returns a value. Fails as soon as a process has exited.
    pub(super) fn wait_until_ready<T>(
        &mut self,
        probe: impl Fn() -> Option<T>,
    ) -> Result<T, String> {
        let outcome = poll(|| match self.children.iter_mut().any(has_exited) {
            true => Some(None),
            false => probe().map(Some),
        });
        let error = format!("the system did not start; see the logs in {}", self.dir.display());
        outcome.flatten().ok_or(error)
    }

    /// Waits until all processes have exited by themselves.
    pub(super) fn wait_until_exited(&mut self) -> Result<(), String> {
        let exited = poll(|| self.children.iter_mut().all(has_exited).then_some(()));
        exited
            .ok_or_else(|| format!("a process still runs; see the logs in {}", self.dir.display()))
    }

    /// Forgets the processes that have exited.
    pub(super) fn reap(&mut self) {
        self.children.retain_mut(|child| !has_exited(child));
    }
}

impl Drop for System {
    /// Sends SIGTERM to all processes, and kills those that still run after the timeout.
    fn drop(&mut self) {
        self.reap();
        for child in &self.children {
            let _ = Command::new("kill").args(["-TERM", &child.id().to_string()]).status();
        }
        poll(|| self.children.iter_mut().all(has_exited).then_some(()));
        for child in &mut self.children {
            let _ = child.kill().and_then(|()| child.wait());
        }
    }
}

fn has_exited(child: &mut Child) -> bool {
    !matches!(child.try_wait(), Ok(None))
}

/// Calls `probe` until it returns a value, for at most [`TIMEOUT`].
pub(super) fn poll<T>(mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let value = probe();
        if value.is_some() || Instant::now() > deadline {
            return value;
        }
        sleep(Duration::from_millis(20));
    }
}

/// Removes a directory, if it exists. It retries while the directory is not empty, because a
/// CometBFT process may still write for a moment after its replica has exited.
pub(super) fn remove_dir(dir: &Path) -> Result<(), String> {
    use std::io::ErrorKind::{DirectoryNotEmpty, NotFound};
    let outcome = poll(|| match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == DirectoryNotEmpty => None,
        Err(error) if error.kind() == NotFound => Some(Ok(())),
        outcome => Some(outcome),
    });
    outcome.unwrap_or_else(|| Err(DirectoryNotEmpty.into())).map_err(path_error(dir))
}

/// Sends a GET request, and parses the response's body as JSON.
pub(super) fn fetch_json(node: &str, path: &str) -> Option<Value> {
    serde_json::from_str(&fetch(node, "GET", path, "")?).ok()
}

/// Returns the value of a metric, from a replica's operations listener.
pub(super) fn metric(operations: &str, name: &str) -> Result<f64, String> {
    let metrics = fetch(operations, "GET", "/metrics", "").unwrap_or_default();
    let line = metrics.lines().find(|line| line.starts_with(name));
    let value = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.ok_or_else(|| format!("the replica reports no {name}"))
}

/// Sends one request, and returns the response's body, whatever its status.
pub(super) fn fetch(node: &str, method: &str, path: &str, body: &str) -> Option<String> {
    let mut stream = TcpStream::connect(node).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    let headers = format!("Host: {node}\r\nContent-Length: {}", body.len());
    let request = format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response.split_once("\r\n\r\n")?.1.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_exits_fails_the_start_and_the_others_are_stopped() {
        let dir = std::env::temp_dir().join(format!("quorate-system-{}", std::process::id()));
        let mut system = System::new(&dir).unwrap();
        system.spawn("runs", Command::new("sleep").arg("600")).unwrap();
        assert_eq!(system.wait_until_ready(|| Some(1)), Ok(1));
        system.spawn("exits", &mut Command::new("true")).unwrap();
        assert!(system.wait_until_ready(|| None::<()>).unwrap_err().contains("did not start"));
        let process = PathBuf::from(format!("/proc/{}", system.pids[0]));
        drop(system);
        assert!(!process.exists());
        remove_dir(&dir).unwrap();
    }
}
