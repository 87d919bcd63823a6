//! Runs `quorate` with its own home directory.

use rustix::process::{Pid, Signal, kill_process};
use std::{
    path::Path,
    process::{Command, Output, Stdio},
    sync::mpsc::{RecvTimeoutError, channel},
    thread,
    time::Duration,
};

/// The time after which a command counts as hung, even on a slow and busy machine. It is killed, so
/// that its test fails instead of waiting forever.
const RUN_TIMEOUT: Duration = Duration::from_secs(600);

/// A user with a temporary home directory and an empty environment.
pub(crate) struct User {
    pub(crate) home: tempfile::TempDir,
}

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) exit: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl User {
    /// Creates a user who has never used Quorate.
    pub(crate) fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap() }
    }

    /// Runs the binary in the home directory.
    pub(crate) fn run(&self, arguments: &[&str]) -> Run {
        self.run_with(arguments, &[], b"")
    }

    /// Runs a command line whose arguments have no spaces.
    pub(crate) fn line(&self, line: &str) -> Run {
        self.run(&line.split(' ').collect::<Vec<_>>())
    }

    /// Runs the binary with environment variables and standard input.
    pub(crate) fn run_with(
        &self,
        arguments: &[&str],
        environment: &[(&str, &str)],
        input: &[u8],
    ) -> Run {
        let mut child = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(arguments)
            .current_dir(self.home.path())
            .env_clear()
            .envs(crate::machine::limit())
            .env("HOME", self.home.path())
            .envs(environment.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        std::io::Write::write_all(&mut child.stdin.take().unwrap(), input).unwrap();
        let (finished_sender, finished) = channel::<()>();
        let pid = Pid::from_child(&child);
        thread::spawn(move || {
            if finished.recv_timeout(RUN_TIMEOUT) == Err(RecvTimeoutError::Timeout) {
                let _ = kill_process(pid, Signal::KILL);
            }
        });
        let output = child.wait_with_output().unwrap();
        drop(finished_sender);
        let status = output.status;
        assert!(status.code().is_some(), "`quorate {}` was killed: {status}", arguments.join(" "));
        output.into()
    }

    /// Runs a shell script in the home directory, which must succeed.
    pub(crate) fn shell(&self, script: &str) {
        let status = Command::new("sh").args(["-ec", script]).current_dir(&self.home).status();
        assert!(status.unwrap().success(), "{script}");
    }

    /// Returns a path in the home directory.
    pub(crate) fn path(&self, name: &str) -> String {
        self.home.path().join(name).to_str().unwrap().to_owned()
    }

    /// Writes a file into the home directory, and returns its path.
    pub(crate) fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> String {
        std::fs::write(self.home.path().join(name), contents).unwrap();
        self.path(name)
    }

    /// Gives a cluster that has never started an edition that `init` no longer offers.
    pub(crate) fn lower_edition(&self, cluster: &str, edition: u8) {
        let newest = format!("edition-{}", quorate_version::Profile::NEWEST.edition);
        for member in std::fs::read_dir(self.path(cluster)).unwrap() {
            let path = member.unwrap().path().join("quorate.toml");
            let Ok(config) = std::fs::read_to_string(&path) else { continue };
            assert!(config.contains(&newest), "{config}");
            std::fs::write(path, config.replace(&newest, &format!("edition-{edition}"))).unwrap();
        }
    }
}

impl From<Output> for Run {
    fn from(output: Output) -> Self {
        Self {
            exit: output.status.code().unwrap(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            // Only a slow machine gets these notes.
            stderr: String::from_utf8_lossy(&output.stderr)
                .split_inclusive('\n')
                .filter(|line| !line.starts_with("still "))
                .collect(),
        }
    }
}

impl Run {
    /// Asserts the exit code.
    #[track_caller]
    pub(crate) fn exits(self, exit: i32) -> Self {
        assert_eq!(self.exit, exit, "{self:?}");
        self
    }

    /// Asserts the exit code and the error code.
    #[track_caller]
    pub(crate) fn fails(self, exit: i32, code: &str) -> Self {
        assert!(self.stderr.contains(&format!("error[{code}]: ")), "{self:?}");
        self.exits(exit)
    }

    /// Parses standard output as JSON.
    #[track_caller]
    pub(crate) fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// Returns the path of a file of the example exchange, which an independent implementation wrote.
pub(crate) fn example(name: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/example");
    dir.join(name).to_str().unwrap().to_owned()
}
