//! `quorate start`: runs one replica.

use crate::{Console, Exit, Failure, Program, files, log::LogArgument};
use quorate_node::{RunOptions, changed_settings};
use std::path::PathBuf;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate start --config cluster/r0/quorate.toml\n  \
                        QUORATE_LOG=debug quorate start --config cluster/r0/quorate.toml\n  \
                        quorate start --config r0/quorate.toml --log /var/log/quorate/r0.log")]
pub(crate) struct Start {
    /// The replica's quorate.toml
    #[arg(long)]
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
    /// Runs the replica until a signal stops it.
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let config = files::load_config(&self.config)?;
        let service = config
            .service(program.services())
            .map_err(|error| Failure::config(&self.config, &error))?;
        if config.is_exposed() && !self.insecure_http {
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
        let options = RunOptions { with_parent: self.with_parent };
        let ended = quorate_node::run(config.clone(), service, &options).map_err(|error| {
            Failure::failed(error.code, error.message).blame_setting(changed_settings(&config))
        });
        ended.inspect_err(|failure| self.log.record_failure(failure)).map(|()| Exit::Done)
    }
}
