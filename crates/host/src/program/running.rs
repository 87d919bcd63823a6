//! Starts a program in a fresh folder, waits for its port, and stops it.

mod diagnosis;
mod idle;
pub(super) mod output;
mod reachable;

use super::{
    Author, FilesError, Mechanism, Notice, Preamble, ProgramError, ProgramPlan,
    clock_file::ClockFile,
    files::{self, file_times::FileTimes},
    messages::{GuardMessage, TracedProgram},
    plan::{InheritedFiles, readiness},
    port::ProgramPorts,
    preload,
    rules::{edition::Behaviour, mechanism::AGREED_PORT, preamble::ResponseRules},
    sandbox::{
        self, Sandbox, environment,
        guard::{GuardedJob, ProcessRole},
        launch,
        stop::Stopped,
    },
    states::folder,
    versions::{
        self,
        image::{ImageStart, OutsideWrites},
    },
};
use crate::{
    agreed::{self, AgreedError, AgreedValues, PreparedCommand},
    text::quote_for_shell,
};
use output::ProgramOutput;
use quorate_client::Endpoint;
use quorate_system::{Child, Restart};
use quorate_types::{Digest, UnixMillis};
use std::{
    io,
    path::{PathBuf, absolute},
    process::Stdio,
    time::Duration,
};
use tokio::{
    process::Command,
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info};

/// How often a starting program is checked for readiness.
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// How long the guard may take to stop the program before the replica kills both.
const STOP_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How long a program whose files are kept may go on working before it gets `SIGTERM`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a program may go on working after its start before it gets requests.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(200);

/// An image often listens while its other servers still start. So it must first rest for a while.
const IMAGE_REST: Duration = Duration::from_millis(250);
const IMAGE_SETTLE_TIMEOUT: Duration = Duration::from_secs(30);

impl ProgramPlan {
    /// Recreates the program's folder, and returns how to start the program in it.
    fn prepare(&self) -> Result<(PreparedCommand, Option<ImageStart>), ProgramError> {
        let (rules, line) = Preamble::split(&self.command).map_err(|error| {
            ProgramError::Start { command: self.command.clone(), reason: error.to_string() }
        })?;
        rules.check_machine()?;
        // The secret is checked first, because only it can be missing for long.
        let _ = self.agreed.as_ref().map(AgreedValues::secret).transpose()?;
        let time = self.agreed.as_ref().map(AgreedValues::start_time);
        let store = versions::ProgramVersions::beside(&self.home);
        store.add_configured_inputs(self)?;
        let inputs = store.prepare_inputs(&self.command)?;
        self.create_folder(time)?;
        if let Some(image) = &inputs.image {
            let last_files = self.inherits.as_ref().and_then(InheritedFiles::shipped);
            image.fill_volumes(&self.home, time, last_files != self.files.as_deref())?;
        }
        rules.check_folder(&self.home)?;
        let shell_line = if inputs.image.is_some() { "" } else { line };
        let mut prepared = self.load_modules(&rules, shell_line)?;
        prepared.variables.extend(launch::pack(inputs.variables, &prepared.variables));
        Ok((prepared, inputs.image))
    }

    /// Writes the modules for the agreed values, and makes a command line load them.
    fn load_modules(&self, rules: &Preamble, line: &str) -> Result<PreparedCommand, ProgramError> {
        let Some(agreed) = &self.agreed else {
            return Ok(PreparedCommand { command: line.to_owned(), variables: Vec::new() });
        };
        let seen = files::agreed(self.seen_home());
        let folder = files::agreed(&self.home);
        let mut prepared = agreed.prepare_seen_at(&folder, &seen, line)?;
        if rules.edition > 0 {
            prepared.variables.push(("QUORATE_EDITION", rules.edition.to_string()));
        }
        if rules.has(Mechanism::Java) {
            prepared = prepared.with_java_agent(&folder, &seen).map_err(FilesError::at(&folder))?;
        }
        if rules.has(Mechanism::Trace) {
            prepared = prepared.under_tracer(&seen);
            if rules.edition >= 3 {
                agreed::use_traced_databases(&folder).map_err(FilesError::at(&folder))?;
            }
        } else if rules.edition > 0 {
            let [folder, seen] = [&self.home, self.seen_home()].map(files::temporary);
            prepared = prepared.counting_starts(&folder, &seen).map_err(FilesError::at(&folder))?;
        }
        Ok(prepared)
    }

