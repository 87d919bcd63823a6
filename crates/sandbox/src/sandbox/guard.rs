//! The processes between a replica and its program.
//!
//! ```text
//! replica --pipe--> guard --pipe--> init (in the sandbox) --> sh -c LINE, and its descendants
//! replica --pipe--> guard --pipe--> init --> an image's process 1 (in the sandbox), from edition 4
//! ```
//!
//! The guard and init each kill all their descendants when their child exits or their pipe closes.
//! The pipe also closes when the parent dies. So whichever process is killed, nothing of the
//! program remains. A program that is neither confined nor traced is the guard's own child.
//!
//! When the guard's pipe closes, the program first gets signals and time to save. The guard sends
//! those if it traces a program of edition 4 or later. Otherwise the program's parent does.

use super::{
    Sandbox, descriptors, first,
    kernel::Probe,
    launch, mounts,
    network::{NetworkPlan, holder},
    old_stop::OldStop,
    stop::Stopped,
    supervisor::{self, Ended, StopRules, supervise},
};
use crate::{
    clock_file::TimeFiles,
    messages::{NOT_CONFINED, TracedProgram},
    notices::print_line,
    preload, tracer,
};
use nix::sys::personality::{self, Persona};
use quorate_system::room::Room;
use quorate_version::{Behaviour, image_parts::ImageCommand};
use rustix::{
    fs::{FlockOperation, Mode, flock},
    process::{Signal, kill_current_process_group, setpgid, setsid, umask},
};
use serde::{Deserialize, Serialize};
use std::{
    convert::Infallible,
    fs::File,
    io::{self, Write as _},
    os::unix::process::CommandExt as _,
    path::PathBuf,
    process::{Command, Stdio, exit},
    time::Duration,
};

/// The running binary, even if its file has been replaced.
const THIS_BINARY: &str = "/proc/self/exe";

/// The hidden command of the binary that runs [`run_program`].
pub const GUARD_COMMAND: &str = "run-program";

/// How much longer the guard waits for init.
const INIT_GRACE: Duration = Duration::from_millis(500);

/// The job of a helper process that runs this binary.
#[derive(Debug, Deserialize, Serialize)]
pub enum ProcessRole {
    /// The guard. It has no sandbox if the system cannot confine a program.
    Guard(GuardedJob, Option<Sandbox>),
    /// The parent of the program, in its sandbox or below the tracer.
    Init(GuardedJob, Option<Sandbox>),
    /// The process that becomes an image's entrypoint, as process 1.
    First(GuardedJob, Sandbox),
    /// The process that makes a private network, and holds it. It writes mail to that file.
    Holder(NetworkPlan, Option<PathBuf>),
    /// A probe of a kernel feature.
    Probe(Probe),
}

/// The program that a guard runs.
#[derive(Debug, Default, Deserialize, Serialize)]
pub struct GuardedJob {
    /// The command line for `sh -c`.
    pub line: String,
    /// What runs instead of the shell.
    pub image: Option<ImageCommand>,
    /// The path at which the program sees the library that saves it stops.
    pub library: Option<PathBuf>,
    /// Likewise, the library for OpenSSL.
    pub openssl_library: Option<PathBuf>,
    /// The file that is locked while any process of the program runs.
    pub lock: PathBuf,
    /// The program's umask, unless it gets the operator's.
    pub umask: Option<u32>,
    /// Its limit on open files, unless it gets the operator's.
    pub descriptors: Option<u64>,
    /// What the tracer needs, if the program is traced.
    pub traced: Option<TracedProgram>,
    /// Whether its memory addresses are the same at each start.
    pub has_fixed_addresses: bool,
    /// How it is treated.
    pub behaviour: Behaviour,
    /// Whether it is a dump script, which has done its work when it exits with 0.
    pub is_script: bool,
}

