//! Finds and kills all processes below this one, even those that left its process group.
//!
//! This process is a subreaper: a descendant whose parent exits becomes its child. So it only has
//! to kill its own children repeatedly. Only it reaps them, so their ids are not reused meanwhile.

use crate::process_status::{ProcessStatus, SignalSet};
use nix::{
    poll::{PollFd, PollFlags, poll},
    sys::{
        signal::{SIGCHLD, SigSet},
        signalfd::{SfdFlags, SignalFd},
    },
};
use quorate_system::ptrace::{Resume, resume};
use rustix::{
    io::Errno,
    process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait},
};
use std::{
    collections::BTreeMap,
    fs, io,
    os::fd::AsFd as _,
    path::Path,
    thread::sleep,
    time::{Duration, Instant},
};

/// How long to wait for killed processes. One that hangs on a disk exits by itself later.
const KILL_TIMEOUT: Duration = Duration::from_secs(5);

/// The longest pause between two rounds of kills.
const KILL_PAUSE_MS: u8 = 1;

/// Not every kernel lists a thread's children.
const OWN_CHILDREN: &str = "/proc/thread-self/children";

/// How many consecutive samples must be idle. One sample can miss work that moves between threads.
pub const IDLE_SAMPLES: u32 = 5;

/// How often to look at processes while waiting for them.
pub const SAMPLE_PERIOD: Duration = Duration::from_millis(10);

/// Makes this process the parent of every descendant that loses its own.
pub(crate) fn become_subreaper() -> io::Result<()> {
    Ok(set_child_subreaper(Some(getpid()))?)
}

/// Kills all descendants, and waits until they are gone.
pub(crate) fn kill_all() {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while Instant::now() < deadline {
        match wait(WaitOptions::NOHANG) {
            Err(Errno::CHILD) => return,
            Ok(Some((id, status))) => {
                // Even a killed thread waits for its tracer before it exits.
                if status.as_raw() >> 16 == libc::PTRACE_EVENT_EXIT {
                    let _ = resume(id.as_raw_pid(), Resume::Continue, 0);
                }
                continue;
            }
            Ok(None) | Err(_) => {}
        }
        let mut is_any_killed = false;
        for child in children().into_iter().filter_map(Pid::from_raw) {
            is_any_killed |= kill_process(child, Signal::KILL) != Err(Errno::PERM);
        }
        if !is_any_killed && !children().is_empty() {
            // They run as another user. The guard, which is not confined, kills them next.
            return;
        }
        if pause_until_exit().is_err() {
            sleep(Duration::from_millis(KILL_PAUSE_MS.into()));
        }
    }
}

/// Pauses briefly, but not beyond a child's exit: a program that has ended must not seem to rest.
/// The supervisor has blocked that signal.
fn pause_until_exit() -> nix::Result<()> {
    let exits = SignalFd::with_flags(&SigSet::from(SIGCHLD), SfdFlags::SFD_NONBLOCK)?;
    poll(&mut [PollFd::new(exits.as_fd(), PollFlags::POLLIN)], KILL_PAUSE_MS)?;
    exits.read_signal()?;
    Ok(())
}

/// Kills a process and all its descendants, without waiting for them.
#[cfg_attr(not(target_arch = "x86_64"), expect(dead_code))]
pub(crate) fn kill_tree(root: i32) {
    for process in process_tree(root).into_iter().filter_map(Pid::from_raw) {
        // The process may have exited.
        let _ = kill_process(process, Signal::KILL);
    }
}

/// Returns a process and all its descendants.
pub fn process_tree(root: i32) -> Vec<i32> {
    let mut children = BTreeMap::<_, Vec<_>>::new();
    for process in ids_in("/proc") {
        children.entry(parent_of(process)).or_default().push(process);
    }
    let mut tree = vec![root];
    let mut next = 0;
    while let Some(parent) = tree.get(next).copied() {
        tree.extend(children.remove(&Some(parent)).unwrap_or_default());
        next += 1;
    }
    tree
}

/// Returns all descendants of this process.
pub(crate) fn descendants() -> Vec<i32> {
    process_tree(getpid().as_raw_pid()).split_off(1)
}

/// Returns a process's name, which the program has chosen.
pub fn name_of(process: i32) -> String {
    let name = fs::read(format!("/proc/{process}/comm")).unwrap_or_default();
    String::from_utf8_lossy(&name).trim_end().to_owned()
}