    /// Returns how long the program may take to save and to start again.
    #[must_use]
    pub fn switch_timeout(&self) -> Duration {
        let settling =
            if self.rules().image.is_some() { IMAGE_SETTLE_TIMEOUT } else { Duration::ZERO };
        IDLE_TIMEOUT + self.saving.timeout + self.start_timeout + self.readiness.wait + settling
    }

    /// Returns the messages that the tracer needs before the program starts.
    fn tracer_start(&self, is_worker: bool) -> Result<Vec<GuardMessage>, AgreedError> {
        let Some(agreed) = &self.agreed else { return Ok(vec![GuardMessage::Start(None)]) };
        let seed = quorate_proof::sha256(agreed.start_seed.as_bytes());
        let begin = (!is_worker).then_some(GuardMessage::Begin(seed, UnixMillis(agreed.start_ms)));
        Ok(begin.into_iter().chain([GuardMessage::Start(Some(agreed.secret()?.secret))]).collect())
    }

    /// Returns what the tracer has to know, as far as it is equal at every start.
    fn traced(&self, image: Option<&ImageStart>) -> TracedProgram {
        let rules = self.rules();
        let mut behaviour = Behaviour::of(&rules);
        // Otherwise a crash just after an answer would stop every replay.
        behaviour.ends_with_servers &= !self.saving.survives_crashes;
        TracedProgram {
            gate_port: self.gate_port,
            is_sealed: self.author == Author::Rehearser,
            own_ports: rules.own_ports.clone().unwrap_or_default(),
            names_root: rules.root.is_some() && rules.edition >= 3,
            edition: rules.edition,
            behaviour,
            edits_go: rules.has(Mechanism::Go),
            stop_signal: image.map_or(libc::SIGTERM, |image| image.command.stop_signal),
            state_folders: image.map(|image| image.folders.of_state()).unwrap_or_default(),
            user: image.map(|image| image.user.clone()).unwrap_or_default(),
            owners: image.and_then(|image| absolute(&image.owners).ok()).unwrap_or_default(),
            ..TracedProgram::default()
        }
    }

    /// Writes that library if the program needs it, and returns where the program sees it.
    fn write_openssl_library(&self) -> io::Result<Option<PathBuf>> {
        let rules = self.rules();
        let has_agreed_bytes = rules.has(Mechanism::Trace) && self.agreed.is_some();
        if !has_agreed_bytes || !Behaviour::of(&rules).agrees_openssl {
            return Ok(None);
        }
        preload::write_openssl(&self.home)?;
        Ok(Some(preload::openssl_path(self.seen_home())))
    }

    /// Replaces the placeholders in a command line.
    fn expand(&self, command: &str, port: u16) -> String {
        command
            .replace("{port}", &port.to_string())
            .replace("{i}", &self.number.to_string())
            .replace("{dir}", &quote_for_shell(&files::work(self.seen_home()).to_string_lossy()))
    }
}

/// The handle of a program, which may or may not be running. Dropping it stops the program.
#[derive(Debug)]
pub struct Program {
    plan: ProgramPlan,
    running: Option<RunningProgram>,
    /// Whether a request has begun since the last start.
    was_called: bool,
    is_worker: bool,
    start_time: Duration,
}

