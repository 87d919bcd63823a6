//! `quorate dev`: a local cluster of real processes.
//!
//! | file | holds |
//! |---|---|
//! | this | the arguments and the state folder |
//! | [`report`] | the output |
//! | [`cluster`] | starts, watches, restarts and stops the replicas |
//! | [`process`] | the command line of a replica or a sequencer |
//! | [`orphans`] | the programs that outlive those at a stop |
//! | [`instances`] | the state of the replicas' service instances |
//! | [`layer2`] | a sequencer and its standby, in front of the cluster |
//! | [`sites`] | the options for sites |
//! | [`session`] | the session tier, instead of a cluster |
//! | [`probe`] | checks whether a replica is ready, and whether its ports are free |
//! | [`unused`] | discards a cluster that never started |

mod cluster;
mod instances;
mod layer2;
mod orphans;
mod probe;
mod process;
mod report;
mod session;
mod sites;
mod unused;

use crate::{
    Console, Exit, Failure, Program,
    files::{self, create_temp_folder, remove_folder},
    groups,
    runtime::block_on,
    setup::{self, CHECKPOINTS_OPTION, compose::ComposeArguments},
};
use cluster::{Cluster, ClusterEvent, Replica};
use quorate_client::HeldPin;
use quorate_config::{
    AnswerRules, ClusterPlan, Config,
    init::{REPLICA_PLACEHOLDER, STAGING_LABEL},
};
use quorate_node::cometbft;
use quorate_protocol::EngineKind;
use quorate_system::{Restart, files::Staging};
use quorate_types::FaultModel;
use report::{ReadyReport, print_died, print_ready, print_restarted};
use rustix::fs::{FlockOperation, flock};
use std::{
    fs::{self, File, OpenOptions},
    path::{Path, PathBuf},
};
use tokio::sync::mpsc;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate dev\n  quorate dev --replicas 7 --port 8400\n  \
                        quorate dev compose.yaml\n  \
                        quorate dev --image shop.tar --env-file shop.env\n  \
                        quorate dev --run 'flask --app shop run --port {port}'\n  \
                        quorate dev --run 'npx json-server --port {port} db.json' --files shop\n  \
                        quorate dev --service 'http://127.0.0.1:900{i}'\n  \
                        quorate dev --dir cluster        # keeps its state, and resumes it\n  \
                        quorate dev --engine cometbft    # ordered by CometBFT\n  \
                        quorate dev --engine steward --sites 3 --wan-delay 50\n  \
                        quorate dev --groups 4 --by 'path:/shops/{tenant}' --run 'node a.mjs'\n  \
                        quorate dev --layer2             # answers at once, proven a moment later")]
pub(crate) struct Dev {
    /// The number of replicas. Tolerating f faults takes 3f+1, or 2f+1 with trusted counters or
    /// the engine ring [default: what one fault takes]
    #[arg(long)]
    replicas: Option<u16>,
    #[arg(long, help = format!("{} [default: pbft]", setup::ENGINE_HELP))]
    engine: Option<String>,
    /// Let clients ask for proofs with one BLS signature. Not with sites, groups or layer 2
    #[arg(long)]
    aggregate: bool,
    #[command(flatten)]
    sites: sites::SiteArguments,
    #[command(flatten)]
    groups: groups::GroupArguments,
    /// The CometBFT binary for --engine cometbft [default: the one on PATH, or where Go installs
    /// it]
    #[arg(long, value_name = "PROGRAM")]
    cometbft: Option<PathBuf>,
    /// The service: `kv`, `cart`, or the `http://HOST:PORT` of an HTTP program with one instance
    /// per replica; `{i}` in the URL is replaced by the replica's number [default: kv]
    #[arg(long)]
    service: Option<String>,
    #[command(flatten)]
    program: setup::ProgramArguments,
    #[command(flatten)]
    compose: ComposeArguments,
    /// Keep the state in this folder, and resume the cluster that is there [default: a temporary
    /// folder, removed on exit]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The port of the first gateway. Each replica also uses the ports 100 and 200 above its own
    /// [default: 7400, or 8400 with --session]
    #[arg(long)]
    port: Option<u16>,
    /// The public host name (authority) that all replicas serve [default: dev.localhost]
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    answers: setup::AnswerArguments,
    #[command(flatten)]
    outbox: setup::OutboxArguments,
    #[command(flatten)]
    relay: setup::RelayArgument,
    /// Do not restart a replica that has died
    #[arg(long)]
    no_restart: bool,
    #[command(flatten)]
    layer2: layer2::Layer2Arguments,
    #[command(flatten)]
    session: session::SessionArguments,
}

