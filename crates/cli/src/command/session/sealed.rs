//! The sealed session tier: creates keys, runs an instance's sidecar, and checks saved exchanges.

use super::sidecar::SidecarPlan;
use crate::{
    Console, Exit, Failure,
    arguments::parse_instance_url,
    files::{self, create_temp_folder, remove_folder},
    notices::{notice_board, printing_board},
    runtime::multi_threaded,
    session::{
        RelayPlan, SessionLimits, TlsArguments,
        instance::{Blocked, ExitReason, InstanceEvent, RESTART, SILENT, TierInstance},
        keys_failure, open_relay, read_client_keys,
        workers::Workers,
    },
};
use quorate_config::init::ProgramSetup;
use quorate_crypto::{CommonSecret, SecretShare};
use quorate_host::agreed::AgreedValues;
use quorate_session::{
    auth::{CLIENT_KEYS, ClientKey, GATE_KEYS, InstanceKey, KeysError, generate_keys},
    saved::SavedExchange,
};
use quorate_system::clock::wall_clock;
use quorate_version::{Change, Mechanism};
use serde_json::json;
use std::{
    fs,
    io::ErrorKind,
    net::SocketAddr,
    path::{Path, PathBuf},
};
use tokio::sync::{mpsc, watch};

/// Two files in an instance's key folder: its key, and the time at which its clock starts.
const TIER_KEY: &str = "tier.key";
const START_TIME_FILE: &str = "made";

#[derive(clap::Args)]
#[group(id = "session-sealed")]
pub(super) struct SealedArguments {
    /// Create the keys of the instances and of the client side in this folder
    #[arg(long, value_name = "DIR", conflicts_with = "replica")]
    make_keys: Option<PathBuf>,
    /// The number of instances to create keys for
    #[arg(long, value_name = "N", default_value_t = 3, requires = "make_keys")]
    replicas: u16,
    /// Run a sidecar in front of the instance at this URL: accept only sealed requests, and seal
    /// its responses
    #[arg(long = "door", value_name = "URL", requires = "key")]
    #[arg(conflicts_with_all = ["replica", "run", "workers"])]
    sidecar: Option<String>,
    /// Like --door, but also run the instance's program, which must listen on `{port}`
    #[arg(long, value_name = "COMMAND", conflicts_with = "replica")]
    #[arg(requires_all = ["key", "database"])]
    run: Option<String>,
    /// The folder with the program's files. The program gets a copy [default: the current folder]
    #[arg(long, value_name = "DIR", requires = "run")]
    files: Option<PathBuf>,
    /// How long to wait for the program to start listening [default: 60]
    #[arg(long, value_name = "SECONDS", requires = "run")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600))]
    start_time: Option<u64>,
    /// With --workers: the mechanisms, as for `quorate dev` [default: trace,namespaces]
    #[arg(long, value_name = "MECHANISMS", value_delimiter = ',', ignore_case = true)]
    #[arg(requires_all = ["run", "workers"])]
    #[arg(value_parser = ["trace", "namespaces", "java", "go", "fixed-addresses", "offline"])]
    agree: Option<Vec<String>>,
    /// With --workers: a loopback port of a server that the program starts, as for `quorate dev`
    #[arg(long, value_name = "PORT", requires_all = ["run", "workers"])]
    own_port: Vec<u16>,
    /// The database URL that the gate printed for this instance
    #[arg(long, value_name = "URL", requires = "key")]
    database: Option<String>,
    /// The address at which the program reaches the gate, through a relay that adds TLS and signs
    /// its votes [default: a free port of 127.0.0.2]
    #[arg(long, value_name = "IP:PORT", requires = "database", conflicts_with = "workers")]
    database_listen: Option<SocketAddr>,
    /// The folder with this instance's keys
    #[arg(long, value_name = "DIR")]
    key: Option<PathBuf>,
    /// Check that f+1 instances signed a saved exchange
    #[arg(long, value_name = "FILE", conflicts_with = "replica", requires = "keys")]
    check: Option<PathBuf>,
}

