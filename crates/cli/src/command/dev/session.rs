//! `quorate dev --session`: runs the instances, the gate and the client side on one machine.

use super::{Dev, StateFolder};
use crate::{
    Console, Exit, Failure,
    files::remove_folder,
    notices::notice_board,
    runtime::stop_signal,
    session::{
        self, RelayPlan, SessionLimits,
        instance::{Blocked, ExitReason, InstanceEvent, RESTART, TierInstance, print_event},
        print_incidents,
        workers::Workers,
    },
    setup::{CHECKPOINTS_OPTION, warn_of_ignored},
};
use quorate_client::Endpoint;
use quorate_config::init::ProgramSetup;
use quorate_crypto::{CommonSecret, SecretShare};
use quorate_host::agreed::AgreedValues;
use quorate_session::{
    auth::{CLIENT_KEYS, InstanceKey, generate_keys},
    client_side::ClientSide,
    gate::{AUDIT_LOG, Database, Gate, GateOptions},
    sidecar::Sidecar,
};
use quorate_system::clock::wall_clock;
use serde_json::json;
use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    sync::{mpsc, watch},
    task::{AbortHandle, JoinSet},
};

#[derive(clap::Args)]
#[group(id = "session-arguments")]
pub(crate) struct SessionArguments {
    /// Run a web application whose instances share state only through a database: three instances,
    /// a voting gate in front of the database, and a client side that votes on responses
    #[arg(long, requires = "run", requires = "database")]
    pub(super) session: bool,
    /// The application's PostgreSQL database. Instances get the gate's address instead, in
    /// DATABASE_URL and PGHOST, PGPORT, PGUSER, PGPASSWORD, PGDATABASE, and as `{database}` in
    /// --run
    #[arg(long, value_name = "URL", requires = "session")]
    database: Option<String>,
    /// Seal requests and responses with keys, as a deployment on several hosts does
    #[arg(long, requires = "session")]
    sealed: bool,
    /// Save each exchange in this folder, signed by f+1 instances
    #[arg(long, value_name = "DIR", requires = "sealed")]
    save: Option<PathBuf>,
    #[command(flatten)]
    pub(super) limits: SessionLimits,
}

impl SessionArguments {
    /// Returns the options that need `--session`, and whether each is given.
    pub(super) fn given(&self) -> [(&'static str, bool); 5] {
        [
            ("--database", self.database.is_some()),
            ("--sealed", self.sealed),
            ("--save", self.save.is_some()),
            ("--at-once", self.limits.at_once.is_some()),
            ("--max-time", self.limits.max_time.is_some()),
        ]
    }
}

/// Runs the session tier until a signal stops it.
pub(super) fn run(dev: &Dev, console: &Console) -> Result<Exit, Failure> {
    if dev.outbox.tables()?.is_some() {
        return Err(Failure::usage("outbox-unsupported", "the session tier cannot have an outbox"));
    }
    let inapplicable = [
        ("--engine", dev.engine.is_some()),
        ("--aggregate", dev.aggregate),
        ("--service", dev.service.is_some()),
        ("--groups, --by or --shared", dev.groups.is_given()),
        ("--name", dev.name.is_some()),
        ("--layer2", dev.layer2.layer2),
    ];
    if let Some((option, _)) =
        inapplicable.into_iter().chain(dev.program.replay_options()).find(|it| it.1)
    {
        let message = format!("{option} applies only to a cluster that orders requests");
        return Err(Failure::usage("dev-session", message).hint("omit it with --session"));
    }
    let folder = StateFolder::open(dev.dir.as_deref())?;
    // The instances need most of this machine, and idle threads would only wake each other.
    let threads = std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(4));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed("runtime", error))?;
    let result = runtime.block_on(serve(dev, &folder.path, console));
    drop(runtime);
    if folder.temporary {
        remove_folder(&folder.path);
    }
    result.map(|()| Exit::Done)
}

/// Returns the gate's address. It has this port, unless the sandbox blocks that for programs.
fn gate_address(port: u16) -> SocketAddr {
    let wanted = SocketAddr::from(([127, 0, 0, 1], port));
    let is_closed = quorate_sandbox::port_range().contains(&port);
    let mut others =
        session::DATABASE_PORTS.map(|it| SocketAddr::from((session::DATABASE_HOST, it)));
    others.find(|it| is_closed && std::net::TcpListener::bind(it).is_ok()).unwrap_or(wanted)
}

fn gate_options(port: u16, upstream: Database, replicas: u16, folder: &Path) -> GateOptions {
    GateOptions {
        listen: gate_address(port),
        upstream,
        reader: None,
        tls: None,
        keys: Vec::new(),
        replicas,
        dir: folder.join("gate"),
        connections_max: 20,
        vote_timeout: Duration::from_secs(10),
        idle_timeout: Duration::from_secs(60),
    }
}

