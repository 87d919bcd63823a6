//! Remembers what one service has done to files, and keeps the table from growing without end.

use crate::{descendants::ids_in, tracer::family::Family};
use quorate_inodes::{FileKey, Locked, Nanos, number_of};
use std::{
    collections::{HashMap, HashSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
};

/// So many deleted files and watches are collected, at least, before those are dropped that no
/// process has open.
const COLLECTED_MIN: usize = 2_048;

#[derive(Default)]
pub(super) struct History {
    service: Vec<u8>,
    /// How often each path has got a number at this time.
    counts: (Nanos, HashMap<u64, u64>),
    gone: HashSet<FileKey>,
    /// The numbers of its watches, each with the real inode number that a descriptor shows.
    watches: HashMap<i32, u64>,
    /// How many of both were left after the last look.
    left_count: usize,
}

impl History {
    pub(super) fn new(service: &str) -> Self {
        Self { service: service.into(), ..Self::default() }
    }

    pub(super) fn next_number(&mut self, path: &[u8], time: Nanos) -> u64 {
        if self.counts.0 != time {
            self.counts = (time, HashMap::new());
        }
        let count = self.counts.1.entry(number_of(path)).or_default();
        *count += 1;
        number_of(&[&self.service, path, &time.0.to_be_bytes(), &count.to_be_bytes()].concat())
    }

    /// Notes a file without a name.
    pub(super) fn on_gone(&mut self, key: FileKey) {
        self.gone.insert(key);
    }

    /// Returns whether this watch is new to the service.
    pub(super) fn on_watch(&mut self, number: i32, inode: u64) -> bool {
        self.watches.insert(number, inode).is_none()
    }

    pub(super) fn forget_closed(
        &mut self,
        table: &mut Locked<'_>,
        family: &Family,
    ) -> io::Result<()> {
        if self.gone.len() + self.watches.len() < COLLECTED_MIN + 2 * self.left_count {
            return Ok(());
        }
        let open = open_inodes(family);
        let mut closed = self.gone.extract_if(|key| !open.contains(&key.inode));
        closed.try_for_each(|key| table.forget(key))?;
        for (number, inode) in std::mem::take(&mut self.watches) {
            match table.may_be_idle(number)? {
                None => {}
                // The look can miss a descriptor that moves, so a close must have been seen too.
                Some(true) if !open.contains(&inode) => table.release(number)?,
                Some(_may_be_idle) => _ = self.watches.insert(number, inode),
            }
        }
        self.left_count = self.gone.len() + self.watches.len();
        Ok(())
    }
}

fn open_inodes(family: &Family) -> HashSet<u64> {
    let mut open = HashSet::new();
    for process in family.members.keys() {
        for descriptor in ids_in(&format!("/proc/{process}/fd")) {
            let file = fs::metadata(format!("/proc/{process}/fd/{descriptor}"));
            open.extend(file.map(|file| file.ino()));
        }
    }
    open
}