/// The folder that holds the cluster's state.
struct StateFolder {
    path: PathBuf,
    /// Whether the folder is removed on exit.
    temporary: bool,
    /// The lock, which this process holds until it exits.
    _lock: File,
}

/// The replicas and the sequencers of a cluster.
type Processes = (Vec<Replica>, Vec<layer2::LocalSequencer>);

impl Dev {
    /// Runs the cluster until a signal stops it.
    pub(crate) fn run(mut self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let (answers, outbox) = self.program.read_files(&self.compose.compose, console)?;
        self.answers.fill_from(answers);
        self.outbox.fill_from(outbox);

        if self.session.session {
            return session::run(&self, console);
        }
        if self.session.limits.workers.is_some() {
            return Err(Failure::usage("dev-session", "--workers needs --session"));
        }
        setup::warn_of_ignored(self.session.given(), "it needs --session", console);
        self.program.warn_of_doubts(console);
        self.answers.warn_of_conflicts(console);
        if self.service.is_some() {
            self.program.cluster_spec(None)?;
        }
        let folder = StateFolder::open(self.dir.as_deref())?;
        let result = self.run_in(&folder, program, console);
        if folder.temporary {
            remove_folder(&folder.path);
        }
        result.map(|()| Exit::Done)
    }

    fn run_in(
        &self,
        folder: &StateFolder,
        program: &Program,
        console: &Console,
    ) -> Result<(), Failure> {
        let (replicas, sequencers) = self.open_cluster(&folder.path, program, console)?;
        for address in instances::unreachable(&replicas) {
            console.note(format_args!("nothing listens at {address}: start that instance"));
        }
        let cometbft = self.find_cometbft(&replicas)?;
        let policy = folder.path.join("policy.txt");
        // The pins last as long as the cluster runs.
        let _pins = pin_policy(&replicas, &sequencers, console);
        let restart = self.restart_policy(process::RESTART);
        block_on(async {
            let mut layer2 = layer2::SequencerProcesses::start(&sequencers, restart)?;
            let (ready_sender, ready) = mpsc::unbounded_channel();
            let reports = layer2.reports();
            let mut cluster = Cluster::start(replicas, restart, cometbft)?;
            let mut warnings = instances::ProgramWarnings::default();
            let result = cluster.run(|event| match event {
                ClusterEvent::Ready(replicas) => {
                    unused::unmark(&folder.path);
                    crate::optimisation::note_if_missing(console);
                    let report = ReadyReport::new(program, folder, &policy, &replicas, &reports);
                    // The receiver lives as long as the cluster runs.
                    let _ = ready_sender.send(report);
                }
                ClusterEvent::Died { replica, pid, reason } => {
                    print_died(console, replica, pid, &reason, !self.no_restart)
                }
                ClusterEvent::Restarted { replica, pid } => print_restarted(console, replica, pid),
                ClusterEvent::Program(rules) => warnings.print_new(rules, console),
                ClusterEvent::Instance { replica, problem } => {
                    instances::print_change(console, replica, problem)
                }
            });
            let result = tokio::select! {
                result = result => result,
                result = layer2.watch(console), if !sequencers.is_empty() => result,
                () = print_ready(ready, &sequencers, console) => Ok(()),
            };
            let stop = async {
                layer2.stop().await;
                cluster.stop().await;
            };
            orphans::wait_after(stop).await;
            result
        })?
    }

    /// Returns `default`, unless `--no-restart` is given.
    fn restart_policy(&self, default: Restart) -> Restart {
        if self.no_restart { Restart::NEVER } else { default }
    }

    /// Finds the CometBFT binary if the engine needs it, so that a missing one is reported once.
    fn find_cometbft(&self, replicas: &[Replica]) -> Result<Option<PathBuf>, Failure> {
        let needed = replicas.iter().any(|it| it.config.engine() == EngineKind::CometBft);
        if !needed && self.cometbft.is_some() {
            let message = "--cometbft needs --engine cometbft";
            return Err(Failure::usage("dev-other-settings", message));
        }
        let found = needed.then(|| cometbft::find(self.cometbft.as_deref())).transpose();
        found.map_err(|error| Failure::failed(error.code(), &error))
    }

