//! The program that a replica runs as its own instance of the service: started, watched and ended
//! by it.
//!
//! Process and folder belong to the replica, so it always knows what it may do with them. To put
//! the instance back to its beginning it starts the program anew in a fresh folder.
//!
//! The program runs in a sandbox, below a guard that ends everything that it started. So nothing
//! outlives a replica that was killed.
//!
//! | file | holds |
//! |---|---|
//! | this | a start, and the wait for its port |
//! | `readiness` | what else is waited for |
//! | `port` | its port, which no other program is given |
//! | `environment` | the variables that a program gets |
//! | `files` | its folder, made anew for each start |
//! | `versions` | its versions, and what the instance held where one followed another |
//! | `states` | the same in one file, which replicas compare, and fetch from each other |
//! | `packed` | what stands in that file |
//! | `output` | what it writes, kept within bounds |
//! | `guard` | the processes between replica and program |
//! | `descendants` | how they find and kill all that it started |
//! | `written` | the times of the files that it writes |
//! | `sandbox` | what the program may reach |

mod descendants;
mod environment;
mod files;
mod guard;
mod output;
mod packed;
mod port;
mod readiness;
mod sandbox;
pub mod states;
pub mod versions;
mod written;

pub use files::{FilesError, copy_files};
pub use guard::run_program;
pub use port::Port;
pub use readiness::Readiness;
pub use sandbox::{Allowance, Exceptions, POSTGRES_SOCKETS, port_range};
pub use versions::Inheritance;

pub use descendants::parent_of;
pub use guard::guarded;
pub use output::Output;
pub use sandbox::Kernel;

use super::agreed::{Agreed, AgreedError, Prepared};
use guard::{Job, Order};
use quorate_client::Endpoint;
use quorate_types::UnixMillis;
use rustix::process::{Pid, Signal, kill_process_group};
use sandbox::Sandbox;
use std::{
    io,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};
use thiserror::Error;
use tokio::{
    io::AsyncWriteExt as _,
    net::TcpStream,
    process::{Child, ChildStdin, Command},
    time::{Instant, sleep, timeout},
};
use tracing::info;
use written::Written;

/// How often a program that starts is asked whether it listens.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How long the guard may take to end the program before both are killed from here.
const END_MAX: Duration = Duration::from_millis(2_500);

/// This very binary, also where its file was replaced meanwhile.
const THIS_BINARY: &str = "/proc/self/exe";

/// The hidden command of the binary that runs [`run_program`].
pub const GUARD_COMMAND: &str = "run-program";

/// What is run, and how.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ProgramPlan {
    /// A command line for `sh`; `{port}`, `{i}` and `{dir}` in it are replaced.
    pub line: String,
    /// The number that `{i}` stands for.
    pub number: u16,
    /// The folder of which the program gets a copy to work in; without it, an empty one.
    pub files: Option<PathBuf>,
    /// What earlier versions of the program left, over which the files are laid.
    pub inherits: Option<Inheritance>,
    /// The folder of everything that the program writes. Nobody else uses it.
    pub home: PathBuf,
    /// Files and folders that the program may not read, even inside a folder that is open.
    pub closed: Vec<PathBuf>,
    /// TCP ports that the program may not connect to.
    pub closed_ports: Vec<u16>,
    /// What the operator opens to it beside the usual list.
    pub exceptions: Exceptions,
    /// Variables beside the usual ones, which they replace.
    pub variables: Vec<(String, String)>,
    /// Time and randomness that it has in common with the other instances; none in clusters without
    /// a common secret.
    pub agreed: Option<Agreed>,
    /// How long the program may take until it listens and has said that it is ready.
    pub start_timeout: Duration,
    /// When it is ready.
    pub readiness: Readiness,
    /// After how many entries of the log it is started anew with the files that it wrote; none for
    /// a program that keeps anything in memory.
    pub checkpoint_entries: Option<u64>,
}

impl ProgramPlan {
    /// Makes the program's folder anew; tells how to start the program in it.
    fn prepare(&self) -> Result<Prepared, ProgramError> {
        // First of all, since it is the one thing that may be missing for long.
        let _ = self.agreed.as_ref().map(Agreed::secret).transpose()?;
        let time = self.agreed.as_ref().map(Agreed::start_time);
        self.make_folder(time)?;
        match &self.agreed {
            Some(agreed) => Ok(agreed.prepare(&files::agreed(&self.home), &self.line)?),
            None => Ok(Prepared { line: self.line.clone(), variables: Vec::new() }),
        }
    }

    /// A command line for `sh` without marks.
    fn fill(&self, line: &str, port: u16) -> String {
        line.replace("{port}", &port.to_string())
            .replace("{i}", &self.number.to_string())
            .replace("{dir}", &for_shell(&files::work(&self.home)))
    }

