//! The reasons why a program does not run.

use crate::agreed::AgreedError;
use quorate_sandbox::MissingPorts;
use quorate_version::{FilesError, Mechanism, rules::profile::AGREED_DESCRIPTORS};
use std::time::Duration;
use thiserror::Error;

/// The reason why a program does not run.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum ProgramError {
    /// Its folder could not be created.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// It cannot get the agreed time and randomness.
    #[error(transparent)]
    Agreed(#[from] AgreedError),
    /// Its version needs a mechanism that this machine lacks.
    #[error(
        "this machine forbids the mechanism `{}` ({reason}): {}; or leave it out of --agree, \
         which all operators of an existing chain must deploy",
        .mechanism.name(),
        .mechanism.remedy()
    )]
    Missing {
        /// The mechanism.
        mechanism: Mechanism,
        /// How the system refused it.
        reason: String,
    },
    /// This machine cannot make its network.
    #[error(
        "this machine cannot give the program a network of its own ({0}): in a unit, allow `net` \
         in RestrictNamespaces= and AF_NETLINK in RestrictAddressFamilies=; keep the sysctl \
         user.max_net_namespaces above 0 and /proc/sys/net writable; and run `modprobe -a veth \
         bridge` as root"
    )]
    NoNetwork(String),
    /// The process that holds its network has ended.
    #[error("this machine has killed the process that holds the program's network")]
    NetworkLost,
    /// Its edition needs more open files than this hard limit allows.
    #[error(
        "the program needs a limit of {AGREED_DESCRIPTORS} open files, but the hard limit is {0}; \
         raise it with `LimitNOFILE=` in a unit, `nofile` in a container, or `ulimit -Hn`"
    )]
    FewDescriptors(u64),
    /// The operating system did not start it.
    #[error("`{command}` cannot be started: {reason}")]
    Start {
        /// The command line.
        command: String,
        /// The operating system's error.
        reason: String,
    },
    /// It exited.
    #[error("`{command}` ended{}", quote_output(.output))]
    Ended {
        /// The command line.
        command: String,
        /// The last lines of its output.
        output: String,
    },
    /// A service that is meant to exit has not done so with 0.
    #[error("the job `{command}` has failed{}", quote_output(.output))]
    JobFailed {
        /// How messages name it.
        command: String,
        /// The last lines of its output.
        output: String,
    },
    /// Such a service has not exited in time.
    #[error(
        "the job `{command}` still runs after {} s; raise start_timeout_ms in [copy]{}",
        .after.as_secs(),
        quote_output(.output)
    )]
    JobRunning {
        /// How messages name it.
        command: String,
        /// How long the replica waited.
        after: Duration,
        /// The last lines of its output.
        output: String,
    },
    /// The command of `quorate exec` has not exited in time.
    #[error(
        "the command of `quorate exec` still runs after {} s, and has changed nothing; raise \
         save_timeout_ms in [copy], or give it up with `quorate exec -- true`{}",
        .after.as_secs(),
        quote_output(.output)
    )]
    OneOffRunning {
        /// How long the replica waited.
        after: Duration,
        /// The last lines of its output.
        output: String,
    },
    /// That command was killed.
    #[error(
        "the command of `quorate exec` was killed, and has changed nothing; if that happens at \
         most members, give it up with `quorate exec -- true`{}",
        quote_output(.output)
    )]
    OneOffLost {
        /// The last lines of its output.
        output: String,
    },
    /// An image without ports has not finished its start.
    #[error(
        "the worker `{command}` has not started, because it still works after {} s; \
         raise start_timeout_ms in [copy], or let it wait for its work{}",
        .after.as_secs(),
        quote_output(.output)
    )]
    NotResting {
        /// How messages name it.
        command: String,
        /// How long the replica waited.
        after: Duration,
        /// The last lines of its output.
        output: String,
    },
    /// One of its dump scripts has not finished.
    #[error("`{command}` {failure}{}", quote_output(.output))]
    Script {
        /// The script's option and its verb.
        command: String,
        /// How it has ended.
        failure: ScriptFailure,
        /// The last lines of its output.
        output: String,
    },
    /// It runs, but does not listen on its port.
    #[error(
        "`{command}` does not listen on 127.0.0.1:{port} after {} s{}{}",
        .after.as_secs(),
        suggest_port(*.image_port),
        quote_output(.output)
    )]
    NotListening {
        /// The command line.
        command: String,
        /// The port on which it should listen.
        port: u16,
        /// Another port on which an image listens.
        image_port: Option<u16>,
        /// How long the replica waited.
        after: Duration,
        /// The last lines of its output.
        output: String,
    },
    /// A further image runs, but other images cannot reach all of its ports.
    #[error("after {} s, {missing}{}", .after.as_secs(), quote_output(.output))]
    PortsClosed {
        /// Those ports.
        missing: Box<MissingPorts>,
        /// How long the replica waited.
        after: Duration,
        /// The last lines of its output.
        output: String,
    },
    /// It listens, but has not reported that it is ready.
    #[error(
        "`{command}` has not printed {text:?} after {} s{}",
        .after.as_secs(),
        quote_output(.output)
    )]
    NotReady {
        /// The command line.
        command: String,
        /// The text that it should print.
        text: String,
        /// How long the replica waited.
        after: Duration,
        /// The last lines of its output.
        output: String,
    },
}

