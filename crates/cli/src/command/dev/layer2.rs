//! `quorate dev --layer2`: runs a sequencer and its standby in front of the cluster.

use super::{
    cluster::Replica,
    probe::fetch_json,
    process::{self, not_started},
};
use crate::{Console, Failure, keys::key_failure};
use quorate_config::SequencerFile;
use quorate_crypto::{Role, SecretKey};
use quorate_gateway::SequencerReport;
use quorate_system::{Child, Restart};
use serde::Serialize;
use serde_json::json;
use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{process::Command, time::sleep};

/// The sequencers' names, in the policy's order.
const NAMES: [&str; 2] = ["s0", "s1"];

/// How often the sequencers are polled.
const POLL_PERIOD: Duration = Duration::from_millis(50);

/// How long a sequencer may take to stop before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(clap::Args)]
pub(crate) struct Layer2Arguments {
    /// Run a sequencer and its standby in front of the replicas. It answers at once, and the quorum
    /// proves the response a moment later
    #[arg(long)]
    pub(super) layer2: bool,
    /// Answer once both sequencers have written a request, and sync their files afterwards. This is
    /// faster, but requests are lost if both lose power
    #[arg(long, requires = "layer2")]
    layer2_unsynced: bool,
}

/// A sequencer that this command runs.
#[derive(Clone, Debug)]
pub(super) struct LocalSequencer {
    pub(super) name: &'static str,
    pub(super) gateway: SocketAddr,
    config: PathBuf,
    log: PathBuf,
}

impl LocalSequencer {
    fn command(&self) -> Result<Command, Failure> {
        process::command("sequencer", &self.config, &self.log)
    }
}

impl Layer2Arguments {
    /// Creates the sequencers' keys, and returns the values for `layer2` in `quorate.toml`.
    pub(super) fn create_keys(&self, dir: &Path) -> Result<Vec<String>, Failure> {
        if !self.layer2 {
            return Ok(Vec::new());
        }
        let create = |name: &&str| {
            let folder = dir.join(name);
            fs::create_dir_all(&folder).map_err(|error| Failure::file(&folder, &error))?;
            let key = SecretKey::generate(Role::Client).map_err(key_failure)?;
            key.create(&folder.join("client.key")).map_err(key_failure)?;
            Ok(format!("{name} {}", key.public()))
        };
        NAMES.iter().map(create).collect()
    }

    /// Writes the sequencers' configurations, and checks their ports. Returns no sequencers if the
    /// chain has no layer 2.
    pub(super) fn sequencers(
        &self,
        dir: &Path,
        replicas: &[Replica],
    ) -> Result<Vec<LocalSequencer>, Failure> {
        let Some(first) = replicas.first() else { return Ok(Vec::new()) };
        match (self.layer2, first.config.layer2().is_empty()) {
            (_, false) => {}
            (false, true) => return Ok(Vec::new()),
            (true, true) => {
                let message =
                    format!("the cluster in {} was created without --layer2", dir.display());
                return Err(Failure::usage("dev-other-settings", message)
                    .hint("layer 2 cannot be added to an existing chain; choose another --dir"));
            }
        }
        let count = u16::try_from(replicas.len()).unwrap_or(u16::MAX);
        let listen = first.config.file().listen;
        let offset_port = |address: SocketAddr, position: u16| {
            SocketAddr::new(address.ip(), address.port().saturating_add(count + position))
        };
        let gateways =
            replicas.iter().map(|it| format!("http://{}", it.config.file().listen.gateway));
        let gateways: Vec<_> = gateways.collect();
        let sequencer = |(position, name): (u16, &'static str)| {
            let folder = dir.join(name);
            let config = folder.join("sequencer.toml");
            let invalid = |error| Failure::config(&config, &error);
            let file = SequencerFile {
                number: u8::try_from(position).unwrap_or(0),
                policy: "../policy.txt".into(),
                key: "client.key".into(),
                data: "data".into(),
                service: first.config.file().service.clone(),
                program_of: super::instances::runs_program(first)
                    .then(|| "../r0/quorate.toml".into()),
                gateway: offset_port(listen.gateway, position),
                link: offset_port(listen.replica, position),
                peer: offset_port(listen.replica, 1 - position),
                replicas: gateways.clone(),
                synced: !self.layer2_unsynced,
                thresholds: SequencerFile::kept_thresholds(&config).map_err(invalid)?,
            };
            let text = file.text().map_err(invalid)?;
            fs::create_dir_all(folder.join("data"))
                .map_err(|error| Failure::file(&folder, &error))?;
            crate::files::write(&config, text)?;
            super::probe::check_port_is_free(file.gateway)?;
            super::probe::check_port_is_free(file.link)?;
            let log = folder.join("sequencer.log");
            Ok(LocalSequencer { name, gateway: file.gateway, config, log })
        };
        (0..).zip(NAMES).map(sequencer).collect()
    }
}

