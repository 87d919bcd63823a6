//! Answers a program's system calls with values that all instances agree on.
//!
//! A seccomp filter stops a thread at the calls that matter, and the guard handles them through
//! `ptrace`. If the tracer cannot read or write a call's arguments, the kernel runs it unchanged.
//! The tracer is no security boundary: the sandbox is. Logs replay through its values, so those
//! must never change.
//!
//! | module | job |
//! |---|---|
//! | this one | attaches, and handles each kind of stop |
//! | `filter` | chooses the calls that stop |
//! | `thread` | reads and writes a stopped thread's memory |
//! | `clock`, `randomness`, `devices` | answer with the request's time and random bytes |
//! | `timers` | lets timers fire only on the replica's order |
//! | `machine` | shows every instance the same machine |
//! | `vdso` | gives each process the clock file |
//! | `library` | tells the preloaded library what it may repeat |
//! | `go` | edits Go's runtime |
//! | `processes`, `family` | follow its processes, and know who has forked whom |
//! | `first` | lets an image's process 1 end like any other |
//! | `keepers` | finds the processes that can hold data |
//! | `parents` | hides the end of a parent during a stop |
//! | `deaths`, `crashes` | notice that the machine has killed a process, or a server has crashed |
//! | `stopping` | judges the exits during a stop |
//! | `kills`, `signals` | read the calls that send signals, and give each to the right thread |
//! | `container` | gives an image the users, files and limits of a container |
//! | `users`, `credentials`, `peers`, `privileges` | give an older one its users, and root's rights |
//! | `opened` | reports which files of the machine the program uses |
//! | `network` | translates ports, and ties listeners to the loopback device |
//! | `attributes`, `identities` | give files equal times, inode numbers and owners, and hide holes |
//! | `listings` | sorts the entries of folders |
//!
//! # Traced values
//!
//! Logs replay through these values, so they never change. Nor do the port, the path and the host
//! name of the mechanisms (`docs/tasks/determinism.md`), or the limits of draws (`devices`) and of
//! replacements (`body_rules.rs`). This list defines edition 0, and `edition.rs` has the later
//! differences.
//!
//! - **A request's clock.** It starts at the agreed time, but at least 10 µs after the previous
//!   request's start. After 30 s, it adds the real time since its start.
//! - **A thread's clock.** Until then, it gains 1 µs per 512 reads, and each `clock_nanosleep` on a
//!   wall clock of at least 100 ms.
//! - **32 random bytes.** HMAC-SHA-256 under the program's secret, of `quorate-trace/1`, the
//!   request's seed, the stream, the draw and the block. The last three are big-endian 64-bit
//!   numbers.
//! - **Stream, draw, block.** The stream is the draw's size in bytes, or 2^64 - 1 for `AT_RANDOM`.
//!   Draws count from 0 per stream and request, and blocks from 0 per draw.
//! - **Descriptor of a random device:** 1000.
//! - **A file's times.** All equal the modification time. If that is no whole millisecond, it is
//!   the agreed time, except for Python sources.
//! - **Inode number:** the first 52 bits of the SHA-256 of the path, as seen with `namespaces`.
//!   Hard links share the number of the path that was examined first.
//! - **Device; size of a folder:** 0:255; 4,096 bytes.
//! - **A listing.** Each result of `getdents64` is sorted by the names' bytes.

mod attributes;
mod clock;
mod container;
mod crashes;
mod credentials;
mod deaths;
mod devices;
mod family;
mod filter;
mod first;
mod go;
mod identities;
mod keepers;
mod kills;
mod library;
mod listings;
mod machine;
mod network;
mod opened;
mod parents;
mod peers;
mod privileges;
mod processes;
mod randomness;
mod signals;
mod stopping;
mod thread;
mod timers;
mod users;
mod vdso;

pub(crate) use filter::install;
pub use go::is_go;