    /// Makes the program's folder anew, with files of this time.
    fn make_folder(&self, time: Option<SystemTime>) -> Result<(), FilesError> {
        match (&self.inherits, &self.files) {
            (Some(inherits), Some(files)) => {
                files::make(&self.home, None, time)?;
                inherits.lay(&self.home, files, time)
            }
            _ => files::make(&self.home, self.files.as_deref(), time),
        }
    }
}

/// Why a program does not run.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum ProgramError {
    /// Its folder could not be made.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// It would have time and randomness of its own.
    #[error(transparent)]
    Agreed(#[from] AgreedError),
    /// The system did not start it.
    #[error("`{line}` cannot be started: {reason}")]
    Start {
        /// The command line.
        line: String,
        /// What the system said.
        reason: String,
    },
    /// It ended.
    #[error("`{line}` ended{}", quoted(.said))]
    Ended {
        /// The command line.
        line: String,
        /// Its last lines.
        said: String,
    },
    /// It runs, and nobody listens.
    #[error(
        "`{line}` does not listen at 127.0.0.1:{port} after {} s{}",
        .after.as_secs(),
        quoted(.said)
    )]
    NotListening {
        /// The command line.
        line: String,
        /// Where it should.
        port: u16,
        /// How long it was waited for.
        after: Duration,
        /// Its last lines.
        said: String,
    },
    /// It listens, and does not say that it is ready.
    #[error("`{line}` has not printed {text:?} after {} s{}", .after.as_secs(), quoted(.said))]
    NotReady {
        /// The command line.
        line: String,
        /// What it should print.
        text: String,
        /// How long it was waited for.
        after: Duration,
        /// Its last lines.
        said: String,
    },
}

fn quoted(said: &str) -> String {
    if said.is_empty() { ", and said nothing".to_owned() } else { format!("; it said:\n{said}") }
}

impl ProgramError {
    /// Whether it will run as soon as all replicas did once.
    pub(super) fn is_early(&self) -> bool {
        matches!(self, Self::Agreed(AgreedError::NoSecretYet))
    }

    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Files(error) => error.code(),
            Self::Agreed(error) => error.code(),
            Self::Start { .. } => "program-start",
            Self::Ended { .. } => "program-ended",
            Self::NotListening { .. } => "program-not-listening",
            Self::NotReady { .. } => "program-not-ready",
        }
    }
}

/// A program, which runs or does not. It ends with this value.
#[derive(Debug)]
pub struct Program {
    plan: ProgramPlan,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    line: String,
    guard: Child,
    /// The guard's process group.
    group: Option<Pid>,
    /// The guard ends the program when this is closed.
    leash: Option<ChildStdin>,
    output: Output,
    _port: Port,
    /// The times of its files; `None` where the system does not say what is written.
    written: Option<Written>,
}

impl Program {
    /// A program that was not started yet.
    #[must_use]
    pub fn new(plan: ProgramPlan) -> Self {
        Self { plan, running: None }
    }

    /// Ends the program if it runs, and starts it in a fresh folder; tells where it listens.
    ///
    /// # Errors
    /// [`ProgramError`] with what it said last.
    pub async fn start_anew(&mut self) -> Result<Endpoint, ProgramError> {
        self.end().await;
        let plan = self.plan.clone();
        let prepared = tokio::task::spawn_blocking(move || plan.prepare()).await;
        let prepared = prepared.map_err(|error| self.cannot_start(&error))??;
        let port = Port::claim().map_err(|error| self.cannot_start(&error))?;
        let number = port.number();
        let running = self.spawn(&prepared, port).map_err(|error| self.cannot_start(&error))?;
        self.running = Some(running);
        let until = Instant::now() + self.plan.start_timeout;
        let at = self.wait_for_port(number, until).await?;
        self.wait_until_ready(until).await?;
        info!(%at, "the service's program runs");
        Ok(at)
    }

    /// A request of this time begins.
    pub fn begin(&mut self, time: UnixMillis) {
        if let Some(written) = self.running.as_mut().and_then(|it| it.written.as_mut()) {
            written.begin(Duration::from_millis(time.0));
        }
    }

    /// Why the program is gone, if it ended by itself.
    pub fn ended(&mut self) -> Option<ProgramError> {
        let running = self.running.as_mut()?;
        // An error means that it cannot be waited for any more, so that it is no longer ours.
        let is_gone = !matches!(running.guard.try_wait(), Ok(None));
        is_gone.then(|| running.ended())
    }

    /// Waits until the program ends by itself; for ever where none runs.
    pub async fn wait_for_end(&mut self) -> ProgramError {
        match &mut self.running {
            Some(running) => {
                let _ = running.guard.wait().await;
                running.ended()
            }
            None => std::future::pending().await,
        }
    }

    /// Ends the program with everything that it started: asked first, then killed.
    pub async fn end(&mut self) {
        self.end_within(END_MAX).await;
    }

    /// The same for a program whose files are kept: it gets time to save what it has acknowledged.
    pub async fn end_after_saving(&mut self) {
        if let Some(leash) = self.running.as_mut().and_then(|it| it.leash.as_mut()) {
            // A guard that has ended needs no time.
            let _ = leash.write_all(guard::LET_IT_SAVE).await;
        }
        self.end_within(END_MAX + guard::SAVE_GRACE).await;
    }

