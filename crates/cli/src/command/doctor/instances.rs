//! Two instances of a service that have nothing in common but their program.

use super::{cause::NAMES, compare::Said};
use crate::{
    arguments::parse_instance,
    failure::Failure,
    files::{fresh_folder, remove_folder},
};
use quorate_client::Endpoint;
use quorate_config::{
    InstanceTable,
    init::{PROGRAM_CALL_TIMEOUT_MS, ProgramChoice},
};
use quorate_crypto::{CommonSecret, Share};
use quorate_host::{
    Rules, ServiceInstance,
    agreed::Agreed,
    program::{Exceptions, Port, Program as Own, ProgramPlan},
};
use quorate_proof::Coverage;
use quorate_types::{Call, Digest, Index, Request, UnixMillis};
use rustix::process::{Pid, Signal, kill_process_group};
use std::{
    fs::{self, File},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    time::{Instant, sleep},
};

/// How often an instance is asked whether it listens.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// How much later the second instance starts and is asked: clocks that tell seconds then differ.
const LATER: Duration = Duration::from_millis(1100);

/// The longest content of an answer, that of a gateway's default.
const BODY_BYTES_MAX: usize = 1 << 20;

/// What a program may take from its surroundings, the first instance's and the second's. A program
/// that reads none of it answers the same.
const SURROUNDINGS: &[(&str, [&str; 2])] = &[
    ("PYTHONHASHSEED", ["1", "2"]),
    ("PERL_HASH_SEED", ["1", "2"]),
    // On each day of the year the local dates differ.
    ("TZ", ["Pacific/Kiritimati", "Pacific/Pago_Pago"]),
    ("LANG", ["C.UTF-8", "de_DE.UTF-8"]),
    ("LC_ALL", ["C.UTF-8", "de_DE.UTF-8"]),
    ("LANGUAGE", ["en", "de"]),
    ("GOMAXPROCS", ["1", "4"]),
    ("UV_THREADPOOL_SIZE", ["1", "4"]),
    ("OMP_NUM_THREADS", ["1", "4"]),
    ("RAYON_NUM_THREADS", ["1", "4"]),
    ("TOKIO_WORKER_THREADS", ["1", "4"]),
    ("HOSTNAME", NAMES),
];

/// What still differs between replicas that run a program themselves.
const LEFT: [&str; 6] = [
    "GOMAXPROCS",
    "UV_THREADPOOL_SIZE",
    "OMP_NUM_THREADS",
    "RAYON_NUM_THREADS",
    "TOKIO_WORKER_THREADS",
    "HOSTNAME",
];

/// Where instances come from.
pub(super) enum Service {
    /// A command line with `{port}` in it.
    Program(String),
    /// A program that is started as replicas start it.
    Run(ProgramChoice),
    /// A URL with `{i}` in it, for instances that run.
    Running(String),
}

impl Service {
    /// Reads what `--service` says.
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        let is_url = text.starts_with("http://") || text.starts_with("https://");
        match is_url {
            true if text.contains("{i}") => Ok(Self::Running(text.to_owned())),
            false if text.contains("{port}") => Ok(Self::Program(text.to_owned())),
            is_url => {
                let mark = if is_url { "{i}" } else { "{port}" };
                let message = format!("`{text}` names one instance: there is no {mark} in it");
                Err(Failure::usage("doctor-service", message).hint(
                    "'python3 app.py {port}' starts two instances, 'http://127.0.0.1:900{i}' are \
                     two",
                ))
            }
        }
    }
}

/// An instance that can be asked.
pub(super) struct Copy {
    own: ServiceInstance,
    /// Where it listens.
    pub(super) port: u16,
    /// Kept for as long as it is asked.
    _program: Option<Program>,
    run: Option<Own>,
}

/// The folder of two instances, which goes with this value.
pub(super) struct Surroundings {
    folder: PathBuf,
    begun: Instant,
    /// What programs have in common that replicas run.
    agreed: Agreed,
}

