//! The instances of an external service: processes that lose their state when killed, and that
//! misbehave on request.

use crate::running::{instance_listeners, wait_for};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};
use tempfile::TempDir;

/// The program that each instance runs.
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/kill_loop/kv.py");

/// The exit code of an instance that died on purpose.
const DIED: i32 = 86;

/// Each replica's settings for its instance.
const TABLE: &str = "restore = \"snapshot\"\nsnapshot_entries = 200\n\
                     save_url = \"{service}/internal/state\"\n\
                     load_url = \"{service}/internal/state\"\n\
                     reset_url = \"{service}/internal/reset\"\n";

/// The instance processes, one per replica.
pub(crate) struct Instances {
    /// Their URL, with `{i}` for the replica's number.
    pub(crate) service: String,
    ports: Vec<u16>,
    processes: Vec<Child>,
    /// Contains a directory per instance, with the files `misbehaviour` and `record`.
    folder: TempDir,
    killed: usize,
}

impl Instances {
    /// Starts an instance for each replica.
    pub(crate) fn start() -> Self {
        let (service, listeners) = instance_listeners(4);
        let ports: Vec<u16> = listeners.into_iter().map(port).collect();
        let folder = tempfile::tempdir().unwrap();
        let start = |(instance, port): (usize, &u16)| {
            let dir = folder_of(&folder, instance);
            fs::create_dir(&dir).unwrap();
            spawn(*port, Some(&dir))
        };
        let processes = ports.iter().enumerate().map(start).collect();
        Self { service, ports, processes, folder, killed: 0 }
    }

    /// Returns a replica's `[copy]` table.
    pub(crate) fn table(&self, replica: usize) -> toml::Table {
        let service = self.service.replace("{i}", &replica.to_string());
        TABLE.replace("{service}", &service).parse().unwrap()
    }

    /// Kills instances with SIGKILL, and restarts them with an empty state.
    pub(crate) fn kill(&mut self, instances: &[usize]) {
        for &instance in instances {
            let process = &mut self.processes[instance];
            process.kill().unwrap();
            process.wait().unwrap();
            self.killed += 1;
        }
        for &instance in instances {
            self.restart(instance);
        }
    }

    fn restart(&mut self, instance: usize) {
        let dir = folder_of(&self.folder, instance);
        self.processes[instance] = spawn(self.ports[instance], Some(&dir));
    }

    /// Restarts the instances that died on purpose.
    pub(crate) fn restart_dead(&mut self) {
        for instance in 0..self.processes.len() {
            if let Some(status) = self.processes[instance].try_wait().unwrap() {
                assert_eq!(status.code(), Some(DIED), "instance {instance} failed");
                self.restart(instance);
            }
        }
    }

    /// Sets an instance's misbehaviour and seed.
    pub(crate) fn set_misbehaviour(&self, instance: usize, misbehaviour: &str) {
        let dir = folder_of(&self.folder, instance);
        fs::write(dir.join("misbehaviour.new"), misbehaviour).unwrap();
        fs::rename(dir.join("misbehaviour.new"), dir.join("misbehaviour")).unwrap();
    }

    /// Makes an instance behave correctly again.
    pub(crate) fn clear_misbehaviour(&self, instance: usize) {
        fs::remove_file(folder_of(&self.folder, instance).join("misbehaviour")).unwrap();
    }

    /// Returns the variants of misbehaviour that an instance has recorded, in order.
    pub(crate) fn recorded_variants(&self, instance: usize) -> Vec<String> {
        let record = fs::read_to_string(folder_of(&self.folder, instance).join("record"));
        record.unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// Returns how many instances were killed.
    pub(crate) fn killed(&self) -> usize {
        self.killed
    }

    /// Starts an additional, empty instance, and returns its URL.
    pub(crate) fn start_fresh(&mut self) -> String {
        let (_, listeners) = instance_listeners(1);
        let port = listeners.into_iter().map(port).next().unwrap();
        self.ports.push(port);
        self.processes.push(spawn(port, None));
        format!("http://127.0.0.1:{port}")
    }

    /// Returns the state of each instance, including the additional one.
    pub(crate) fn states(&self) -> Vec<String> {
        self.ports.iter().map(|port| state(*port)).collect()
    }
}

impl Drop for Instances {
    fn drop(&mut self) {
        for process in &mut self.processes {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn port(listener: TcpListener) -> u16 {
    listener.local_addr().unwrap().port()
}

fn folder_of(folder: &TempDir, instance: usize) -> PathBuf {
    folder.path().join(instance.to_string())
}

/// Starts an instance. Retries if another connection has taken its port meanwhile.
fn spawn(port: u16, dir: Option<&Path>) -> Child {
    let start = || {
        let mut command = Command::new("python3");
        command
            .args([PROGRAM, &port.to_string()])
            .args(dir)
            .stdin(Stdio::null())
            .stderr(Stdio::null());
        command.spawn().expect("python3 runs")
    };
    let mut process = start();
    wait_for("an instance to listen", || {
        if process.try_wait().unwrap().is_some() {
            process = start();
        }
        TcpStream::connect(("127.0.0.1", port)).is_ok()
    });
    process
}

fn state(port: u16) -> String {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let request = "GET /internal/state HTTP/1.1\r\nHost: instance\r\nConnection: close\r\n\r\n";
    socket.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    socket.read_to_string(&mut text).unwrap();
    assert!(text.starts_with("HTTP/1.1 200 "), "{text}");
    text.split_once("\r\n\r\n").unwrap().1.to_owned()
}
