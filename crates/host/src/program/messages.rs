//! What a replica tells the guard and the tracer.

use super::{rules::user::ImageUser, subnet::Subnet};
use crate::program::edition::Behaviour;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, UnixMillis};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

/// Every message has this length, and is written at once. So no read splits one.
pub(crate) const MESSAGE_BYTES: usize = 48;

/// What the tracer has to know about a program. `ps` shows it.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct TracedProgram {
    /// The port on which it really listens.
    pub(crate) port: u16,
    /// The port on which it believes that it does.
    pub(crate) seen_port: u16,
    /// The real ports for its other listeners, and the seen ports that get one from the start.
    pub(crate) spare_ports: Vec<u16>,
    pub(crate) own_ports: BTreeSet<u16>,
    /// The real ports behind those that further images expose.
    pub(crate) exposed_ports: BTreeMap<u16, u16>,
    /// In a network of its own: its images, the ports on which this one is expected to listen, and
    /// those of the others.
    pub(crate) subnet: Option<Subnet>,
    pub(crate) expected_ports: Vec<u16>,
    pub(crate) other_ports: BTreeMap<u16, String>,
    /// Whether the guard closes its pipe before any client can notice the program's end.
    pub(crate) announces_end: bool,
    pub(crate) gate_port: Option<u16>,
    /// Whether it is the instance of a rehearsal.
    pub(crate) is_sealed: bool,
    pub(crate) edits_go: bool,
    /// Whether the kernel must hold no work of the program while all its threads sleep.
    pub(crate) settles: bool,
    pub(crate) clock_file: Option<PathBuf>,
    /// `None` without the mechanism `timers`.
    pub(crate) timers: Option<TimerPaths>,
    /// Where to report the machine's files that it uses.
    pub(crate) opened: Option<PathBuf>,
    /// The folders that it may write to, as it sees them, with names that are equal everywhere.
    pub(crate) folders: Vec<(PathBuf, String)>,
    /// Whether the files of its root get equal attributes too.
    pub(crate) names_root: bool,
    pub(crate) behaviour: Behaviour,
    /// The signal that its first process gets at a stop.
    pub(crate) stop_signal: i32,
    /// For an image, the folders of its state, as it sees them.
    pub(crate) state_folders: Vec<PathBuf>,
    /// For an image with users, that of its first process, and the file with its owners.
    pub(crate) user: ImageUser,
    pub(crate) owners: PathBuf,
}

/// Where a guard finds the time, and the orders to fire timers.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct TimerPaths {
    pub(crate) file: PathBuf,
    pub(crate) orders: PathBuf,
}

/// A message on the pipe to the guard or to init.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy)]
pub(crate) enum GuardMessage {
    /// A traced program may start, with this secret for its randomness.
    Start(Option<[u8; 32]>),
    /// A request with this seed and time begins.
    Begin(Digest, UnixMillis),
    /// Reads begin that the log does not hold. They leave no trace in later values.
    BeginReads(Digest, UnixMillis),
    /// Time and randomness are real until the next request.
    End,
    /// Once the pipe closes, the program gets this long to exit.
    Save { grace_ms: u64 },
    /// Whether the following requests are executed for the first time. At first they are not.
    Live(bool),
}

impl GuardMessage {
    pub(crate) fn encode(self) -> [u8; MESSAGE_BYTES] {
        let mut bytes = [0; MESSAGE_BYTES];
        // The longest message has 41 bytes.
        let _ = borsh::to_writer(&mut bytes[..], &self);
        bytes
    }
}
