//! Prepares and starts one sandbox of a program, with its guard.

use super::{
    container,
    output::{self, ProgramOutput},
    restarts::Restartable,
    running_part::RunningPart,
    timeline::Timeline,
    wiring::PartWiring,
};
use crate::{
    agreed::{self, AgreedError, NodeQuotes, PreparedCommand},
    program::{
        ProgramError, ProgramPlan, confinement::environment, running::outside::OutsideWrites,
    },
};
use quorate_inodes::Table;
use quorate_sandbox::{
    Author, ClockFile, ContainerPlan, GuardMessage, GuardedJob, ProcessRole, ProgramPorts,
    TimerFile, TimerPaths, TracedProgram, preload,
    sandbox::{self, launch, stop::restore_stop_signal},
};
use quorate_store::{
    files,
    states::folder,
    versions::{
        CarriedFiles, FurtherStart, ImageStart, Overlay, PreparedInputs, ServiceStart, WorkerFiles,
        image::further,
    },
};
use quorate_system::Child;
use quorate_types::UnixMillis;
use quorate_version::{
    DumpRules, DumpScript, FilesError, Mechanism, Profile, RestartPolicy,
    layout::{self, ROOTS},
    protection::Protection,
    quote_for_shell,
    rules::mechanism::AGREED_PORT,
};
use std::{
    collections::BTreeMap,
    fs, io,
    path::{PathBuf, absolute},
    time::SystemTime,
};
use tokio::process::Command;

/// The name of a running script among the modules, which are read-only.
const SCRIPT_FILE: &str = "dump";

/// No image can have this name.
const ONE_OFF_FOLDER: &str = ".exec";

/// What runs in one sandbox.
#[derive(Clone, Debug)]
pub(super) struct Part {
    /// The name under which [`DumpRules`] has its script.
    pub(super) name: String,
    pub(super) plan: ProgramPlan,
    pub(super) image: Option<ImageStart>,
    /// For a further image, the ports that it exposes.
    pub(super) exposed: Vec<u16>,
    /// Whether its version names those, so that they are no mere documentation.
    pub(super) has_named_ports: bool,
    /// The table of the whole program's files, if it runs as a container.
    pub(super) table: Option<Table>,
    /// The folder of the whole program.
    program_home: PathBuf,
    variables: BTreeMap<String, String>,
    /// What runs instead of its own command.
    task: Option<Task>,
}

#[derive(Clone, Debug)]
enum Task {
    /// A dump script, and its argument.
    Script(DumpScript, &'static str),
    /// The words of an operators' command.
    OneOff(Vec<String>),
}

/// A part whose folders were checked. Until it starts, only its shared volumes may change.
#[derive(Debug)]
pub(super) struct PreparedPart {
    pub(super) part: Part,
    /// `None` without the mechanism `timers`.
    pub(super) timeline: Option<Timeline>,
    /// `None` if its exit ends the whole program.
    pub(super) restartable: Option<Restartable>,
    command: PreparedCommand,
}

impl Part {
    /// Returns the parts of a program in the order of their start.
    pub(super) fn all_of(plan: &ProgramPlan, inputs: PreparedInputs) -> Vec<Self> {
        let PreparedInputs { image, further, earlier, variables, .. } = inputs;
        let own = Self {
            name: DumpRules::OWN.to_owned(),
            plan: plan.clone(),
            image,
            exposed: Vec::new(),
            has_named_ports: false,
            table: None,
            program_home: plan.home.clone(),
            variables,
            task: None,
        };
        let part_of = |FurtherStart { name, version, image, ports }| Self {
            plan: plan.of_further(&name, version),
            has_named_ports: plan
                .rules()
                .with
                .iter()
                .any(|it| it.name == name && it.ports.is_some()),
            name,
            variables: image.variables.clone(),
            image: Some(image),
            exposed: ports,
            ..own.clone()
        };
        let mut parts = Vec::from_iter(further.into_iter().map(part_of));
        parts.insert(earlier, own);
        parts
    }

    pub(super) fn is_further(&self) -> bool {
        self.name != DumpRules::OWN
    }

    pub(super) fn service(&self) -> Option<&ServiceStart> {
        self.image.as_ref()?.service.as_ref()
    }

    /// Whether it is meant to exit.
    pub(super) fn runs_once(&self) -> bool {
        self.task.is_some() || self.service().is_some_and(|service| service.is_job)
    }

    /// Whether it runs beside the program without any port.
    pub(super) fn is_worker(&self) -> bool {
        self.is_further() && self.exposed.is_empty() && !self.runs_once()
    }