/// Returns whether a thread of the process runs (`R`), or waits for a disk (`D`) or tracer (`t`).
pub fn is_busy(process: i32) -> bool {
    let threads = format!("/proc/{process}/task");
    ids_in(&threads).any(|thread| {
        matches!(
            stat_word(&format!("{threads}/{thread}/stat"), 0).as_deref(),
            Some("R" | "D" | "t")
        )
    })
}

/// Returns whether a process or one of its descendants [is busy](is_busy).
///
/// This is asked many times per second, so it does not visit the machine's other processes. The
/// kernel's lists of children can omit one while another exits, so no single answer may decide.
pub fn is_tree_busy(root: i32) -> bool {
    if !Path::new(OWN_CHILDREN).exists() {
        return process_tree(root).into_iter().any(is_busy);
    }
    let mut unvisited = vec![root];
    while let Some(process) = unvisited.pop() {
        if is_busy(process) {
            return true;
        }
        for thread in ids_in(&format!("/proc/{process}/task")) {
            let path = format!("/proc/{process}/task/{thread}/children");
            unvisited.extend(read_ids(&path).unwrap_or_default());
        }
    }
    false
}

/// A process whose first thread has exited is shown as a zombie too, so its threads are counted.
pub(crate) fn has_ended(id: i32) -> bool {
    let column = |column| stat_word(&format!("/proc/{id}/stat"), column);
    column(0).is_none_or(|state| state == "Z" && column(17).is_none_or(|threads| threads == "1"))
}

/// Whether a signal can do anything to a process: it is handled, awaited, or fatal.
pub(crate) fn reacts_to(process: i32, signal: i32) -> bool {
    let status = ProcessStatus::of(process);
    status.has(SignalSet::Caught, signal)
        || status.has(SignalSet::Blocked, signal)
        || !status.has(SignalSet::Ignored, signal) && is_fatal_by_default(signal)
        || waits_for_signals(process)
}

/// An init such as tini blocks all signals, but its status hides that while it waits for one.
fn waits_for_signals(process: i32) -> bool {
    let call = fs::read_to_string(format!("/proc/{process}/syscall")).unwrap_or_default();
    call.split(' ').next().and_then(|number| number.parse().ok()) == Some(libc::SYS_rt_sigtimedwait)
}

pub(crate) fn is_fatal_by_default(signal: i32) -> bool {
    let ignored = [libc::SIGCHLD, libc::SIGCONT, libc::SIGURG, libc::SIGWINCH];
    let pausing = [libc::SIGSTOP, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];
    !ignored.contains(&signal) && !pausing.contains(&signal)
}

/// Returns the id of a process's parent.
pub fn parent_of(process: i32) -> Option<i32> {
    stat_column(process, 1)
}

/// Returns a process's group. rustix's `getpgid` does not expect the 0 of a kernel thread.
pub(crate) fn group_of(process: i32) -> Option<i32> {
    stat_column(process, 2)
}

fn stat_column(process: i32, column: usize) -> Option<i32> {
    stat_word(&format!("/proc/{process}/stat"), column)?.parse().ok().filter(|id| *id > 0)
}

/// Returns a column of a process's or a thread's `stat` file. Column 0 is the state.
pub(crate) fn stat_word(path: &str, column: usize) -> Option<String> {
    let bytes = fs::read(path).ok()?;
    // The process name is in parentheses, and may contain any byte.
    let rest = bytes.rsplit(|byte| *byte == b')').next()?;
    str::from_utf8(rest).ok()?.split_whitespace().nth(column).map(str::to_owned)
}

/// Returns the process or thread ids that a folder below `/proc` lists.
pub(crate) fn ids_in(folder: &str) -> impl Iterator<Item = i32> + use<> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn read_ids(path: &str) -> io::Result<Vec<i32>> {
    Ok(fs::read_to_string(path)?.split_whitespace().filter_map(|id| id.parse().ok()).collect())
}

pub(crate) fn children() -> Vec<i32> {
    // This process has one thread.
    read_ids(OWN_CHILDREN).unwrap_or_else(|_| {
        ids_in("/proc").filter(|id| parent_of(*id) == Some(getpid().as_raw_pid())).collect()
    })
}