#[derive(Debug)]
struct RunningProgram {
    command: String,
    /// The port on which it believes that it listens.
    seen_port: u16,
    guard: Child,
    /// Only a sealed program has one.
    relay: Option<Child>,
    output: ProgramOutput,
    _ports: ProgramPorts,
    _system_watch: Option<std::sync::mpsc::Sender<()>>,
    is_traced: bool,
    clock_file: Option<ClockFile>,
    /// Whether the last announcement was that of unordered reads.
    is_reading: bool,
    /// Whether the tracer was last told that the program replays nothing.
    is_live: bool,
    response_rules: ResponseRules,
    /// `None` if the system cannot report which files are written.
    file_times: Option<FileTimes>,
    outside_writes: Option<OutsideWrites>,
}

impl Program {
    /// Creates the handle without starting the program.
    #[must_use]
    pub fn new(plan: ProgramPlan) -> Self {
        Self {
            plan,
            running: None,
            was_called: false,
            is_worker: false,
            start_time: Duration::ZERO,
        }
    }

    /// Creates the handle of a program whose requests are never replayed. Outside of requests, its
    /// tracer leaves time and randomness real: equal seeds at each start would repeat its tokens.
    #[must_use]
    pub fn worker(plan: ProgramPlan) -> Self {
        Self { is_worker: true, ..Self::new(plan) }
    }

    /// Stops the program if it runs, and starts it in a fresh folder. Returns where it listens.
    pub async fn restart(&mut self) -> Result<Endpoint, ProgramError> {
        let port = self.launch().await?;
        self.wait_until_started(port).await
    }

    /// Does the part of a restart that writes files. Returns the port that the program gets.
    pub(crate) async fn launch(&mut self) -> Result<u16, ProgramError> {
        self.stop().await;
        let plan = self.plan.clone();
        let prepared = tokio::task::spawn_blocking(move || plan.prepare()).await;
        let (prepared, image) = prepared.map_err(|error| self.start_error(&error))??;
        let ports = ProgramPorts::claim(&self.plan.rules(), self.is_worker);
        let ports = ports.map_err(|error| self.start_error(&error))?;
        let number = ports.main.number();
        let messages = self.plan.tracer_start(self.is_worker)?;
        let mut running = self
            .spawn(&prepared, image.as_ref(), ports)
            .map_err(|error| self.start_error(&error))?;
        for message in messages {
            running.tell_tracer(message).await;
        }
        (self.running, self.was_called) = (Some(running), false);
        Ok(number)
    }

    /// Waits until a launched program is ready. Returns where it listens.
    pub(crate) async fn wait_until_started(&mut self, port: u16) -> Result<Endpoint, ProgramError> {
        let began = Instant::now();
        let deadline = began + self.plan.start_timeout;
        let endpoint = self.wait_for_port(port, deadline).await?;
        self.wait_until_ready(deadline).await?;
        // What it draws for the connection that found its port must precede the first request.
        if let Some(guard) = self.running.as_ref().and_then(|running| running.guard.pid())
            && self.plan.rules().has(Mechanism::Trace)
        {
            if self.plan.rules().image.is_some() {
                idle::wait_until_rested(guard, IMAGE_REST, IMAGE_SETTLE_TIMEOUT).await;
            } else {
                idle::wait_until_idle(guard, SETTLE_TIMEOUT).await;
            }
        }
        self.start_time = began.elapsed().saturating_sub(self.plan.readiness.wait);
        info!(at = %endpoint, "the service's program runs");
        if let Some(guard) = self.guard_id() {
            self.plan.notices.set_reachable(reachable::open_ports(guard, port, &self.plan.rules()));
        }
        Ok(endpoint)
    }

    /// Announces that a request with this agreed time and seed begins.
    pub async fn begin_request(&mut self, time: UnixMillis, seed: Digest) {
        self.begin(time, GuardMessage::Begin(seed, time)).await;
    }

    /// Announces a batch of reads that the log does not hold.
    pub async fn begin_reads(&mut self, time: UnixMillis, seed: Digest) {
        self.begin(time, GuardMessage::BeginReads(seed, time)).await;
    }