    /// Returns how the status names it.
    pub(super) fn shown_name(&self) -> &str {
        match self.service() {
            Some(service) => &service.name,
            None if self.is_further() => &self.name,
            None => "program",
        }
    }

    pub(super) fn restart_policy(&self) -> RestartPolicy {
        let service = self.service().filter(|_service| self.is_further());
        service.map_or(RestartPolicy::Always, |service| service.restart)
    }

    /// Returns the ports on which it listens in a network of its own. The first gets requests.
    pub(super) fn expected_ports(&self) -> Vec<u16> {
        if self.is_further() {
            return self.exposed.clone();
        }
        vec![self.image.as_ref().and_then(|image| image.port).unwrap_or(AGREED_PORT)]
    }

    /// Returns those ports with its host name, if it has one.
    pub(super) fn named_ports(&self) -> Vec<(u16, String)> {
        let name = self.image.as_ref().and_then(|image| image.folders.host_name.clone());
        self.expected_ports().into_iter().filter_map(|port| Some((port, name.clone()?))).collect()
    }

    /// Returns `None` unless it runs an image.
    pub(super) fn overlay(&self) -> Option<Overlay> {
        Some(Overlay::new(&self.plan.home, &self.image.as_ref()?.root, &self.name))
    }

    /// Returns `None` unless it is a worker that keeps the files of its start.
    pub(super) fn worker_files(&self) -> Option<WorkerFiles> {
        if !self.is_worker() || !self.plan.behaviour().has_own_files {
            return None;
        }
        let id = self.plan.rules().root_hash()?;
        Some(WorkerFiles::new(&self.name, &self.plan.home, id, self.image.as_ref()?))
    }

    /// Whether the program's folder has a state of this part. A new image has none.
    pub(super) fn has_state(&self) -> bool {
        let folder = layout::work(&self.program_home).join(further::folder_of(&self.name));
        !self.is_further() || folder.symlink_metadata().is_ok()
    }

    pub(super) fn log(&self) -> PathBuf {
        if self.is_one_off() {
            layout::one_off_log(&self.program_home)
        } else if self.is_further() {
            layout::further_log(&self.program_home, &self.name)
        } else {
            layout::log(&self.program_home)
        }
    }

    /// Returns the run of a script in this part's place. Each verb has its own seed.
    pub(super) fn with_script(&self, script: DumpScript, verb: &'static str) -> Self {
        let mut part = self.clone();
        if let Some(agreed) = &mut part.plan.agreed {
            agreed.start_seed += &format!(" {verb}");
        }
        part.plan.system = None;
        if let Some(image) = part.image.as_mut().filter(|image| image.service.is_some()) {
            image.add_missing_account();
            // A script needs temporary files, and is part of the version.
            image.folders.is_read_only = false;
            image.folders.shared_bytes = None;
            if let Some(service) = &mut image.service {
                let Protection { networks, mounts, .. } = std::mem::take(&mut service.protection);
                service.protection = Protection { networks, mounts, ..Protection::default() };
            }
        }
        Self { task: Some(Task::Script(script, verb)), ..part }
    }

    /// Returns the run of an operators' command in this part's place, with a seed of its own. An
    /// image may be running, so the command gets another private folder.
    pub(super) fn with_one_off(&self, words: Vec<String>) -> Self {
        let mut part = self.clone();
        if let Some(agreed) = &mut part.plan.agreed {
            agreed.start_seed += " exec";
        }
        part.plan.system = None;
        if part.image.is_some() {
            part.plan.home = layout::further(&self.program_home).join(ONE_OFF_FOLDER);
            part.plan.closed.push(self.program_home.clone());
        }
        Self { task: Some(Task::OneOff(words)), ..part }
    }

    fn is_one_off(&self) -> bool {
        matches!(self.task, Some(Task::OneOff(_)))
    }

