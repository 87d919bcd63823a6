//! Starts two instances of a service that share only their program.

use super::{
    cause::INSTANCE_NAMES,
    compare::CallResult,
    progress::{self, Starts},
    replay::Recording,
    settings::{Observations, START_WAIT, Settings},
};
use crate::{
    Console, Failure,
    arguments::parse_instance_url,
    files::{create_temp_folder, remove_folder},
};
use quorate_client::Endpoint;
use quorate_config::{
    InstanceTable,
    init::{PROGRAM_CALL_TIMEOUT_MS, ProgramSetup},
};
use quorate_crypto::{CommonSecret, SecretShare};
use quorate_host::{
    CallRules, ServiceInstance,
    agreed::{AgreedValues, ProgramSecret, read_program_secret, save_program_secret},
    program::{InstanceAddress, Program as ManagedProgram, ProgramPlan},
};
use quorate_proof::Coverage;
use quorate_sandbox::{Port, SandboxExceptions};
use quorate_system::{Child, Restart, clock::wall_clock};
use quorate_types::{Call, Digest, UnixMillis};
use quorate_version::{Inputs, Mechanism, Version, parse_digest};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::{
    process::Command,
    time::{Instant, sleep},
};

/// The time between two checks whether an instance listens.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The delay before the second instance starts. Clocks with a resolution of seconds then differ.
const SECOND_INSTANCE_DELAY: Duration = Duration::from_millis(1100);

/// How long a program may take for its first start, as long as it prints something.
const LONG_START_WAIT: Duration = Duration::from_secs(15 * 60);

/// The size limit of a response body. No gateway allows more.
pub(super) const BODY_BYTES_MAX: usize = 32 << 20;

/// Environment variables that differ between replicas even if the replicas start the program
/// themselves. Each has a value for the first and for the second instance.
const MACHINE_VARIABLES: &[(&str, [&str; 2])] = &[
    ("GOMAXPROCS", ["1", "4"]),
    ("UV_THREADPOOL_SIZE", ["1", "4"]),
    ("OMP_NUM_THREADS", ["1", "4"]),
    ("RAYON_NUM_THREADS", ["1", "4"]),
    ("TOKIO_WORKER_THREADS", ["1", "4"]),
    ("HOSTNAME", INSTANCE_NAMES),
];

/// The further variables that differ between instances that a shell command starts.
const SHELL_VARIABLES: &[(&str, [&str; 2])] = &[
    ("PYTHONHASHSEED", ["1", "2"]),
    ("PERL_HASH_SEED", ["1", "2"]),
    // The local dates in these two zones always differ.
    ("TZ", ["Pacific/Kiritimati", "Pacific/Pago_Pago"]),
    ("LANG", ["C.UTF-8", "de_DE.UTF-8"]),
    ("LC_ALL", ["C.UTF-8", "de_DE.UTF-8"]),
    ("LANGUAGE", ["en", "de"]),
];

/// The source of the two instances.
#[derive(Clone)]
pub(super) enum Service {
    /// A shell command that contains `{port}`.
    Shell(String),
    /// A program that starts the way a replica starts it (`--run`).
    Managed(Box<ProgramSetup>),
    /// The URL of instances that already run. It contains `{i}`.
    Running(String),
}

impl Service {
    /// Parses the value of `--service`.
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let is_url = text.starts_with("http://") || text.starts_with("https://");
        match is_url {
            true if text.contains("{i}") => Ok(Self::Running(text.to_owned())),
            false if text.contains("{port}") => Ok(Self::Shell(text.to_owned())),
            is_url => {
                let placeholder = if is_url { "{i}" } else { "{port}" };
                let message = format!("`{text}` must contain {placeholder}");
                Err(Failure::usage("doctor-service", message).hint(
                    "the check needs two instances: start them with 'python3 app.py {port}', or \
                     name running ones with 'http://127.0.0.1:900{i}'",
                ))
            }
        }
    }
}

