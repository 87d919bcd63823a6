//! Gives a program a pipe for each `timerfd_create`, into which the tracer writes its turns.
//!
//! A service unit or a container forbids taking a copy of a real timer, but a pipe can be opened
//! through `/proc`. The thread first calls `pipe2`, and then closes the end for writing.

use super::{
    Caller,
    deadlines::Fraction,
    settings::{Exchange, Settings, Timer},
};
use crate::tracer::{Action, SystemCall, thread::Thread};
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::ptrace,
};
use rustix::{
    fs::{Mode, OFlags, fstat, fstatfs, open},
    io::{Errno, read, write},
};
use std::{
    collections::BTreeMap,
    os::{
        fd::{AsFd as _, AsRawFd as _, OwnedFd},
        unix::fs::MetadataExt as _,
    },
};

/// So many are open at most, because each takes one of the guard's descriptors.
const PIPES_MAX: usize = 512;

/// The type of the file system that holds the pipes without a name.
const PIPE_FILE_SYSTEM: u64 = 0x5049_5045;

struct Pipe {
    writer: OwnedFd,
    clock: i32,
    /// The device of all pipes.
    device: u64,
}

/// How far a thread has come with a new timer.
enum Step {
    /// It calls `pipe2`, with this word of its stack for the result.
    Making {
        registers: Box<libc::user_regs_struct>,
        at: u64,
        word: [u64; 1],
    },
    /// It is about to repeat its own call.
    Made {
        reader: u64,
        writer: u64,
    },
    Closing {
        reader: u64,
        arguments: [u64; 6],
    },
}

#[derive(Default)]
pub(super) struct Pipes {
    /// By their inode numbers.
    open: BTreeMap<u64, Pipe>,
    steps: BTreeMap<Thread, Step>,
}

impl Pipes {
    pub(super) fn is_in_call(&self, thread: Thread) -> bool {
        matches!(self.steps.get(&thread), Some(Step::Making { .. } | Step::Closing { .. }))
    }

    pub(super) fn forget(&mut self, thread: Thread) {
        self.steps.remove(&thread);
    }

    pub(super) fn handle(
        &mut self,
        call: &SystemCall,
        caller: &mut Caller,
        settings: &mut Settings,
    ) -> Option<Action> {
        let [descriptor, second, third, fourth, ..] = call.arguments;
        let [new_at, old_at] = match call.number {
            libc::SYS_timerfd_create => {
                caller.time.on(descriptor as i32)?;
                self.remove_closed(settings);
                return self.create(call);
            }
            libc::SYS_timerfd_gettime => [0, second],
            libc::SYS_timerfd_settime => [third, fourth],
            _ => return None,
        };
        let facts = call.thread.descriptor(descriptor).metadata().ok()?;
        let pipe = self.open.get(&facts.ino()).filter(|pipe| pipe.device == facts.dev())?;
        let exchange = Exchange {
            timer: Timer::Pipe { inode: facts.ino() },
            fraction: Fraction::Nanoseconds,
            clock: (second as i32 & libc::TFD_TIMER_ABSTIME != 0).then_some(pipe.clock),
            new_at,
            old_at,
        };
        let action = settings.exchange(&exchange, caller)?;
        if new_at != 0 {
            pipe.take_turns();
        }
        Some(action)
    }

    fn remove_closed(&mut self, settings: &mut Settings) {
        self.open.retain(|inode, pipe| {
            let is_closed = pipe.is_closed();
            if is_closed {
                settings.remove(Timer::Pipe { inode: *inode });
            }
            !is_closed
        });
    }

