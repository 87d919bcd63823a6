//! Kills a process just before one of its changes to a file.
//!
//! The kernel reports the changes, so none is missed, not even inside `remove_dir_all`. And no code
//! that cleans up after an error can run.

use nix::{
    sys::{
        ptrace::{self, Options},
        signal::{SIGKILL, kill},
        wait::{WaitPidFlag, WaitStatus, waitpid},
    },
    unistd::{Pid, gettid},
};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};
use std::{
    collections::BTreeMap,
    env,
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    process::{Command, Stdio},
    thread,
};

/// The variable that tells a test that it runs as the child.
const CHILD_VARIABLE: &str = "QUORATE_TEST_CHILD";

/// The child prints this before the id of its thread.
const THREAD_PREFIX: &str = "traced thread ";

/// The calls that change a file or a folder, whatever their arguments are.
const CHANGES: &[libc::c_long] = &[
    libc::SYS_renameat2,
    libc::SYS_unlinkat,
    libc::SYS_mkdirat,
    libc::SYS_mknodat,
    libc::SYS_linkat,
    libc::SYS_symlinkat,
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    libc::SYS_utimensat,
    libc::SYS_pwrite64,
    libc::SYS_ftruncate,
    libc::SYS_fallocate,
    libc::SYS_copy_file_range,
    libc::SYS_splice,
];

/// The older calls of that kind, on x86-64.
#[cfg(target_arch = "x86_64")]
const OLDER_CHANGES: &[libc::c_long] = &[
    libc::SYS_rename,
    libc::SYS_renameat,
    libc::SYS_unlink,
    libc::SYS_rmdir,
    libc::SYS_mkdir,
    libc::SYS_link,
    libc::SYS_symlink,
    libc::SYS_chmod,
    libc::SYS_sendfile,
];

/// These are `renameat` and `sendfile` on arm64, for which `libc` lacks names.
#[cfg(not(target_arch = "x86_64"))]
const OLDER_CHANGES: &[libc::c_long] = &[38, 71];

/// The calls that open a file, with the position of their flags.
const OPENS: &[(libc::c_long, u8)] = &[
    (libc::SYS_openat, 2),
    #[cfg(target_arch = "x86_64")]
    (libc::SYS_open, 1),
];

/// The request `FICLONE`, whose type differs between C libraries.
const CLONE_FILE: i32 = 0x4004_9409;

/// How a child ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Ended {
    Completed,
    Killed,
}

/// Runs `test` on a thread whose syncs return at once, as do those of its children. A kill needs
/// none, and they would wait for all other writers of the disk.
pub(super) fn without_syncs<T: Send>(test: impl FnOnce() -> T + Send) -> thread::Result<T> {
    let syncs = [libc::SYS_fsync, libc::SYS_fdatasync, libc::SYS_syncfs];
    thread::scope(|scope| {
        let running = scope.spawn(|| {
            apply(syncs.map(|call| (call, Vec::new())).into(), SeccompAction::Errno(0));
            test()
        });
        running.join()
    })
}

/// Runs each case on such a thread of its own, because a case mostly waits.
pub(super) fn each_without_syncs<C: Sync, T: Send>(
    cases: &[C],
    test: impl Fn(&C) -> T + Sync,
) -> Vec<T> {
    let run_all = || {
        thread::scope(|scope| {
            let running = Vec::from_iter(cases.iter().map(|case| scope.spawn(|| test(case))));
            running.into_iter().map(|case| case.join().unwrap()).collect()
        })
    };
    without_syncs(run_all).unwrap()
}

/// Runs a test of this binary, which must call [`run_as_child`], and gives it a job. Kills it once
/// it has made this many changes, and is about to make another.
///
/// # Errors
/// If this machine does not let a process trace its child.
pub(super) fn kill_after(changes: usize, test: &str, job: &[u8]) -> nix::Result<Ended> {
    let mut command = Command::new("/proc/self/exe");
    command.args(["--exact", test, "--ignored", "--nocapture"]).env(CHILD_VARIABLE, "yes");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let named = lines.find_map(|line| line.split_once(THREAD_PREFIX)?.1.parse().ok());
    let thread = Pid::from_raw(named.expect("the child names its thread"));
    let options = Options::PTRACE_O_TRACESECCOMP | Options::PTRACE_O_EXITKILL;
    if let Err(error) = ptrace::seize(thread, options) {
        child.kill().unwrap();
        child.wait().unwrap();
        return Err(error);
    }
    child.stdin.take().unwrap().write_all(job).unwrap();
    let ended = follow(thread, changes);
    let status = child.wait().unwrap();
    assert!(ended == Ended::Killed || status.success(), "the step failed by itself");
    Ok(ended)
}

/// Lets the thread make this many changes, and returns once it has gone.
fn follow(thread: Pid, mut changes: usize) -> Ended {
    let mut ended = Ended::Completed;
    loop {
        match waitpid(thread, Some(WaitPidFlag::__WALL)).unwrap() {
            WaitStatus::PtraceEvent(..) if changes == 0 => {
                kill(thread, SIGKILL).unwrap();
                ended = Ended::Killed;
            }
            WaitStatus::PtraceEvent(..) => {
                changes -= 1;
                ptrace::cont(thread, None).unwrap();
            }
            WaitStatus::Stopped(_thread, signal) => ptrace::cont(thread, signal).unwrap(),
            _ => return ended,
        }
    }
}

/// Runs the job of [`kill_after`]. Does nothing if that has not started this process.
pub(super) fn run_as_child(work: impl FnOnce(&[u8]) + Send) {
    if env::var_os(CHILD_VARIABLE).is_none() {
        return;
    }
    // The parent waits for this thread, and then for the process.
    thread::scope(|scope| {
        scope.spawn(|| {
            println!("{THREAD_PREFIX}{}", gettid());
            let mut job = Vec::new();
            io::stdin().read_to_end(&mut job).unwrap();
            apply(rules_for_changes(), SeccompAction::Trace(0));
            work(&job);
        });
    });
}

type Rules = BTreeMap<libc::c_long, Vec<SeccompRule>>;

fn rules_for_changes() -> Rules {
    let rule = |position, comparison, value: i32| {
        let value = value.cast_unsigned().into();
        let condition = SeccompCondition::new(position, SeccompCmpArgLen::Dword, comparison, value);
        SeccompRule::new(vec![condition.unwrap()]).unwrap()
    };
    let mut rules: Rules =
        CHANGES.iter().chain(OLDER_CHANGES).map(|call| (*call, Vec::new())).collect();
    for call in [libc::SYS_write, libc::SYS_writev] {
        rules.insert(call, vec![rule(0, SeccompCmpOp::Gt, libc::STDERR_FILENO)]);
    }
    rules.insert(libc::SYS_ioctl, vec![rule(1, SeccompCmpOp::Eq, CLONE_FILE)]);
    for &(call, position) in OPENS {
        let has_flag =
            |flag: i32| rule(position, SeccompCmpOp::MaskedEq(flag.cast_unsigned().into()), flag);
        rules.insert(call, [libc::O_CREAT, libc::O_TRUNC].map(has_flag).into());
    }
    rules
}

/// Applies the action to these calls of the current thread.
fn apply(rules: Rules, action: SeccompAction) {
    let processor = env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, action, processor).unwrap();
    seccompiler::apply_filter(&BpfProgram::try_from(filter).unwrap()).unwrap();
}