use super::{
    clock_file::TimeFiles,
    exits::{EarlyEnd, RunningProcess},
    machine::Machine,
    messages::{GuardMessage, TracedProgram},
};
use attributes::{
    Attributes, PendingStat,
    owners::{Answer, Viewer},
};
use clock::{Clock, PendingWait};
use container::{Container, PendingChange};
use devices::Devices;
use go::GoEditor;
use libc::{SIGSTOP, SIGTRAP, SIGTSTP, SIGTTIN, SIGTTOU};
use library::Library;
use listings::Listings;
use machine::PendingAnswer;
use network::{Network, PendingAddress, options::PostponedCall};
use nix::{
    sys::ptrace::{self, Options},
    unistd::Pid,
};
use processes::Processes;
use quorate_system::ptrace::{Resume, listen, resume};
use quorate_types::{Digest, UnixMillis};
use quorate_version::{Behaviour, owners::ImageOwners};
use randomness::Streams;
use rustix::{
    io::Errno,
    process::{WaitOptions, wait},
};
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Write as _},
    os::{
        fd::{BorrowedFd, IntoRawFd as _},
        unix::process::ExitStatusExt as _,
    },
    process::{Command, ExitStatus, Stdio},
    time::Duration,
};
use thread::Thread;
use timers::Timers;
use users::Users;

/// The stop signal at the end of a system call. A thread that is followed has it at the start too.
const CALL_END: i32 = SIGTRAP | 0x80;

/// A system call, at its start.
struct SystemCall {
    thread: Thread,
    number: libc::c_long,
    arguments: [u64; 6],
}

impl SystemCall {
    fn of(thread: Thread, registers: &libc::user_regs_struct) -> Self {
        let libc::user_regs_struct { orig_rax, rdi, rsi, rdx, r10, r8, r9, .. } = *registers;
        Self { thread, number: orig_rax.cast_signed(), arguments: [rdi, rsi, rdx, r10, r8, r9] }
    }
}

/// What the tracer does with a call.
enum Action {
    /// The kernel runs it as the timers have left it.
    Changed,
    /// The kernel skips it, and it returns this.
    Return(u64),
    /// The kernel runs it, and the tracer has work at its end.
    Finish(AfterCall),
    /// The kernel runs it with these first two arguments.
    Rewrite([u64; 2]),
    /// The kernel runs this `lseek` as one to an absolute offset.
    SeekTo(u64),
    /// The kernel runs an `lseek` on this call's descriptor instead, and the call returns `result`.
    SeekInstead { position: u64, result: u64 },
}

impl Action {
    fn fail(error: Errno) -> Self {
        Self::Return(i64::from(-error.raw_os_error()).cast_unsigned())
    }
}

enum AfterCall {
    /// Puts back an argument that the tracer changed.
    Restore(u64, Vec<u8>),
    /// Puts back the first three arguments.
    Arguments([u64; 3]),
    /// Likewise, and replaces the result of a successful call.
    Replaced {
        arguments: [u64; 3],
        result: u64,
    },
    Address(PendingAddress),
    /// Makes the call that the tracer has replaced.
    Repeat(Box<PostponedCall>),
    Wait(PendingWait),
    /// Ends a call that has sent `SIGKILL`.
    Kill,
    /// Looks at a file that may have been opened for writing.
    Opened,
    /// Hides that a file whose mode or times were set is read-only.
    Touched,
    /// Changes the rows of a container's files.
    File(Box<PendingChange>),
    /// Does both that and what [`Self::Opened`] does.
    OpenedFile(Box<PendingChange>),
    /// Ends a call that has made no thread or process.
    Fork,
    Stat(PendingStat),
    Machine(PendingAnswer),
    /// Changes only the owner in the answer.
    Owner(Answer, Viewer),
    /// Changes the ids of a socket's peer.
    Peer {
        address: u64,
        length_at: u64,
    },
    /// Sorts the folder entries that are returned here.
    Listing(u64),
}

pub(crate) struct Tracer {
    init: i32,
    behaviour: Behaviour,

    /// Whether init has started the program. What init does is not the same in all releases.
    is_running: bool,
    clock: Clock,
    /// `None` without the mechanism `timers`. With it, `clock` only has the rows.
    timers: Option<Timers>,
    streams: Streams,
    devices: Devices,
    processes: Processes,
    /// `None` unless the program is an image with users.
    users: Option<Users>,
    /// From edition 6 on, this replaces those, and most of `attributes`.
    container: Option<Container>,
    /// `None` if the program sees the real one.
    machine: Option<Machine>,

    network: Network,
    attributes: Attributes,
    listings: Listings,
    go: Option<GoEditor>,
    pending: BTreeMap<i32, AfterCall>,
}

