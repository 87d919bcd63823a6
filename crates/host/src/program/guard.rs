//! The processes between a replica and its program.
//!
//! ```text
//! replica --pipe--> guard --pipe--> init (in the sandbox) --> sh -c LINE, and what that starts
//! ```
//!
//! Each of the two kills all its descendants when its child ends, and when its pipe does, which the
//! death of the process before it causes too. So whichever process is killed, nothing of the
//! program is left. A program without a sandbox is the guard's own child, in the guard's group.
//!
//! When a pipe ends, all of the program's processes first get `SIGTERM` and time to end. The shell
//! ends at once, but its child may have something to save.

use super::{
    GUARD_COMMAND, THIS_BINARY, descendants,
    sandbox::{Probe, Sandbox},
};
use rustix::{
    fs::{FlockOperation, flock},
    process::{Pid, Signal, kill_current_process_group, setpgid, setsid},
};
use serde::{Deserialize, Serialize};
use std::{
    convert::Infallible,
    fs::File,
    io::{self, Write as _},
    os::{fd::AsFd as _, unix::process::CommandExt as _},
    path::PathBuf,
    process::{Command, ExitStatus, Stdio, exit},
    time::Duration,
};
use tokio::{
    io::{copy, sink},
    net::unix::pipe::Receiver,
    runtime::Builder,
    signal::unix::{SignalKind, signal},
    time::timeout,
};

/// How long a program may take to end by itself.
const GRACE: Duration = Duration::from_secs(1);

/// The same where its files are kept, and what is written to the pipe to ask for that.
pub(super) const SAVE_GRACE: Duration = Duration::from_secs(5);
pub(super) const SAVE_REQUEST: &[u8] = b"s";

/// How much longer the guard waits for init.
const INIT_GRACE: Duration = Duration::from_millis(500);

/// What a process of this very binary is asked to be.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum ProcessRole {
    /// The guard. There is no sandbox where the system cannot confine a program.
    Guard(GuardedJob, Option<Sandbox>),
    /// The first process in a sandbox.
    Init(GuardedJob, Sandbox),
    /// A trial of what the system offers.
    Try(Probe),
}

/// What is run.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct GuardedJob {
    /// For `sh -c`.
    pub(super) line: String,
    /// The file that is locked as long as anything of it runs.
    pub(super) lock: PathBuf,
}

impl ProcessRole {
    /// The command that carries it out. The process ends when its standard input is closed.
    pub(super) fn command(&self) -> io::Result<Command> {
        let mut command = Command::new(THIS_BINARY);
        command.arg0("quorate").arg(GUARD_COMMAND).arg(serde_json::to_string(self)?);
        command.stdin(Stdio::piped());
        Ok(command)
    }
}

/// A command of this very binary that runs `line` unconfined, and ends all that it started when the
/// other end of the command's standard input is closed. `lock` is a file for it alone.
pub fn guarded(line: String, lock: PathBuf) -> io::Result<tokio::process::Command> {
    let mut command = ProcessRole::Guard(GuardedJob { line, lock }, None).command()?;
    command.process_group(0);
    Ok(command.into())
}

/// Runs a program as a replica ordered it. Does not come back: it ends with the program.
///
/// # Errors
/// Why the program was not started.
pub fn run_program(role: &str) -> Result<Infallible, String> {
    let result = match serde_json::from_str(role).map_err(|error| error.to_string())? {
        ProcessRole::Guard(job, sandbox) => guard(job, sandbox),
        ProcessRole::Init(job, sandbox) => init(&job, &sandbox),
        ProcessRole::Try(trial) => {
            let outcome = trial.run();
            let code = i32::from(outcome.is_err());
            print(&outcome.unwrap_or_else(|error| error.to_string()));
            exit(code)
        }
    };
    result.map_err(|error| error.to_string())
}

fn guard(job: GuardedJob, sandbox: Option<Sandbox>) -> io::Result<Infallible> {
    // Somebody who types this command may have it in another's group.
    let _ = setpgid(None, None);
    let lock = File::create(&job.lock)?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|error| io::Error::other(format!("{}: {error}", job.lock.display())))?;
    // Init holds it too, since either may be the last.
    flock(&lock, FlockOperation::LockShared)?;
    match sandbox {
        Some(sandbox) => {
            sandbox.prepare().map_err(sandbox_error)?;
            let ended = supervise(ProcessRole::Init(job, sandbox).command()?, INIT_GRACE)?;
            // Otherwise init has said how the program ended.
            print_exit(ended.filter(|status| status.code().is_none()));
        }
        None => print_exit(supervise(shell(&job.line), Duration::ZERO)?),
    }
    kill_current_process_group(Signal::KILL)?;
    Err(io::Error::other("the program's processes cannot be killed"))
}

fn init(job: &GuardedJob, sandbox: &Sandbox) -> io::Result<Infallible> {
    // The program gets neither the guard's process group nor the operator's terminal.
    setsid()?;
    let lock = File::open(&job.lock)?;
    flock(&lock, FlockOperation::LockShared)?;
    sandbox.enter(&job.line).map_err(sandbox_error)?;
    print_exit(supervise(shell(&job.line), Duration::ZERO)?);
    exit(0)
}

fn sandbox_error(error: io::Error) -> io::Error {
    io::Error::other(format!("the program cannot be confined: {error}"))
}

fn shell(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.arg("-c").arg(line).stdin(Stdio::null());
    command
}

/// Writes into the program's own output, where a person looks.
fn print(text: &str) {
    let _ = writeln!(io::stdout().lock(), "{text}");
}

fn print_exit(status: Option<ExitStatus>) {
    status.into_iter().for_each(|status| print(&format!("(ended with {status})")));
}

/// Runs a command, and leaves nothing of it behind. Tells how it ended, if it did so by itself.
/// The command gets `extra` time beside the program's own.
/// Starts no thread, which a process cannot do after it made a PID namespace.
fn supervise(command: Command, extra_grace: Duration) -> io::Result<Option<ExitStatus>> {
    descendants::become_subreaper()?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let status = runtime.block_on(wait_for_exit(command, extra_grace));
    descendants::kill_all();
    status
}

async fn wait_for_exit(
    mut command: Command,
    extra_grace: Duration,
) -> io::Result<Option<ExitStatus>> {
    // A signal for the whole group is the program's; this process stays to see it end.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut child_exited = signal(SignalKind::child())?;
    let mut parent = Receiver::from_owned_fd(io::stdin().as_fd().try_clone_to_owned()?)?;
    let mut child = command.spawn().map_err(|error| {
        let name = command.get_program().display();
        io::Error::other(format!("`{name}` cannot be run: {error}"))
    })?;
    let id = Pid::from_child(&child);
    let end = async {
        loop {
            child_exited.recv().await;
            if let Some(status) = descendants::reap(id) {
                return status;
            }
        }
    };
    let mut discard = sink();
    let may_save = tokio::select! {
        status = end => return Ok(Some(status)),
        read = copy(&mut parent, &mut discard) => read.is_ok_and(|bytes| bytes > 0),
        _ = terminate.recv() => false,
        _ = interrupt.recv() => false,
        _ = hangup.recv() => false,
    };
    if let Some(mut pipe) = child.stdin.take().filter(|_| may_save) {
        // Init may have ended by now.
        let _ = pipe.write_all(SAVE_REQUEST);
    }
    let _ = kill_current_process_group(Signal::TERM);
    let all_exited = async {
        while !descendants::are_gone() {
            child_exited.recv().await;
        }
    };
    let _ = timeout(if may_save { SAVE_GRACE } else { GRACE } + extra_grace, all_exited).await;
    Ok(None)
}