impl GuardedJob {
    /// Sets this process's limits, and returns the program's command. It must be confined by now.
    pub(super) fn prepare_program(&self) -> io::Result<Command> {
        self.descriptors.into_iter().try_for_each(descriptors::set_limit)?;
        let shell = ["sh", "-c", &self.line].map(str::to_owned);
        let words = self.image.as_ref().map_or(&shell[..], |image| &image.words);
        let (program, arguments) = words.split_first().ok_or(io::ErrorKind::InvalidInput)?;
        let mut command = Command::new(program);
        command.args(arguments).stdin(Stdio::null());
        launch::unpack(&mut command)?;
        if let Some(library) = &self.openssl_library {
            preload::require(&mut command, library)?;
        }
        if let Some(library) = &self.library {
            preload::add_to(&mut command, library);
        }
        Ok(command)
    }

    fn stop_signal(&self) -> i32 {
        self.image.as_ref().map_or(libc::SIGTERM, |image| image.stop_signal)
    }

    /// Returns how a guard stops its init.
    fn stop_of_init(&self) -> StopRules {
        if self.behaviour.ends_in_order && self.traced.is_some() {
            return StopRules::Ordered(self.stop_signal());
        }
        StopRules::Old(OldStop { extra_grace: INIT_GRACE, ..OldStop::default() })
    }

    /// Returns how the program's parent stops it.
    fn stop_of_program(&self) -> StopRules {
        if !self.behaviour.ends_in_order {
            return StopRules::Old(OldStop {
                signals_daemons: self.behaviour.signals_daemons,
                first_signal: self.image.as_ref().map(|image| image.stop_signal),
                is_program: true,
                is_traced: self.traced.is_some(),
                ..OldStop::default()
            });
        }
        if self.traced.is_some() {
            StopRules::ByGuard
        } else {
            StopRules::Ordered(self.stop_signal())
        }
    }
}

impl ProcessRole {
    /// Returns the command that starts the process. It exits when its standard input is closed.
    pub fn command(&self) -> io::Result<Command> {
        let mut command = Command::new(THIS_BINARY);
        command.arg0("quorate").arg(GUARD_COMMAND).arg(serde_json::to_string(self)?);
        command.stdin(Stdio::piped());
        Ok(command)
    }
}

/// Returns a command for [`quorate_system::Child::start_guard`] that runs `line` below a guard,
/// without a sandbox. Nothing else may use the file `lock`.
pub fn guarded_command(line: String, lock: PathBuf) -> io::Result<tokio::process::Command> {
    Ok(ProcessRole::Guard(GuardedJob { line, lock, ..GuardedJob::default() }, None)
        .command()?
        .into())
}

/// Runs this process in a role that a replica encoded as JSON. It exits with the program.
///
/// # Errors
/// The reason why the program was not started.
pub fn run_program(role: &str) -> Result<Infallible, String> {
    let result = match serde_json::from_str(role).map_err(|error| error.to_string())? {
        ProcessRole::Guard(job, sandbox) => guard(job, sandbox),
        ProcessRole::Init(job, sandbox) => init(job, sandbox),
        ProcessRole::First(job, sandbox) => first::run(&job, &sandbox),
        ProcessRole::Holder(plan, mail_file) => holder::run(plan, mail_file.as_deref()),
        ProcessRole::Probe(probe) => {
            let outcome = probe.run();
            let code = i32::from(outcome.is_err());
            print_line(&outcome.unwrap_or_else(|error| error.to_string()));
            exit(code)
        }
    };
    result.map_err(|error| error.to_string())
}

