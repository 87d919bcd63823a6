//! What a replica tells the guard and the tracer.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_inodes::{ImageFiles, ListedFile};
use quorate_types::{Digest, UnixMillis};
use quorate_version::{
    Behaviour,
    rules::user::{ImageUser, Owner},
    subnet::Subnet,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

/// What a guard prints if the program has not even begun.
pub const NOT_CONFINED: &str = "the program cannot be confined";

/// Every message has this length, and is written at once. So no read splits one.
pub(crate) const MESSAGE_BYTES: usize = 48;

/// What the tracer has to know about a program. `ps` shows it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct TracedProgram {
    /// The port on which it really listens.
    pub port: u16,
    /// The port on which it believes that it does.
    pub seen_port: u16,
    /// The real ports for its other listeners.
    pub spare_ports: Vec<u16>,
    /// The seen ports that get a real one from the start.
    pub own_ports: BTreeSet<u16>,
    /// The real ports behind those that further images expose.
    pub exposed_ports: BTreeMap<u16, u16>,
    /// Its images, if it has a network of its own.
    pub subnet: Option<Subnet>,
    /// The ports that it should open.
    pub expected_ports: Vec<u16>,
    /// The ports of the other images, with their names.
    pub other_ports: BTreeMap<u16, String>,
    /// Whether the guard closes its pipe before any client can notice the program's end.
    pub announces_end: bool,
    /// In the session tier, the port that leads to the gate.
    pub gate_port: Option<u16>,
    /// Whether it is the instance of a rehearsal.
    pub is_sealed: bool,
    /// Whether the tracer edits Go's runtime.
    pub edits_go: bool,
    /// Whether the kernel must hold no work of the program while all its threads sleep.
    pub settles: bool,
    /// The file with its clock, if it has one.
    pub clock_file: Option<PathBuf>,
    /// `None` without the mechanism `timers`.
    pub timers: Option<TimerPaths>,
    /// Where to report the machine's files that it uses.
    pub opened: Option<PathBuf>,
    /// The folders that it may write to, as it sees them, with names that are equal everywhere.
    pub folders: Vec<(PathBuf, String)>,
    /// Whether the files of its root get equal attributes too.
    pub names_root: bool,
    /// How it is treated.
    pub behaviour: Behaviour,
    /// `None` unless it runs as a container.
    pub container: Option<ContainerPlan>,
    /// The signal that its first process gets at a stop.
    pub stop_signal: i32,
    /// For an image, the folders of its state, as it sees them.
    pub state_folders: Vec<PathBuf>,
    /// For an image with users, that of its first process.
    pub user: ImageUser,
    /// The file with the owners of the image's files.
    pub owners: PathBuf,
}

/// What an image needs to run as a container.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct ContainerPlan {
    /// Its name among the program's images.
    pub name: String,
    /// The folder of the whole program, which has the table of its files.
    pub program_home: PathBuf,
    /// The file that lists the image's entries.
    pub listed: PathBuf,
    /// The folder with what it writes outside its volumes.
    pub changes: PathBuf,
    /// The user of its first process.
    pub user: ImageUser,
    /// Its capabilities, one in each bit.
    pub capabilities: u64,
    /// Whether no file raises its rights.
    pub gains_no_privileges: bool,
    /// Whether its root is read-only by its own choice.
    pub is_read_only: bool,
    /// The mounts that get an owner.
    pub claims: Vec<MountClaim>,
    /// The folders whose files can be executed, but raise no rights.
    pub powerless: Vec<PathBuf>,
    /// The most processes that it may have.
    pub processes_max: u32,
    /// The most memory that it should use.
    pub memory_bytes_max: Option<u64>,
}

/// The owner of a mounted file or folder.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct MountClaim {
    /// Its absolute path.
    pub target: PathBuf,
    /// Its user and its group.
    pub owner: Owner,
    /// Its permissions, unless it keeps its own.
    pub mode: Option<u32>,
}

impl ContainerPlan {
    /// Whether it can never become another user, if its image has these entries.
    pub(crate) fn stays_one_user(&self, listed: &ImageFiles) -> bool {
        let can_raise = |(_path, file): (_, &ListedFile)| file.rights.raises_rights();
        self.user.ids.user != 0 && (self.gains_no_privileges || !listed.all().any(can_raise))
    }
}

/// Where a guard finds the time, and the orders to fire timers.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TimerPaths {
    pub(crate) file: PathBuf,
    pub(crate) orders: PathBuf,
}

/// A message on the pipe to the guard or to init.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy)]
pub enum GuardMessage {
    /// A traced program may start, with this secret for its randomness.
    Start(Option<[u8; 32]>),
    /// A request with this seed and time begins.
    Begin(Digest, UnixMillis),
    /// Reads begin that the log does not hold. They leave no trace in later values.
    BeginReads(Digest, UnixMillis),
    /// Time and randomness are real until the next request.
    End,
    /// Once the pipe closes, the program gets this long to exit.
    Save {
        /// How long it may take, in milliseconds.
        grace_ms: u64,
    },
    /// Whether the following requests are executed for the first time. At first they are not.
    Live(bool),
}

impl GuardMessage {
    /// Returns the bytes for the guard's pipe.
    pub fn encode(self) -> [u8; MESSAGE_BYTES] {
        let mut bytes = [0; MESSAGE_BYTES];
        // The longest message has 41 bytes.
        let _ = borsh::to_writer(&mut bytes[..], &self);
        bytes
    }
}
