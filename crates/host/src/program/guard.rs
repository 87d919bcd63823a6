//! The processes between a replica and its program.
//!
//! ```text
//! replica --pipe--> guard --pipe--> init (in the sandbox) --> sh -c LINE, and its descendants
//! ```
//!
//! The guard and init each kill all their descendants when their child exits or their pipe closes.
//! The pipe also closes when the parent dies. So whichever process is killed, nothing of the
//! program remains. A program without a sandbox is the guard's child, in the guard's process group.
//!
//! When a pipe closes, all of the program's processes first get `SIGTERM` and time to exit. The
//! shell exits at once, but its child may have something to save.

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

/// How long a program may take to exit after `SIGTERM`.
const GRACE: Duration = Duration::from_secs(1);

/// The grace period for a program whose files are kept, and the byte on the pipe that requests it.
pub(super) const SAVE_GRACE: Duration = Duration::from_secs(5);
pub(super) const SAVE_REQUEST: &[u8] = b"s";

/// How much longer the guard waits for init.
const INIT_GRACE: Duration = Duration::from_millis(500);

/// The job of a helper process that runs this binary.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum ProcessRole {
    /// The guard. It has no sandbox if the system cannot confine a program.
    Guard(GuardedJob, Option<Sandbox>),
    /// The first process in a sandbox.
    Init(GuardedJob, Sandbox),
    /// A probe of a kernel feature.
    Probe(Probe),
}

/// The program that a guard runs.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct GuardedJob {
    /// The command line for `sh -c`.
    pub(super) line: String,
    /// The file that is locked while any process of the program runs.
    pub(super) lock: PathBuf,
}

impl ProcessRole {
    /// Returns the command that starts the process. It exits when its standard input is closed.
    pub(super) fn command(&self) -> io::Result<Command> {
        let mut command = Command::new(THIS_BINARY);
        command.arg0("quorate").arg(GUARD_COMMAND).arg(serde_json::to_string(self)?);
        command.stdin(Stdio::piped());
        Ok(command)
    }
}

/// Returns a command for [`quorate_system::Child::start_guard`] that runs `line` below a guard,
/// without a sandbox. Nothing else may use the file `lock`.
pub fn guarded_command(line: String, lock: PathBuf) -> io::Result<tokio::process::Command> {
    Ok(ProcessRole::Guard(GuardedJob { line, lock }, None).command()?.into())
}

/// Runs this process in a role that a replica encoded as JSON. It exits with the program.
///
/// # Errors
/// The reason why the program was not started.
pub fn run_program(role: &str) -> Result<Infallible, String> {
    let result = match serde_json::from_str(role).map_err(|error| error.to_string())? {
        ProcessRole::Guard(job, sandbox) => guard(job, sandbox),
        ProcessRole::Init(job, sandbox) => init(&job, &sandbox),
        ProcessRole::Probe(probe) => {
            let outcome = probe.run();
            let code = i32::from(outcome.is_err());
            print(&outcome.unwrap_or_else(|error| error.to_string()));
            exit(code)
        }
    };
    result.map_err(|error| error.to_string())
}

fn guard(job: GuardedJob, sandbox: Option<Sandbox>) -> io::Result<Infallible> {
    // If a user typed this command, the process may be in another program's group.
    let _ = setpgid(None, None);
    let lock = File::create(&job.lock)?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|error| io::Error::other(format!("{}: {error}", job.lock.display())))?;
    // Init holds the lock too, because either process may exit last.
    flock(&lock, FlockOperation::LockShared)?;
    match sandbox {
        Some(sandbox) => {
            sandbox.prepare().map_err(sandbox_error)?;
            let ended = supervise(ProcessRole::Init(job, sandbox).command()?, INIT_GRACE)?;
            // Unless a signal killed it, init has already printed the program's exit status.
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

/// Writes a line to the program's output, where an operator looks for it.
fn print(text: &str) {
    let _ = writeln!(io::stdout().lock(), "{text}");
}

fn print_exit(status: Option<ExitStatus>) {
    status.into_iter().for_each(|status| print(&format!("(ended with {status})")));
}

/// Runs a command, and then kills all its descendants. Returns its status if it exited by itself.
/// `extra_grace` extends the program's grace period. This function starts no thread, because a
/// process cannot do that after it has created a PID namespace.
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
    // A signal to the whole group is meant for the program. This process stays until that exits.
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
        // Init may have exited already.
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
