//! Child processes, and the policy by which they restart.

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::{
    io,
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    io::AsyncWriteExt as _,
    process::{ChildStdin, Command},
    time::{Instant, timeout, timeout_at},
};

/// Decides whether a process that has exited starts again, and after what pause.
#[derive(Clone, Copy, Debug)]
pub struct Restart {
    first: Duration,
    longest: Duration,
    next: Option<Duration>,
}

impl Restart {
    /// The process stays down.
    pub const NEVER: Self = Self { first: Duration::ZERO, longest: Duration::ZERO, next: None };

    /// The process always restarts after the same pause.
    pub const fn after(pause: Duration) -> Self {
        Self::backing_off(pause, pause)
    }

    /// The pause doubles with each exit, from `first` to `longest`.
    pub const fn backing_off(first: Duration, longest: Duration) -> Self {
        Self { first, longest, next: Some(first) }
    }

    /// Counts an exit. Returns the pause before the next start, or `None` if there is none.
    pub fn next_pause(&mut self) -> Option<Duration> {
        let pause = self.next?;
        self.next = Some(pause.saturating_mul(2).min(self.longest));
        Some(pause)
    }

    /// Returns to the first pause, because the process has worked.
    pub fn reset(&mut self) {
        self.next = self.next.and(Some(self.first));
    }
}

/// A process that this one owns. Dropping the value kills it, unless it is a guard.
///
/// Its standard input is a pipe that closes when this process ends, however that happens. It has a
/// process group of its own, so Ctrl-C reaches it only through [`Self::terminate`].
#[derive(Debug)]
pub struct Child {
    process: tokio::process::Child,
    /// Stays known after the exit, because other processes of its group may remain.
    pid: u32,
    /// Kept outside `process`, whose `wait` would close it.
    stdin: Option<ChildStdin>,
    restart: Restart,
    /// Whether [`Self::reap`] has reported the exit.
    is_reaped: bool,
    restart_at: Option<Instant>,
}

impl Child {
    /// Starts the process.
    pub fn start(command: &mut Command, restart: Restart) -> io::Result<Self> {
        Self::spawn(command.stdin(Stdio::piped()).kill_on_drop(true), restart)
    }

    /// Starts a process that never restarts, with this standard input instead of a pipe.
    pub fn start_with_input(mut command: Command, input: Stdio) -> io::Result<Self> {
        Self::spawn(command.stdin(input).kill_on_drop(true), Restart::NEVER)
    }

    /// Starts a guard: a process that stops its own children when its standard input closes.
    /// Dropping the value only closes that input, because a killed guard could stop nothing.
    pub fn start_guard(command: &mut Command) -> io::Result<Self> {
        Self::spawn(command.stdin(Stdio::piped()).kill_on_drop(false), Restart::NEVER)
    }

    fn spawn(command: &mut Command, restart: Restart) -> io::Result<Self> {
        let mut process = command.process_group(0).spawn()?;
        let (pid, stdin) = (process.id().unwrap_or(0), process.stdin.take());
        Ok(Self { process, pid, stdin, restart, is_reaped: false, restart_at: None })
    }

    /// Returns the process id, until the exit has been noticed.
    pub fn pid(&self) -> Option<u32> {
        self.process.id()
    }

    /// Whether the process has exited, or is no longer a child of this one. Never waits.
    pub fn has_exited(&mut self) -> bool {
        !matches!(self.process.try_wait(), Ok(None))
    }

    /// Reports an exit once, with the process id, and schedules the restart. Never waits.
    pub fn reap(&mut self) -> io::Result<Option<(u32, ExitStatus)>> {
        let Some(status) = self.process.try_wait()?.filter(|_| !self.is_reaped) else {
            return Ok(None);
        };
        (self.is_reaped, self.stdin) = (true, None);
        self.restart_at = self.restart.next_pause().map(|pause| Instant::now() + pause);
        Ok(Some((self.pid, status)))
    }

    /// Whether the process has exited and its pause is over.
    pub fn is_restart_due(&self) -> bool {
        self.restart_at.is_some_and(|at| at <= Instant::now())
    }

    /// Starts the process again, and returns its new id.
    pub fn restart(&mut self, command: &mut Command) -> io::Result<u32> {
        *self = Self::start(command, self.restart)?;
        Ok(self.pid)
    }