/// An instance that is ready for requests.
pub(super) struct Instance {
    client: ServiceInstance,
    /// The port on which it listens.
    pub(super) port: u16,
    /// The file with what it prints, if the doctor has started it.
    pub(super) output: Option<PathBuf>,
    /// Dropping this value kills the program.
    shell: Option<ShellProgram>,
    managed: Option<ManagedProgram>,
    seen: Observations,
    address: InstanceAddress,
    /// Whether a call has got anything but a failure or the status 400.
    has_served: bool,
}

/// Starts the instances. It owns their temporary directory, and removes it when dropped.
pub(super) struct Launcher {
    dir: PathBuf,
    created: Instant,
    /// The values that all replicas give to the programs that they start.
    agreed: AgreedValues,
    pub(super) starts: Starts,
    stores: AtomicU32,
}

impl Launcher {
    /// Creates the directory. The instances get the recording's time and secret, or new ones.
    pub(super) fn new(recording: Option<&Recording>) -> Result<Self, Failure> {
        let dir = create_temp_folder("quorate-doctor")?;
        let (keys, start_ms) =
            (dir.join("keys"), recording.map_or(wall_clock().0, |it| it.recorded_at));
        let agreed = AgreedValues::at_genesis(keys.clone(), start_ms);
        let (starts, stores) = Default::default();
        let launcher = Self { dir, created: Instant::now(), agreed, starts, stores };
        fs::create_dir(&keys).map_err(|error| Failure::file(&keys, &error))?;
        if let Some(Recording { secret, hash_seed, .. }) = recording {
            let invalid = || Failure::usage("replay-malformed", "the secret is not 64 hex digits");
            let secret = ProgramSecret {
                secret: parse_digest(secret).ok_or_else(invalid)?.0,
                hash_seed: *hash_seed,
            };
            save_program_secret(&keys, &secret).map_err(|error| Failure::file(&keys, &error))?;
        } else {
            let secret = SecretShare::generate()
                .and_then(|share| CommonSecret::from_shares([&share]).create(&keys));
            secret.map_err(|error| Failure::failed(error.code(), error))?;
        }
        Ok(launcher)
    }

    pub(super) fn start_time(&self) -> UnixMillis {
        UnixMillis(self.agreed.start_ms)
    }

    /// Returns what another launcher needs to start equal instances.
    pub(super) fn recording(
        &self,
        host: String,
        runtimes: BTreeSet<Mechanism>,
        edition: Option<u8>,
    ) -> Result<Recording, Failure> {
        let ProgramSecret { secret, hash_seed } = read_program_secret(&self.agreed.keys_dir)
            .map_err(|error| Failure::failed(error.code(), error))?;
        Ok(Recording {
            recorded_at: self.agreed.start_ms,
            host,
            secret: Digest(secret).to_string(),
            hash_seed,
            runtimes,
            edition,
        })
    }

    /// Starts instance 0. A program that is still at work when its time is over gets more.
    ///
    /// The longer time is not the usual one, because a program that never rests uses all of it.
    pub(super) async fn first_instance(
        &self,
        settings: &mut Settings,
        console: &Console,
    ) -> Result<Instance, Failure> {
        let began = Instant::now();
        let failure = match self.instance(settings, 0).await {
            Ok(instance) => return Ok(instance),
            Err(failure) => failure,
        };
        let printed = progress::last_output(&self.dir.join(INSTANCE_NAMES[0]));
        let silence = printed.and_then(|(time, _line)| time.elapsed().ok());
        let wait = settings.start_wait();
        if settings.given_start_timeout.is_some()
            || !(wait..LONG_START_WAIT).contains(&began.elapsed())
            || silence.is_none_or(|silence| silence > START_WAIT / 2)
        {
            return Err(failure);
        }
        progress::say(console, "starting the program again, with 15 min; --start-time saves this");
        let longer = Settings { given_start_timeout: Some(LONG_START_WAIT), ..settings.clone() };
        let instance = self.instance(&longer, 0).await?;
        settings.fit_start(instance.start_time());
        Ok(instance)
    }