fn program_spec(dev: &Dev, console: &Console) -> Result<ProgramSetup, Failure> {
    let mut spec = dev.program.spec(Some(Path::new(".")))?.unwrap_or_default();
    let others = [
        ("--cometbft", dev.cometbft.is_some()),
        (CHECKPOINTS_OPTION, spec.checkpoint_entries.is_some()),
    ];
    warn_of_ignored(
        dev.answers.given().into_iter().chain(others),
        "the session tier lacks it",
        console,
    );
    let ignores_edition = spec.version.edition.is_some() && dev.session.limits.workers.is_none();
    warn_of_ignored([("--edition", ignores_edition)], "it needs --workers", console);
    if dev.session.limits.workers.is_some() {
        crate::setup::drop_missing_mechanisms(&mut spec, console)?;
    } else if matches!(spec.version.rules.mechanisms, quorate_version::Change::Set(_))
        || !spec.rules().own_ports.is_empty()
    {
        return Err(Failure::usage(
            "dev-session",
            "with --session, --agree and --own-port need --workers",
        ));
    }
    Ok(spec)
}

async fn serve(dev: &Dev, folder: &Path, console: &Console) -> Result<(), Failure> {
    let mut stop = std::pin::pin!(stop_signal()?);
    let spec = program_spec(dev, console)?;
    let n = dev.replicas.unwrap_or(3);
    let port = dev.port.unwrap_or(8400).min(u16::MAX - 1);
    let database = session::parse_database(dev.session.database.as_deref().unwrap_or_default())?;
    let closed_ports = database.tcp_port().into_iter().collect();
    let options = gate_options(port + 1, database, n, folder);
    let gate = Gate::open(options).await.map_err(|error| session::gate_failure(&error))?;
    let planned =
        plan_instances(&spec, &dev.session.limits, folder, &gate, n, closed_ports).await?;
    let (events, mut receiver) = mpsc::channel(64);
    let (shutdown, shutdown_receiver) = watch::channel(false);
    let mut running = JoinSet::new();
    let notices = notice_board(dev.session.limits.workers.is_some(), console);
    for instance in planned.into_iter().map(|it| it.reporting_to(&notices)) {
        let restart = dev.restart_policy(RESTART);
        running.spawn(instance.supervise(restart, events.clone(), shutdown_receiver.clone()));
    }
    let mut gate_incidents = std::pin::pin!(print_incidents(console, gate.incidents()));
    tokio::spawn(gate.run());
    let result = async {
        let started = tokio::select! {
            started = wait_until_started(n, &mut receiver) => started?,
            () = &mut stop => return Ok(()),
        };
        let listen = SocketAddr::from(([127, 0, 0, 1], port));
        let mut sidecars = Sidecars::new(dev.session.sealed, folder, n)?;
        let mut endpoints = Vec::new();
        for (id, endpoint) in (0..).zip(&started) {
            endpoints.push(sidecars.attach(id, endpoint).await?);
        }
        let mut options = dev.session.limits.options(listen, endpoints);
        if let Some(keys) = &sidecars.keys {
            options.keys = session::read_client_keys(&keys.join(CLIENT_KEYS))?;
        }
        if let Some(folder) = &dev.session.save {
            fs::create_dir_all(folder).map_err(|error| Failure::file(folder, &error))?;
            options.save = Some(folder.clone());
        }
        let client_side = ClientSide::open(options)
            .await
            .map_err(|error| session::client_side_failure(&error))?;
        print_ready(console, &spec, folder, client_side.address(), &started);
        let mut incidents = std::pin::pin!(print_incidents(console, client_side.incidents()));
        let set_endpoint = client_side.endpoint_setter();
        tokio::spawn(client_side.run());
        loop {
            tokio::select! {
                () = &mut stop => return Ok(()),
                never = &mut gate_incidents => never,
                never = &mut incidents => never,
                Some(event) = receiver.recv() => {
                    if let InstanceEvent::Started(id, endpoint) = &event {
                        set_endpoint(*id, sidecars.attach(*id, endpoint).await?);
                    }
                    print_event(console, &event);
                }
            }
        }
    };
    let result = result.await;
    let _ = shutdown.send(true);
    while running.join_next().await.is_some() {}
    result
}

/// The instances' sidecars. They exist only if requests are sealed.
struct Sidecars {
    keys: Option<PathBuf>,
    running: BTreeMap<u16, AbortHandle>,
}

impl Sidecars {
    fn new(is_sealed: bool, folder: &Path, n: u16) -> Result<Self, Failure> {
        let keys = folder.join("keys/sealed");
        if is_sealed && !keys.exists() {
            // A run that fails half-way must not leave a folder with some of the keys.
            crate::files::create_one(&keys, |staged| {
                generate_keys(staged, n).map_err(|error| Failure::failed(error.code(), error))
            })?;
        }
        Ok(Self { keys: is_sealed.then_some(keys), running: BTreeMap::new() })
    }