/// A sequencer's part of the `ready` output.
#[derive(Debug, Serialize)]
pub(super) struct StartedSequencer {
    name: &'static str,
    pub(super) gateway: String,
    pub(super) pid: u32,
}

/// Returns the `sequencers` line, or an empty string if there are none.
pub(super) fn describe(sequencers: &[StartedSequencer]) -> String {
    if sequencers.is_empty() {
        return String::new();
    }
    let gateways: Vec<_> = sequencers.iter().map(|it| it.gateway.as_str()).collect();
    format!("sequencers {}\n", gateways.join(" "))
}

/// Waits until one sequencer leads and is paired with the other. Returns at once if there are none.
pub(super) async fn wait_until_ready(sequencers: &[LocalSequencer]) {
    while !sequencers.is_empty() && !is_ready(sequencers).await {
        sleep(POLL_PERIOD).await;
    }
}

async fn is_ready(sequencers: &[LocalSequencer]) -> bool {
    for sequencer in sequencers {
        let status = fetch_json(sequencer.gateway, "/.well-known/quorate/status").await;
        let report = status.and_then(|it| serde_json::from_value::<SequencerReport>(it).ok());
        if report.is_some_and(|it| it.is_leading() && it.paired) {
            return true;
        }
    }
    false
}

/// The sequencers' processes. They run, and restart, until this is stopped or dropped.
pub(super) struct SequencerProcesses<'a> {
    sequencers: &'a [LocalSequencer],
    children: Vec<Child>,
}

impl<'a> SequencerProcesses<'a> {
    pub(super) fn start(
        sequencers: &'a [LocalSequencer],
        restart: Restart,
    ) -> Result<Self, Failure> {
        let start = |sequencer: &LocalSequencer| {
            Child::start(&mut sequencer.command()?, restart)
                .map_err(|error| not_started(sequencer.name, &error))
        };
        Ok(Self { sequencers, children: sequencers.iter().map(start).collect::<Result<_, _>>()? })
    }

    /// Reports sequencers that die, and restarts them. Returns only after an error.
    pub(super) async fn watch(&mut self, console: &Console) -> Result<(), Failure> {
        loop {
            sleep(POLL_PERIOD).await;
            for (sequencer, child) in self.sequencers.iter().zip(&mut self.children) {
                if let Ok(Some((pid, status))) = child.reap() {
                    print_event(console, "died", sequencer.name, pid, &status.to_string());
                }
                if child.is_restart_due() {
                    let pid = child.restart(&mut sequencer.command()?);
                    let pid = pid.map_err(|error| not_started(sequencer.name, &error))?;
                    print_event(console, "restarted", sequencer.name, pid, "");
                }
            }
        }
    }

    /// Stops the sequencers, and kills those that do not exit in time.
    pub(super) async fn stop(&mut self) {
        Child::terminate(&mut self.children, STOP_TIMEOUT).await;
    }

    pub(super) fn reports(&self) -> Vec<StartedSequencer> {
        let report = |(sequencer, child): (&LocalSequencer, &Child)| StartedSequencer {
            name: sequencer.name,
            gateway: format!("http://{}", sequencer.gateway),
            pid: child.pid().unwrap_or(0),
        };
        self.sequencers.iter().zip(&self.children).map(report).collect()
    }
}

fn print_event(console: &Console, event: &str, name: &str, pid: u32, reason: &str) {
    let json = json!({ "event": event, "sequencer": name, "pid": pid, "reason": reason });
    match event {
        "died" => console.result(&json, format_args!("{name} (process {pid}) died: {reason}")),
        _ => console.result(&json, format_args!("{name} was started again (process {pid})")),
    }
}