    /// Returns a new folder for an instance that needs its own store. All stores share their
    /// unpacked images.
    pub(super) fn store_folder(&self) -> io::Result<TempFolder> {
        let number = self.stores.fetch_add(1, Ordering::Relaxed);
        let folder = TempFolder(self.dir.join(format!("run-{number}")));
        let [shared, own] = [&self.dir, &folder.0].map(|it| it.join("versions"));
        fs::create_dir_all(shared.join("roots")).and(fs::create_dir_all(&own))?;
        symlink(shared.join("roots"), own.join("roots")).map(|()| folder)
    }

    /// Starts instance 0 or 1 if necessary, and waits until it listens.
    pub(super) async fn instance(
        &self,
        settings: &Settings,
        number: usize,
    ) -> Result<Instance, Failure> {
        self.slow_instance(settings, number, Duration::ZERO, Duration::ZERO).await
    }

    /// Like [`Self::instance`], but a program whose start has the `usual` length is delayed.
    pub(super) async fn slow_instance(
        &self,
        settings: &Settings,
        number: usize,
        usual: Duration,
        delay: Duration,
    ) -> Result<Instance, Failure> {
        if number > 0 {
            tokio::time::sleep_until(self.created + SECOND_INSTANCE_DELAY).await;
        }
        let mut managed = None;
        let mut output = None;
        let (address, shell) = match &settings.service {
            Service::Managed(spec) => {
                let mut plan = self.plan(spec, number, settings);
                plan.start_timeout += delay;
                output = Some(plan.home.join("output.log"));
                let home = plan.home.clone();
                let program = managed.insert(ManagedProgram::new(plan));
                let started = match delay.is_zero() {
                    true => self.starts.watch(&home, program.restart()).await,
                    false => {
                        let start = Box::pin(program.restart_slowly(usual, delay));
                        self.starts.watch(&home, start).await
                    }
                };
                (started.map_err(|error| Failure::failed(error.code(), error))?, None)
            }
            Service::Running(pattern) => {
                let url = pattern.replace("{i}", &number.to_string());
                let url = parse_instance_url(&url)?;
                if url.path != "/" || url.query != "?" {
                    let message = format!("`{pattern}` must not have a path or a query");
                    return Err(Failure::usage("doctor-service", message));
                }
                (url.endpoint.into(), None)
            }
            Service::Shell(line) => {
                let program = self.spawn(line, number)?;
                let endpoint = Endpoint::parse(&format!("127.0.0.1:{}", program.port.number()))
                    .map_err(|error| Failure::failed(error.code(), &error))?;
                output = Some(program.log.clone());
                (endpoint.into(), Some(program))
            }
        };
        let mut instance = Instance {
            client: ServiceInstance::of_doctor(address.clone(), settings.rules.clone()),
            seen: Observations::default(),
            has_served: false,
            port: address.port().unwrap_or(0),
            address,
            output,
            shell,
            managed,
        };
        instance.wait_until_listening(settings.start_wait()).await?;
        Ok(instance)
    }

    /// Returns the plan by which the replica with this number would run the program.
    pub(super) fn plan(
        &self,
        spec: &ProgramSetup,
        number: usize,
        settings: &Settings,
    ) -> ProgramPlan {
        // Replicas set these two themselves, or not at all.
        let variables = MACHINE_VARIABLES.iter().filter(|it| {
            !["GOMAXPROCS", "HOSTNAME"].contains(&it.0) || spec.rules().mechanisms.is_empty()
        });
        // These files are not stored, so the working copy links to their large folders.
        let asked = &spec.version;
        let is_flat = asked.root.is_some() && asked.image.is_none();
        let open = if is_flat { Vec::from_iter(asked.files.clone()) } else { Vec::new() };
        let images = asked.further.iter().map(|(name, it)| (name.clone(), it.archive.path.clone()));
        let scripts = asked.scripts.values().filter(|script| !script.is_built_in());
        let mut version = Version::new(spec.rules(), &asked.line);
        version.files.clone_from(&asked.files);
        version.inputs = Inputs {
            root: asked.root.as_ref().map(|root| root.path.clone()),
            images: images.collect(),
            env_file: asked.env_file.as_ref().map(|file| file.path.clone()),
            bundle: asked.bundle.as_ref().map(|bundle| {
                let path = self.dir.join(format!("{}.bundle", bundle.hash()));
                // The start reports a file that is missing.
                let _ = bundle.write(&path);
                path
            }),
            scripts: scripts.map(|script| script.source.clone()).collect(),
        };
        ProgramPlan {
            version,
            number: u16::try_from(number).unwrap_or(u16::MAX),
            home: self.dir.join(INSTANCE_NAMES[number]),
            notices: settings.notices.clone(),
            exceptions: SandboxExceptions { open, allow: Vec::new() },
            variables: variables
                .map(|(name, values)| ((*name).to_owned(), values[number].to_owned()))
                .collect(),
            agreed: Some(self.agreed.clone()),
            start_timeout: settings.start_wait(),
            readiness: spec.readiness.clone(),
            ..ProgramPlan::default()
        }
    }

