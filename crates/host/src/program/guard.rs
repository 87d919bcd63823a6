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
    fs::{FlockOperation, Mode, flock},
    process::{Pid, Signal, kill_current_process_group, setpgid, setsid, umask},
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
    io::AsyncReadExt as _,
    net::unix::pipe::Receiver,
    runtime::Builder,
    signal::unix::{SignalKind, signal},
    time::{Instant, timeout_at},
};

/// How long a program may take to exit after `SIGTERM`.
const GRACE: Duration = Duration::from_secs(1);

/// How much longer the guard waits for init.
const INIT_GRACE: Duration = Duration::from_millis(500);

/// What the guard writes to its lock file if it did not have to kill the program.
pub(super) const CLEAN_STOP: &[u8] = b"clean";

/// How a supervised command ended.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Ended {
    ByItself(ExitStatus),
    /// It and all its descendants exited within the grace period.
    OnRequest(ExitStatus),
    Killed,
}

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
    /// The program's umask, unless it gets the operator's.
    pub(super) umask: Option<u32>,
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
    Ok(ProcessRole::Guard(GuardedJob { line, lock, umask: None }, None).command()?.into())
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
    let mut lock = File::create(&job.lock)?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|error| io::Error::other(format!("{}: {error}", job.lock.display())))?;
    // Init holds the lock too, because either process may exit last.
    flock(&lock, FlockOperation::LockShared)?;
    if let Some(mask) = job.umask {
        umask(Mode::from_raw_mode(mask));
    }
    let is_clean = match sandbox {
        Some(sandbox) => {
            sandbox.prepare().map_err(sandbox_error)?;
            let ended = supervise(ProcessRole::Init(job, sandbox).command()?, INIT_GRACE)?;
            // Unless a signal killed it, init has already printed the program's exit status.
            if matches!(ended, Ended::ByItself(status) if status.code().is_none()) {
                print_exit(ended);
            }
            matches!(ended, Ended::ByItself(it) | Ended::OnRequest(it) if it.success())
        }
        None => run_shell(&job.line)? != Ended::Killed,
    };
    if is_clean {
        // The guard kills itself, so it has no exit code. A failed write counts as a kill.
        let _ = lock.write_all(CLEAN_STOP);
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
    exit(i32::from(run_shell(&job.line)? == Ended::Killed))
}

fn sandbox_error(error: io::Error) -> io::Error {
    io::Error::other(format!("the program cannot be confined: {error}"))
}

fn run_shell(line: &str) -> io::Result<Ended> {
    let mut command = Command::new("sh");
    command.arg("-c").arg(line).stdin(Stdio::null());
    supervise(command, Duration::ZERO).inspect(|ended| print_exit(*ended))
}

/// Writes a line to the program's output, where an operator looks for it.
fn print(text: &str) {
    let _ = writeln!(io::stdout().lock(), "{text}");
}

fn print_exit(ended: Ended) {
    if let Ended::ByItself(status) = ended {
        print(&format!("(ended with {status})"));
    }
}

/// Runs a command, and then kills all its descendants.
/// `extra_grace` extends the program's grace period. This function starts no thread, because a
/// process cannot do that after it has created a PID namespace.
fn supervise(command: Command, extra_grace: Duration) -> io::Result<Ended> {
    descendants::become_subreaper()?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let status = runtime.block_on(wait_for_exit(command, extra_grace));
    descendants::kill_all();
    status
}

async fn wait_for_exit(mut command: Command, extra_grace: Duration) -> io::Result<Ended> {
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
    let mut end = async || loop {
        if let Some(status) = descendants::reap(id) {
            return status;
        }
        child_exited.recv().await;
    };
    let mut request = String::new();
    tokio::select! {
        status = end() => return Ok(Ended::ByItself(status)),
        _ = parent.read_to_string(&mut request) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        _ = hangup.recv() => {}
    }
    if let Some(mut pipe) = child.stdin.take() {
        // Init may have exited already.
        let _ = pipe.write_all(request.as_bytes());
    }
    let _ = kill_current_process_group(Signal::TERM);
    let deadline =
        Instant::now() + request.parse().map_or(GRACE, Duration::from_millis) + extra_grace;
    let Ok(status) = timeout_at(deadline, end()).await else { return Ok(Ended::Killed) };
    while !descendants::are_gone() {
        if timeout_at(deadline, child_exited.recv()).await.is_err() {
            return Ok(Ended::Killed);
        }
    }
    Ok(Ended::OnRequest(status))
}