    /// Resumes the cluster in `dir`, or creates one if there is none.
    fn open_cluster(
        &self,
        dir: &Path,
        program: &Program,
        console: &Console,
    ) -> Result<Processes, Failure> {
        Staging::recover(dir, STAGING_LABEL).map_err(|error| Failure::file(dir, &error))?;
        if dir.join("policy.txt").exists() {
            match self.resume(dir, program) {
                Err(failure) if failure.code == "dev-other-settings" && unused::discard(dir)? => {}
                Err(failure) if failure.code == "port-in-use" && !unused::is_marked(dir) => {
                    return Err(failure
                        .hint("a cluster keeps its ports; stop the process that uses this one"));
                }
                resumed => return resumed,
            }
        }
        unused::discard(dir)?;
        files::create(dir, STAGING_LABEL, |staged| {
            self.create(staged, program, console)?;
            // A new cluster must not be saved with ports that are in use.
            self.resume(staged, program)?;
            unused::mark(staged)
        })?;
        self.resume(dir, program)
    }

    fn create(&self, dir: &Path, program: &Program, console: &Console) -> Result<(), Failure> {
        let mut spec = self.outbox.apply_to(self.program.cluster_spec(Some(Path::new(".")))?);
        spec.iter_mut().try_for_each(|it| setup::drop_missing_mechanisms(it, console))?;
        spec.iter().try_for_each(setup::check_network)?;
        let plan = ClusterPlan {
            replicas: self.replicas.unwrap_or_else(|| self.replicas_min()),
            dir: dir.to_owned(),
            engine: self.engine.as_deref().map(setup::engine).transpose()?.unwrap_or_default(),
            service: setup::service_for(program.services(), self.service.clone())?,
            program: spec,
            port: self.port.unwrap_or(7400),
            hosts: Vec::new(),
            name: self.name.clone().unwrap_or_else(|| "dev.localhost".to_owned()),
            answers: self.answers.rules(),
            sites: self.sites.plan(),
            groups: self.groups.plan(),
            has_aggregates: self.aggregate,
            outbox: self.outbox.tables()?,
        };
        let layer2 = self.layer2.create_keys(dir)?;
        let created = quorate_config::init_with_layer2(&plan, &layer2);
        let configs = created.map_err(|error| setup::failure(&error))?.configs;
        self.relay.note_password(console);
        configs.iter().try_for_each(|config| self.relay.write_to(config))
    }

    /// Loads an existing cluster, and checks that its ports are free.
    fn resume(&self, dir: &Path, program: &Program) -> Result<Processes, Failure> {
        let replicas = self.load_replicas(dir, program)?;
        for replica in &replicas {
            let listen = replica.config.file().listen;
            for address in [listen.gateway, listen.operations, listen.replica] {
                probe::check_port_is_free(address)?;
            }
        }
        let sequencers = self.layer2.sequencers(dir, &replicas)?;
        Ok((replicas, sequencers))
    }

    fn load_replicas(&self, dir: &Path, program: &Program) -> Result<Vec<Replica>, Failure> {
        let load = |prefix: &str, id: usize| {
            let path = dir.join(format!("{prefix}r{id}")).join("quorate.toml");
            files::load_config(&path).map(|config| Replica { path, config })
        };
        let groups = match dir.join("r0").exists() {
            true => Vec::new(),
            false => groups::names(&crate::trust::read_policy(&dir.join("policy.txt"))?),
        };
        let (mut all, prefixes) = (Vec::new(), groups.iter().map(|it| format!("{it}-")));
        for prefix in prefixes.chain(groups.is_empty().then(String::new)) {
            let Replica { path, config } = load(&prefix, 0)?;
            config.service(program.services()).map_err(|error| Failure::config(&path, &error))?;
            // After a split, the halves keep their folders.
            for id in (0..).take_while(|it| {
                *it < config.committee().n()
                    || config.policies().split_index().is_some()
                        && dir.join(format!("{prefix}r{it}")).exists()
            }) {
                all.push(load(&prefix, id)?);
            }
        }
        if all.iter().any(|it| it.config.is_retired()) {
            return Err(Failure::usage("retired", "members of this cluster were replaced")
                .hint("start each current member with `quorate start`"));
        }
        self.check_resumed(&all.iter().map(|it| &it.config).collect::<Vec<_>>(), dir)?;
        Ok(all)
    }

    /// Returns the smallest number of replicas that tolerates one fault.
    fn replicas_min(&self) -> u16 {
        let kind = self.engine.as_deref().and_then(EngineKind::from_name).unwrap_or_default();
        let flat = if kind.fault_model() == FaultModel::Hybrid { 3 } else { 4 };
        self.sites.plan().replicas_min(kind).unwrap_or(flat)
    }