    /// Starts a program in its own process group, so that its children can be killed with it.
    fn spawn(&self, line: &str, number: usize) -> Result<ShellProgram, Failure> {
        let name = INSTANCE_NAMES[number];
        let port = Port::claim().map_err(|error| {
            Failure::failed("doctor-start", format!("no port is free: {error}"))
        })?;
        let line = line.replace("{port}", &port.number().to_string());
        let current_dir =
            std::env::current_dir().map_err(|error| Failure::file(Path::new("."), &error))?;
        // The working directory is a link to the current one, so relative paths still work.
        let working_dir = self.dir.join(name);
        let temp_dir = self.dir.join(format!("{name}-tmp"));
        let log = self.dir.join(format!("{name}.log"));
        let failed = |error: std::io::Error| Failure::file(&self.dir, &error);
        symlink(current_dir, &working_dir).map_err(failed)?;
        fs::create_dir(&temp_dir).map_err(failed)?;
        let stdout = File::create(&log).map_err(failed)?;
        let stderr = stdout.try_clone().map_err(failed)?;
        let variables = SHELL_VARIABLES.iter().chain(MACHINE_VARIABLES);
        let mut command = Command::new("sh");
        // A `Child` gets an open pipe as its input, and a program that reads it would block.
        command
            .args(["-c", &format!("exec </dev/null; {line}")])
            .current_dir(&working_dir)
            .env("PWD", &working_dir)
            .env("TMPDIR", &temp_dir)
            .envs(variables.map(|(name, values)| (name, values[number])))
            .stdout(stdout)
            .stderr(stderr);
        let child = Child::start(&mut command, Restart::NEVER)
            .map_err(|error| Failure::failed("doctor-start", format!("`{line}`: {error}")))?;
        Ok(ShellProgram { child, log, line, port })
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        remove_folder(&self.dir);
    }
}

/// A folder that is removed when this is dropped.
pub(super) struct TempFolder(pub(super) PathBuf);

impl Drop for TempFolder {
    fn drop(&mut self) {
        remove_folder(&self.0);
    }
}

impl Instance {
    pub(super) fn start_time(&self) -> Duration {
        self.managed.as_ref().map(ManagedProgram::start_time).unwrap_or_default()
    }

    /// Returns its folder, if it runs as under a replica.
    pub(super) fn home(&self) -> Option<PathBuf> {
        self.managed.as_ref().and(self.output.as_ref())?.parent().map(Path::to_owned)
    }

    pub(super) fn runtimes(&self) -> BTreeSet<Mechanism> {
        self.managed.iter().flat_map(ManagedProgram::runtimes).collect()
    }

    /// Refuses a program that has served nothing, because it speaks TLS.
    pub(super) async fn check_plain(&self) -> Result<(), Failure> {
        if self.has_served || !super::tls::is_spoken_at(&self.address).await {
            return Ok(());
        }
        Err(Failure::failed(
            "doctor-start",
            "the program speaks TLS, but replicas call it with plain HTTP",
        )
        .hint("switch its TLS off, or name another port; the gateways serve HTTPS to clients"))
    }