impl SealedArguments {
    /// Returns whether the options select one of this module's actions.
    pub(super) fn is_enabled(&self) -> bool {
        self.make_keys.is_some()
            || self.sidecar.is_some()
            || self.run.is_some()
            || self.check.is_some()
    }

    pub(super) fn run(
        &self,
        listen: SocketAddr,
        certificate: &TlsArguments,
        keys: Option<&Path>,
        limits: &SessionLimits,
        console: &Console,
    ) -> Result<Exit, Failure> {
        if let Some(folder) = &self.make_keys {
            files::create(folder, "keys", |staged| {
                let existing = folder.join(CLIENT_KEYS);
                if existing.symlink_metadata().is_ok() {
                    let (path, reason) =
                        (existing.display().to_string(), ErrorKind::AlreadyExists.into());
                    let error = KeysError::File { path, reason };
                    return Err(
                        Failure::usage(error.code(), error).hint("keys are never overwritten")
                    );
                }
                create_key_folders(staged, self.replicas)
            })?;
            let json = json!({
                "folder": folder.to_string_lossy(), "replicas": self.replicas,
                "client_keys": folder.join(CLIENT_KEYS).to_string_lossy(),
                "gate_keys": folder.join(GATE_KEYS).to_string_lossy(),
            });
            let text = format!(
                "{0}/r0 and so on: a folder for each instance\n\
                 {0}/{CLIENT_KEYS}: for the client side\n\
                 {0}/{GATE_KEYS}: for the gate and for auditors",
                folder.display()
            );
            console.result(&json, text);
            return Ok(Exit::Done);
        }
        match (&self.check, keys) {
            (Some(path), Some(keys)) => check_saved(path, &read_client_keys(keys)?, console),
            _ => self.serve(listen, certificate, limits, console),
        }
    }

    fn serve(
        &self,
        listen: SocketAddr,
        certificate: &TlsArguments,
        limits: &SessionLimits,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let keys = self.key.as_deref().unwrap_or(Path::new(""));
        let key = InstanceKey::read(&keys.join(TIER_KEY)).map_err(|error| keys_failure(&error))?;
        let runtime = multi_threaded()?;
        let gate = self.database.as_deref().unwrap_or_default();
        let relays = RelayPlan { gate, key: Some(&key), refused_retries: Default::default() };
        let sidecar = SidecarPlan {
            listen,
            certificate,
            key: key.clone(),
            refused_retries: relays.refused_retries.clone(),
            timeout: limits.timeout(),
        };
        let Some(run) = &self.run else {
            let url = runtime.block_on(self.start_relay(&relays))?;
            if let Some(url) = url.filter(|_| !console.is_json()) {
                console.line(format_args!("database {url}"));
            }
            let program = parse_instance_url(self.sidecar.as_deref().unwrap_or_default())?.endpoint;
            runtime.spawn(quorate_host::program::watch_external(
                printing_board(console),
                program.clone(),
            ));
            let (_events, receiver) = mpsc::channel(1);
            let warn = || tracing::warn!("{SILENT}; restart it");
            return runtime.block_on(sidecar.serve(program, receiver, warn, console));
        };
        let home = create_temp_folder("quorate-session")?;
        let exit = runtime.block_on(async {
            let instance = self
                .instance(run, limits, &relays, keys, &home)
                .await?
                .reporting_to(&notice_board(limits.workers.is_some(), console));
            let (events, mut receiver) = mpsc::channel(16);
            let (shutdown, shutdown_receiver) = watch::channel(false);
            let restart = instance.restarter();
            let running = tokio::spawn(instance.supervise(RESTART, events, shutdown_receiver));
            let result = match receiver.recv().await {
                Some(InstanceEvent::Started(_, endpoint)) => {
                    sidecar.serve(endpoint, receiver, restart, console).await
                }
                Some(InstanceEvent::Ended(_, ExitReason { code, reason })) => {
                    Err(Failure::failed(code, reason))
                }
                None => Err(Failure::failed("program-ended", "the program ended")),
            };
            let _ = shutdown.send(true);
            let _ = running.await;
            result
        });
        remove_folder(&home);
        exit
    }

