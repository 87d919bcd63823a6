//! Finds out exactly whether all threads below some processes rest at one moment.
//!
//! A single look can miss work that moves between threads. So they rest only if all slept in two
//! passes, none has run in between, and none has appeared. Most threads sleep through a
//! request. For those, a look of an earlier test serves as the first pass.

use crate::descendants::ids_in;
use rustix::{
    io::Errno,
    process::{Resource, getrlimit},
};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    fs::File,
    io,
    os::unix::fs::FileExt as _,
};

/// For each this many descriptors that a replica may open, the files of one thread stay open.
const DESCRIPTORS_PER_OPEN_THREAD: u64 = 128;

/// Enough for `stat` and `schedstat`.
const PAGE_BYTES: usize = 4096;

/// A thread that has run is in the first pass, until so many looks have found no change.
const HEAT: u8 = 32;

/// A test begins again if it finds new threads, or one that has run but sleeps again.
const ATTEMPTS_MAX: usize = 16;

/// Columns of `stat`, of which 0 is the state.
const THREADS_COLUMN: usize = 17;
const START_COLUMN: usize = 19;
const WCHAN_COLUMN: usize = 32;

#[derive(Clone, Copy)]
enum Page {
    Stat,
    Schedstat,
    Children,
    Wchan,
}

impl Page {
    fn name(self) -> &'static str {
        match self {
            Self::Stat => "stat",
            Self::Schedstat => "schedstat",
            Self::Children => "children",
            Self::Wchan => "wchan",
        }
    }
}

/// What a pass sees of a thread that sleeps.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Sleep {
    nanoseconds_run: u64,
    turns: u64,
    /// How many threads its process has.
    threads: usize,
    shows_wchan: bool,
}

#[derive(Debug)]
struct Thread {
    process: i32,
    id: i32,
    /// It tells the thread from a later one with its id.
    start: Option<u64>,
    /// Its pages, if they stay open.
    files: Option<[Option<File>; 4]>,
    /// `None` if it was busy in the last pass, or is new.
    sleep: Option<Sleep>,
    /// For how many further looks it counts as a thread that has run lately.
    heat: u8,
    /// How it slept when its children were last listed.
    listed: Option<Sleep>,
    /// Whether it had a processor at its last look, or waited for one.
    is_running: bool,
}

/// Why a test has found no rest.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Obstacle {
    /// A thread uses a processor, or has just done so.
    Working,
    /// A thread of this process waits for a disk, or cannot be examined.
    Stuck {
        /// The id of its process.
        process: i32,
    },
}

/// What a pass finds.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Outcome {
    Unchanged,
    /// All sleep, but one has run since its last look.
    Changed,
    Busy,
}

impl Thread {
    /// A first thread says how many others there are, so that must be current.
    fn may_have_run(&self) -> bool {
        self.heat > 0 || self.id == self.process
    }

    fn note(&mut self, now: Option<Sleep>) -> Outcome {
        let before = std::mem::replace(&mut self.sleep, now);
        if now.is_some() && now == before {
            self.heat = self.heat.saturating_sub(1);
            return Outcome::Unchanged;
        }
        self.heat = HEAT;
        if now.is_some() { Outcome::Changed } else { Outcome::Busy }
    }

    fn read(&mut self, page: Page, bytes: &mut Vec<u8>) -> io::Result<()> {
        let file = match self.files.as_mut().and_then(|files| files[page as usize].take()) {
            Some(file) => file,
            None => File::open(format!("/proc/{}/task/{}/{}", self.process, self.id, page.name()))?,
        };
        bytes.clear();
        let mut part = [0; PAGE_BYTES];
        loop {
            let count = file.read_at(&mut part, bytes.len() as u64)?;
            bytes.extend_from_slice(&part[..count]);
            // Only the list of children can take several reads.
            if count == 0 || !matches!(page, Page::Children) {
                break;
            }
        }
        if let Some(files) = &mut self.files {
            files[page as usize] = Some(file);
        }
        Ok(())
    }

    /// Reads the state first. A thread that wakes after that changes its counters before it sleeps.
    fn look(&mut self, bytes: &mut Vec<u8>) -> io::Result<Option<Sleep>> {
        self.read(Page::Stat, bytes)?;
        let Stat { is_running, is_busy, threads, start, shows_wchan } =
            Stat::parse(bytes).ok_or(Errno::SRCH)?;
        if *self.start.get_or_insert(start) != start {
            return Err(Errno::SRCH.into());
        }
        self.is_running = is_running;
        if is_busy {
            return Ok(None);
        }
        self.read(Page::Schedstat, bytes)?;
        Ok(counters(bytes).map(|[nanoseconds_run, turns]| Sleep {
            nanoseconds_run,
            turns,
            threads,
            shows_wchan,
        }))
    }