    /// Checks and fills its volumes, and writes the files that it may only read.
    pub(super) fn prepare(mut self) -> Result<PreparedPart, ProgramError> {
        self.outlast_births()?;
        let plan = &self.plan;
        if self.is_one_off() && self.image.is_some() {
            let state = self.is_further().then(|| further::folder_of(&self.name));
            further::create_private(&plan.home, &state.unwrap_or_default())
                .map_err(FilesError::at(&plan.home))?;
        } else if self.is_further() {
            further::create_folders(&self.program_home, &self.name, plan.start_time())?;
        } else if !plan.rules().with.is_empty() || plan.rules().users.is_some() {
            further::create_parent(&self.program_home, plan.start_time())?;
        }
        if let Some(image) = &mut self.image {
            image.prepare_mounts([&self.program_home, &plan.home], plan.start_time())?;
            let last_files = plan.inherits.as_ref().and_then(|it| it.shipped.as_deref());
            image.fill_volumes(
                &plan.home,
                plan.start_time(),
                last_files != plan.version.files.as_deref(),
                self.table.as_ref(),
            )?;
        }
        if let Some(worker) = self.worker_files() {
            let time = plan.start_time().unwrap_or_else(SystemTime::now);
            CarriedFiles::read(&self.program_home)
                .and_then(|carried| worker.restore(&carried, time))
                .and_then(|()| {
                    self.table.iter().try_for_each(|it| ImageStart::open_carried(it, &plan.home))
                })
                .map_err(FilesError::at(&plan.home))?;
        }
        let task_words = self.task_words();
        let own_command = self.image.as_ref().map(|image| quote_all(&image.command.words));
        let line = match (&mut self.image, task_words) {
            (Some(image), words) => {
                image.command.words = words.unwrap_or(std::mem::take(&mut image.command.words));
                String::new()
            }
            (None, Some(words)) => quote_all(&words),
            (None, None) => plan.version.line().to_owned(),
        };
        let mut command = plan.load_modules(plan.rules(), &line)?;
        if let Some(Task::Script(script, _verb)) = &self.task {
            let modules = layout::agreed(&plan.home);
            fs::create_dir_all(&modules)
                .and_then(|()| fs::write(modules.join(SCRIPT_FILE), script.text()))
                .map_err(FilesError::at(&modules))?;
            command.variables.push(("QUORATE_STATE_FOLDERS", self.list_state_folders()));
            if script.reads_command() || plan.behaviour().tells_scripts_command {
                command.variables.extend(own_command.map(|words| ("QUORATE_COMMAND", words)));
            }
        }
        command.variables.extend(launch::pack(self.own_variables(), &command.variables));
        Ok(PreparedPart { part: self, timeline: None, restartable: None, command })
    }

    /// Prepares an image that has exited for another run with its files, from this time on.
    pub(super) fn prepare_again(
        mut self,
        time: UnixMillis,
        seed: &str,
    ) -> Result<PreparedPart, ProgramError> {
        if let Some(agreed) = &mut self.plan.agreed {
            agreed.start_seed += &format!(" restart {seed}");
            agreed.start_ms = time.0;
        }
        let plan = &self.plan;
        files::wait_for_guard(&plan.home)?;
        self.outlast_births()?;
        self.image.iter_mut().try_for_each(|image| image.prepare_again(&plan.home))?;
        let mut command = plan.load_modules(plan.rules(), "")?;
        command.variables.extend(launch::pack(self.own_variables(), &command.variables));
        Ok(PreparedPart { part: self, timeline: None, restartable: None, command })
    }

    /// The files that it prepares must not be taken for those that the replica has removed.
    fn outlast_births(&self) -> Result<(), FilesError> {
        self.table
            .iter()
            .try_for_each(Table::outlast_births)
            .map_err(FilesError::at(&self.plan.home))
    }

    fn container(&self) -> io::Result<Option<ContainerPlan>> {
        let Some(image) = &self.image else { return Ok(None) };
        container::prepare(image, [&self.program_home, &self.plan.home], self.shown_name())
    }

    fn own_variables(&self) -> BTreeMap<String, String> {
        let mut variables = self.variables.clone();
        // A JVM sizes its heap by the limit of its control group, which it lacks here.
        if let Some(bytes) = self.service().and_then(|service| service.protection.memory_bytes) {
            let options = variables.entry("JAVA_TOOL_OPTIONS".to_owned()).or_default();
            *options = format!("{options} -XX:MaxRAM={bytes}").trim_start().to_owned();
        }
        variables
    }

    /// A script's interpreter is named, because the data folder may forbid executing files.
    fn task_words(&self) -> Option<Vec<String>> {
        let (script, verb) = match self.task.as_ref()? {
            Task::Script(script, verb) => (script, verb),
            Task::OneOff(words) => return Some(words.clone()),
        };
        let path = layout::agreed(self.plan.seen_home()).join(SCRIPT_FILE);
        Some([script.interpreter(), vec![path.display().to_string(), (*verb).to_owned()]].concat())
    }