/// How a dump script has ended.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub enum ScriptFailure {
    /// It has exited with an error.
    #[error(
        "has failed, and nothing is lost; remove the cause that its output names, or deploy with \
         --dump none"
    )]
    Failed,
    /// It was killed after this time.
    #[error(
        "did not end within {} s, and nothing is lost; raise save_timeout_ms in [copy], or deploy \
         another script",
        .0.as_secs()
    )]
    TimedOut(Duration),
    /// It was ended before it filled the disk.
    #[error("lacks room on the disk, and nothing is lost; free some space")]
    NoRoom,
    /// Its machine has killed one of its processes, or could not confine it.
    #[error("was ended by its machine, and nothing is lost")]
    Lost,
}

pub(crate) fn quote_output(output: &str) -> String {
    match output {
        "" => " (no output)".to_owned(),
        _ => format!("; its last output:\n{output}"),
    }
}

fn suggest_port(port: Option<u16>) -> String {
    port.map(|port| format!("; if it serves HTTP on port {port}, pass --service-port {port}"))
        .unwrap_or_default()
}

impl ProgramError {
    /// Returns whether the program waits for the secret, because some replicas have never run.
    pub(crate) fn is_waiting_for_secret(&self) -> bool {
        matches!(self, Self::Agreed(AgreedError::NoSecretYet))
    }

    /// A stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Files(error) => error.code(),
            Self::Agreed(error) => error.code(),
            Self::Missing { .. } | Self::NoNetwork(_) => "program-mechanism-missing",
            Self::FewDescriptors(_) => "descriptors-few",
            Self::Start { .. } => "program-start",
            Self::Ended { .. }
            | Self::JobFailed { .. }
            | Self::OneOffLost { .. }
            | Self::NetworkLost => "program-ended",
            Self::Script { .. } => "dump-failed",
            Self::NotListening { .. }
            | Self::PortsClosed { .. }
            | Self::JobRunning { .. }
            | Self::OneOffRunning { .. }
            | Self::NotResting { .. } => "program-not-listening",
            Self::NotReady { .. } => "program-not-ready",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_ends_with_the_programs_output() {
        let ended = |output: &str| {
            let error =
                ProgramError::Ended { command: "flask run".to_owned(), output: output.to_owned() };
            error.to_string()
        };
        assert_eq!(ended("No module shop"), "`flask run` ended; its last output:\nNo module shop");
        assert_eq!(ended(""), "`flask run` ended (no output)");
    }
}
