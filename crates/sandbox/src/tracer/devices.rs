//! Answers the ways in which a program asks the kernel for randomness.
//!
//! Opening a random device returns an inherited descriptor, so that few other reads have to stop.
//! The program cannot close that descriptor by the usual means.

use super::{
    Action, SystemCall, family::Family, opened::OpenedFiles, randomness::Streams, thread::Thread,
};
use crate::{clock_file, messages::TracedProgram};
use quorate_version::Behaviour;
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use std::{
    collections::BTreeMap,
    fs::{self, File},
    io,
    os::{fd::OwnedFd, unix::fs::MetadataExt as _},
};

pub(super) const RANDOM_PATH: &str = "/dev/urandom";
const UUID_PATH: &str = "/proc/sys/kernel/random/uuid";

/// The descriptors for those two files.
pub(super) const RANDOM: i32 = 1_000;
pub(super) const UUID: i32 = 1_001;

/// A longer draw returns this many bytes.
const DRAW_BYTES_MAX: u64 = 1 << 20;

/// A process that reads this much at once, as `cat` does, reads until its output closes.
const BULK_BYTES_MIN: usize = 64 << 10;

/// As the fourth argument of `getrandom`, this marks a process's first draw for OpenSSL.
const FIRST_DRAW: u64 = 0x7175_6f72_7365_6564;

/// Opens the descriptors that a program has to inherit.
pub(super) fn open(behaviour: Behaviour) -> io::Result<Vec<OwnedFd>> {
    let mut files = vec![(File::open(RANDOM_PATH)?, RANDOM)];
    if behaviour.agrees_devices {
        // A read that the tracer misses must fail, instead of giving an empty UUID.
        files.push((File::options().write(true).open("/dev/full")?, UUID));
    }
    let inherit = |(file, number)| {
        let moved = fcntl_dupfd_cloexec(file, number).map_err(|error| {
            io::Error::other(format!("`ulimit -n` must be above {number}: {error}"))
        })?;
        fcntl_setfd(&moved, FdFlags::empty())?;
        Ok(moved)
    };
    files.into_iter().map(inherit).collect()
}

/// Returns of which inherited descriptor this one is a copy, if any. The program may have closed
/// such a descriptor in another way, and reused its number.
fn original(thread: Thread, descriptor: u64) -> Option<i32> {
    let device = thread.descriptor(descriptor).metadata().ok()?.rdev();
    let found = [(9, RANDOM), (7, UUID)].into_iter().find(|it| libc::makedev(1, it.0) == device)?.1;
    [libc::STDIN_FILENO, found].contains(&(descriptor as i32)).then_some(found)
}

pub(super) struct Devices {
    behaviour: Behaviour,
    /// What each process has not read yet of its UUID.
    uuids: BTreeMap<Thread, Vec<u8>>,
    opened: Option<OpenedFiles>,
}

impl Devices {
    pub(super) fn new(program: &TracedProgram) -> Self {
        Self {
            behaviour: program.behaviour,
            uuids: BTreeMap::new(),
            opened: program.opened.as_deref().and_then(OpenedFiles::open),
        }
    }

    pub(super) fn note_opened(&mut self, thread: Thread, folder: i32, path: &std::path::Path) {
        if let Some(opened) = &mut self.opened {
            opened.note(thread, folder, path);
        }
    }

    pub(super) fn forget(&mut self, process: Thread) {
        self.uuids.remove(&process);
    }

