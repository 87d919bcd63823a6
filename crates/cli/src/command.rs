//! The table of commands. Each command has its own file.

mod accept_difference;
mod archive;
mod audit;
mod bench;
mod completions;
mod counter;
mod curl;
mod deploy;
mod dev;
mod doctor;
mod evidence;
mod explain;
mod fault;
mod gate;
mod init;
mod keygen;
mod man;
mod member;
mod policy;
mod proxy;
mod receipt;
mod restore;
mod run_program;
mod sequencer;
mod session;
mod sim;
mod snapshot;
mod start;
mod status;
mod top;
mod verify;
mod version;

use crate::{
    console::Console,
    failure::{Exit, Failure},
    program::Program,
};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Run a local cluster for development
    Dev(dev::Dev),
    /// Make the keys, policy and configurations of a cluster
    Init(init::Init),
    /// Make one organisation's keys, and the file that the others need of it
    Member(member::MemberCommand),
    /// Run one replica, in the foreground
    Start(start::Start),
    /// Have the replicas go on with a new version of the service's program
    Deploy(deploy::Deploy),
    /// Accept a difference between an instance's replay and the log
    AcceptDifference(accept_difference::AcceptDifference),
    /// Send a request, verify the answer, print its body
    Curl(curl::Curl),
    /// Check a saved exchange, offline
    Verify(verify::Verify),
    /// Walk a log, check every head, execute every request again
    Audit(audit::Audit),
    /// Stand before unchanged clients, and pass on verified answers only
    Proxy(Box<proxy::Proxy>),
    /// Fetch the final receipt of an earlier answer of a sequencer
    Receipt(receipt::Receipt),
    /// Stand before PostgreSQL, and execute what enough middle tiers ask for
    Gate(gate::Gate),
    /// Stand before middle tiers, and give clients what enough of them answer
    Session(session::Session),
    /// Show how a replica is
    Status(status::StatusCommand),
    /// Show how all replicas are, live
    Top(top::Top),
    /// Back up what a quorum certified of a replica's data
    Snapshot(snapshot::Snapshot),
    /// Write the log to files, which can be verified without the cluster
    Archive(archive::Archive),
    /// Make a data folder of a backup
    Restore(restore::Restore),
    /// Examine whether a service can stand behind a quorum
    Doctor(doctor::Doctor),
    /// Show and acknowledge what a replica holds against others
    Evidence(evidence::Evidence),
    /// Inject a fault into a replica of a development cluster
    Fault(fault::FaultCommand),
    /// Put a service under load, and tell latency percentiles
    Bench(Box<bench::Bench>),
    /// Run the cluster on virtual time, under faults that a seed draws
    Sim(sim::SimCommand),
    /// Show, pin or forget the policy that is believed for a gateway
    Policy(policy::PolicyCommand),
    /// Make a key that signs requests
    Keygen(keygen::Keygen),
    /// Tell more of an error's code
    Explain(explain::Explain),
    /// Print a completion script for a shell
    Completions(completions::Completions),
    /// Write the manual pages
    Man(man::Man),
    /// Run one member of layer 2, in the foreground
    #[command(hide = true)]
    Sequencer(sequencer::Sequencer),
    /// Run the trusted counter of a replica
    #[command(hide = true)]
    Counter(counter::Counter),
    /// Run the program of a replica's instance
    #[command(hide = true)]
    RunProgram(run_program::RunProgram),
    /// Print the version, and with --verbose what it was built from and speaks
    Version(version::Version),
}

impl Command {
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Dev(command) => command.run(program, console),
            Self::Init(command) => command.run(program, console),
            Self::Member(command) => command.run(program, console),
            Self::Start(command) => command.run(program, console),
            Self::Deploy(command) => command.run(console),
            Self::AcceptDifference(command) => command.run(console),
            Self::Curl(command) => command.run(console),
            Self::Verify(command) => command.run(console),
            Self::Audit(command) => command.run(program, console),
            Self::Proxy(command) => command.run(console),
            Self::Receipt(command) => command.run(console),
            Self::Gate(command) => command.run(console),
            Self::Session(command) => command.run(console),
            Self::Status(command) => command.run(console),
            Self::Top(command) => command.run(console),
            Self::Snapshot(command) => command.run(program, console),
            Self::Archive(command) => command.run(console),
            Self::Restore(command) => command.run(program, console),
            Self::Doctor(command) => command.run(console),
            Self::Evidence(command) => command.run(console),
            Self::Fault(command) => command.run(console),
            Self::Bench(command) => command.run(console),
            Self::Sim(command) => command.run(console),
            Self::Policy(command) => command.run(console),
            Self::Keygen(command) => command.run(console),
            Self::Explain(command) => command.run(console),
            Self::Completions(command) => command.run(program, console),
            Self::Man(command) => command.run(program, console),
            Self::Sequencer(command) => command.run(program, console),
            Self::Counter(command) => command.run(console),
            Self::RunProgram(command) => command.run(console),
            Self::Version(command) => command.run(program, console),
        }
    }
}
