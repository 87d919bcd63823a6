//! The instances of a service that runs outside: processes that forget everything when they are
//! killed, and that do wrong when they are told to.

use crate::running::{instance_listeners, wait_for};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::{TcpListener, TcpStream},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};
use tempfile::TempDir;

/// The program, of which each instance is a process.
const PROGRAM: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/kill_loop/kv.py");

/// The exit code of an instance that died by its habit.
const DIED: i32 = 86;

/// What each replica's configuration says of its instance.
const TABLE: &str = "restore = \"snapshot\"\nsnapshot_entries = 200\n\
                     save_url = \"{service}/internal/state\"\n\
                     load_url = \"{service}/internal/state\"\n\
                     reset_url = \"{service}/internal/reset\"\n";

/// See the module.
pub(crate) struct Instances {
    /// Where they are, with `{i}` for the replica's number.
    pub(crate) service: String,
    ports: Vec<u16>,
    processes: Vec<Child>,
    /// Holds a folder for each instance, through which it is told its habit, and tells its
    /// behaviours.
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

    /// The table `[copy]` of a replica.
    pub(crate) fn table(&self, replica: usize) -> toml::Table {
        let service = self.service.replace("{i}", &replica.to_string());
        TABLE.replace("{service}", &service).parse().unwrap()
    }

    /// Kills instances as `kill -9` does, and starts them again, empty.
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

    /// Starts those again that died by their habit.
    pub(crate) fn restart_dead(&mut self) {
        for instance in 0..self.processes.len() {
            if let Some(status) = self.processes[instance].try_wait().unwrap() {
                assert_eq!(status.code(), Some(DIED), "copy {instance} failed");
                self.restart(instance);
            }
        }
    }

    /// Tells an instance its habit, and a seed.
    pub(crate) fn set_misbehaviour(&self, instance: usize, misbehaviour: &str) {
        let dir = folder_of(&self.folder, instance);
        fs::write(dir.join("habit.new"), misbehaviour).unwrap();
        fs::rename(dir.join("habit.new"), dir.join("habit")).unwrap();
    }

    /// Tells an instance to do right from now on.
    pub(crate) fn clear_misbehaviour(&self, instance: usize) {
        fs::remove_file(folder_of(&self.folder, instance).join("habit")).unwrap();
    }

    /// In which ways an instance did wrong so far, one after the other.
    pub(crate) fn recorded_variants(&self, instance: usize) -> Vec<String> {
        let record = fs::read_to_string(folder_of(&self.folder, instance).join("deeds"));
        record.unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// How many were killed.
    pub(crate) fn killed(&self) -> usize {
        self.killed
    }

    /// The URL of an instance that nobody called yet.
    pub(crate) fn start_fresh(&mut self) -> String {
        let (_, listeners) = instance_listeners(1);
        let port = listeners.into_iter().map(port).next().unwrap();
        self.ports.push(port);
        self.processes.push(spawn(port, None));
        format!("http://127.0.0.1:{port}")
    }

    /// What each instance holds, the fresh one's included.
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

/// Starts an instance, again where somebody's connection had taken its port meanwhile.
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
