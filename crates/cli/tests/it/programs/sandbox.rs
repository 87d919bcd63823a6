//! The sandbox enforces what `quorate status` reports, on this kernel and on older ones.
//!
//! One replica runs `probe.py`, which touches only files, sockets and processes of its test. If the
//! tests run as root, each also runs as an unprivileged user.

mod linked_keys;
mod stacked_mounts;

use crate::{
    machine,
    running::{free_ports, pid, wait_for},
};
use quorate_testing::skip;
use quorate_version::Mechanism;
use rustix::process::{Signal, geteuid, kill_process};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs::{self, Permissions},
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            fs::{PermissionsExt as _, lchown},
            net::{SocketAddr, UnixDatagram, UnixListener},
            process::CommandExt as _,
        },
    },
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

/// The system's interpreter, which every user can run.
const PYTHON: &str = "/usr/bin/python3";

const NOBODY: u32 = 65_534;

/// A directory in the shared `/tmp`, with a cluster whose commands run as one user.
struct Fixture {
    children: Vec<Child>,
    folder: tempfile::TempDir,
    /// The open binary, because the other user may have no access to its directory.
    binary: fs::File,
    user: Option<u32>,
    base: u16,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        for child in &mut self.children {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Fixture {
    /// Returns a fixture for each user that the tests can run as.
    fn for_each_user() -> impl Iterator<Item = Self> {
        let can_switch_user = Command::new("true").uid(NOBODY).gid(NOBODY).status().is_ok();
        let other = (geteuid().is_root() && can_switch_user).then_some(Some(NOBODY));
        [None].into_iter().chain(other).map(|user| Self {
            children: Vec::new(),
            folder: tempfile::tempdir_in("/tmp").unwrap(),
            binary: fs::File::open(env!("CARGO_BIN_EXE_quorate")).unwrap(),
            user,
            base: free_ports(),
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
        fs::set_permissions(self.path(name), Permissions::from_mode(0o600)).unwrap();
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command
            .current_dir(self.folder.path())
            .env_clear()
            .envs(machine::limit())
            .env("HOME", self.folder.path());
        if let Some(user) = self.user {
            chown_recursively(self.folder.path(), user);
            command.uid(user).gid(user);
        }
        command
    }

    fn quorate(&self, arguments: &str) -> Command {
        let mut command = self.command("/proc/self/fd/0");
        command.args(arguments.split(' ')).stdin(self.binary.try_clone().unwrap());
        command
    }

    fn spawn(&mut self, command: &mut Command) -> u32 {
        let log = fs::File::options().create(true).append(true).open(self.path("log")).unwrap();
        self.children.push(command.stdout(Stdio::null()).stderr(log).spawn().unwrap());
        self.children.last().unwrap().id()
    }

    fn status(&self, format: &str) -> String {
        let url = format!("http://127.0.0.1:{}", self.base + 100);
        let output = self.quorate(&format!("--output {format} status {url}")).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    fn init(&self, more: &[&str]) {
        let init = format!("init --dir cluster --engine hybster --replicas 3 --port {}", self.base);
        let output = self.quorate(&init).args(more).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    fn configure(&self, change: impl FnOnce(String) -> String) {
        let path = self.path("cluster/r0/quorate.toml");
        fs::write(&path, change(fs::read_to_string(&path).unwrap())).unwrap();
    }

    /// Whether this fixture's user gets namespaces, which a machine may allow only to root.
    fn has_namespaces(&self) -> bool {
        let probe = self.command("unshare").args(["-Urpfu", "--mount-proc", "true"]).output();
        probe.is_ok_and(|output| output.status.success())
    }

    /// Waits until the program has printed a text, and returns all its output.
    fn wait_for_output(&self, text: &str) -> String {
        let path = self.path("cluster/r0/data/program/output.log");
        let output = || fs::read_to_string(&path).unwrap_or_default();
        wait_for("the program's output", || {
            let log = self.log();
            let failures = ["error[", "program-ended", "program-mechanism-missing"];
            assert!(!failures.iter().any(|failure| log.contains(failure)), "{log}");
            output().contains(text)
        });
        output()
    }

    fn log(&self) -> String {
        let read = |name| fs::read_to_string(self.path(name)).unwrap_or_default();
        read("log") + &read("cluster/r0/data/program/output.log")
    }
}

fn chown_recursively(path: &Path, user: u32) {
    // A running replica may remove a file meanwhile.
    let _ = lchown(path, Some(user), Some(user));
    if !path.is_symlink() {
        fs::read_dir(path)
            .into_iter()
            .flatten()
            .flatten()
            .for_each(|it| chown_recursively(&it.path(), user));
    }
}

/// A replica whose program has finished all its attempts.
struct ProbedReplica {
    fixture: Fixture,
    replica: u32,
    worked: BTreeMap<String, bool>,
    sandbox: Value,
    _sockets: (UnixListener, UnixListener, UnixDatagram),
}

impl ProbedReplica {
    /// Starts the replica. `limit` simulates an older kernel, and `settings` go into `[copy]`.
    fn start(mut fixture: Fixture, limit: &str, settings: &str) -> Self {
        let name = fixture.folder.path().file_name().unwrap().to_str().unwrap().to_owned();
        let sockets = (
            UnixListener::bind(fixture.path("database.sock")).unwrap(),
            UnixListener::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap(),
            UnixDatagram::bind(fixture.path("datagrams.sock")).unwrap(),
        );
        for file in ["secret", "named", "opened/file", "opened/archive/file"] {
            fixture.write(file, "text");
        }
        fixture.write("opened/backup/log/log-exchanges", "QRTE");
        let bystander = fixture.spawn(fixture.command("sleep").arg("600"));
        let facts = json!({
            "key": fixture.path("cluster/r0/keys/vote.key"),
            "counter": fixture.path("cluster/r0/data/counter.sock"),
            "secret": fixture.path("secret"),
            "named": fixture.path("named"),
            "opened": fixture.path("opened/file"),
            "archive": fixture.path("opened/archive/file"),
            "backup": fixture.path("opened/backup/log/log-exchanges"),
            "database": fixture.path("database.sock"),
            "datagrams": fixture.path("datagrams.sock"),
            "through": format!("/proc/{bystander}/root"),
            "scratch": format!("/tmp/{name}-scratch"),
            "worker": format!("worker{name}"),
            "abstract": name,
            "operations": fixture.base + 100,
            "bystander": bystander,
        });
        fixture.write("files/facts.json", &facts.to_string());
        fixture.write("files/probe.py", include_str!("probe.py"));
        let (named, database) = (&facts["named"], &facts["database"]);
        let line = format!("DATABASE={database} {PYTHON} probe.py {{port}} {named}");
        let agree = if limit.is_empty() && fixture.has_namespaces() {
            machine::agree().to_owned()
        } else {
            machine::agree_on(&[Mechanism::Trace])
        };
        fixture.init(&["--files", "files", "--run", &line, &agree]);
        let tables = "[log]\narchive = \"../../opened/archive\"\nkeep_days = 9\n\
                      [copy]\nopen = [\"../../opened\", \"/tmp\"]\n";
        fixture.configure(|text| text.replace("[copy]\n", &format!("{tables}{settings}\n")));
        let mut start = fixture.quorate("start --config cluster/r0/quorate.toml");
        let replica = fixture.spawn(start.env(machine::LIMIT, machine::limit_with(limit)));
        let result = fixture.path("cluster/r0/data/program/work/result.json");
        wait_for("the program's result", || {
            let log = fixture.log();
            assert!(!log.contains("error[") && !log.contains("program-ended"), "{limit}: {log}");
            result.exists()
        });
        let worked = serde_json::from_slice(&fs::read(result).unwrap()).unwrap();
        let mut status = String::new();
        wait_for("a status", || {
            status = fixture.status("json");
            !status.is_empty()
        });
        let sandbox = serde_json::from_str::<Value>(&status).unwrap()["copy"]["sandbox"].take();
        Self { fixture, replica, worked, sandbox, _sockets: sockets }
    }

    fn enforces(&self, protection: &str) -> bool {
        self.sandbox["enforced"].as_array().unwrap().contains(&protection.into())
    }

    /// Compares what the program could do with what the status reports.
    fn check(&self) {
        let Self { fixture, sandbox, .. } = self;
        let context = format!("as {:?} with {sandbox:#}\n{}", fixture.user, fixture.log());
        for (attempt, worked) in &self.worked {
            let expected = match attempt.split_once(": ").unwrap().0 {
                "unseen" => continue,
                "filter" => false,
                "needs" => true,
                "needs rename" => sandbox["landlock_abi"] != 1,
                "needs /tmp" => self.enforces("private-tmp"),
                kind => match kind.strip_prefix("needs ") {
                    Some(what) => !sandbox["restrictions"].to_string().contains(what),
                    None => !self.enforces(kind),
                },
            };
            assert_eq!(*worked, expected, "{attempt}, {context}");
        }
        for file in ["cluster/r0/keys/vote.key", "named"] {
            let metadata = fixture.path(file).metadata().unwrap();
            let is_private = metadata.permissions().mode() & 0o777 == 0o600;
            assert_eq!(is_private, self.enforces("file-modes"), "{file}, {context}");
            assert!(metadata.len() > 0, "{file}, {context}");
        }
        assert!(!Path::new(&format!("{}-scratch", fixture.folder.path().display())).exists());
        let text = fixture.status("text");
        for gap in sandbox["not_enforced"].as_array().unwrap() {
            let line = format!("NOT ENFORCED: {}: ", gap["name"].as_str().unwrap());
            assert!(text.contains(&line), "{text}");
        }
        assert!(text.contains("enforced: files, truncation"), "{text}");
    }

    /// Returns the pid of the program's detached worker, if it is running.
    fn worker(&self) -> Option<u32> {
        let name = format!("worker{}\0", self.fixture.folder.path().file_name()?.to_str()?);
        processes().find(|id| {
            fs::read(format!("/proc/{id}/cmdline")).is_ok_and(|it| it.ends_with(name.as_bytes()))
        })
    }
}

fn processes() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc").unwrap().flatten().filter_map(|it| it.file_name().to_str()?.parse().ok())
}

fn parent_of(process: u32) -> Option<u32> {
    let text = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    text.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok()
}

fn kill(process: u32) {
    kill_process(pid(process.into()), Signal::KILL).unwrap();
}

/// Returns no fixture if the machine cannot run the probe in a sandbox.
fn confining_fixtures() -> impl Iterator<Item = Fixture> {
    let has_python = Path::new(PYTHON).exists();
    if !has_python {
        skip(format!("{PYTHON} is missing"));
    }
    let can_probe = has_python && machine::require_sandbox();
    can_probe.then(Fixture::for_each_user).into_iter().flatten()
}

/// Checks the sandbox under each limit, and that no process of the program outlives its replica.
fn check_sandbox(limits: &[&str], settings: &str, more: impl Fn(&ProbedReplica)) {
    for limit in limits {
        for fixture in confining_fixtures() {
            let probed = ProbedReplica::start(fixture, limit, settings);
            probed.check();
            more(&probed);
            wait_for("the worker to run", || probed.worker().is_some());
            kill(probed.replica);
            wait_for("the worker to end", || probed.worker().is_none());
        }
    }
}

#[test]
fn the_sandbox_enforces_what_the_status_reports_on_this_kernel_and_older_ones() {
    check_sandbox(&["", "landlock=6", "landlock=1"], "", |probed| {
        assert!(probed.enforces("file-modes") && probed.enforces("unix-sockets"));
        if machine::require(&[Mechanism::Namespaces]) && probed.fixture.has_namespaces() {
            assert!(probed.enforces("private-tmp"), "{}", probed.sandbox);
            assert_eq!(probed.sandbox["restrictions"], json!([]));
        }
    });
}

#[test]
fn without_namespaces_seccomp_closes_the_gaps_and_the_status_says_so() {
    check_sandbox(&["no-namespaces", "landlock=2,no-namespaces"], "", |probed| {
        assert!(probed.enforces("file-modes") && probed.enforces("unix-sockets"));
        assert!(probed.fixture.status("text").contains("no namespaces ("));
    });
}

#[test]
fn a_program_that_may_use_all_sockets_still_gets_nothing_from_the_counter() {
    let allow = "allow = [\"unix-sockets\", \"file-modes\"]";
    check_sandbox(&["landlock=6,no-namespaces"], allow, |probed| {
        assert!(probed.worked["unix-sockets: the counter's"]);
        assert!(!probed.worked["files: ask the counter"]);
    });
}

#[test]
fn a_detached_worker_exits_whichever_ancestor_is_killed() {
    for generations in 1..=2 {
        let Some(fixture) = confining_fixtures().last() else { return };
        let probed = ProbedReplica::start(fixture, "", "");
        wait_for("the worker to run", || probed.worker().is_some());
        // The worker's parent is init, and init's parent is the guard.
        let worker = probed.worker().unwrap();
        kill((0..generations).fold(worker, |process, _| parent_of(process).unwrap()));
        wait_for("the worker to end", || parent_of(worker).is_none());
    }
}

#[test]
fn a_standalone_counter_outlives_its_replica_and_serves_no_other_user_or_chain() {
    let mut fixture = Fixture::for_each_user().last().unwrap();
    let user = fixture.user.unwrap_or(geteuid().as_raw()).to_string();
    let folder = tempfile::tempdir_in("/tmp").unwrap();
    fs::set_permissions(&folder, Permissions::from_mode(0o755)).unwrap();
    let socket = folder.path().join("counter.sock");
    let counter = |user: &str, socket: &Path| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        command.args(["counter", "--replica-user", user, "--socket"]).arg(socket);
        command
    };
    let refusal =
        |mut command: Command| String::from_utf8(command.output().unwrap().stderr).unwrap();
    fixture.spawn(&mut counter(&user, &socket));
    fixture.init(&[]);
    fixture.configure(|text| format!("counter_socket = {socket:?}\n{text}"));
    let start = "start --config cluster/r0/quorate.toml";
    for (starts, signal) in (1..).zip([Signal::TERM, Signal::KILL, Signal::TERM]) {
        let replica = fixture.spawn(&mut fixture.quorate(start));
        wait_for("a status", || !fixture.status("json").is_empty());
        // A kill loses the lines that the replica has not written yet.
        wait_for("the counter's key", || fixture.log().matches(" key=").count() == starts);
        kill_process(pid(replica.into()), signal).unwrap();
        fixture.children.pop().unwrap().wait().unwrap();
    }
    let log = fixture.log();
    let keys: Vec<_> = log.split(" key=").skip(1).map(|rest| &rest[..64]).collect();
    assert_eq!(keys, [keys[0]; 3], "{log}");
    assert!(refusal(counter(&user, &socket)).contains("a counter already listens"));

    fs::remove_dir_all(fixture.path("cluster")).unwrap();
    fixture.init(&[]);
    fixture.configure(|text| format!("counter_socket = {socket:?}\n{text}"));
    assert!(refusal(fixture.quorate(start)).contains("it serves the chain"));

    // A counter always serves root.
    if user != "0" {
        let other = folder.path().join("other.sock");
        fixture.spawn(&mut counter("61001", &other));
        fixture.configure(|text| text.replace("counter.sock", "other.sock"));
        assert!(refusal(fixture.quorate(start)).contains("does not serve the user"));
    }
}
