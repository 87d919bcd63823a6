//! Learns from the kernel which open files were written. A write makes no stop for the tracer.
//!
//! The real time of a file cannot tell, because the kernel's clock is too coarse to show a second
//! write. So each file that is open for writing has an inotify watch. An instance has one queue,
//! which is emptied before its clock moves, and before anybody sees the times of such a file.

use rustix::{
    fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags},
    io::Errno,
};
use std::{collections::BTreeMap, io, mem::MaybeUninit, os::fd::OwnedFd, path::Path};

const BUFFER_BYTES: usize = 16 << 10;

/// What has happened to one file.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Event {
    pub(crate) is_written: bool,
    pub(crate) closes: u32,
    /// Whether the kernel has ended its watch.
    pub(crate) is_removed: bool,
}

#[derive(Debug)]
pub(crate) struct Writes(pub(crate) OwnedFd);

fn explain(error: Errno, at_limit: Errno, setting: &str) -> io::Error {
    if error != at_limit {
        return error.into();
    }
    io::Error::other(format!("no more files can be watched; raise the kernel's {setting}"))
}

impl Writes {
    pub(crate) fn create() -> io::Result<OwnedFd> {
        inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)
            .map_err(|error| explain(error, Errno::MFILE, "fs.inotify.max_user_instances"))
    }

    /// Returns the number of the file's watch, which may exist already.
    pub(crate) fn watch(&self, path: &Path) -> io::Result<i32> {
        inotify::add_watch(&self.0, path, WatchFlags::MODIFY | WatchFlags::CLOSE_WRITE)
            .map_err(|error| explain(error, Errno::NOSPC, "fs.inotify.max_user_watches"))
    }

    pub(crate) fn unwatch(&self, number: i32) {
        // The kernel has removed the watch of a file that is gone.
        let _ = inotify::remove_watch(&self.0, number);
    }

    /// Empties the queue. Returns the events by their watches, and whether none was lost.
    pub(crate) fn take(&self) -> io::Result<(BTreeMap<i32, Event>, bool)> {
        let mut events = BTreeMap::<i32, Event>::new();
        let mut is_complete = true;
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut reader = Reader::new(&self.0, &mut buffer);
        // A program that keeps writing must not keep the lock taken. Each event has 16 bytes.
        let mut left = rustix::io::ioctl_fionread(&self.0)? / 16;
        while left > 0 || !reader.is_buffer_empty() {
            let found = match reader.next() {
                Err(Errno::INTR) => continue,
                found => found?,
            };
            left = left.saturating_sub(1);
            let flags = found.events();
            is_complete &= !flags.contains(ReadFlags::QUEUE_OVERFLOW);
            let event = events.entry(found.wd()).or_default();
            event.is_written |= flags.contains(ReadFlags::MODIFY);
            event.closes += u32::from(flags.contains(ReadFlags::CLOSE_WRITE));
            event.is_removed |= flags.contains(ReadFlags::IGNORED);
        }
        Ok((events, is_complete))
    }
}
