//! Keeps the timeouts of sockets from the kernel.
//!
//! A stop at every `read` would slow all programs down. So only a thread that has given a socket a
//! timeout for receiving is followed, until it closes that. For other threads, and for sending, the
//! socket has none.

use super::deadlines::Fraction;
use crate::tracer::{Action, SystemCall, thread::Thread};
use nix::sys::ptrace;
use std::{
    collections::BTreeMap,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    time::Duration,
};

/// `SO_RCVTIMEO` and `SO_SNDTIMEO`, each in its old and in its new form.
pub(in crate::tracer) const TIMEOUT_OPTIONS: [i32; 4] = [20, 66, 21, 67];

const RECEIVING_CALLS: [libc::c_long; 7] = [
    libc::SYS_read,
    libc::SYS_readv,
    libc::SYS_recvfrom,
    libc::SYS_recvmsg,
    libc::SYS_recvmmsg,
    libc::SYS_accept,
    libc::SYS_accept4,
];

struct Timeout {
    /// It tells the socket from a later one with its descriptor.
    inode: u64,
    length: Duration,
}

/// The timeouts by their thread and their descriptor.
#[derive(Default)]
pub(super) struct Sockets(BTreeMap<(Thread, i32), Timeout>);

impl Sockets {
    pub(super) fn follows(&self, thread: Thread) -> bool {
        self.0.range((thread, i32::MIN)..=(thread, i32::MAX)).next().is_some()
    }

    pub(super) fn forget(&mut self, thread: Thread) {
        self.0.retain(|(owner, _descriptor), _timeout| *owner != thread);
    }

    pub(super) fn handle(&mut self, call: &SystemCall) -> Option<Action> {
        let [socket, level, option, address, bytes, _] = call.arguments;
        let sets_timeout = call.number == libc::SYS_setsockopt
            && level as i32 == libc::SOL_SOCKET
            && TIMEOUT_OPTIONS.contains(&(option as i32));
        if !sets_timeout || (bytes as i32) < 16 {
            return None;
        }
        let inode = inode_of(call.thread, socket)?;
        let length = Fraction::Microseconds.parse(call.thread.read_words(address)?)?;
        if TIMEOUT_OPTIONS[..2].contains(&(option as i32)) {
            self.0.retain(|_key, timeout| timeout.inode != inode);
            if !length.is_zero() {
                self.0.insert((call.thread, socket as i32), Timeout { inode, length });
            }
        }
        Some(Action::Return(0))
    }

    /// Returns the call that a followed thread begins, if it has a timeout, and that.
    pub(super) fn find_timeout(&mut self, thread: Thread) -> Option<(SystemCall, Duration)> {
        let registers = ptrace::getregs(thread.0).ok()?;
        let is_start = registers.rax.cast_signed() == i64::from(-libc::ENOSYS);
        let call = SystemCall::of(thread, &registers);
        let is_closing = call.number == libc::SYS_close;
        if !is_start || !(is_closing || RECEIVING_CALLS.contains(&call.number)) {
            return None;
        }
        let key = (thread, call.arguments[0] as i32);
        let Timeout { inode, length } = *self.0.get(&key)?;
        if is_closing || inode_of(thread, call.arguments[0]) != Some(inode) {
            self.0.remove(&key);
            return None;
        }
        Some((call, length))
    }
}

fn inode_of(thread: Thread, socket: u64) -> Option<u64> {
    let facts = thread.descriptor(socket).metadata().ok()?;
    facts.file_type().is_socket().then(|| facts.ino())
}