    /// Returns `--service` with this replica's number filled in.
    fn service_of(&self, replica: u16) -> Option<String> {
        Some(self.service.as_ref()?.replace(REPLICA_PLACEHOLDER, &replica.to_string()))
    }

    /// Rejects options that differ from an existing cluster's settings, rather than ignoring them.
    fn check_resumed(&self, all: &[&Config], dir: &Path) -> Result<(), Failure> {
        let Some(config) = all.first() else { return Ok(()) };
        let file = config.file();
        let (mut requested, defaults) = (self.answers.rules(), AnswerRules::default());
        // The header that names the tenant is covered without an option.
        let header = config.policy().shard().and_then(|it| it.rule.header()).map(str::to_owned);
        let added =
            header.filter(|it| requested != defaults && !requested.request_fields.contains(it));
        requested.request_fields.extend(added);
        let (service, program) = (self.service_of(config.me().0), &self.program);
        let differs = [
            (
                "--replicas",
                self.replicas.is_some_and(|it| {
                    ![config.committee().n(), config.local_file().members.len()]
                        .contains(&it.into())
                }),
            ),
            ("--engine", self.engine.as_ref().is_some_and(|engine| *engine != file.engine)),
            ("--aggregate", self.aggregate && !quorate_proof::aggregate::has_keys(config.policy())),
            ("--outbox or --destination", self.outbox.differ(config)?),
            ("--relay", self.relay.differs_from(config)),
            ("--sites or --wan-delay", self.sites.differ(all)),
            ("--groups, --by or --shared", self.groups.differ(config)),
            ("--service", service.is_some_and(|it| it != file.service)),
            ("--name", self.name.as_ref().is_some_and(|name| *name != file.name)),
            (
                "option for headers or canonical JSON",
                requested != defaults && requested != file.instance.answers(),
            ),
            ("--port", self.port.is_some_and(|port| port != file.listen.gateway.port())),
        ];
        let mut of_program = Vec::new();
        // Beside --service, these options have only got a warning.
        if self.service.is_none() {
            of_program = program.compare(&file.instance)?;
            of_program.push(("--files", program.files_differ(&file.instance)));
        }
        let Some((option, _)) = differs.iter().chain(&of_program).find(|(_, differs)| *differs)
        else {
            return Ok(());
        };
        let message =
            format!("the cluster in {} was created with a different {option}", dir.display());
        let hint = match *option == CHECKPOINTS_OPTION && !config.layer2().is_empty() {
            true => "with layer 2 the policy fixes it; omit the option, or choose another --dir",
            false => {
                "omit the option, or choose another --dir; `quorate deploy` replaces a program"
            }
        };
        Err(Failure::usage("dev-other-settings", message).hint(hint))
    }
}

impl StateFolder {
    fn open(dir: Option<&Path>) -> Result<Self, Failure> {
        let (path, temporary) = match dir {
            Some(path) => (path.to_owned(), false),
            None => (create_temp_folder("quorate-dev")?, true),
        };
        fs::create_dir_all(&path).map_err(|error| Failure::file(&path, &error))?;
        let path = path.canonicalize().map_err(|error| Failure::file(&path, &error))?;
        let lock = path.join("dev.lock");
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(&lock);
        let file = file.map_err(|error| Failure::file(&lock, &error))?;
        flock(&file, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            let message = format!("another quorate dev is running in {}", path.display());
            Failure::failed("dev-running", message).hint("stop that one, or choose another --dir")
        })?;
        Ok(Self { path, temporary, _lock: file })
    }
}

/// Pins the policy for every gateway, so that `quorate curl` needs no --policy. Dropping
/// the result removes the pins.
fn pin_policy(
    replicas: &[Replica],
    sequencers: &[layer2::LocalSequencer],
    console: &Console,
) -> Vec<HeldPin> {
    let of_replicas =
        replicas.iter().map(|it| (it.gateway_url(), it.config.file().listen.gateway.port()));
    let of_sequencers = sequencers.iter().map(|it| (it.gateway.to_string(), it.gateway.port()));
    let gateways = of_replicas.zip(replicas).chain(of_sequencers.zip(replicas));
    let hold = |((url, port), replica): ((String, u16), &Replica)| {
        crate::trust::hold_pins(&replica.config, &url, port)
    };
    let held = gateways.map(hold).collect::<Result<Vec<_>, _>>().unwrap_or_else(|reason| {
        console.note(format_args!("the policy could not be pinned ({reason}); use --policy"));
        Vec::new()
    });
    held.into_iter().flatten().collect()
}
