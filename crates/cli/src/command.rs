//! The table of commands. Each command has its own file.

mod accept;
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
mod export;
mod fault;
mod gate;
mod groups;
mod init;
mod join;
mod keygen;
mod log;
mod logs;
mod man;
mod member;
mod pack;
mod policy;
mod proposals;
mod propose;
mod proxy;
mod receipt;
mod recover;
mod restore;
mod session;
mod sim;
mod snapshot;
mod start;
mod status;
mod top;
mod ui;
mod verify;
mod version;

use crate::{Console, Exit, Failure, Program};

#[derive(clap::Subcommand)]
pub(crate) enum Command {
    /// Run a local cluster for development
    Dev(dev::Dev),
    /// Create the keys, policy and configurations of a cluster
    Init(init::Init),
    /// Create one organisation's keys, and the public file that the others need
    #[command(subcommand)]
    Member(member::MemberCommand),
    /// Run one replica or one sequencer in the foreground
    Start(start::Start),
    /// Write a Compose file and its images to one file, for the other operators
    Pack(pack::Pack),
    /// Deploy a new version of the service's program
    Deploy(deploy::Deploy),
    /// Vote for a command that every instance runs once
    Exec(deploy::Exec),
    /// Print the output of the service's program
    Logs(logs::Logs),
    /// Write the program's data to a folder, for use without Quorate
    Export(export::Export),
    /// Propose a change of members, and accept it
    #[command(subcommand)]
    Propose(propose::Propose),
    /// Show the open changes of members: who has accepted, and who is not ready
    Proposals(proposals::ProposalsCommand),
    /// Accept a change of members
    Accept(accept::Accept),
    /// Take back your acceptance of a change of members
    Withdraw(accept::Withdraw),
    /// Write the files of a new member of a running cluster
    Join(join::Join),
    /// Continue from a backup with new members, after too many were lost
    Recover(recover::Recover),
    /// Accept a difference between an instance's replay and the log
    AcceptDifference(accept_difference::AcceptDifference),
    /// Send a request, verify the response, and print its body
    Curl(curl::Curl),
    /// Verify a saved exchange offline
    Verify(verify::Verify),
    /// Search the log: who did what, and when
    Log(Box<log::Log>),
    /// Check a whole log, and execute every request again
    Audit(audit::Audit),
    /// Run a proxy that gives unmodified clients only verified responses
    Proxy(Box<proxy::Proxy>),
    /// Fetch the final receipt for an earlier response from a sequencer
    Receipt(receipt::Receipt),
    /// Run a gate in front of PostgreSQL that executes what f+1 instances ask for
    Gate(gate::Gate),
    /// Run the session tier's client side, which returns what f+1 instances answer
    Session(session::Session),
    /// Show the status of a replica
    Status(status::StatusCommand),
    /// Show the live status of all replicas
    Top(top::Top),
    /// Print the address of the operations page, with a token for its search
    Ui(ui::Ui),
    /// Back up a replica's certified data; `backup` does the same
    #[command(alias = "backup")]
    Snapshot(snapshot::Snapshot),
    /// Write the log to files that can be verified without the cluster
    Archive(archive::Archive),
    /// Restore a replica's data folder from a backup
    Restore(restore::Restore),
    /// Check whether a service is deterministic enough to replicate
    #[command(subcommand)]
    Doctor(doctor::Doctor),
    /// Show and acknowledge a replica's evidence against other replicas
    #[command(subcommand)]
    Evidence(evidence::Evidence),
    /// Inject a fault into a replica of a development cluster
    #[command(subcommand)]
    Fault(fault::FaultCommand),
    /// Put a service under load, and report latency percentiles
    Bench(Box<bench::Bench>),
    /// Simulate a cluster in virtual time, with faults chosen by a seed
    #[command(subcommand)]
    Sim(sim::SimCommand),
    /// Plan a split, assign and size groups, or show their blocks' order
    #[command(subcommand)]
    Groups(groups::GroupsCommand),
    /// Show, pin or forget the trusted policy of a gateway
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
    /// Run one layer 2 sequencer in the foreground
    #[command(hide = true)]
    #[command(after_help = "Examples:\n  quorate sequencer --config cluster/s0/sequencer.toml")]
    Sequencer(start::Start),
    /// Run the trusted counter of a replica
    #[command(hide = true)]
    Counter(counter::Counter),
    /// Print the version, and with --verbose the build details
    Version(version::Version),
}

impl Command {
    /// Returns what it does, if it can take long without printing anything by itself.
    pub(crate) fn first_phase(&self) -> Option<&'static str> {
        Some(match self {
            Self::Dev(_) => "starting the cluster",
            Self::Init(_) | Self::Join(_) | Self::Recover(_) => "writing the member's files",
            Self::Pack(_) => "packing",
            Self::Deploy(_) | Self::Exec(_) => "storing the version",
            Self::Export(_) => "replaying the log, to export the program's files",
            Self::Propose(_) | Self::Accept(_) | Self::Withdraw(_) | Self::AcceptDifference(_) => {
                "waiting for the replica"
            }
            Self::Verify(_) | Self::Audit(_) => "checking",
            Self::Log(_) => "searching",
            Self::Snapshot(_) => "backing up",
            Self::Archive(_) => "archiving",
            Self::Restore(_) => "restoring",
            Self::Doctor(_) => "checking the program",
            _ => return None,
        })
    }

    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Dev(command) => command.run(program, console),
            Self::Init(command) => command.run(program, console),
            Self::Member(command) => command.run(program, console),
            Self::Join(command) => command.run(program, console),
            Self::Recover(command) => command.run(program, console),
            Self::Start(command) => command.run(program, console),
            Self::Pack(command) => command.run(console),
            Self::Deploy(command) => command.run(console),
            Self::Exec(command) => command.run(console),
            Self::Logs(command) => command.run(console),
            Self::Export(command) => command.run(console),
            Self::Propose(command) => command.run(console),
            Self::Proposals(command) => command.run(console),
            Self::Accept(command) => command.run(console),
            Self::Withdraw(command) => command.run(console),
            Self::AcceptDifference(command) => command.run(console),
            Self::Curl(command) => command.run(console),
            Self::Verify(command) => command.run(console),
            Self::Log(command) => command.run(console),
            Self::Audit(command) => command.run(program, console),
            Self::Proxy(command) => command.run(console),
            Self::Receipt(command) => command.run(console),
            Self::Gate(command) => command.run(console),
            Self::Session(command) => command.run(console),
            Self::Status(command) => command.run(console),
            Self::Top(command) => command.run(console),
            Self::Ui(command) => command.run(console),
            Self::Snapshot(command) => command.run(program, console),
            Self::Archive(command) => command.run(console),
            Self::Restore(command) => command.run(program, console),
            Self::Doctor(command) => command.run(console),
            Self::Evidence(command) => command.run(console),
            Self::Fault(command) => command.run(console),
            Self::Bench(command) => command.run(console),
            Self::Sim(command) => command.run(console),
            Self::Groups(command) => command.run(console),
            Self::Policy(command) => command.run(console),
            Self::Keygen(command) => command.run(console),
            Self::Explain(command) => command.run(console),
            Self::Completions(command) => command.run(program, console),
            Self::Man(command) => command.run(program, console),
            Self::Sequencer(command) => command.run_sequencer(program, console),
            Self::Counter(command) => command.run(console),
            Self::Version(command) => command.run(program, console),
        }
    }
}