    /// Returns one line for each folder in which a script finds the data.
    fn list_state_folders(&self) -> String {
        let folders = match &self.image {
            Some(image) => image.folders.of_outermost_volumes(),
            None => ROOTS.map(|root| self.plan.seen_home().join(root)).into(),
        };
        Vec::from_iter(folders.iter().map(|folder| folder.to_string_lossy())).join("\n")
    }
}

fn quote_all(words: &[String]) -> String {
    Vec::from_iter(words.iter().map(|word| quote_for_shell(word))).join(" ")
}

impl PreparedPart {
    /// Starts its guard, and lets it begin.
    pub(super) async fn start(
        self,
        wiring: PartWiring,
        is_worker: bool,
    ) -> Result<RunningPart, ProgramError> {
        let plan = &self.part.plan;
        let messages = plan.tracer_start(is_worker)?;
        let mut running =
            self.spawn_timed(wiring).await.map_err(|error| plan.start_error(&error))?;
        running.restartable = self.restartable;
        running.tell_tracer_all(&messages).await;
        Ok(running)
    }

    async fn spawn_timed(&self, wiring: PartWiring) -> io::Result<RunningPart> {
        let Some(timeline) = &self.timeline else { return self.spawn(wiring, None) };
        let timer_file = TimerFile::create()?;
        let mut running = self.spawn(wiring, Some(timer_file.paths()))?;
        timeline.lock().await.add(&mut running, timer_file)?;
        Ok(running)
    }

    fn spawn(&self, wiring: PartWiring, timers: Option<TimerPaths>) -> io::Result<RunningPart> {
        let PartWiring { claimed, place, other_ports } = wiring;
        let Part { plan, image, .. } = &self.part;
        let image = image.as_ref();
        let rules = plan.rules();
        let is_traced = rules.has(Mechanism::Trace);
        let claimed_port = claimed.as_ref().map(|claimed| claimed.main.number());
        let usual_port = claimed_port.filter(|_port| !is_traced).unwrap_or(AGREED_PORT);
        let port = image.and_then(|image| image.port).unwrap_or(usual_port);
        let real_port = claimed_port.unwrap_or(port);
        let subnet = place.as_ref().and_then(|place| Some(place.own.as_ref()?.0.clone()));
        image.iter().try_for_each(|image| restore_stop_signal(&image.command))?;
        let sandbox =
            crate::program::confinement::sandbox_of(plan, claimed.as_ref(), place, image)?;
        let folders = sandbox::own_folders(sandbox.as_ref(), &plan.home)?;
        let behaviour = plan.behaviour();
        // The file's mapping would move fixed addresses, unless every machine allows it.
        let is_fast =
            is_traced && behaviour.has_clock_file && !rules.has(Mechanism::FixedAddresses);
        let clock_file = is_fast.then(|| ClockFile::create(rules.behaviour())).and_then(Result::ok);
        let has_library =
            clock_file.is_some() && behaviour.has_library && preload::write(&plan.home).is_ok();
        let system_watch = match &plan.system {
            Some(watch) if is_traced => Some(watch.start(plan)?),
            _ => None,
        };
        let container = self.part.container()?;
        let traced = is_traced.then(|| TracedProgram {
            container,
            port: real_port,
            seen_port: port,
            spare_ports: claimed.iter().flat_map(ProgramPorts::spares).collect(),
            exposed_ports: claimed.iter().flat_map(|claimed| claimed.exposed.table()).collect(),
            subnet,
            expected_ports: self.part.expected_ports(),
            other_ports,
            announces_end: (self.part.is_further() || plan.restarts_services())
                && !self.part.runs_once(),
            folders,
            clock_file: clock_file.as_ref().map(ClockFile::path),
            timers,
            opened: system_watch.is_some().then(|| layout::opened(&plan.home)),
            ..plan.traced(image)
        });
        let job = self.job(port, traced, has_library)?;
        let (guard, output) = self.start_guard(&ProcessRole::Guard(job, sandbox), port)?;
        let watch_outside = |overlay| OutsideWrites::new(overlay, plan.notices.clone());
        Ok(RunningPart {
            command: self.describe(port),
            seen_port: port,
            port: real_port,
            guard,
            output,
            is_traced,
            is_worker: self.part.is_worker(),
            restartable: None,
            has_started: false,
            could_restart: image.is_some() && !plan.restarts_services(),
            lock: layout::lock(&plan.home),
            log: self.part.log(),
            clock_file,
            timeline: self.timeline.clone(),
            outside_writes: self.part.overlay().map(watch_outside),
            worker_files: self.part.worker_files(),
            _ports: claimed,
            _system_watch: system_watch,
        })
    }

