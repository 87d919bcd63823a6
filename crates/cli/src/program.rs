//! A program with Quorate's command line and its own services.

use crate::{
    Console, Exit, Failure,
    command::Command,
    console::{OutputFormat, check_write_error},
};
use clap::{CommandFactory as _, FromArgMatches as _};
use quorate_service::{Service, ServiceNameError, Services};
use std::{path::Path, process::ExitCode};

/// Puts an ordinary web service behind a quorum, so that every response comes with a proof.
#[derive(clap::Parser)]
#[command(
    name = "quorate",
    version,
    max_term_width = 100,
    subcommand_required = true,
    arg_required_else_help = true,
    after_help = "Exit codes: 0 done, 1 failed, 2 usage, 3 not verified.\n\
                  `quorate explain CODE` explains an error code."
)]
struct Arguments {
    /// The format of results; `json` prints one object per line
    #[arg(long, global = true, value_enum, default_value_t = OutputFormat::Text)]
    #[arg(display_order = 900)]
    output: OutputFormat,
    #[command(subcommand)]
    command: Command,
}

/// The complete `quorate` command line, with additional services besides `kv` and `cart`.
///
/// ```no_run
/// # use quorate_service::Kv as Counter;
/// fn main() -> std::process::ExitCode {
///     quorate_cli::Program::new().service("counter", || Counter).run()
/// }
/// ```
///
/// `dev` and `init` use the first service by default. `dev` starts the replicas with this same
/// executable.
#[derive(Clone, Debug, Default)]
pub struct Program {
    services: Services,
    /// The error for the first invalid service name.
    name_error: Option<ServiceNameError>,
}

impl Program {
    /// Creates the plain `quorate` program.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a service under the name that `--service` and `quorate.toml` use. `factory` must return
    /// a fresh service on each call. An invalid or duplicate name makes [`Self::run`] fail.
    #[must_use]
    pub fn service<S: Service + 'static>(
        mut self,
        name: &str,
        factory: impl Fn() -> S + Send + Sync + 'static,
    ) -> Self {
        if let Err(error) = self.services.add(name, factory) {
            self.name_error.get_or_insert(error);
        }
        self
    }

    /// Runs the command that the process's arguments select, and returns its exit code.
    #[must_use]
    pub fn run(self) -> ExitCode {
        #[cfg(target_os = "linux")]
        if let Some(failure) = run_as_sandbox_process() {
            Console::new(OutputFormat::Text).failure(&failure);
            return failure.exit.into();
        }
        let matches = self.arguments().try_get_matches();
        let arguments = match matches.and_then(|given| Arguments::from_arg_matches(&given)) {
            Ok(arguments) => arguments,
            Err(parse_error) => return print_parse_error(&parse_error),
        };
        let console = Console::new(arguments.output);
        #[cfg(target_os = "linux")]
        arguments.command.first_phase().into_iter().for_each(|it| console.watch_silence(it));
        let result = match &self.name_error {
            Some(error) => Err(Failure::usage("service-name", error)),
            None => arguments.command.run(&self, &console),
        };
        if let Err(failure) = &result {
            console.failure(failure);
        }
        let exit = result.unwrap_or_else(|failure| failure.exit);
        let Err(write_failure) = console.finish() else { return exit.into() };
        console.failure(&write_failure);
        // The command's own failure takes precedence over the failure to print.
        if exit == Exit::Done { write_failure.exit.into() } else { exit.into() }
    }

    pub(crate) fn services(&self) -> &Services {
        &self.services
    }

    /// Returns the name that the program was called by, for commands that users copy.
    pub(crate) fn name(&self) -> String {
        let argv0 = std::env::args_os().next();
        let name = argv0.as_deref().and_then(|path| Path::new(path).file_name());
        name.map_or_else(|| "quorate".to_owned(), |name| name.to_string_lossy().into_owned())
    }

    /// Returns that name, or the program's path if the shell would not find it by name.
    #[cfg(target_os = "linux")]
    pub(crate) fn command(&self) -> String {
        let (name, path) = (self.name(), std::env::var_os("PATH").unwrap_or_default());
        let is_found = std::env::split_paths(&path).any(|folder| folder.join(&name).is_file());
        match std::env::args_os().next().filter(|_| !is_found) {
            Some(argv0) => quorate_version::quote_for_shell(&argv0.to_string_lossy()),
            None => name,
        }
    }

    /// Returns the clap definition. Its help lists this program's services.
    pub(crate) fn arguments(&self) -> clap::Command {
        let arguments = crate::help::grouped(Arguments::command());
        let first = self.services.first();
        if first == Services::default().first() || !cfg!(target_os = "linux") {
            return arguments;
        }
        let names: Vec<_> = self.services.names().map(|name| format!("`{name}`")).collect();
        let help = format!(
            "The service: {}, or the `http://HOST:PORT` of an HTTP program with one instance per \
             replica; `{{i}}` in the URL is replaced by the replica's number [default: {first}]",
            names.join(", ")
        );
        ["dev", "init"].into_iter().fold(arguments, |arguments, name| {
            let help = help.clone();
            arguments.mut_subcommand(name, |it| it.mut_arg("service", |service| service.help(help)))
        })
    }
}

/// If a replica has started this process for its program's sandbox, takes that role and returns
/// only on failure. Each start of a program has four such processes, and building the parser would
/// cost more than most of them do otherwise.
#[cfg(target_os = "linux")]
fn run_as_sandbox_process() -> Option<Failure> {
    use quorate_sandbox::{GUARD_COMMAND, run_program};
    let mut arguments = std::env::args_os().skip(1);
    if arguments.next()? != GUARD_COMMAND {
        return None;
    }
    let Err(reason) = run_program(&arguments.next()?.to_string_lossy());
    Some(Failure::failed("program-start", reason))
}

/// Prints a usage error, or the help or version. The latter two are results, so they must not be
/// lost.
fn print_parse_error(parse_error: &clap::Error) -> ExitCode {
    match parse_error.print() {
        Err(error) if !parse_error.use_stderr() => {
            let Err(write_failure) = check_write_error(&error) else { return ExitCode::SUCCESS };
            Console::new(OutputFormat::Text).failure(&write_failure);
            write_failure.exit.into()
        }
        _ => u8::try_from(parse_error.exit_code()).map_or(ExitCode::FAILURE, ExitCode::from),
    }
}