    /// Writes to the process's standard input.
    pub async fn write_input(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stdin.as_mut().ok_or(io::ErrorKind::BrokenPipe)?.write_all(bytes).await
    }

    /// Waits until the process exits. Safe to cancel, and leaves its standard input open.
    pub async fn wait(&mut self) {
        let _ = self.process.wait().await;
    }

    /// Sends SIGKILL to the process's group, even after [`Self::wait`]. Never waits.
    pub fn kill_group(&self) {
        if let Some(group) = to_pid(self.pid) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }

    /// Closes a guard's input, waits up to `limit` for its exit, and then kills its group.
    pub async fn stop_guard(&mut self, limit: Duration) {
        self.stdin = None;
        let _ = timeout(limit, self.wait()).await;
        self.kill_group();
    }

    /// Sends SIGTERM to all processes, and kills those that still run after `grace`.
    pub async fn terminate(children: &mut [Self], grace: Duration) {
        for pid in children.iter().filter_map(|child| to_pid(child.pid()?)) {
            let _ = kill_process(pid, Signal::TERM);
        }
        let deadline = Instant::now() + grace;
        for child in children {
            child.stdin = None;
            if timeout_at(deadline, child.wait()).await.is_err() {
                let _ = child.process.kill().await;
            }
        }
    }
}

fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(pid.try_into().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_its_bound_until_it_is_reset() {
        let mut restart = Restart::backing_off(Duration::from_secs(1), Duration::from_secs(3));
        assert_eq!([(); 4].map(|()| restart.next_pause().unwrap().as_secs()), [1, 2, 3, 3]);
        restart.reset();
        assert_eq!(restart.next_pause(), Some(Duration::from_secs(1)));
        let mut never = Restart::NEVER;
        never.reset();
        assert_eq!(never.next_pause(), None);
    }

    #[tokio::test]
    async fn an_exit_is_reported_once_and_only_the_policy_makes_a_restart_due() {
        for (restart, is_due) in [(Restart::NEVER, false), (Restart::after(Duration::ZERO), true)] {
            let mut child = Child::start(&mut Command::new("true"), restart).unwrap();
            while child.reap().unwrap().is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            assert_eq!((child.reap().unwrap(), child.pid()), (None, None));
            assert_eq!(child.is_restart_due(), is_due);
            child.restart(&mut Command::new("cat")).unwrap();
            let mut children = [child];
            Child::terminate(&mut children, Duration::from_secs(60)).await;
            assert_eq!(children[0].pid(), None);
        }
    }

    /// Starts a guard that runs `script`. Returns it with the output of its whole group.
    fn guard(script: &str) -> (Child, io::PipeReader) {
        let (output, writer) = io::pipe().unwrap();
        let guard = Child::start_guard(Command::new("sh").args(["-c", script]).stdout(writer));
        (guard.unwrap(), output)
    }

    #[tokio::test]
    async fn a_guard_keeps_its_input_during_a_wait_and_cleans_up_after_a_drop() {
        let (mut guard, output) = guard("cat; echo clean");
        assert!(tokio::time::timeout(Duration::from_millis(50), guard.wait()).await.is_err());
        drop(guard);
        assert_eq!(io::read_to_string(output).unwrap(), "clean\n");
    }

    #[tokio::test]
    async fn killing_the_group_reaches_processes_that_outlived_the_guard() {
        let (mut guard, output) = guard("(sleep 20; echo survived) &");
        guard.wait().await;
        assert!(guard.has_exited() && guard.has_exited(), "the check consumes nothing");
        guard.kill_group();
        assert_eq!(io::read_to_string(output).unwrap(), "");
    }

    #[tokio::test]
    async fn a_guard_that_is_stopped_reads_its_input_and_cleans_up() {
        let (mut guard, output) = guard("cat; echo clean");
        guard.write_input(b"save ").await.unwrap();
        assert!(!guard.has_exited());
        guard.stop_guard(Duration::from_secs(60)).await;
        assert_eq!(io::read_to_string(output).unwrap(), "save clean\n");
    }

    #[tokio::test]
    async fn a_guard_that_hangs_is_killed_after_the_limit() {
        let (mut guard, output) = guard("sleep 20; echo survived");
        guard.stop_guard(Duration::from_millis(10)).await;
        assert_eq!(io::read_to_string(output).unwrap(), "");
    }
}