impl Surroundings {
    /// A new folder, for instances that are asked from this time on.
    pub(super) fn new(begun: UnixMillis) -> Result<Self, Failure> {
        let folder = fresh_folder("quorate-doctor")?;
        let keys = folder.join("keys");
        fs::create_dir(&keys).map_err(|error| Failure::file(&keys, &error))?;
        let made = Share::generate().and_then(|share| CommonSecret::of([&share]).create(&keys));
        made.map_err(|error| Failure::failed(error.code(), error))?;
        let agreed = Agreed::at_the_beginning(keys, begun.0);
        Ok(Self { folder, begun: Instant::now(), agreed })
    }

    /// The instance of this number, 0 or 1, ready to be asked.
    pub(super) async fn instance(
        &self,
        service: &Service,
        number: usize,
        within: Duration,
        rules: &Rules,
    ) -> Result<Copy, Failure> {
        if number > 0 {
            tokio::time::sleep_until(self.begun + LATER).await;
        }
        let mut run = None;
        let (at, program) = match service {
            Service::Run(choice) => {
                let program = run.insert(Own::new(self.plan(choice, number, within)));
                let at = program.start_anew().await;
                (at.map_err(|error| Failure::failed(error.code(), error))?, None)
            }
            Service::Running(pattern) => {
                let url = pattern.replace("{i}", &number.to_string());
                let url = parse_instance(&url)?;
                if url.path != "/" || url.query != "?" {
                    let message = format!("`{pattern}` names more than a host and a port");
                    return Err(Failure::usage("doctor-service", message));
                }
                (url.endpoint, None)
            }
            Service::Program(line) => {
                let program = self.start(line, number)?;
                let endpoint = Endpoint::parse(&format!("127.0.0.1:{}", program.port.number()))
                    .map_err(|error| Failure::failed(error.code(), &error))?;
                (endpoint, Some(program))
            }
        };
        let port = at.address().rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or(0);
        let mut instance = Copy {
            own: ServiceInstance::new(at.clone(), rules.clone()),
            port,
            _program: program,
            run,
        };
        instance.wait(&at, within).await?;
        Ok(instance)
    }

    /// How a replica of this number would run the program.
    fn plan(&self, choice: &ProgramChoice, number: usize, within: Duration) -> ProgramPlan {
        let left = SURROUNDINGS.iter().filter(|(name, _)| LEFT.contains(name));
        ProgramPlan {
            line: choice.run.clone(),
            number: u16::try_from(number).unwrap_or(u16::MAX),
            files: choice.files.clone(),
            inherits: None,
            home: self.folder.join(NAMES[number]),
            closed: Vec::new(),
            closed_ports: Vec::new(),
            exceptions: Exceptions::default(),
            variables: left
                .map(|(name, values)| ((*name).to_owned(), values[number].to_owned()))
                .collect(),
            agreed: Some(self.agreed.clone()),
            start_timeout: within,
            readiness: choice.readiness.clone(),
            checkpoint_entries: None,
        }
    }

    /// Starts a program in a group of processes of its own, which ends as a whole.
    fn start(&self, line: &str, number: usize) -> Result<Program, Failure> {
        let name = NAMES[number];
        let port = Port::claim().map_err(|error| {
            Failure::failed("doctor-start", format!("no port is free: {error}"))
        })?;
        let line = line.replace("{port}", &port.number().to_string());
        let here =
            std::env::current_dir().map_err(|error| Failure::file(Path::new("."), &error))?;
        // Another name of the same folder: files that the command line names are still found.
        let (there, temporary) = (self.folder.join(name), self.folder.join(format!("{name}-tmp")));
        let log = self.folder.join(format!("{name}.log"));
        let failed = |error: std::io::Error| Failure::file(&self.folder, &error);
        symlink(here, &there).map_err(failed)?;
        fs::create_dir(&temporary).map_err(failed)?;
        let out = File::create(&log).map_err(failed)?;
        let err = out.try_clone().map_err(failed)?;
        let child = Command::new("sh")
            .arg("-c")
            .arg(&line)
            .current_dir(&there)
            .env("PWD", &there)
            .env("TMPDIR", &temporary)
            .envs(SURROUNDINGS.iter().map(|(name, values)| (name, values[number])))
            .stdin(Stdio::null())
            .stdout(out)
            .stderr(err)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| Failure::failed("doctor-start", format!("`{line}`: {error}")))?;
        Ok(Program { child, log, line, port })
    }
}