    /// Starts the relay from the program to the gate, and returns its URL.
    async fn start_relay(&self, relays: &RelayPlan<'_>) -> Result<Option<String>, Failure> {
        if self.database.is_none() {
            return Ok(None);
        }
        let (url, relay) = open_relay(relays, self.database_listen).await?;
        tokio::spawn(relay.run());
        Ok(Some(url))
    }

    /// Plans the program, which shares its time and randomness with the other instances.
    async fn instance(
        &self,
        run: &str,
        limits: &SessionLimits,
        relays: &RelayPlan<'_>,
        keys: &Path,
        home: &Path,
    ) -> Result<TierInstance, Failure> {
        let path = keys.join(START_TIME_FILE);
        let text = fs::read_to_string(&path).map_err(|error| Failure::file(&path, &error))?;
        let start_ms = text.trim().parse().unwrap_or(0);
        let files = crate::setup::program_folder(self.files.as_deref(), Some(Path::new(".")))?
            .unwrap_or_default();
        let keys = keys.canonicalize().map_err(|error| Failure::file(keys, &error))?;
        let mut spec = ProgramSetup::of_line(run);
        spec.start_timeout_ms = self.start_time.map(|seconds| seconds * 1_000);
        spec.version.files = Some(files);
        spec.version.rules.own_ports = Change::Set(self.own_port.iter().copied().collect());
        if let Some(names) = &self.agree {
            let named = names.iter().filter_map(|name| Mechanism::from_name(name));
            spec.version.rules.mechanisms = Change::Set(named.collect());
        }
        spec.rules().check().map_err(|reason| Failure::usage("program-options", reason))?;
        let agreed = AgreedValues::at_genesis(keys.clone(), start_ms);
        let blocked = Blocked { keys: vec![keys], ..Blocked::default() };
        if limits.workers.is_some() {
            return Workers::open(&spec, limits, relays, home, agreed, blocked)
                .await
                .map(TierInstance::Workers);
        }
        let url = self.start_relay(relays).await?.unwrap_or_default();
        TierInstance::new(&spec, &url, home.join("program"), &home.join("modules"), agreed, blocked)
    }
}

/// Creates a folder for each instance, with its own key and the shared secret and start time.
fn create_key_folders(folder: &Path, replicas: u16) -> Result<(), Failure> {
    generate_keys(folder, replicas).map_err(|error| keys_failure(&error))?;
    let secret = SecretShare::generate().map(|share| CommonSecret::from_shares([&share]));
    let secret = secret.map_err(|error| Failure::failed(error.code(), error))?;
    let start_ms = wall_clock().0;
    for id in 0..replicas {
        let tier_folder = folder.join(format!("r{id}"));
        let failed = |error| Failure::file(&tier_folder, &error);
        fs::create_dir_all(&tier_folder).map_err(failed)?;
        fs::rename(folder.join(format!("r{id}.key")), tier_folder.join(TIER_KEY))
            .map_err(failed)?;
        fs::write(tier_folder.join(START_TIME_FILE), start_ms.to_string()).map_err(failed)?;
        secret.create(&tier_folder).map_err(|error| Failure::failed(error.code(), error))?;
    }
    Ok(())
}

fn check_saved(path: &Path, keys: &[ClientKey], console: &Console) -> Result<Exit, Failure> {
    let saved: SavedExchange = serde_json::from_slice(&files::read(path)?).map_err(|error| {
        Failure::usage("session-saved", format!("{}: {error}", path.display()))
            .hint("`quorate session --save DIR` writes such files")
    })?;
    let Some(signers) = saved.check(keys) else {
        let message = format!("{}: fewer than f + 1 signatures are valid", path.display());
        return Err(Failure::not_verified("session-unsigned", message));
    };
    let signers: Vec<String> = signers.into_iter().map(|it| format!("r{it}")).collect();
    let SavedExchange { method, target, status, request, .. } = &saved;
    if console.is_json() {
        console.json(&json!({
            "request": request, "method": method, "target": target, "status": status, "by": signers,
        }));
    } else {
        let signers = signers.join(", ");
        console.line(format_args!(
            "signed by {signers}: {method} {target}, status {status}, {request}"
        ));
        console.bytes(&saved.body());
    }
    Ok(Exit::Done)
}