    /// Starts or replaces an instance's sidecar, and returns the endpoint for the client side.
    async fn attach(&mut self, id: u16, instance: &Endpoint) -> Result<Endpoint, Failure> {
        let Some(keys) = &self.keys else { return Ok(instance.clone()) };
        let key = InstanceKey::read(&keys.join(format!("r{id}.key")));
        let key = key.map_err(|error| Failure::failed(error.code(), error))?;
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        let sidecar = Sidecar::open(
            listen,
            instance.clone(),
            key,
            session::BODY_BYTES_MAX,
            Default::default(),
        )
        .await;
        let sidecar = sidecar.map_err(|error| Failure::failed("session-listen", error))?;
        let endpoint = Endpoint::parse(&sidecar.address().to_string());
        let old = self.running.insert(id, tokio::spawn(sidecar.run()).abort_handle());
        if let Some(old) = old {
            old.abort();
        }
        endpoint.map_err(|error| Failure::failed(error.code(), &error))
    }
}

/// Waits until all instances listen. An instance that fails its first start is not retried.
async fn wait_until_started(
    n: u16,
    receiver: &mut mpsc::Receiver<InstanceEvent>,
) -> Result<Vec<Endpoint>, Failure> {
    let mut started = vec![None; usize::from(n)];
    while started.iter().any(Option::is_none) {
        match receiver.recv().await {
            Some(InstanceEvent::Started(id, instance)) => started[usize::from(id)] = Some(instance),
            Some(InstanceEvent::Ended(_, ExitReason { code, reason })) => {
                return Err(Failure::failed(code, reason));
            }
            None => return Err(Failure::failed("program-ended", "all instances ended")),
        }
    }
    Ok(started.into_iter().flatten().collect())
}

/// Plans the instances. Each gets the gate as its database, and cannot reach the real database or
/// the other instances' files.
async fn plan_instances(
    spec: &ProgramSetup,
    limits: &SessionLimits,
    folder: &Path,
    gate: &Gate,
    n: u16,
    closed_ports: Vec<u16>,
) -> Result<Vec<TierInstance>, Failure> {
    let keys = folder.join("keys");
    fs::create_dir_all(&keys).map_err(|error| Failure::file(&keys, &error))?;
    if CommonSecret::read(&keys).is_err() {
        crate::files::create(&keys, "common", |folder| {
            let created = SecretShare::generate()
                .and_then(|it| CommonSecret::from_shares([&it]).create(folder));
            created.map_err(|error| Failure::failed(error.code(), error))
        })?;
    }
    let modules = folder.join("modules");
    let start_ms = wall_clock().0;
    let home = |id: u16| folder.join(format!("r{id}"));
    let mut instances = Vec::new();
    for id in 0..n {
        let url = gate.url(id).unwrap_or_default();
        let blocked = Blocked {
            keys: vec![folder.join("gate"), keys.clone()],
            other_homes: (0..n).filter(|other| *other != id).map(home).collect(),
            ports: closed_ports.clone(),
        };
        let agreed = AgreedValues::at_genesis(keys.clone(), start_ms);
        instances.push(match limits.workers {
            None => TierInstance::new(spec, &url, home(id), &modules, agreed, blocked)?,
            Some(_) => TierInstance::Workers(
                Workers::open(
                    spec,
                    limits,
                    &RelayPlan { gate: &url, key: None, refused_retries: Default::default() },
                    &home(id),
                    agreed,
                    blocked,
                )
                .await?,
            ),
        });
    }
    Ok(instances)
}

fn print_ready(
    console: &Console,
    spec: &ProgramSetup,
    folder: &Path,
    address: SocketAddr,
    instances: &[Endpoint],
) {
    let urls: Vec<String> = instances.iter().map(ToString::to_string).collect();
    let log = folder.join("gate").join(AUDIT_LOG);
    if console.is_json() {
        console.json(&json!({
            "event": "ready", "url": format!("http://{address}"), "instances": urls, "log": log,
            "dir": folder.to_string_lossy(),
        }));
        return;
    }
    crate::optimisation::note_if_missing(console);
    console.line(format_args!(
        "ready: http://{address}, {} instances of `{}`\n\
         instances  {}\n\
         output     {}/r*{}/output.log\n\
         audit log  {}\n\
         stop       Ctrl-C",
        instances.len(),
        spec.version.line,
        urls.join(" "),
        folder.display(),
        if folder.join("r0/w0").exists() { "/w*" } else { "" },
        log.display(),
    ));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gate_listens_where_programs_may_connect() {
        let closed = quorate_sandbox::port_range();
        assert_eq!(gate_address(8401).port(), 8401);
        assert!(!closed.contains(&gate_address(*closed.start()).port()));
    }
}
