//! The table of commands on systems other than Linux, which run no replica.

mod completions;
mod curl;
mod explain;
mod keygen;
mod man;
mod policy;
mod proxy;
mod receipt;
mod verify;
mod version;

use crate::{Console, Exit, Failure, Program};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Send a request, verify the response, and print its body
    Curl(curl::Curl),
    /// Verify a saved exchange offline
    Verify(verify::Verify),
    /// Run a proxy that gives unmodified clients only verified responses
    Proxy(Box<proxy::Proxy>),
    /// Fetch the final receipt for an earlier response from a sequencer
    Receipt(receipt::Receipt),
    /// Pin or forget the trusted policy of a gateway
    #[command(subcommand)]
    Policy(policy::PolicyCommand),
    /// Create a key for signing requests
    Keygen(keygen::Keygen),
    /// Explain an error code, a setting or a metric
    Explain(explain::Explain),
    /// Print a completion script for a shell
    Completions(completions::Completions),
    /// Write the manual pages
    Man(man::Man),
    /// Print the version, and with --verbose the build details
    Version(version::Version),
}

impl Command {
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Curl(command) => command.run(console),
            Self::Verify(command) => command.run(console),
            Self::Proxy(command) => command.run(console),
            Self::Receipt(command) => command.run(console),
            Self::Policy(command) => command.run(console),
            Self::Keygen(command) => command.run(console),
            Self::Explain(command) => command.run(console),
            Self::Completions(command) => command.run(program, console),
            Self::Man(command) => command.run(program, console),
            Self::Version(command) => command.run(program, console),
        }
    }
}