    async fn begin(&mut self, time: UnixMillis, message: GuardMessage) {
        self.was_called = true;
        let Some(running) = &mut self.running else { return };
        if let Some(file_times) = &mut running.file_times {
            file_times.begin_request(Duration::from_millis(time.0));
        }
        if let Some(Err(error)) = running.outside_writes.as_mut().map(OutsideWrites::on_request) {
            debug!(%error, "writes outside the volumes are not noticed yet");
        }
        let is_reading = matches!(message, GuardMessage::BeginReads(..));
        if std::mem::replace(&mut running.is_reading, is_reading) != is_reading
            && !running.is_traced
        {
            agreed::set_counting(&files::temporary(&self.plan.home), !is_reading);
        }
        running.tell_tracer(message).await;
    }

    /// Announces whether the program executes requests for the first time from now on. Before
    /// edition 3, only then a process that its machine kills ends the whole program.
    pub async fn set_live(&mut self, is_live: bool) {
        if let Some(running) = &mut self.running
            && std::mem::replace(&mut running.is_live, is_live) != is_live
        {
            running.tell_tracer(GuardMessage::Live(is_live)).await;
        }
    }

    /// Announces that the request of a [worker](Self::worker) has ended.
    pub async fn end_request(&mut self) {
        if let Some(running) = &mut self.running {
            running.tell_tracer(GuardMessage::End).await;
        }
    }

    pub(crate) fn response_rules(&self) -> ResponseRules {
        self.running.as_ref().map(|running| running.response_rules.clone()).unwrap_or_default()
    }

    pub(crate) fn plan(&self) -> &ProgramPlan {
        &self.plan
    }

    pub(crate) fn was_called(&self) -> bool {
        self.was_called
    }

    /// Returns the error if the program has exited by itself.
    pub fn try_wait(&mut self) -> Option<ProgramError> {
        let running = self.running.as_mut()?;
        running.guard.has_exited().then(|| running.exit_error())
    }

    /// Waits until the program exits by itself. Never returns if it is not running.
    pub async fn wait(&mut self) -> ProgramError {
        let Some(running) = &mut self.running else { return std::future::pending().await };
        running.guard.wait().await;
        running.exit_error()
    }

    /// Stops the program and all its processes, first with `SIGTERM` and then with `SIGKILL`.
    pub async fn stop(&mut self) {
        let Some(running) = &mut self.running else { return };
        // If the guard hangs and is killed, the sandbox's init stops the program.
        running.guard.stop_guard(STOP_TIMEOUT).await;
        // The handle was kept until now, so a later stop completes a cancelled one.
        self.running = None;
    }

    /// Stops a program whose files are kept. It gets time to save what it has acknowledged, and the
    /// files that it writes meanwhile get `time`. Returns how it ended, and its last output.
    pub(crate) async fn stop_after_saving(
        &mut self,
        time: UnixMillis,
        grace: Duration,
    ) -> (Stopped, String) {
        self.set_live(true).await;
        let Some(running) = &mut self.running else { return (Stopped::Clean, String::new()) };
        if let Some(guard) = running.guard.pid() {
            idle::wait_until_idle(guard, IDLE_TIMEOUT).await;
        }
        let (mut file_times, time) = (running.file_times.take(), Duration::from_millis(time.0));
        file_times.iter_mut().for_each(|it| it.begin_request(time));
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        // The write fails only if the guard has exited already.
        let _ = running.guard.write_input(&GuardMessage::Save { grace_ms }.encode()).await;
        running.guard.stop_guard(STOP_TIMEOUT + grace).await;
        file_times.iter_mut().for_each(|it| it.begin_request(time));
        let stopped = match std::fs::read(files::lock(&self.plan.home)).as_deref() {
            Ok([number]) => Stopped::from_number((*number).into()),
            _ => Stopped::Killed,
        };
        let output =
            if stopped == Stopped::Clean { String::new() } else { running.output.final_lines() };
        self.running = None;
        (stopped, output)
    }

