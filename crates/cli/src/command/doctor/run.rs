//! `quorate doctor run`: shows what a command finds in an image's sandbox, without a cluster.

use super::{
    instances::{self, Launcher, Service},
    settings::Settings,
};
use crate::{
    Console, Exit, Failure,
    runtime::{block_on, stop_signal},
    setup::{ProgramArguments, check_network, check_root},
};
use quorate_host::program::Program;
use quorate_sandbox::NoticeBoard;
use std::time::Duration;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate doctor run --image shop.tar -- id")]
// The program's options name this one.
#[command(arg(clap::Arg::new("service").long("service").hide(true)))]
pub(crate) struct Run {
    #[command(flatten)]
    program: ProgramArguments,
    /// The command and its arguments. It may take the start time, and a minute more
    #[arg(last = true, required = true, requires = "image", value_name = "COMMAND")]
    words: Vec<String>,
}

impl Run {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let spec = self.program.spec(None)?;
        let spec = spec.ok_or_else(|| Failure::usage("arguments", "it needs --image"))?;
        check_root(&spec).and_then(|()| check_network(&spec))?;
        let settings = Settings {
            service: Service::Managed(spec.clone().into()),
            rules: instances::default_rules(true),
            named_files: None,
            given_start_timeout: self.program.start_time.map(Duration::from_secs),
            is_call_timeout_given: false,
            notices: NoticeBoard::reporting_to(drop),
        };
        let launcher = Launcher::new(None)?;
        let mut program = Program::new(launcher.plan(&spec, 0, &settings));
        let result = block_on(async {
            let stop = stop_signal()?;
            tokio::select! {
                ended = program.run_alone(self.words) => {
                    ended.map_err(|error| Failure::failed(error.code(), error))
                }
                () = stop => Err(Failure::failed("stopped", "stopped before the command's end")),
            }
        })??;
        console.line(result.output.trim_end_matches('\n'));
        Ok(Exit::Passed(result.status))
    }
}
