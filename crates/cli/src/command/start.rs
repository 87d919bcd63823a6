//! `quorate start`: runs one replica or one sequencer. `quorate sequencer` runs only the latter.

use crate::{Console, Exit, Failure, Program, files, log::LogArgument, optimisation, setup, trust};
use quorate_client::HeldPin;
use quorate_config::{Config, ConfigFile, SequencerConfig, create_service};
use quorate_node::{Ended, RunOptions, changed_settings};
use quorate_types::Epoch;
use std::path::PathBuf;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate start --config cluster/r0/quorate.toml\n  \
                        quorate start --config sequencer/quorate.toml\n  \
                        QUORATE_LOG=debug quorate start --config cluster/r0/quorate.toml\n  \
                        quorate start --config r0/quorate.toml --log /var/log/quorate/r0.log")]
pub(crate) struct Start {
    /// The quorate.toml of a replica or a sequencer, or a sequencer.toml
    #[arg(long)]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
    /// Serve other machines over plain HTTP: for a gateway behind a front end that terminates TLS,
    /// or on a trusted network
    #[arg(long)]
    insecure_http: bool,
    #[command(flatten)]
    log: LogArgument,
    /// Exit when standard input closes, or when the parent process exits
    #[arg(long, hide = true)]
    with_parent: bool,
}

impl Start {
    /// Runs what the file configures, until a signal stops it.
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        match SequencerConfig::is_sequencer_file(&self.config) {
            true => self.run_sequencer(program, console),
            false => self.run_replica(program, console),
        }
    }

    fn run_replica(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let config = files::load_config(&self.config)?;

        let service = config
            .service(program.services())
            .map_err(|error| Failure::config(&self.config, &error))?;
        let ended = self.run_logged(config.is_exposed(), console, |options| {
            // `quorate dev` holds its own, which outlast a replica.
            let _pins = (!self.with_parent).then(|| pin_if_local(&config));
            quorate_node::run(config.clone(), service, options).map_err(|error| {
                Failure::failed(error.code, error.message).blame_setting(changed_settings(&config))
            })
        })?;
        Ok(report(ended, console))
    }

    /// Runs a sequencer until a signal stops it.
    pub(crate) fn run_sequencer(
        self,
        program: &Program,
        console: &Console,
    ) -> Result<Exit, Failure> {
        // Scripts rely on the code `file` for a missing configuration.
        files::check_exists(&self.config)?;
        let invalid = |error| Failure::config(&self.config, &error);
        let config = SequencerConfig::load(&self.config).map_err(invalid)?;
        // A wrong key is a mistake in the configuration, and so has its exit code.
        config.load_keys().map_err(invalid)?;
        let built_in = || create_service(&config.service, program.services());
        let service = config.program.is_none().then(built_in).transpose().map_err(invalid)?;
        self.run_logged(config.is_exposed(), console, |options| {
            quorate_node::run_sequencer(config, service, options)
                .map_err(|error| Failure::failed(error.code, error.message))
        })
        .map(|ended| report(ended, console))
    }

    /// Calls `run` with the log open, unless the gateway is exposed without the operator's consent.
    fn run_logged<T>(
        &self,
        is_exposed: bool,
        console: &Console,
        run: impl FnOnce(&RunOptions) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if is_exposed && !self.insecure_http {
            let message = format!(
                "the gateway of {} can be reached from other machines without TLS",
                self.config.display()
            );
            return Err(Failure::usage("insecure-http", message).hint(
                "set a certificate in [tls], listen on loopback, or pass --insecure-http if \
                 something else protects the connection",
            ));
        }
        let _log = self.log.start(console.is_json())?;
        if optimisation::is_missing() {
            tracing::info!("{}", optimisation::ADVICE);
        }
        if let Some(warning) = setup::development_warning(&self.config, setup::END_DEVELOPMENT) {
            tracing::warn!(code = setup::DEVELOPMENT_PUBLIC, "{warning}");
        }
        if let Some(warning) =
            ConfigFile::peek(&self.config).and_then(|it| it.ignored_origin_warning())
        {
            tracing::warn!(code = "cors-star-ignored", "{warning}");
        }
        let ended = run(&RunOptions { with_parent: self.with_parent });
        ended.inspect_err(|failure| self.log.record_failure(failure))
    }
}

/// Lets commands on this machine reach a development chain without `--policy`.
fn pin_if_local(config: &Config) -> Option<Vec<HeldPin>> {
    let own = config.members().get(config.me().position())?;
    let port = config.file().listen.gateway.port();
    config.file().publishes_requests().then(|| trust::hold_pins(config, &own.gateway, port).ok())?
}

fn report(ended: Ended, console: &Console) -> Exit {
    let Ended::Retired(Epoch(epoch)) = ended else { return Exit::Done };
    let text = format!("retired: epoch {epoch} does not list this member's keys");
    console.result(&serde_json::json!({ "retired": true, "epoch": epoch }), text);
    Exit::Done
}