    /// Returns its children, if it may have new ones. Fails unless it has really gone to sleep.
    fn list_children(&mut self, has_orphans: bool, bytes: &mut Vec<u8>) -> io::Result<Vec<i32>> {
        let has_run = self.listed != self.sleep;
        // The state changes before the sleep begins, as while a thread reaps a child.
        if has_run && self.sleep.is_some_and(|sleep| sleep.shows_wchan) {
            self.read(Page::Wchan, bytes)?;
            if bytes == b"0" {
                return Err(io::Error::other("a thread still runs"));
            }
        }
        // A thread gets children by running, except that a first one can adopt orphans.
        if !has_run && self.id != self.process && !has_orphans {
            return Ok(Vec::new());
        }
        self.read(Page::Children, bytes)?;
        let ids = str::from_utf8(bytes).unwrap_or_default().split_ascii_whitespace();
        Ok(ids.filter_map(|id| id.parse().ok()).collect())
    }
}

#[derive(Debug, Eq, PartialEq)]
struct Stat {
    is_running: bool,
    /// Whether it runs (`R`), or waits for a disk (`D`). One that a signal or the tracer has
    /// stopped (`t`) sleeps, because the tracer is busy whenever it owes an answer.
    is_busy: bool,
    threads: usize,
    start: u64,
    /// Whether its `wchan` says if it has left the processor's queue.
    shows_wchan: bool,
}

impl Stat {
    fn parse(bytes: &[u8]) -> Option<Self> {
        // The thread's name is in parentheses, and may contain any byte.
        let rest = bytes.rsplit(|byte| *byte == b')').next()?;
        let mut columns = str::from_utf8(rest).ok()?.split_ascii_whitespace();
        let state = columns.next()?;
        let threads = columns.nth(THREADS_COLUMN - 1)?.parse().ok()?;
        let start = columns.nth(START_COLUMN - THREADS_COLUMN - 1)?.parse().ok()?;
        let shows_wchan = columns.nth(WCHAN_COLUMN - START_COLUMN - 1)? != "0";
        let shows_wchan = shows_wchan && matches!(state, "S" | "t");
        let is_busy = matches!(state, "R" | "D") || state == "t" && !shows_wchan;
        Some(Self { is_running: state == "R", is_busy, threads, start, shows_wchan })
    }
}

fn counters(schedstat: &[u8]) -> Option<[u64; 2]> {
    let mut columns = str::from_utf8(schedstat).ok()?.split_ascii_whitespace();
    Some([columns.next()?.parse().ok()?, columns.nth(1)?.parse().ok()?])
}

fn has_exited(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ESRCH))
}

/// The threads of some processes, and of all their descendants.
#[derive(Debug)]
pub struct Threads {
    /// By the ids of their process and their own.
    known: BTreeMap<(i32, i32), Thread>,
    open_max: usize,
    /// Whether a thread has exited since the last listing. Its children have another parent then.
    has_orphans: bool,
    /// Why the last test has found no rest.
    obstacle: Obstacle,
    bytes: Vec<u8>,
}

impl Default for Threads {
    fn default() -> Self {
        let descriptors = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        let open_max = usize::try_from(descriptors / DESCRIPTORS_PER_OPEN_THREAD).unwrap_or(0);
        Self {
            known: BTreeMap::new(),
            open_max,
            has_orphans: false,
            obstacle: Obstacle::Working,
            bytes: Vec::new(),
        }
    }
}

impl Threads {
    /// Returns why the last test has found no rest.
    pub fn obstacle(&self) -> Obstacle {
        self.obstacle
    }

    /// Watches a process, and all below it.
    pub fn add_process(&mut self, process: u32) {
        self.add(process.cast_signed(), process.cast_signed());
    }

    /// Returns whether all rest now. `may_rest` is asked while they sleep.
    pub fn are_idle(&mut self, may_rest: impl Fn() -> bool) -> bool {
        self.obstacle = Obstacle::Working;
        for _attempt in 0..ATTEMPTS_MAX {
            if self.pass(Thread::may_have_run) == Outcome::Busy {
                return false;
            }
            match self.list() {
                Ok(true) => continue,
                Ok(false) if may_rest() => {}
                _ => return false,
            }
            match self.pass(|_thread| true) {
                Outcome::Busy => return false,
                Outcome::Changed => {}
                Outcome::Unchanged => return true,
            }
        }
        false
    }

    /// Looks at the chosen threads, until one is busy or has exited.
    fn pass(&mut self, is_chosen: impl Fn(&Thread) -> bool) -> Outcome {
        let mut exited = Vec::new();
        let mut outcome = Outcome::Unchanged;
        for (key, thread) in self.known.iter_mut().filter(|(_key, thread)| is_chosen(thread)) {
            match thread.look(&mut self.bytes) {
                Ok(now) => outcome = outcome.max(thread.note(now)),
                Err(error) if has_exited(&error) => exited.push(*key),
                Err(_) => outcome = Outcome::Busy,
            }
            if outcome == Outcome::Busy {
                if !thread.is_running {
                    self.obstacle = Obstacle::Stuck { process: thread.process };
                }
                break;
            }
        }
        for key in &exited {
            self.known.remove(key);
            self.has_orphans = true;
        }
        if exited.is_empty() { outcome } else { Outcome::Busy }
    }