    fn job(
        &self,
        port: u16,
        traced: Option<TracedProgram>,
        has_library: bool,
    ) -> io::Result<GuardedJob> {
        let Part { plan, image, .. } = &self.part;
        let rules = plan.rules();
        let behaviour = plan.behaviour();
        let line = &self.command.command;
        Ok(GuardedJob {
            line: if self.part.is_one_off() { line.clone() } else { plan.expand(line, port) },
            image: image.as_ref().map(|image| image.command.clone()),
            library: has_library.then(|| preload::path(plan.seen_home())),
            openssl_library: plan.write_openssl_library()?,
            lock: layout::lock(&plan.home),
            descriptors: rules.descriptors(),
            umask: behaviour.has_equal_files.then_some(folder::UMASK),
            traced,
            has_fixed_addresses: rules.has(Mechanism::FixedAddresses),
            behaviour,
            is_script: self.part.runs_once(),
        })
    }

    /// Returns how messages name it.
    fn describe(&self, port: u16) -> String {
        let Part { name, plan, image, .. } = &self.part;
        match image {
            _ if self.part.is_further() && self.part.service().is_none() => {
                format!("--with {name}")
            }
            Some(_) => plan.version.line().to_owned(),
            None => plan.expand(plan.version.line(), port),
        }
    }

    fn start_guard(&self, role: &ProcessRole, port: u16) -> io::Result<(Child, ProgramOutput)> {
        let plan = &self.part.plan;
        let (reader, writer) = io::pipe()?;
        let mut command = Command::from(role.command()?);
        command
            .env_clear()
            .envs(environment::variables(plan.seen_home(), port, plan.rules()))
            .envs(self.command.variables.iter().map(|(name, value)| (name, value)))
            .envs(plan.variables.iter().map(|(name, value)| (name, value)))
            .current_dir(layout::work(&plan.home))
            .stdout(match &self.part.table {
                Some(table) => table.share_writes()?,
                None => writer.try_clone()?.into(),
            })
            .stderr(writer);
        if !self.part.is_one_off() {
            output::append(&self.part.log(), "\n(quorate starts this; a replay repeats output)\n");
        }
        let guard = Child::start_guard(&mut command)?;
        let text = plan.readiness.output.as_deref().unwrap_or_default();
        let output =
            ProgramOutput::follow_and_search(reader, self.part.log(), text, plan.notices.clone())?;
        Ok((guard, output))
    }
}

impl ProgramPlan {
    /// Writes the modules for the agreed values, and makes a command line load them.
    fn load_modules(&self, rules: &Profile, line: &str) -> Result<PreparedCommand, ProgramError> {
        let Some(agreed) = &self.agreed else {
            return Ok(PreparedCommand { command: line.to_owned(), variables: Vec::new() });
        };
        let seen = layout::agreed(self.seen_home());
        let folder = layout::agreed(&self.home);
        let behaviour = rules.behaviour();
        let is_bare = behaviour.has_bare_node_options;
        let quotes = if is_bare { NodeQuotes::IfNeeded } else { NodeQuotes::Always };
        let mut prepared = agreed.prepare_seen_at(&folder, &seen, line, quotes)?;
        if behaviour.separates_scripts {
            prepared.variables.push(("QUORATE_EDITION", rules.edition.to_string()));
        }
        if behaviour.has_private_timers {
            agreed::use_private_timers(&folder).map_err(FilesError::at(&folder))?;
        }
        if rules.has(Mechanism::Java) {
            prepared = prepared.with_java_agent(&folder, &seen).map_err(FilesError::at(&folder))?;
        }
        if rules.has(Mechanism::Trace) {
            prepared = prepared.under_tracer(&seen);
            if behaviour.traces_sqlite {
                agreed::use_traced_databases(&folder).map_err(FilesError::at(&folder))?;
            }
            if rules.has(Mechanism::Timers) {
                agreed::use_timed_clocks(&folder).map_err(FilesError::at(&folder))?;
            }
        } else if behaviour.separates_scripts {
            let [folder, seen] = [&self.home, self.seen_home()].map(layout::temporary);
            prepared = prepared.counting_starts(&folder, &seen).map_err(FilesError::at(&folder))?;
        }
        Ok(prepared)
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
        let mut behaviour = self.behaviour();
        // Otherwise a crash just after an answer would stop every replay. Where it brings a restart
        // instead, no setting of one member may change that.
        behaviour.ends_with_servers &= !self.saving.survives_crashes || self.restarts_services();
        TracedProgram {
            gate_port: self.gate_port,
            is_sealed: self.author == Author::Rehearser,
            own_ports: rules.own_ports.clone(),
            names_root: rules.root.is_some() && behaviour.names_root,
            behaviour,
            edits_go: rules.has(Mechanism::Go),
            settles: rules.has(Mechanism::Settle),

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
        if !has_agreed_bytes || !rules.behaviour().agrees_openssl {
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
            .replace("{dir}", &quote_for_shell(&layout::work(self.seen_home()).to_string_lossy()))
    }
}
