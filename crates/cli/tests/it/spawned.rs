//! Owns one run of a replica or of another server, with the same environment, log and cleanup in
//! every test.

use crate::binary::User;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, OpenOptions},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::LazyLock,
};

/// The path of CometBFT, which a process with a different home directory might not find.
static COMETBFT: LazyLock<Option<PathBuf>> =
    LazyLock::new(|| quorate_node::cometbft::find(None).ok());

/// A process that is killed on drop. If the test has failed, it then prints the end of its log.
pub(crate) struct Spawned {
    pub(crate) child: Child,
    pub(crate) log: PathBuf,
}

impl Spawned {
    /// Appends the command's output to `log`.
    pub(crate) fn new(command: &mut Command, log: impl Into<PathBuf>) -> Self {
        let log = log.into();
        let file = OpenOptions::new().create(true).append(true).open(&log).unwrap();
        command.stdin(Stdio::piped()).stdout(file.try_clone().unwrap()).stderr(file);
        Self { child: command.spawn().unwrap(), log }
    }

    /// Starts the member in the folder `cluster/rN`, with its output in `rN.log`.
    pub(crate) fn replica(user: &User, number: u16) -> Self {
        let config = format!("cluster/r{number}/quorate.toml");
        Self::new(
            quorate_of(user).args(["start", "--config", &config]),
            user.path(&format!("r{number}.log")),
        )
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Signals the process, unless it has exited.
    pub(crate) fn signal(&mut self, signal: Signal) {
        if self.child.try_wait().unwrap().is_none() {
            kill_process(Pid::from_child(&self.child), signal).unwrap();
        }
    }

    pub(crate) fn wait(mut self) -> ExitStatus {
        self.child.wait().unwrap()
    }
}

impl Drop for Spawned {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
        if std::thread::panicking() {
            let log = self.log();
            eprintln!("the end of {}:", self.log.display());
            log.lines()
                .skip(log.lines().count().saturating_sub(20))
                .for_each(|line| eprintln!("  {line}"));
        }
    }
}

pub(crate) fn quorate_of(user: &User) -> Command {
    command_in(Path::new(env!("CARGO_BIN_EXE_quorate")), user.home.path())
}

/// Returns a command that runs in a folder, without the developer's own settings.
pub(crate) fn command_in(program: &Path, folder: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(folder)
        .env_clear()
        .envs(crate::machine::limit())
        .env("HOME", folder)
        .env("TMPDIR", folder);
    command.envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    command.envs(std::env::var_os("QUORATE_LOG").map(|filter| ("QUORATE_LOG", filter)));
    command.envs(COMETBFT.as_ref().map(|path| ("QUORATE_COMETBFT", path)));
    command
}
