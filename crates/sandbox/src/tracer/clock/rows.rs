//! Shares each thread's calls and sleeps with the vDSO, through the rows of the clock file.

use super::ThreadClock;
use crate::{
    clock_file::{DESCRIPTOR, ROW_BYTES, ROWS, ROWS_AT},
    timer_file::nanoseconds,
    tracer::{SystemCall, thread::Thread},
};
use std::{
    collections::BTreeMap,
    fs::{File, Metadata},
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::PathBuf,
    time::Duration,
};

/// As a call's fifth argument, this says that the sixth is the thread's id as the program sees it.
const FROM_VDSO: u64 = 0x7175_6f72_636c_6b31;

pub(in crate::tracer) struct Rows {
    file: File,
    /// The seen id of each thread that has a row. The file's word on that does not count.
    owners: BTreeMap<Thread, u64>,
    /// The program's PID namespace.
    namespace: Option<PathBuf>,
    /// Whether it has made another one. Its ids are then ambiguous, so the vDSO may use no row.
    is_revoked: bool,
}

impl Rows {
    pub(super) fn new(file: File) -> Self {
        Self { file, owners: BTreeMap::new(), namespace: None, is_revoked: false }
    }

    /// Whether a thread still has the file. The program may have reused its descriptor.
    pub(in crate::tracer) fn is_open_in(&self, thread: Thread) -> bool {
        let key = |it: Metadata| (it.dev(), it.ino());
        let theirs = thread.descriptor(DESCRIPTOR as u64).metadata().map(key);
        theirs.is_ok_and(|it| self.file.metadata().map(key).ok() == Some(it))
    }

    /// Looks at a thread before it runs.
    pub(in crate::tracer) fn on_new_thread(&mut self, thread: Thread) {
        let Ok(namespace) = thread.entry("ns/pid").read_link() else { return };
        if !self.is_revoked && *self.namespace.get_or_insert_with(|| namespace.clone()) != namespace
        {
            self.is_revoked = true;
            self.owners.values().for_each(|owner| self.write(*owner, [0]));
        }
    }

    /// Gives a thread its row if this call comes from the vDSO, and that row is free.
    pub(super) fn claim(&mut self, call: &SystemCall) {
        // Another call may have these registers left over, even from another thread.
        if let [.., FROM_VDSO, seen] = call.arguments
            && !self.owners.contains_key(&call.thread)
            && self.owners.values().all(|it| it % ROWS != seen % ROWS)
            && call.thread.seen_id() == Some(seen)
        {
            self.owners.insert(call.thread, seen);
        }
    }

    /// Returns what a thread with a row has done in this request.
    pub(super) fn load(&self, thread: Thread, request: u64) -> Option<ThreadClock> {
        let mut row = [[0; 8]; 4];
        self.file.read_exact_at(row.as_flattened_mut(), offset(*self.owners.get(&thread)?)).ok()?;
        let [_, number, calls, slept_ns] = row.map(u64::from_ne_bytes);
        (number == request).then(|| ThreadClock { calls, slept: Duration::from_nanos(slept_ns) })
    }

    pub(super) fn store(&self, thread: Thread, request: u64, clock: &ThreadClock) {
        if let Some(&owner) = self.owners.get(&thread) {
            let named = if self.is_revoked { 0 } else { owner };
            self.write(owner, [named, request, clock.calls, nanoseconds(clock.slept)]);
        }
    }

    pub(super) fn free(&mut self, thread: Thread) {
        if let Some(owner) = self.owners.remove(&thread) {
            self.write(owner, [0; 4]);
        }
    }

    fn write<const N: usize>(&self, owner: u64, words: [u64; N]) {
        // At worst, this instance's time differs from that of the others.
        let _ = self.file.write_all_at(words.map(u64::to_ne_bytes).as_flattened(), offset(owner));
    }
}

fn offset(owner: u64) -> u64 {
    ROWS_AT + owner % ROWS * ROW_BYTES
}
