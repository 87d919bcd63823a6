//! Tells the library in `answers/` what it may repeat without a stop.
//!
//! The library marks a call in the upper half of its descriptor, which the kernel ignores. The
//! marks are no secret: a program that uses them changes only its own values.

use super::{SystemCall, identities::Identity, thread::Thread};
use crate::{clock_file::NOTES_AT, messages::TracedProgram, preload};
use quorate_version::rules::{mechanism::AGREED_HOME, user::Owner};
use std::{fs::File, os::unix::fs::FileExt as _, path::Path};

/// The filter lets a call with this mark pass, if it is one of [`DIRECT_CALLS`].
pub(super) const DIRECT: u64 = 0x7175_6f72;

pub(super) const DIRECT_CALLS: [libc::c_long; 5] = [
    libc::SYS_statx,
    libc::SYS_openat,
    libc::SYS_accept4,
    libc::SYS_getsockname,
    libc::SYS_getpeername,
];

/// A `stat` with this mark has the address of a receipt as its sixth argument.
const ASKING: u64 = 0x7175_6f3f;

const IS_OFF_AT: u64 = NOTES_AT + 24;
const USER_CHANGES_AT: u64 = NOTES_AT + 32;

/// Returns where a call wants its receipt.
pub(super) fn receipt_address(call: &SystemCall) -> Option<u64> {
    let [folder, .., address] = call.arguments;
    (folder >> 32 == ASKING).then_some(address)
}

pub(super) struct Library {
    clock_file: File,
    /// The receipts of this generation are valid.
    generation: u64,
    /// And only those with this count of changes of ids. It stays 0 for a program without users.
    user_changes: u64,
    /// The library's agreed name.
    name: Vec<u8>,
}

impl Library {
    /// Tells the library the ports and the rules. Until then, it lets the tracer answer.
    pub(super) fn new(program: &TracedProgram, clock_file: &File) -> Option<Self> {
        if !program.behaviour.has_library {
            return None;
        }
        let dates_python = program.behaviour.dates_python.into();
        let has_own_network = program.behaviour.has_own_network.into();
        let has_container = program.container.is_some().into();
        let notes = [
            0,
            program.port,
            program.seen_port,
            0,
            0,
            dates_python,
            has_own_network,
            has_container,
        ];
        let notes = notes.map(|word| u64::from(word).to_ne_bytes());
        clock_file.write_all_at(notes.as_flattened(), NOTES_AT).ok()?;
        let name = preload::path(Path::new(AGREED_HOME)).into_os_string().into_encoded_bytes();
        Some(Self {
            clock_file: clock_file.try_clone().ok()?,
            generation: 0,
            user_changes: 0,
            name,
        })
    }

    /// Whether this is the library's own file, which not every instance loads.
    pub(super) fn has_name(&self, name: &[u8]) -> bool {
        self.name == name
    }

    /// Switches the library off if the program installs a filter, which may forbid its calls.
    pub(super) fn watch(&self, call: &SystemCall) {
        let sets_mode =
            call.number == libc::SYS_prctl && call.arguments[0] as i32 == libc::PR_SET_SECCOMP;
        if sets_mode || call.number == libc::SYS_seccomp {
            // This page of the file exists already, so the write cannot lack room.
            let _ = self.clock_file.write_all_at(&1_u64.to_ne_bytes(), IS_OFF_AT);
        }
    }

    /// Ends the receipts of earlier generations.
    pub(super) fn announce(&mut self, generation: u64) {
        if generation != self.generation
            && self.clock_file.write_all_at(&generation.to_ne_bytes(), NOTES_AT).is_ok()
        {
            self.generation = generation;
        }
    }

    /// Ends the receipts from before a change of ids.
    pub(super) fn announce_users(&mut self, changes: u64) {
        if changes != self.user_changes
            && self.clock_file.write_all_at(&changes.to_ne_bytes(), USER_CHANGES_AT).is_ok()
        {
            self.user_changes = changes;
        }
    }

    /// Lets a process repeat the identity of the file with this real inode number. With users, it
    /// also has a `view`: the owner that it sees, until the count of changes grows.
    pub(super) fn give_receipt(
        &self,
        thread: Thread,
        address: u64,
        real: u64,
        file: Identity,
        view: Option<(Owner, u64)>,
    ) {
        let [seconds, nanoseconds] = file.birth;
        let (Owner { user, group }, changes) = view.unwrap_or_default();
        let owner = u64::from(user) | u64::from(group) << 32;
        let words = [self.generation, real, file.inode, seconds, nanoseconds, owner, changes];
        thread.write_words(address, words);
    }
}
