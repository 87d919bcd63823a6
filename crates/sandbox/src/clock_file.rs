//! The file through which a traced program reads the agreed clock without a stop.
//!
//! It holds our vDSO, a header that the replica writes before each request, and one row for each
//! thread; see `vdso/page.h`. Only the program maps it. The program can write all of it, so the
//! replica never reads it, and the tracer takes nothing from it but that program's time.

use super::{
    messages::{GuardMessage, TracedProgram},
    request_starts::{LEASE, RequestStart, RequestStarts},
    timer_file::{LoggedTime, OpenedTimerFile, nanoseconds, path_of},
};
use quorate_version::Behaviour;
use rustix::{
    fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create},
    io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd},
    time::{ClockId, clock_gettime},
};
use std::{
    fs::File,
    io,
    os::{
        fd::{AsFd as _, OwnedFd},
        unix::fs::FileExt as _,
    },
    path::{Path, PathBuf},
    time::Duration,
};

/// The descriptor by which the program has the file.
pub(crate) const DESCRIPTOR: i32 = 999;

const HEADER_AT: u64 = 4_096;
#[cfg(target_arch = "x86_64")]
pub(crate) const NOTES_AT: u64 = HEADER_AT + 64;
const RULES_AT: u64 = HEADER_AT + 128;
pub(crate) const ROWS_AT: u64 = 8_192;
pub(crate) const ROWS: u64 = 1_024;
pub(crate) const ROW_BYTES: u64 = 32;

const IMAGE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/vdso.so"));
const _: () = assert!(IMAGE.len() as u64 <= HEADER_AT, "the vDSO must fit into one page");

/// The replica's side of the file.
#[derive(Debug)]
pub struct ClockFile {
    file: File,
    starts: RequestStarts,
    /// With the number 0, the tracer answers.
    current: RequestStart,
    /// When the clock runs on, by the monotonic clock.
    lease_end: Duration,
    /// Whether the time of written files follows the header.
    has_file_time: bool,
    is_steady: bool,
    has_odd_period: bool,
    /// With the mechanism `timers`, the wall clock's time at which the monotonic clocks began.
    boot_ns: Option<u64>,
}

impl ClockFile {
    /// Creates the file of one start.
    pub fn create(behaviour: Behaviour) -> io::Result<Self> {
        let file =
            File::from(memfd_create("clock", MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING)?);
        file.write_all_at(IMAGE, 0)?;
        file.set_len(ROWS_AT + ROWS * ROW_BYTES)?;
        fcntl_add_seals(&file, SealFlags::GROW | SealFlags::SHRINK | SealFlags::SEAL)?;
        Ok(Self {
            file,
            starts: RequestStarts::new(behaviour),
            current: RequestStart::default(),
            lease_end: Duration::ZERO,
            has_file_time: behaviour.has_library,
            is_steady: behaviour.has_steady_clock,
            has_odd_period: behaviour.has_odd_period,
            boot_ns: None,
        })
    }

    /// Returns the path by which the guard opens it.
    pub fn path(&self) -> PathBuf {
        path_of(&self.file)
    }

    /// Follows a message that the tracer is about to get. So this lease ends before the tracer's.
    pub fn follow(&mut self, message: GuardMessage) {
        let lease_end =
            Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default() + LEASE;
        (self.current, self.lease_end) = match message {
            GuardMessage::Begin(_, time) => (self.starts.begin(time), lease_end),
            GuardMessage::BeginReads(_, time) => (self.starts.begin_reads(time), lease_end),
            GuardMessage::Start(_) => (self.current, Duration::MAX),
            GuardMessage::End => {
                self.starts.end();
                Default::default()
            }
            GuardMessage::Save { .. } | GuardMessage::Live(_) => return,
        };
    }

    /// Sets the time of a program with the mechanism `timers`, which follows no messages.
    pub fn show(&mut self, time: LoggedTime) -> io::Result<()> {
        self.boot_ns.get_or_insert(time.boot_ns());
        let number = nanoseconds(time.now);
        self.current = RequestStart { number, agreed: time.of_files, time: time.now };
        self.lease_end = Duration::MAX;
        self.publish()
    }

    /// Writes the header. The message must have been sent, or a row could be ahead of the tracer.
    pub fn publish(&self) -> io::Result<()> {
        // The rules never change, but what a program writes over them must not outlast a request.
        let rules = [
            self.is_steady.into(),
            self.boot_ns.is_some().into(),
            self.boot_ns.unwrap_or(0),
            self.has_odd_period.into(),
        ];
        self.file.write_all_at(rules.map(u64::to_ne_bytes).as_flattened(), RULES_AT)?;
        let words =
            [self.current.number, nanoseconds(self.current.time), nanoseconds(self.lease_end)];
        let mix = |sum: u64, word: u64| word.wrapping_add(sum).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let check = words.into_iter().fold(0, mix);
        let agreed = nanoseconds(self.current.agreed);
        let header =
            [words[0], words[1], words[2], check, agreed, mix(check, agreed)].map(u64::to_ne_bytes);
        let length = if self.has_file_time { 6 } else { 4 };
        self.file.write_all_at(header[..length].as_flattened(), HEADER_AT)
    }
}

/// The files through which a tracer shares the time.
#[derive(Default)]
#[cfg_attr(not(target_arch = "x86_64"), allow(dead_code, reason = "only a tracer uses them"))]
pub(crate) struct TimeFiles {
    pub(crate) clock: Option<File>,
    pub(crate) timers: Option<OpenedTimerFile>,
    /// For a container, the queue of writes to its files.
    pub(crate) writes: Option<OwnedFd>,
}

impl TimeFiles {
    /// Opens them in the guard, before that enters the sandbox's namespaces.
    pub(crate) fn open(program: &TracedProgram) -> io::Result<Self> {
        Ok(Self {
            writes: program.container.as_ref().map(|_plan| take_output()).transpose()?,
            // Without this file, the program is slower but gets the same times.
            clock: program.clock_file.as_ref().and_then(|path| inherit(path).ok()),
            timers: program.timers.as_ref().map(OpenedTimerFile::open).transpose()?,
        })
    }
}

/// Returns the descriptor that the replica has passed as standard output, because no path leads to
/// it. That output then goes where errors do.
fn take_output() -> io::Result<OwnedFd> {
    let taken = io::stdout().as_fd().try_clone_to_owned()?;
    Ok(rustix::stdio::dup2_stdout(io::stderr()).and(Ok(taken))?)
}

/// Opens the file so that this process's children have it as [`DESCRIPTOR`].
fn inherit(path: &Path) -> io::Result<File> {
    let moved =
        fcntl_dupfd_cloexec(File::options().read(true).write(true).open(path)?, DESCRIPTOR)?;
    fcntl_setfd(&moved, FdFlags::empty())?;
    Ok(moved.into())
}