    async fn end_within(&mut self, within: Duration) {
        let Some(mut running) = self.running.take() else { return };
        running.leash = None;
        let _ = timeout(within, running.guard.wait()).await;
        // A guard that hangs is killed. The sandbox's init then ends the program.
        running.kill();
    }

    fn cannot_start(&self, reason: &dyn std::fmt::Display) -> ProgramError {
        ProgramError::Start { line: self.plan.line.clone(), reason: reason.to_string() }
    }

    fn spawn(&self, prepared: &Prepared, claimed: Port) -> io::Result<Running> {
        let (plan, port) = (&self.plan, claimed.number());
        let work = files::work(&plan.home);
        let job = Job { line: plan.fill(&prepared.line, port), lock: files::lock(&plan.home) };
        let order = Order::Guard(job, Sandbox::of(plan, port)?);
        let start = plan.agreed.as_ref().map(Agreed::start_time);
        let written = Written::watch(&plan.home, start);
        let written = written.inspect_err(|error| info!(%error, "files keep their own times")).ok();
        let (reader, writer) = io::pipe()?;
        let mut guard = Command::from(order.command()?)
            .env_clear()
            .envs(environment::variables(&plan.home, port))
            .envs(prepared.variables.iter().map(|(name, value)| (name, value)))
            .envs(plan.variables.iter().map(|(name, value)| (name, value)))
            .current_dir(&work)
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .process_group(0)
            .spawn()?;
        let leash = guard.stdin.take();
        let group = guard.id().and_then(|id| i32::try_from(id).ok()).and_then(Pid::from_raw);
        let text = plan.readiness.output.as_deref().unwrap_or_default();
        let output = Output::follow_for(reader, files::log(&plan.home), text)?;
        let line = plan.fill(&plan.line, port);
        Ok(Running { line, guard, group, leash, output, _port: claimed, written })
    }

    /// Waits until somebody listens at the port.
    async fn wait_for_port(&mut self, port: u16, until: Instant) -> Result<Endpoint, ProgramError> {
        loop {
            if let Some(error) = self.ended() {
                return Err(error);
            }
            // Some programs take `localhost` for the address of IPv6 alone.
            for host in ["127.0.0.1", "[::1]"] {
                let address = format!("{host}:{port}");
                if TcpStream::connect(&address).await.is_ok() {
                    return Endpoint::parse(&address).map_err(|error| self.cannot_start(&error));
                }
            }
            if Instant::now() >= until {
                let (line, after, said) = self.give_up().await;
                return Err(ProgramError::NotListening { line, port, after, said });
            }
            sleep(LOOK_EVERY).await;
        }
    }

    async fn wait_until_ready(&mut self, until: Instant) -> Result<(), ProgramError> {
        while self.running.as_ref().is_some_and(|running| !running.output.has_text()) {
            if let Some(error) = self.ended() {
                return Err(error);
            }
            if Instant::now() >= until {
                let (line, after, said) = self.give_up().await;
                let text = self.plan.readiness.output.clone().unwrap_or_default();
                return Err(ProgramError::NotReady { line, text, after, said });
            }
            sleep(LOOK_EVERY).await;
        }
        timeout(self.plan.readiness.wait, self.wait_for_end()).await.map_or(Ok(()), Err)
    }

    /// Ends a program that took too long. Returns its command line, its timeout and its last lines.
    async fn give_up(&mut self) -> (String, Duration, String) {
        let said = self.running.as_ref().map(|it| it.output.last_words()).unwrap_or_default();
        self.end().await;
        (self.plan.line.clone(), self.plan.start_timeout, said)
    }
}

impl Running {
    fn ended(&self) -> ProgramError {
        ProgramError::Ended { line: self.line.clone(), said: self.output.all_last_words() }
    }

    /// Kills whatever is left of the guard's group.
    fn kill(&self) {
        if let Some(group) = self.group {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// A path as a word of the shell; as it is where that is the same, since it may stand in quotes.
fn for_shell(path: &Path) -> String {
    let text = path.to_string_lossy();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-+@%,:=".contains(&byte);
    if text.bytes().all(is_plain) {
        text.into_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_with_blanks_is_one_word_of_the_shell() {
        assert_eq!(for_shell(Path::new("/srv/shop-1/data")), "/srv/shop-1/data");
        assert_eq!(for_shell(Path::new("/my files/it's")), r"'/my files/it'\''s'");
    }

    #[test]
    fn an_error_ends_with_what_the_program_said() {
        let ended = |said: &str| {
            let error = ProgramError::Ended { line: "flask run".to_owned(), said: said.to_owned() };
            error.to_string()
        };
        assert_eq!(ended("No module shop"), "`flask run` ended; it said:\nNo module shop");
        assert_eq!(ended(""), "`flask run` ended, and said nothing");
    }
}