impl Tracer {
    /// Traces init, and everything that it will start. They die with this process.
    pub(crate) fn seize(init: i32, program: TracedProgram, files: TimeFiles) -> io::Result<Self> {
        let options = Options::PTRACE_O_TRACESECCOMP
            | Options::PTRACE_O_TRACEEXEC
            | Options::PTRACE_O_TRACEEXIT
            | Options::PTRACE_O_TRACECLONE
            | Options::PTRACE_O_TRACEFORK
            | Options::PTRACE_O_TRACEVFORK
            | Options::PTRACE_O_TRACESYSGOOD
            | Options::PTRACE_O_EXITKILL;
        ptrace::seize(Pid::from_raw(init), options)
            .map_err(|it| io::Error::other(format!("ptrace: {it}")))?;
        let mut library = files.clock.as_ref().and_then(|file| Library::new(&program, file));
        let container = program
            .container
            .clone()
            .map(|plan| Container::new(plan, program.behaviour, files.writes, library.take()));
        let has_users = program.behaviour.has_users && container.is_none();
        let owners = has_users.then(|| ImageOwners::read(&program.owners)).transpose();
        let owners =
            owners.map_err(|error| io::Error::other(format!("the image's owners: {error}")))?;
        Ok(Self {
            init,
            users: has_users.then(|| Users::new(&program.user)),
            behaviour: program.behaviour,

            container: container.transpose()?,
            machine: Machine::of(program.behaviour, program.container.as_ref()),

            is_running: false,
            clock: Clock::new(program.behaviour, files.clock),
            timers: files.timers.map(|file| Timers::new(file, program.behaviour)),
            streams: Streams::default(),
            devices: Devices::new(&program),
            processes: Processes::new(init, &program),
            network: Network::new(&program),
            attributes: Attributes::new(&program, library, owners.unwrap_or_default()),
            listings: Listings::new(program.behaviour.sorts_whole_folders),
            go: program.edits_go.then(|| GoEditor::new(program.behaviour)),
            pending: BTreeMap::new(),
        })
    }

    pub(crate) fn on_message(&mut self, message: GuardMessage) {
        if let GuardMessage::Begin(..) | GuardMessage::BeginReads(..) = message
            && let Some(memory) =
                self.container.as_mut().and_then(|container| container.memory.as_mut())
        {
            memory.on_request(self.processes.deaths.is_live);
        }
        match message {
            GuardMessage::Start(secret) => {
                self.streams.set_secret(secret);
                self.clock.on_start();
                self.processes.crashes.on_start();
            }
            GuardMessage::Begin(seed, time) => {
                self.processes.crashes.on_request();
                self.clock.begin(time);
                self.streams.set_seed(Some(seed));
            }
            GuardMessage::BeginReads(seed, time) => {
                self.processes.crashes.on_request();
                self.clock.begin_reads(time);
                self.streams.set_seed(Some(seed));
            }
            GuardMessage::End => {
                self.clock.end();
                self.streams.set_seed(None);
            }
            GuardMessage::Live(is_live) => self.processes.deaths.is_live = is_live,
            GuardMessage::Save { .. } => {}
        }
    }