    fn guard_id(&self) -> Option<i32> {
        self.running.as_ref()?.guard.pid().map(u32::cast_signed)
    }

    fn start_error(&self, reason: &dyn std::fmt::Display) -> ProgramError {
        ProgramError::Start { command: self.plan.line().to_owned(), reason: reason.to_string() }
    }

    fn spawn(
        &self,
        prepared: &PreparedCommand,
        image: Option<&ImageStart>,
        claimed: ProgramPorts,
    ) -> io::Result<RunningProgram> {
        let (plan, rules) = (&self.plan, self.plan.rules());
        let response_rules = ResponseRules::of(&rules).map_err(io::Error::other)?;
        let is_traced = rules.has(Mechanism::Trace);
        let usual_port = if is_traced { AGREED_PORT } else { claimed.main.number() };
        let port = image.map_or(usual_port, |image| image.port);
        image.iter().try_for_each(|image| image.command.restore_stop_signal())?;
        let sandbox = Sandbox::of(plan, &claimed, image.map(|image| image.folders.clone()))?;
        let folders = sandbox::own_folders(sandbox.as_ref(), &plan.home)?;
        // The file's mapping would move fixed addresses, unless every machine allows it.
        let is_fast = is_traced && rules.edition > 0 && !rules.has(Mechanism::FixedAddresses);
        let clock_file = is_fast.then(|| ClockFile::create(&rules)).and_then(Result::ok);
        let has_library = clock_file.is_some()
            && rules.edition >= preload::EDITION_MIN
            && preload::write(&plan.home).is_ok();
        let system_watch = match &plan.system {
            Some(watch) if is_traced => Some(watch.start(plan)?),
            _ => None,
        };
        let traced = is_traced.then(|| TracedProgram {
            port: claimed.main.number(),
            seen_port: port,
            spare_ports: claimed.spares(),
            folders,
            clock_file: clock_file.as_ref().map(ClockFile::path),
            opened: system_watch.is_some().then(|| files::opened(&plan.home)),
            ..plan.traced(image)
        });
        let job = GuardedJob {
            line: plan.expand(&prepared.command, port),
            image: image.map(|image| image.command.clone()),
            library: has_library.then(|| preload::path(plan.seen_home())),
            openssl_library: plan.write_openssl_library()?,
            lock: files::lock(&plan.home),
            descriptors: rules.descriptors(),
            umask: rules.folder.then_some(folder::UMASK),
            traced,
            has_fixed_addresses: rules.has(Mechanism::FixedAddresses),
            signals_daemons: rules.edition > 0,
            behaviour: Behaviour::of(&rules),
        };
        let file_times = plan.watch_times(plan.agreed.as_ref().map(AgreedValues::start_time));
        let (guard, output) =
            self.start_guard(&ProcessRole::Guard(job, sandbox), prepared, port)?;
        let command =
            if image.is_some() { plan.line().into() } else { plan.expand(plan.line(), port) };
        Ok(RunningProgram {
            command,
            seen_port: port,
            relay: self.start_relay(&guard, &claimed)?,
            guard,
            output,
            _ports: claimed,
            _system_watch: system_watch,
            is_traced,
            clock_file,
            is_reading: false,
            is_live: false,
            response_rules,
            file_times,
            outside_writes: image
                .map(|image| OutsideWrites::new(&plan.home, &image.root, plan.notices.clone())),
        })
    }

    fn start_guard(
        &self,
        role: &ProcessRole,
        prepared: &PreparedCommand,
        port: u16,
    ) -> io::Result<(Child, ProgramOutput)> {
        let (plan, rules) = (&self.plan, self.plan.rules());
        let (reader, writer) = io::pipe()?;
        let mut command = Command::from(role.command()?);
        command
            .env_clear()
            .envs(environment::variables(plan.seen_home(), port, &rules))
            .envs(prepared.variables.iter().map(|(name, value)| (name, value)))
            .envs(plan.variables.iter().map(|(name, value)| (name, value)))
            .current_dir(files::work(&plan.home))
            .stdout(writer.try_clone()?)
            .stderr(writer);
        let guard = Child::start_guard(&mut command)?;
        let text = plan.readiness.output.as_deref().unwrap_or_default();
        let output = ProgramOutput::follow_and_search(
            reader,
            files::log(&plan.home),
            text,
            plan.notices.clone(),
        )?;
        Ok((guard, output))
    }

