//! `quorate sequencer`: runs one sequencer in the foreground. `quorate dev --layer2` starts two.

mod front;

use crate::{
    Console, Exit, Failure, Program,
    arguments::parse_endpoints,
    keys::key_failure,
    log::LogArgument,
    runtime::{end_signal, listen},
    trust,
};
use front::SequencerFront;
use quorate_client::Authorities;
use quorate_config::{Config, SequencerFile, create_service};
use quorate_crypto::{Role, SecretKey};
use quorate_gateway::{GatewayConfig, Limits, SequencerGateway};
use quorate_host::serve_sequencer;
use quorate_proof::{ChainRules, Coverage, Policy, receipt::layer_members};
use quorate_rollup::{
    execute::Executor,
    run::{DriverParts, InstanceJob, base::BaseClient, start},
    sequencer::Settings,
    thresholds::BODY_BYTES_MAX,
};
use std::{
    io::Read as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate sequencer --config cluster/s0/sequencer.toml")]
pub(crate) struct Sequencer {
    /// The sequencer's sequencer.toml, as `quorate dev --layer2 --dir DIR` writes it
    #[arg(long)]
    config: PathBuf,
    #[command(flatten)]
    log: LogArgument,
    /// Exit when standard input closes
    #[arg(long, hide = true)]
    with_parent: bool,
}

impl Sequencer {
    /// Runs until a signal stops it.
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let file = SequencerFile::load(&self.config)
            .map_err(|error| Failure::config(&self.config, &error))?;
        let policy = Arc::new(trust::read_policy(&file.policy)?);
        let settings = settings(&file, &policy)?;
        let _log = self.log.start(console.is_json())?;
        // Clients and the sequencer share one thread, so no response waits for a thread to wake up.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| Failure::failed("runtime", error))?;
        let result = runtime.block_on(self.serve(&file, settings, program));
        runtime.shutdown_timeout(Duration::from_millis(200));
        result.inspect_err(|failure| self.log.record_failure(failure)).map(|()| Exit::Done)
    }

    async fn serve(
        &self,
        file: &SequencerFile,
        mut settings: Settings,
        program: &Program,
    ) -> Result<(), Failure> {
        let policy = Arc::clone(&settings.policy);
        let (executor, instance) = self.executor(file, &mut settings, program)?;
        let coverage = executor.coverage().clone();
        let endpoints = parse_endpoints(&file.replicas)?;
        let base = BaseClient::new(Arc::clone(&policy), endpoints, Authorities::of_system());
        let clients = listen(file.gateway).await?;
        let listener = listen(file.link).await?;
        let name = settings.sequencers[usize::from(settings.me)].name.clone();
        let parts = DriverParts {
            settings,
            executor,
            instance,
            data: file.data.clone(),
            base,
            listener,
            peer: file.peer.to_string(),
        };
        let (handle, running) =
            start(parts).map_err(|error| Failure::failed(error.code, error.message))?;
        let config = gateway_config(file, &policy, coverage);
        let gateway =
            SequencerGateway::new(&config, SequencerFront::new(handle, Arc::clone(&policy), name))
                .map_err(|error| Failure::usage("sequencer-config", error))?;
        let stop = self.shutdown_signal()?;
        tokio::select! {
            () = gateway.serve(clients, stop) => Ok(()),
            failure = running.run() => Err(Failure::failed(failure.code, failure.message)),
        }
    }

    /// Returns the executor. If the service is a program, also returns the channel to its instance,
    /// and copies its start timeout into `settings`.
    fn executor(
        &self,
        file: &SequencerFile,
        settings: &mut Settings,
        program: &Program,
    ) -> Result<(Executor, Option<mpsc::Sender<InstanceJob>>), Failure> {
        let policy = &settings.policy;
        let authority = &policy.origin().name;
        let Some(path) = &file.program_of else {
            let service = create_service(&file.service, program.services())
                .map_err(|error| Failure::config(&self.config, &error))?;
            return Ok((Executor::new(service, authority), None));
        };
        let canonical =
            |path: &Path| path.canonicalize().map_err(|error| Failure::file(path, &error));
        let config =
            Config::load(&canonical(path)?).map_err(|error| Failure::config(path, &error))?;
        let home = canonical(&self.config)?.with_file_name("program");
        let found = config.program_plan(home).zip(config.instance_rules());
        let (mut plan, rules) =
            found.filter(|_| config.policy().text() == policy.text()).ok_or_else(|| {
                let message =
                    format!("{} does not configure a program for this chain", path.display());
                Failure::usage("sequencer-config", message)
            })?;
        let number = config.committee().n() + usize::from(file.number);
        plan.number = u16::try_from(number).unwrap_or(u16::MAX);
        plan.closed.extend([canonical(&file.key)?, canonical(&file.data)?]);
        let executor = Executor::for_program(rules.coverage.clone(), authority);
        settings.start_timeout = plan.start_timeout;
        let (instance, jobs) = mpsc::channel(1);
        tokio::spawn(serve_sequencer(plan, rules, jobs));
        Ok((executor, Some(instance)))
    }

    /// Returns a future that completes when the process should exit.
    fn shutdown_signal(&self) -> Result<impl Future<Output = ()> + use<>, Failure> {
        let (end, with_parent) = (end_signal()?, self.with_parent);
        let (sender, stdin_closed) = oneshot::channel();
        if with_parent {
            std::thread::spawn(move || {
                let _ = std::io::stdin().lock().read_to_end(&mut Vec::new());
                let _ = sender.send(());
            });
        }
        Ok(async move {
            tokio::select! {
                () = end => {}
                _ = stdin_closed, if with_parent => {}
            }
        })
    }
}