fn guard(job: GuardedJob, sandbox: Option<Sandbox>) -> io::Result<Infallible> {
    // If a user typed this command, the process may be in another program's group.
    let _ = setpgid(None, None);
    let lock_path = job.lock.clone();
    let mut lock = File::create(&lock_path)?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive)
        .map_err(|error| io::Error::other(format!("{}: {error}", job.lock.display())))?;
    // Init holds the lock too, because either process may exit last.
    flock(&lock, FlockOperation::LockShared)?;
    if let Some(mask) = job.umask {
        umask(Mode::from_raw_mode(mask));
    }
    if job.has_fixed_addresses {
        fix_addresses()?;
    }
    let stopped = match (sandbox, job.traced.clone()) {
        (None, None) => run_to_end(job.prepare_program()?, job.stop_of_program(), job.is_script)?,
        (sandbox, traced) => {
            let files = traced.as_ref().map(TimeFiles::open).transpose()?;
            let traced = traced.zip(files);
            sandbox.iter().try_for_each(Sandbox::prepare).map_err(sandbox_error)?;
            let stop = job.stop_of_init();
            let is_script = job.is_script;
            match supervise(ProcessRole::Init(job, sandbox).command()?, stop, traced)? {
                Ended::OnRequest(_) | Ended::Judged(_) if is_script => Stopped::Killed,
                ended => outcome_of_init(ended),
            }
        }
    };
    // Other members may have room, so no replay would repeat such an end.
    let stopped =
        if stopped.is_own() && Room::is_exhausted(&lock_path) { Stopped::Lost } else { stopped };
    // The guard kills itself, so it has no exit code. A failed write counts as a kill.
    let _ = lock.write_all(&[stopped as u8]);
    kill_current_process_group(Signal::KILL)?;
    Err(io::Error::other("the program's processes cannot be killed"))
}

fn outcome_of_init(ended: Ended) -> Stopped {
    let status = match ended {
        Ended::ByItself(status) | Ended::OnRequest(status) => status,
        Ended::Judged(stopped) | Ended::ByTracer(stopped) => return stopped,
        Ended::Killed => return Stopped::Killed,
    };
    if status.code().is_none() {
        // Otherwise init has printed the program's exit status.
        print_line(&format!("(ended with {status})"));
    }
    Stopped::of_init(status)
}

/// Stops the kernel from randomising the addresses of the processes that this one starts.
pub(crate) fn fix_addresses() -> io::Result<()> {
    Ok(personality::set(personality::get()? | Persona::ADDR_NO_RANDOMIZE).map(drop)?)
}

fn init(job: GuardedJob, sandbox: Option<Sandbox>) -> io::Result<Infallible> {
    // The program gets neither the guard's process group nor the operator's terminal.
    setsid()?;
    let lock = File::open(&job.lock)?;
    flock(&lock, FlockOperation::LockShared)?;
    // Nobody can begin to trace this process once it is in the sandbox.
    job.traced.iter().try_for_each(|_| supervisor::wait_for_tracer())?;
    let stop = job.stop_of_program();
    let is_script = job.is_script;
    if job.behaviour.is_process_one {
        let sandbox = sandbox.ok_or_else(|| sandbox_error(io::ErrorKind::Unsupported.into()))?;
        mounts::prepare_process_one().map_err(sandbox_error)?;
        exit(run_to_end(ProcessRole::First(job, sandbox).command()?, stop, is_script)? as i32)
    }
    sandbox.iter().try_for_each(|it| it.enter(&job.line, None)).map_err(sandbox_error)?;
    let _random_devices = job.traced.as_ref().map(tracer::install).transpose()?;
    exit(run_to_end(job.prepare_program()?, stop, is_script)? as i32)
}

pub(super) fn sandbox_error(error: io::Error) -> io::Error {
    io::Error::other(format!("{NOT_CONFINED}: {error}"))
}

fn run_to_end(command: Command, stop: StopRules, is_script: bool) -> io::Result<Stopped> {
    Ok(match supervise(command, stop, None)? {
        Ended::ByItself(status) if is_script && status.success() => Stopped::Clean,
        // A signal from outside must not make half a dump look complete.
        Ended::OnRequest(_) | Ended::Judged(_) if is_script => Stopped::Killed,
        Ended::OnRequest(_) => Stopped::Clean,
        Ended::Killed => Stopped::Killed,
        Ended::Judged(stopped) | Ended::ByTracer(stopped) => stopped,
        Ended::ByItself(status) => {
            print_line(&format!("(ended with {status})"));
            if status.success() { Stopped::Exited } else { Stopped::Earlier }
        }
    })
}