    /// Adds new threads and processes, and forgets one that has gone. Returns whether there was
    /// any. Fails if not all rest.
    fn list(&mut self) -> io::Result<bool> {
        let mut missing_threads = BTreeMap::<i32, isize>::new();
        let mut children = Vec::new();
        for (&key, thread) in &mut self.known {
            let missing = missing_threads.entry(thread.process).or_default();
            *missing -= 1;
            if thread.id == thread.process {
                *missing += thread.sleep.map_or(0, |sleep| sleep.threads.cast_signed());
            }
            match thread.list_children(self.has_orphans, &mut self.bytes) {
                Ok(found) => children.extend(found),
                Err(error) if has_exited(&error) => {
                    self.known.remove(&key);
                    self.has_orphans = true;
                    return Ok(true);
                }
                Err(error) => {
                    self.obstacle = Obstacle::Stuck { process: thread.process };
                    return Err(error);
                }
            }
        }
        self.has_orphans = false;
        self.known.values_mut().for_each(|thread| thread.listed = thread.sleep);
        let count = self.known.len();
        for child in children {
            self.add(child, child);
        }
        for (process, _missing) in missing_threads.into_iter().filter(|entry| entry.1 > 0) {
            let before = self.known.len();
            for id in ids_in(&format!("/proc/{process}/task")) {
                self.add(process, id);
            }
            if self.known.len() == before {
                self.obstacle = Obstacle::Stuck { process };
                return Err(io::Error::other("a thread was not listed"));
            }
        }
        Ok(self.known.len() > count)
    }

    fn add(&mut self, process: i32, id: i32) {
        let files = (self.known.len() < self.open_max).then(Default::default);
        if let Entry::Vacant(new) = self.known.entry((process, id)) {
            new.insert(Thread {
                process,
                id,
                start: None,
                files,
                sleep: None,
                heat: HEAT,
                listed: None,
                is_running: false,
            });
        }
    }
}

/// Returns why this kernel does not show when threads rest, if it does not.
pub fn why_unseen() -> Option<&'static str> {
    let read = |page: Page| std::fs::read(format!("/proc/thread-self/{}", page.name())).ok();
    let turns = read(Page::Schedstat).and_then(|bytes| counters(&bytes)).map(|[_run, turns]| turns);
    if turns.unwrap_or(0) == 0 {
        return Some("the kernel does not count a thread's turns in /proc");
    }
    if read(Page::Wchan).is_none() {
        return Some("the kernel does not show where a thread sleeps");
    }
    read(Page::Children).is_none().then_some("the kernel does not list a thread's children")
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_system::Child;
    use std::time::Duration;
    use tokio::{process::Command, time::sleep};

    /// Two threads pass the work back and forth, so one of them sleeps at each look.
    const RALLY: &str = "
import os, threading, time
there, back = os.pipe(), os.pipe()
def echo():
    while True: os.write(back[1], os.read(there[0], 1))
threading.Thread(target=echo).start()
for _ in range(5000): os.write(there[1], b'.'); os.read(back[0], 1)
os.mkdir('done'); time.sleep(600)";

    #[tokio::test]
    async fn rest_comes_only_after_work_in_new_processes_and_between_threads() {
        if why_unseen().is_some() {
            return;
        }
        let chain = "for i in $(seq 200); do sh -c 'true & wait'; done; mkdir done; exec sleep 600";
        for (line, open_max) in [(chain, 99), (chain, 0), (r#"python3 -c "$0"; :"#, 99)] {
            let folder = tempfile::tempdir().unwrap();
            let mut command = Command::new("sh");
            command.args(["-c", line, RALLY]).current_dir(&folder);
            let child = Child::start_guard(&mut command).unwrap();
            let mut threads = Threads::default();
            threads.add_process(child.pid().unwrap());
            threads.open_max = open_max;
            while !threads.are_idle(|| true) {
                sleep(Duration::from_millis(1)).await;
            }
            let is_done = folder.path().join("done").exists();
            child.kill_group();
            assert!(is_done, "{line}");
        }
    }

    #[test]
    fn a_thread_that_has_ended_after_a_long_sleep_is_forgotten() {
        let mut threads = Threads::default();
        // No process has this id, and the first pass leaves out a thread that has not run.
        threads.add(i32::MAX - 1, i32::MAX);
        threads.known.values_mut().for_each(|thread| thread.heat = 0);
        threads.has_orphans = true;
        assert!(threads.are_idle(|| true) && threads.known.is_empty());
    }

    #[test]
    fn a_name_cannot_fake_a_state() {
        for (name, state, is_busy) in [("a) R", "S", false), ("a) S", "D", true), ("", "t", false)]
        {
            let line = format!("7 ({name}) {state}{0} 3 0 55{0}", " 1".repeat(16));
            let shows_wchan = !is_busy;
            let expected = Stat { is_running: false, is_busy, threads: 3, start: 55, shows_wchan };
            assert_eq!(Stat::parse(line.as_bytes()), Some(expected));
        }
        assert_eq!(counters(b"15 99 2\n"), Some([15, 2]));
    }
}