    pub(super) fn handle(
        &mut self,
        call: &SystemCall,
        streams: &mut Streams,
        family: &mut Family,
    ) -> Option<Action> {
        let thread = call.thread;
        let (file, [address, size]) = match (call.number, call.arguments) {
            (libc::SYS_getrandom, [address, size, ..]) => (None, [address, size]),
            (libc::SYS_read | libc::SYS_pread64, [file, address, size, ..]) => {
                (Some(file), [address, size])
            }
            (libc::SYS_readv, [file, vector, (1..), ..]) => {
                (Some(file), thread.read_words(vector)?)
            }
            // The filter stops at the last two only if they would close a device at an `exec`.
            (libc::SYS_close | libc::SYS_fcntl | libc::SYS_ioctl, [file, ..]) => {
                return original(thread, file).and(Some(Action::Return(0)));
            }
            (libc::SYS_close_range, [first, last, ..]) => {
                return original(thread, RANDOM as u64)
                    .and(spare_devices(first as u32, last as u32));
            }
            (libc::SYS_open, [path, flags, ..]) | (libc::SYS_openat, [_, path, flags, ..])
                if flags as i32 & (libc::O_ACCMODE | libc::O_DIRECTORY) == 0 =>
            {
                let folder = if call.number == libc::SYS_open {
                    libc::AT_FDCWD
                } else {
                    call.arguments[0] as i32
                };
                return self.open(thread, folder, path);
            }
            _ => return None,
        };
        let size = Some(size.min(DRAW_BYTES_MAX) as usize).filter(|it| *it > 0)?;
        let is_bulk = |file: u64| {
            self.behaviour.agrees_devices
                && (file as i32 == libc::STDIN_FILENO || size >= BULK_BYTES_MIN)
        };
        let is_first = self.behaviour.agrees_openssl && call.arguments[3] == FIRST_DRAW;
        let bytes = match file {
            Some(file) if original(thread, file)? == UUID => {
                self.read_uuid(thread.process()?, size, streams)
            }
            Some(file) if is_bulk(file) => streams.draw_private(thread.process()?, size)?,
            // Once a worker serves, its draws must not depend on which requests it has got.
            None if is_first && !family.member_of(thread)?.has_accepted => {
                streams.draw_first(thread.process()?, size)?
            }
            _ => streams.draw_shared(size)?,
        };
        thread.write(address, &bytes)?;
        Some(Action::Return(bytes.len() as u64))
    }

    fn open(&mut self, thread: Thread, folder: i32, address: u64) -> Option<Action> {
        let path = thread.read_path(address)?;
        self.note_opened(thread, folder, &path);
        let is = |known: &str| path == std::path::Path::new(known);
        let descriptor = if is(RANDOM_PATH) || is("/dev/random") {
            RANDOM
        } else if is(UUID_PATH) && self.behaviour.agrees_devices {
            self.forget(thread.process()?);
            UUID
        } else {
            return None;
        };
        original(thread, descriptor as u64).and(Some(Action::Return(descriptor as u64)))
    }

    fn read_uuid(&mut self, process: Thread, size: usize, streams: &mut Streams) -> Vec<u8> {
        let unread = self.uuids.entry(process).or_insert_with(|| {
            match streams.draw_shared(UUID_FORM.len()) {
                Some(drawn) => uuid(&drawn),
                None => fs::read(UUID_PATH).unwrap_or_default(),
            }
        });
        let bytes: Vec<_> = unread.drain(..size.min(unread.len())).collect();
        if bytes.is_empty() {
            // The process may have opened the file twice.
            self.forget(process);
        }
        bytes
    }
}

const UUID_FORM: &[u8] = b"xxxxxxxx-xxxx-4xxx-yxxx-xxxxxxxxxxxx\n";

/// Fills in the form of a UUID, with one random byte for each character.
fn uuid(drawn: &[u8]) -> Vec<u8> {
    let fill = |(form, random): (&u8, &u8)| match form {
        b'x' => b"0123456789abcdef"[usize::from(random % 16)],
        b'y' => b"89ab"[usize::from(random % 4)],
        fixed => *fixed,
    };
    UUID_FORM.iter().zip(drawn).map(fill).collect()
}

/// Keeps the devices and the clock file out of a range that a parent closes for its child. One call
/// cannot close both sides of them, so the higher descriptors then stay open.
fn spare_devices(first: u32, last: u32) -> Option<Action> {
    let [first, lowest, highest, last] =
        [first, clock_file::DESCRIPTOR as u32, UUID as u32, last].map(u64::from);
    (first <= highest && lowest <= last).then_some(match (first < lowest, highest < last) {
        (true, _) => Action::Rewrite([first, lowest - 1]),
        (false, true) => Action::Rewrite([highest + 1, last]),
        (false, false) => Action::Return(0),
    })
}