    /// Stops the program the way a replica does.
    pub(super) async fn stop(mut self) -> Observations {
        self.seen.runtimes = self.runtimes();
        if let Some(program) = &mut self.managed {
            self.seen.start = program.start_time();
            self.seen.workers = program.workers(self.port);
            program.stop().await;
        }
        self.seen
    }

    async fn wait_until_listening(&mut self, start_timeout: Duration) -> Result<(), Failure> {
        let deadline = Instant::now() + start_timeout;
        loop {
            let error = match self.address.connect().await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            let Some(program) = &mut self.shell else {
                return Err(Failure::failed("doctor-start", format!("{}: {error}", self.address))
                    .hint("is the instance running?"));
            };
            if let Ok(Some((_, status))) = program.child.reap() {
                return Err(program.failure(&format!("exited before it listened ({status})")));
            }
            if Instant::now() > deadline {
                let seconds = start_timeout.as_secs();
                return Err(program.failure(&format!("did not listen within {seconds} s")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn send(&mut self, call: &Call) -> CallResult {
        if let Some(program) = &mut self.managed {
            self.client.announce(program, call).await;
        }
        let began = Instant::now();
        let result = self.client.call(call).await;
        self.seen.slowest_call = self.seen.slowest_call.max(began.elapsed());
        self.has_served |= result.as_ref().is_ok_and(|response| response.status != 400);
        result.map_err(|error| error.to_string())
    }

    /// Sends the calls one by one. A request without a response is not repeated.
    pub(super) async fn send_all(&mut self, calls: &[Call]) -> Vec<CallResult> {
        self.send_each(calls, |_position, _result| {}).await
    }

    /// Like [`Self::send_all`], and shows each result at once.
    pub(super) async fn send_each(
        &mut self,
        calls: &[Call],
        mut show: impl FnMut(usize, &CallResult),
    ) -> Vec<CallResult> {
        let mut results = Vec::with_capacity(calls.len());
        for (at, call) in calls.iter().enumerate() {
            super::checkpoint::pause_before(calls, at).await;
            let is_repeat = at > 0 && Arc::ptr_eq(&calls[at - 1].request, &call.request);
            results.push(match results.last() {
                Some(Err(reason)) if is_repeat => Err(String::clone(reason)),
                _ => self.send(call).await,
            });
            show(at, &results[at]);
        }
        results
    }
}

/// A running shell command. Dropping it kills its whole process group.
struct ShellProgram {
    child: Child,
    log: PathBuf,
    line: String,
    port: Port,
}

impl ShellProgram {
    fn failure(&self, reason: &str) -> Failure {
        let failure = Failure::failed("doctor-start", format!("`{}` {reason}", self.line));
        let text = fs::read(&self.log).unwrap_or_default();
        match String::from_utf8_lossy(&text).lines().rev().find(|line| !line.trim().is_empty()) {
            Some(last) => failure.hint(format!("its last output: {}", last.trim())),
            None => failure.hint("it printed nothing"),
        }
    }
}

impl Drop for ShellProgram {
    fn drop(&mut self) {
        self.child.kill_group();
    }
}

/// Returns the rules that apply without a configuration. They normalise no part of a response.
pub(super) fn default_rules(is_managed: bool) -> CallRules {
    let table = InstanceTable::default();
    let call_timeout_ms = if is_managed { PROGRAM_CALL_TIMEOUT_MS } else { table.call_timeout_ms };
    CallRules {
        authority: "doctor.localhost".to_owned(),
        public_urls: Vec::new(),
        epochs: Default::default(),
        chain: quorate_proof::ChainRules::NEWEST,
        coverage: Coverage::default(),
        volatile: Vec::new(),
        canonical_json: false,
        body_max: BODY_BYTES_MAX,
        call_timeout: Duration::from_millis(call_timeout_ms),
        reserved_paths: Vec::new(),
        hardening: quorate_proof::Hardening::V1,
    }
}