    fn create(&mut self, call: &SystemCall) -> Option<Action> {
        let SystemCall { thread, arguments, .. } = *call;
        if let Some(Step::Made { reader, writer }) = self.steps.remove(&thread) {
            thread.set_call(libc::SYS_close, [writer, 0, 0, 0, 0, 0])?;
            self.steps.insert(thread, Step::Closing { reader, arguments });
            return Some(Action::Changed);
        }
        let flags = arguments[1] as i32;
        if flags & !(libc::TFD_NONBLOCK | libc::TFD_CLOEXEC) != 0 {
            return None;
        }
        if self.open.len() >= PIPES_MAX {
            return Some(Action::fail(Errno::MFILE));
        }
        let registers = Box::new(ptrace::getregs(thread.0).ok()?);
        let (at, word) = thread.borrow_word(registers.rsp)?;
        thread.set_call(libc::SYS_pipe2, [at, flags as u64, 0, 0, 0, 0])?;
        self.steps.insert(thread, Step::Making { registers, at, word });
        Some(Action::Changed)
    }

    /// Handles the end of a call that has replaced `timerfd_create`.
    pub(super) fn finish(&mut self, thread: Thread) -> Option<()> {
        match self.steps.remove(&thread)? {
            Step::Making { registers, at, word } => {
                let result = ptrace::getregs(thread.0).ok()?.rax;
                if result != 0 {
                    let failed = libc::user_regs_struct { rax: result, ..*registers };
                    return ptrace::setregs(thread.0, failed).ok();
                }
                let [ends] = thread.read_words(at)?;
                let reader = ends & u64::from(u32::MAX);
                self.open.extend(Pipe::open(thread, reader, registers.rdi as i32));
                self.steps.insert(thread, Step::Made { reader, writer: ends >> 32 });
                thread.write_words(at, word)?;
                thread.repeat_call(&registers)
            }
            Step::Closing { reader, arguments } => {
                thread.set_call(libc::SYS_timerfd_create, arguments)?;
                thread.set_result(reader)
            }
            Step::Made { .. } => None,
        }
    }

    /// Adds turns to those that the program has not read. Fails once it has closed the timer.
    pub(super) fn fire(&self, inode: u64, turns: u64) -> Option<()> {
        let pipe = self.open.get(&inode)?;
        let all = pipe.take_turns().unwrap_or(0).saturating_add(turns);
        write(&pipe.writer, &all.to_ne_bytes()).ok().map(drop)
    }
}

impl Pipe {
    /// Returns the pipe behind a descriptor, with its inode number. Another thread may have
    /// replaced that with a file which the program may only read, so nothing else is opened.
    fn open(thread: Thread, descriptor: u64, clock: i32) -> Option<(u64, Self)> {
        let path = thread.descriptor(descriptor);
        let found = open(path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
        if u64::try_from(fstatfs(&found).ok()?.f_type) != Ok(PIPE_FILE_SYSTEM) {
            return None;
        }
        let facts = fstat(&found).ok()?;
        let writer = reopen(&found, OFlags::WRONLY)?;
        Some((facts.st_ino, Self { writer, clock, device: facts.st_dev }))
    }

    fn take_turns(&self) -> Option<u64> {
        let mut turns = [0; 8];
        let count = read(reopen(&self.writer, OFlags::RDONLY)?, &mut turns).ok()?;
        (count == turns.len()).then(|| u64::from_ne_bytes(turns))
    }

    fn is_closed(&self) -> bool {
        let mut sources = [PollFd::new(self.writer.as_fd(), PollFlags::empty())];
        poll(&mut sources, PollTimeout::ZERO) == Ok(1)
    }
}

fn reopen(pipe: &OwnedFd, access: OFlags) -> Option<OwnedFd> {
    let path = format!("/proc/self/fd/{}", pipe.as_raw_fd());
    open(path, access | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pipe_is_opened_and_it_holds_one_sum_of_turns() {
        let own = Thread(nix::unistd::Pid::this());
        let file = tempfile::tempfile().unwrap();
        assert!(Pipe::open(own, file.as_raw_fd() as u64, 0).is_none());
        let (reader, _writer) = std::io::pipe().unwrap();
        let (inode, pipe) = Pipe::open(own, reader.as_raw_fd() as u64, 0).unwrap();
        let pipes = Pipes { open: [(inode, pipe)].into(), ..Pipes::default() };
        assert_eq!([2, 3].map(|turns| pipes.fire(inode, turns)), [Some(()); 2]);
        assert_eq!([(); 2].map(|()| pipes.open[&inode].take_turns()), [Some(5), None]);
    }
}