    fn start_relay(&self, guard: &Child, ports: &ProgramPorts) -> io::Result<Option<Child>> {
        let (Author::Rehearser, Some(guard)) = (self.plan.author, guard.pid()) else {
            return Ok(None);
        };
        let role = ProcessRole::Relay { guard, port: ports.main.number() };
        let mut command = Command::from(role.command()?);
        command.env_clear().stdout(Stdio::null()).stderr(Stdio::null());
        Child::start(&mut command, Restart::NEVER).map(Some)
    }

    /// Waits until a process listens on the port.
    async fn wait_for_port(
        &mut self,
        port: u16,
        deadline: Instant,
    ) -> Result<Endpoint, ProgramError> {
        let mut search = readiness::AddressSearch::default();
        loop {
            if let Some(error) = self.try_wait() {
                return Err(error);
            }
            let relay = self.running.as_mut().and_then(|running| running.relay.as_mut());
            if relay.is_some_and(Child::has_exited) {
                return Err(self.start_error(&"the relay into its network has ended"));
            }
            if let Some(address) = search.attempt(port).await {
                let endpoint = Endpoint::parse(&address.to_string());
                return endpoint.map_err(|error| self.start_error(&error));
            }
            if Instant::now() >= deadline {
                let port = self.running.as_ref().map_or(port, |running| running.seen_port);
                let (command, after, output) = self.give_up().await;
                let image_port = self.other_port_of_image();
                return Err(ProgramError::NotListening {
                    command,
                    port,
                    image_port,
                    after,
                    output,
                });
            }
            sleep(POLL_PERIOD).await;
        }
    }

    fn other_port_of_image(&self) -> Option<u16> {
        self.plan.rules().image?;
        self.plan.notices.all().into_iter().find_map(|notice| match notice {
            Notice::OwnPort(port) => Some(port),
            _ => None,
        })
    }

    async fn wait_until_ready(&mut self, deadline: Instant) -> Result<(), ProgramError> {
        while self.running.as_ref().is_some_and(|running| !running.output.has_found_text()) {
            if let Some(error) = self.try_wait() {
                return Err(error);
            }
            if Instant::now() >= deadline {
                let (command, after, output) = self.give_up().await;
                let text = self.plan.readiness.output.clone().unwrap_or_default();
                return Err(ProgramError::NotReady { command, text, after, output });
            }
            sleep(POLL_PERIOD).await;
        }
        timeout(self.plan.readiness.wait, self.wait()).await.map_or(Ok(()), Err)
    }

    /// Stops a program that took too long. Returns its command line, timeout and last output.
    async fn give_up(&mut self) -> (String, Duration, String) {
        let output = self.running.as_ref().map(|it| it.output.last_lines()).unwrap_or_default();
        self.stop().await;
        (self.plan.line().to_owned(), self.plan.start_timeout, output)
    }
}

impl RunningProgram {
    async fn tell_tracer(&mut self, message: GuardMessage) {
        self.clock_file.iter_mut().for_each(|it| it.follow(message));
        if self.is_traced {
            // The write fails only if the guard has exited, which the next call reports.
            let _ = self.guard.write_input(&message.encode()).await;
        }
        if self.clock_file.as_ref().is_some_and(|it| it.publish().is_err()) {
            // The program would keep an old time.
            self.guard.kill_group();
        }
    }

    fn exit_error(&self) -> ProgramError {
        ProgramError::Ended { command: self.command.clone(), output: self.output.final_lines() }
    }
}