impl Drop for Surroundings {
    fn drop(&mut self) {
        remove_folder(&self.folder);
    }
}

impl Copy {
    /// Ends the program as a replica does.
    pub(super) async fn end(&mut self) {
        if let Some(program) = &mut self.run {
            program.end().await;
        }
    }

    /// Waits until the instance listens.
    async fn wait(&mut self, at: &Endpoint, within: Duration) -> Result<(), Failure> {
        let until = Instant::now() + within;
        loop {
            let error = match TcpStream::connect(at.address()).await {
                Ok(_) => return Ok(()),
                Err(error) => error,
            };
            let Some(program) = &mut self._program else {
                return Err(Failure::failed("doctor-start", format!("{at}: {error}"))
                    .hint("is the instance running?"));
            };
            if let Some(status) = program.child.try_wait().ok().flatten() {
                return Err(program.failure(&format!("ended at once ({status})")));
            }
            if Instant::now() > until {
                let seconds = within.as_secs();
                return Err(program.failure(&format!("does not listen within {seconds} s")));
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Asks it these requests, in the order of their positions.
    pub(super) async fn ask(
        &mut self,
        requests: &[Arc<Request>],
        asked: &[usize],
        begun: UnixMillis,
    ) -> Vec<Said> {
        let mut said = Vec::with_capacity(asked.len());
        for (index, request) in (1..).zip(asked.iter().filter_map(|&at| requests.get(at))) {
            let call = Call {
                index: Index(index),
                time: UnixMillis(begun.0.saturating_add(index)),
                seed: seed(index),
                request: Arc::clone(request),
            };
            if let Some(program) = &mut self.run {
                program.begin(call.time);
            }
            said.push(self.own.call(&call).await.map_err(|error| error.to_string()));
        }
        said
    }
}

/// A program that was started. Its whole group ends with this value.
struct Program {
    child: Child,
    log: PathBuf,
    line: String,
    port: Port,
}

impl Program {
    fn failure(&self, what: &str) -> Failure {
        let failure = Failure::failed("doctor-start", format!("`{}` {what}", self.line));
        let text = fs::read(&self.log).unwrap_or_default();
        match String::from_utf8_lossy(&text).lines().rev().find(|line| !line.trim().is_empty()) {
            Some(last) => failure.hint(format!("it said: {}", last.trim())),
            None => failure.hint("it said nothing"),
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let id = self.child.id().and_then(|id| i32::try_from(id).ok());
        if let Some(group) = id.and_then(Pid::from_raw) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// How a replica calls its instance where nothing is configured: with nothing repaired.
pub(super) fn plain_rules(is_run: bool) -> Rules {
    let table = InstanceTable::default();
    let call_timeout_ms = if is_run { PROGRAM_CALL_TIMEOUT_MS } else { table.call_timeout_ms };
    Rules {
        authority: "doctor.localhost".to_owned(),
        public_urls: Vec::new(),
        chain: quorate_proof::ChainRules::NEWEST,
        coverage: Coverage::default(),
        volatile: Vec::new(),
        canonical_json: false,
        body_max: BODY_BYTES_MAX,
        call_timeout: Duration::from_millis(call_timeout_ms),
        own_paths: Vec::new(),
    }
}

/// What both instances are told for an entry.
fn seed(index: u64) -> Digest {
    let mut bytes = [0x5e; 32];
    bytes[24..].copy_from_slice(&index.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    Digest(bytes)
}