fn settings(file: &SequencerFile, policy: &Arc<Policy>) -> Result<Settings, Failure> {
    let sequencers =
        layer_members(policy.text()).map_err(|error| Failure::usage(error.code(), &error))?;
    let key = SecretKey::read(&file.key, Role::Client).map_err(key_failure)?;
    let expected_key = sequencers.get(usize::from(file.number)).map(|sequencer| sequencer.key);
    if expected_key != Some(key.public()) {
        let message = format!(
            "the policy does not name the key {} as sequencer {}",
            file.key.display(),
            file.number
        );
        return Err(Failure::usage("sequencer-key", message));
    }
    if sequencers.len() != 2 {
        let message = format!(
            "the policy names {} sequencers; this build supports exactly two",
            sequencers.len()
        );
        return Err(Failure::usage("sequencer-config", message));
    }
    if !file.data.is_dir() {
        let message =
            format!("the folder {} that `data` names does not exist", file.data.display());
        return Err(Failure::usage("sequencer-config", message)
            .hint("correct `data`; if the sequencer has lost its disk, create the folder empty"));
    }
    let SequencerFile { number: me, synced, thresholds, .. } = *file;
    let (policy, start_timeout) = (Arc::clone(policy), Duration::ZERO);
    Ok(Settings { me, sequencers, policy, key, synced, thresholds, start_timeout })
}

fn gateway_config(file: &SequencerFile, policy: &Policy, coverage: Coverage) -> GatewayConfig {
    let name = policy.origin().name.clone();
    let port = file.gateway.port();
    let aliases = [file.gateway.to_string(), format!("localhost:{port}"), format!("{name}:{port}")];
    let limits = Limits::default();
    let limits = Limits {
        in_flight_per_client_max: limits.in_flight_max,
        body_bytes_max: BODY_BYTES_MAX,
        ..limits
    };
    GatewayConfig {
        aliases: aliases.to_vec(),
        chain: ChainRules::of_policy(policy.text()).unwrap_or_default(),
        coverage,
        limits,
        ..GatewayConfig::new(name)
    }
}
