//! Says which program to run, and how.

use crate::agreed::AgreedValues;
use quorate_sandbox::{Author, NoticeBoard, SandboxExceptions};
use quorate_store::states::InheritedFiles;
use quorate_types::Index;
use quorate_version::{
    Behaviour, Mechanism, Profile, Readiness, Version, rules::mechanism::AGREED_HOME,
};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// Which program to run, and how.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ProgramPlan {
    /// What runs. `{port}`, `{i}` and `{dir}` in its command line are replaced.
    pub version: Version,
    /// The value of `{i}`.
    pub number: u16,
    /// The files that earlier versions left. They are merged with the version's.
    pub inherits: Option<InheritedFiles>,
    /// The program's private folder, which holds everything that it writes.
    pub home: PathBuf,
    /// The files and folders that the program may not read, even inside an open folder.
    pub closed: Vec<PathBuf>,
    /// The closed folders whose links lead to further closed paths.
    pub secret_folders: SecretFolders,
    /// The TCP ports that the program may not connect to.
    pub closed_ports: Vec<u16>,
    /// In the session tier, the loopback port that leads to the gate.
    pub gate_port: Option<u16>,
    /// Where the tracer's notices go.
    pub notices: NoticeBoard,
    /// Where the machine's files that it uses are recorded.
    pub system: Option<SystemWatch>,
    /// Who has chosen the command line and the files.
    pub author: Author,
    /// The operator's exceptions from the sandbox.
    pub exceptions: SandboxExceptions,
    /// Additional environment variables. They override the default ones.
    pub variables: Vec<(String, String)>,
    /// The time and randomness that all instances share. `None` without a common secret.
    pub agreed: Option<AgreedValues>,
    /// How long the program may take to listen and to report that it is ready.
    pub start_timeout: Duration,
    /// How long the program may take to save, and what happens if it takes longer.
    pub saving: Saving,
    /// How to tell that the program is ready.
    pub readiness: Readiness,
    /// The number of log entries between checkpoints, at which the program restarts with the files
    /// that it wrote. `None` for a program that keeps any state in memory. With a layer 2, the
    /// layer decides on checkpoints instead. A version's own interval overrides this one.
    pub checkpoint_entries: Option<u64>,
}

impl ProgramPlan {
    /// Whether a split or a recovery is known to restart the program before this entry.
    pub(crate) fn restarts_at(&self, next: Index) -> bool {
        self.agreed.as_ref().is_some_and(|agreed| agreed.epochs.restarts_at(next))
    }

    /// Returns the rules under which the program runs.
    #[must_use]
    pub fn rules(&self) -> &Profile {
        self.version.profile()
    }

    /// Returns how the program is treated. In the session tier, it must reach its gate.
    pub(crate) fn behaviour(&self) -> Behaviour {
        let mut behaviour = self.rules().behaviour();
        behaviour.has_own_network &= self.gate_port.is_none();
        behaviour
    }

    /// Whether it goes on when one of its services exits.
    pub(crate) fn restarts_services(&self) -> bool {
        let behaviour = self.behaviour();
        behaviour.restarts_services
            && behaviour.has_own_network
            && self.rules().has(Mechanism::Settle)
    }

    /// Returns the path at which the program sees its private folder.
    pub(crate) fn seen_home(&self) -> &Path {
        if self.rules().has(Mechanism::Namespaces) { Path::new(AGREED_HOME) } else { &self.home }
    }
}

/// The operator's settings for saving.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Saving {
    /// The time from the stop signal to `SIGKILL` in the first attempt.
    pub timeout: Duration,
    /// The version, in hex, whose files are kept even if it is killed or fails.
    pub keep_killed: Option<String>,
    /// Whether that is the plan's own version. It then goes on after the crash of a server.
    pub survives_crashes: bool,
    /// How often the time for a dump script is doubled.
    pub script_doublings: u32,
}

impl Default for Saving {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(60),
            keep_killed: None,
            survives_crashes: false,
            script_doublings: 0,
        }
    }
}

/// Where a start of a stored version records the machine's files.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SystemWatch {
    /// The version's folder.
    pub(crate) folder: PathBuf,
    pub(crate) start: Index,
}

/// The closed folders in which operators may place links to other disks, or to a store of secrets.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SecretFolders {
    /// Every link below these counts.
    pub keys: Vec<PathBuf>,
    /// Only links directly in these count, because a program controls deeper ones.
    pub data: Vec<PathBuf>,
}