    /// Reports the program's timers, if it has that mechanism. Returns where orders arrive.
    pub(crate) fn prepare_sleep(&mut self) -> Option<BorrowedFd<'_>> {
        self.timers.as_mut().map(Timers::prepare_sleep)
    }

    /// Samples a container's memory, if that is due. Returns when it is due again.
    pub(crate) fn watch_memory(&mut self) -> Option<Duration> {
        let next = self.container.as_mut()?.watch_memory(&self.processes.family);
        self.end_if_failed();
        next
    }

    fn end_if_failed(&mut self) {
        if let Some(reason) = self.container.as_mut().and_then(|container| container.failure.take())
        {
            self.processes.end_all(EarlyEnd::Loss, &format!("({reason})"));
        }
    }

    /// Keeps time from passing under the mechanism `timers`, or lets it pass again.
    pub(crate) fn hold_timers(&mut self, is_held: bool) {
        self.timers.iter_mut().for_each(|timers| timers.hold(is_held));
    }

    /// Fires the timer that the replica has ordered.
    pub(crate) fn serve_order(&mut self) {
        self.timers.as_mut().and_then(Timers::serve_order);
    }

    /// Returns why the program ends, if the tracer has seen or caused that.
    pub(crate) fn early_end(&self) -> Option<EarlyEnd> {
        self.processes.early_end
    }

    /// Whether the first process has ended before another one that may hold data.
    pub(crate) fn has_left_data(&self) -> bool {
        self.processes.has_left_data
    }

    /// Withdraws the timers of a program that has ended by itself, while other images go on.
    pub(crate) fn on_early_end(&mut self) {
        if self.early_end().is_some() {
            self.timers.iter().for_each(Timers::withdraw);
        }
    }

    /// Notes that a stop begins. Returns the program's first process, if that runs.
    pub(crate) fn begin_stop(&mut self) -> Option<i32> {
        // A program may need more memory to save.
        self.container.iter_mut().for_each(|container| container.memory = None);
        let first = self.processes.begin_stop();
        if self.is_running { first } else { None }
    }

    /// Returns the processes that still run during a stop.
    pub(crate) fn processes(&mut self) -> Vec<RunningProcess> {
        self.processes.running()
    }

    /// Whether a keeper has failed during the stop.
    pub(crate) fn has_stop_failed(&self) -> bool {
        self.processes.has_stop_failed()
    }

    /// Handles a status that `wait` returned, and lets a stopped thread go on.
    pub(crate) fn on_change(&mut self, id: i32, status: i32) {
        let thread = Thread(Pid::from_raw(id));
        let pending = self.pending.remove(&id);
        self.container.iter_mut().for_each(|container| container.on_stop(thread));
        if !libc::WIFSTOPPED(status) {
            self.container.iter_mut().for_each(|it| it.forget(thread, &self.processes.family));
            self.processes.after_exit(thread, ExitStatus::from_raw(status));
            self.with_users(|users| users.forget(id));
            self.streams.forget(thread);
            self.devices.forget(thread);
            self.timers.iter_mut().for_each(|timers| timers.forget(thread));
            return self.clock.forget(thread);
        }
        let event = || ptrace::getevent(thread.0).unwrap_or(0) as i32;
        let mut delivered = 0;
        match (status >> 16, libc::WSTOPSIG(status)) {
            (libc::PTRACE_EVENT_STOP, SIGSTOP | SIGTSTP | SIGTTIN | SIGTTOU) => {
                return drop(listen(id));
            }
            (0, CALL_END) => {
                self.timers.as_mut().and_then(|timers| timers.on_watched_call(thread));
                pending.and_then(|after| self.finish_call(thread, after));
                self.follow_call(thread);
            }
            (0, signal) => delivered = self.processes.on_signal(thread, signal),
            (libc::PTRACE_EVENT_EXIT, _) => {
                self.processes.before_exit(thread, ExitStatus::from_raw(event()));
            }
            (libc::PTRACE_EVENT_SECCOMP, _) => _ = self.start_call(thread),
            (libc::PTRACE_EVENT_FORK | libc::PTRACE_EVENT_VFORK | libc::PTRACE_EVENT_CLONE, _) => {
                self.add_process(Thread(Pid::from_raw(event())), Some(thread));
            }
            _ if id == self.init => {}
            (libc::PTRACE_EVENT_STOP, _) => {
                self.add_process(thread, None);
                self.clock.rows.iter_mut().for_each(|it| it.on_new_thread(thread))
            }
            (libc::PTRACE_EVENT_EXEC, _) => _ = self.start_image(thread),
            _ => {}
        }
        self.end_if_failed();
        let is_watched = self.pending.contains_key(&id)
            || self.clock.follows(thread)
            || self.timers.as_ref().is_some_and(|timers| timers.watches(thread));
        let how = if is_watched { Resume::Syscall } else { Resume::Continue };
        // This fails only if the thread has been killed.
        let _ = resume(id, how, delivered);
    }

    /// Shows the clock the call at whose start or end a thread has stopped, if it follows that one.
    fn follow_call(&mut self, thread: Thread) {
        if self.clock.follows(thread)
            && let Ok(registers) = ptrace::getregs(thread.0)
        {
            self.clock.on_followed_call(thread, registers.orig_rax.cast_signed());
        }
    }

    /// Looks at a thread that may be a new process. `creator` has made it, if that is known.
    fn add_process(&mut self, thread: Thread, creator: Option<Thread>) {
        self.timers.iter_mut().for_each(|timers| timers.add(thread));
        if let Some(parent) = self.processes.add(thread) {
            self.with_users(|users| users.on_fork(parent, thread.0.as_raw()));
        }
        self.container
            .iter_mut()
            .for_each(|it| it.add(thread, creator, &mut self.processes.family));
    }

    /// Changes the users, if there are any, and tells the library.
    fn with_users(&mut self, change: impl FnOnce(&mut Users)) {
        if let Some(users) = &mut self.users {
            change(users);
            self.attributes.announce_users(users.changes);
        }
    }

    /// Edits the auxiliary vector of a new process image. The kernel's vDSO has the real time.
    fn start_image(&mut self, thread: Thread) -> Option<()> {
        // A thread that is not its process's first has just lost its former id.
        let former = Thread(Pid::from_raw(ptrace::getevent(thread.0).ok()? as i32));
        if former != thread {
            self.clock.forget(former);
            self.timers.iter_mut().for_each(|timers| timers.forget(former));
            self.processes.family.remove(former);
        }
        self.timers.iter_mut().for_each(|timers| timers.on_exec(thread));
        if self.processes.process_one_of(thread).is_some_and(|one| !one.on_exec()) {
            return None;
        }
        self.is_running = true;
        self.with_users(|users| users.on_exec(thread.0.as_raw()));
        let is_secure = self.container.as_mut().is_some_and(|it| it.on_exec(thread, former));
        let stack = ptrace::getregs(thread.0).ok()?.rsp;
        let [count] = thread.read_words(stack)?;
        let mut at = stack.checked_add(count.checked_add(2)?.checked_mul(8)?)?;
        while thread.read_words(at)? != [0] {
            at += 8;
        }
        for at in (at + 8..).step_by(16) {
            let entry = thread.read_words(at)?;
            if let Some(process_one) = self.processes.process_one_of(thread) {
                process_one.on_entry(at, entry);
            }
            match entry {
                [libc::AT_NULL, _] => break,
                [libc::AT_SYSINFO_EHDR, address] => {
                    thread.write_words(at, [libc::AT_IGNORE, 0])?;
                    if self.clock.rows.as_ref().is_some_and(|it| it.is_open_in(thread)) {
                        vdso::replace(thread, at, address);
                    }
                }
                [libc::AT_ENTRY, entry] => _ = self.go.as_mut().map(|it| it.edit(thread, entry)),
                [libc::AT_EXECFN, address] => {
                    // For a script, the second is its interpreter.
                    let paths = [thread.read_path(address), thread.entry("exe").read_link().ok()];
                    paths
                        .iter()
                        .flatten()
                        .for_each(|path| self.devices.note_opened(thread, libc::AT_FDCWD, path));
                }
                [kind @ libc::AT_UID..=libc::AT_EGID, _] => _ = self.show_id(thread, at, kind),
                [libc::AT_SECURE, _] if is_secure => {
                    thread.write_words(at, [libc::AT_SECURE, 1])?
                }
                [libc::AT_RANDOM, address] => {
                    _ = self.streams.seed_image(thread, address, self.behaviour)
                }
                _ => {}
            }
        }
        Some(())
    }

    /// Sets an entry of the auxiliary vector that names a user or a group.
    fn show_id(&mut self, thread: Thread, at: u64, kind: u64) -> Option<()> {
        let credentials = match &self.container {
            Some(container) => &container.users.of(thread).credentials,
            None => self.users.as_ref()?.of(thread, &mut self.processes.family),
        };
        let id = match kind {
            libc::AT_UID => credentials.users.real,
            libc::AT_EUID => credentials.users.effective,
            libc::AT_GID => credentials.groups.real,
            _ => credentials.groups.effective,
        };
        thread.write_words(at, [kind, id.into()])
    }

    fn start_call(&mut self, thread: Thread) -> Option<()> {
        let mut registers = ptrace::getregs(thread.0).ok()?;
        let call = SystemCall::of(thread, &registers);
        let [rdi, rsi, rdx, ..] = call.arguments;
        if self.processes.retire_at_exit(&call).is_some() {
            return Some(());
        }
        let action = match self.processes.handle(&call) {
            Some(Action::Finish(AfterCall::Opened)) if self.container.is_some() => {
                self.open_for_writing(&call)
            }
            action => action.or_else(|| self.answer(&call))?,
        };
        match action {
            Action::Changed => {}
            Action::Return(value) => {
                registers.orig_rax = u64::MAX;
                registers.rax = value;
                ptrace::setregs(thread.0, registers).ok()?;
            }
            Action::Finish(after) => _ = self.pending.insert(thread.0.as_raw(), after),
            Action::Rewrite([first, second]) => self.rewrite(&call, [first, second, rdx])?,
            Action::SeekTo(offset) => self.rewrite(&call, [rdi, offset, libc::SEEK_SET as u64])?,
            Action::SeekInstead { position, result } => {
                registers.orig_rax = libc::SYS_lseek.cast_unsigned();
                registers.rsi = position;
                registers.rdx = libc::SEEK_SET as u64;
                ptrace::setregs(thread.0, registers).ok()?;
                let after = AfterCall::Replaced { arguments: [rdi, rsi, rdx], result };
                self.pending.insert(thread.0.as_raw(), after);
            }
        }
        Some(())
    }

    /// Answers a call that concerns both a container and the search for keepers.
    fn open_for_writing(&mut self, call: &SystemCall) -> Action {
        match self.answer(call) {
            Some(Action::Finish(AfterCall::File(change))) => {
                Action::Finish(AfterCall::OpenedFile(change))
            }
            Some(Action::Return(error)) => {
                self.processes.keepers.on_failed_open(error.cast_signed().wrapping_neg());
                Action::Return(error)
            }
            _ => Action::Finish(AfterCall::Opened),
        }
    }

    fn rewrite(&mut self, call: &SystemCall, arguments: [u64; 3]) -> Option<()> {
        call.thread.set_arguments(arguments)?;
        let original = AfterCall::Arguments(*call.arguments.first_chunk()?);
        self.pending.insert(call.thread.0.as_raw(), original);
        Some(())
    }

    fn answer(&mut self, call: &SystemCall) -> Option<Action> {
        let is_ours = call.thread.0.as_raw() == self.init || self.processes.is_reaper(call.thread);
        if is_ours || !self.is_running {
            // After `chroot`, a program could supply the reaper. It must set no real set-user-ID.
            let sets_mode = self.container.is_some()
                && self.is_running
                && container::position_of_mode(call).is_some();
            return sets_mode.then(|| Action::fail(Errno::PERM));
        }
        // Only `settle` stops here. A wait for asynchronous I/O would look like rest.
        if call.number == libc::SYS_io_setup {
            return Some(Action::fail(Errno::NOSYS));
        }
        let for_time = match &mut self.timers {
            Some(timers) => timers.handle(call, &mut self.clock.rows, &mut self.processes.family),
            None => self.clock.handle(call),
        };
        for_time
            .or_else(|| self.devices.handle(call, &mut self.streams, &mut self.processes.family))
            .or_else(|| self.answer_for_machine(call))
            .or_else(|| self.answer_as_user(call))
            .or_else(|| self.network.handle(call))
            .or_else(|| self.list(call))
            .or_else(|| self.answer_for_file(call))
    }

    fn answer_for_machine(&self, call: &SystemCall) -> Option<Action> {
        let uptime = || self.timers.as_ref().and_then(Timers::uptime).unwrap_or_default();
        machine::handle(self.machine?, call, uptime)
    }

    fn list(&mut self, call: &SystemCall) -> Option<Action> {
        self.listings.handle(call, |entries| {
            self.container
                .iter_mut()
                .for_each(|it| it.number(call.thread, call.arguments[0], entries));
        })
    }

    fn answer_as_user(&mut self, call: &SystemCall) -> Option<Action> {
        if let Some(container) = &mut self.container {
            return container
                .handle(call, &self.processes.family)
                .or_else(|| privileges::handle(call));
        }
        let users = self.users.as_mut()?;
        let action = users.handle(call, &mut self.processes.family);
        self.attributes.announce_users(users.changes);
        action.or_else(|| privileges::handle(call))
    }

    fn answer_for_file(&mut self, call: &SystemCall) -> Option<Action> {
        if self.container.is_some() && call.number != libc::SYS_lseek {
            return None;
        }
        let time = self.file_time();
        let find_viewer = || {
            let users = self.users.as_ref()?;
            let ids = users.of(call.thread, &mut self.processes.family).effective();
            Some(Viewer { ids, changes: users.changes })
        };
        self.attributes.handle(call, time, find_viewer)
    }

    fn file_time(&self) -> Option<Duration> {
        self.timers.as_ref().map_or_else(|| self.clock.file_time(), Timers::file_time)
    }

    fn finish_call(&mut self, thread: Thread, after: AfterCall) -> Option<()> {
        let result = ptrace::getregs(thread.0).ok()?.rax.cast_signed();
        match (after, usize::try_from(result).ok()) {
            (AfterCall::Restore(address, bytes), _) => thread.patch(address, &bytes),
            (AfterCall::Arguments(arguments), _) => thread.set_arguments(arguments),
            (AfterCall::Replaced { arguments, result }, real) => {
                thread.set_arguments(arguments)?;
                real.and_then(|_position| thread.set_result(result))
            }
            (AfterCall::Wait(wait), _) => self.clock.finish_wait(thread, &wait, result),
            (AfterCall::Repeat(call), _) => self.network.repeat(thread, &call),
            (AfterCall::Kill, _) => {
                self.processes.deaths.finish(thread);
                Some(())
            }
            (AfterCall::Touched, _) => privileges::finish_touch(thread, result),
            (AfterCall::File(change), _) => {
                self.container.as_mut().map(|it| it.finish(thread, *change, result))
            }
            (AfterCall::OpenedFile(change), _) => {
                self.container.as_mut()?.finish(thread, *change, result);
                self.finish_call(thread, AfterCall::Opened)
            }
            (AfterCall::Opened, None) => {
                self.processes.keepers.on_failed_open(-result);
                None
            }
            (AfterCall::Fork, _) | (_, None) => None,
            (AfterCall::Opened, _) => {
                let Processes { keepers, family, .. } = &mut self.processes;
                keepers.on_opened(thread, result.cast_unsigned(), family)
            }
            (AfterCall::Address(address), _) => {
                self.network.finish(thread, address, result.cast_unsigned())
            }
            (AfterCall::Machine(answer), _) => answer.finish(thread),
            (AfterCall::Owner(answer, viewer), _) => answer.show_owner(thread, viewer),
            (AfterCall::Peer { address, length_at }, _) => {
                let of_container = self.container.as_ref().map(|container| &container.users.peers);
                let peers = of_container.or(self.users.as_ref().map(|users| &users.peers))?;
                peers.show(thread, address, length_at)
            }
            (AfterCall::Stat(stat), _) => self.attributes.edit(thread, stat, self.file_time()),
            (AfterCall::Listing(address), Some(length)) => {
                listings::sort_piece(thread, address, length)
            }
        }
    }
}

/// Traces a child that runs [`check_from_inside`].
pub(crate) fn probe(mut child: Command) -> io::Result<()> {
    let mut child = child.stdout(Stdio::piped()).spawn()?;
    let mut tracer =
        Tracer::seize(child.id().cast_signed(), TracedProgram::default(), TimeFiles::default())?;
    tracer.init = 0;
    tracer.is_running = true;
    tracer.on_message(GuardMessage::Start(Some([0; 32])));
    tracer.on_message(GuardMessage::Begin(Digest::ZERO, UnixMillis(0)));
    child.stdin.iter_mut().try_for_each(|it| it.write_all(&GuardMessage::Start(None).encode()))?;
    while let Ok(Some((id, status))) = wait(WaitOptions::empty()) {
        if status.exit_status() == Some(0) {
            return Ok(());
        }
        tracer.on_change(id.as_raw_pid(), status.as_raw());
    }
    let output = child.stdout.take().map(io::read_to_string).transpose()?.unwrap_or_default();
    Err(io::Error::other(format!("a traced process failed: {}", output.trim())))
}

/// Checks that the tracer answers the calls of this process.
pub(crate) fn check_from_inside() -> io::Result<()> {
    let device = install(&TracedProgram::default())?.remove(0);
    // Only the tracer returns this descriptor.
    let opened = File::open(devices::RANDOM_PATH)?.into_raw_fd();
    // The draw makes it write to this process, for which a system call filter could kill it.
    let is_answered = opened == devices::RANDOM && rustix::io::read(&device, &mut [0])? == 1;
    if is_answered { Ok(()) } else { Err(io::Error::other("the tracer cannot reach its memory")) }
}
