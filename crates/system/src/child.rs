//! Child processes, and the policy by which they restart.

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::{
    io,
    process::{ExitStatus, Stdio},
    time::Duration,
};
use tokio::{
    process::{ChildStdin, Command},
    time::{Instant, timeout_at},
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
    state: State,
    restart: Restart,
}

#[derive(Debug)]
enum State {
    Running {
        process: Box<tokio::process::Child>,
        /// Stays known after the exit, because other processes of its group may remain.
        pid: u32,
        /// Kept outside `process`, whose `wait` would close it.
        stdin: Option<ChildStdin>,
    },
    Exited {
        restart_at: Option<Instant>,
    },
}

impl Child {
    /// Starts the process.
    pub fn start(command: &mut Command, restart: Restart) -> io::Result<Self> {
        Ok(Self { state: spawn(command.kill_on_drop(true))?, restart })
    }

    /// Starts a guard: a process that stops its own children when its standard input closes.
    /// Dropping the value only closes that input, because a killed guard could stop nothing.
    pub fn start_guard(command: &mut Command) -> io::Result<Self> {
        Ok(Self { state: spawn(command.kill_on_drop(false))?, restart: Restart::NEVER })
    }

    /// Returns the process id, until [`Self::reap`] has reported an exit.
    pub fn pid(&self) -> Option<u32> {
        match &self.state {
            State::Running { process, .. } => process.id(),
            State::Exited { .. } => None,
        }
    }

    /// Reports an exit once, with the process id, and schedules the restart. Never waits.
    pub fn reap(&mut self) -> io::Result<Option<(u32, ExitStatus)>> {
        let State::Running { ref mut process, pid, .. } = self.state else { return Ok(None) };
        let Some(status) = process.try_wait()? else { return Ok(None) };
        let restart_at = self.restart.next_pause().map(|pause| Instant::now() + pause);
        self.state = State::Exited { restart_at };
        Ok(Some((pid, status)))
    }

    /// Whether the process has exited and its pause is over.
    pub fn is_restart_due(&self) -> bool {
        matches!(self.state, State::Exited { restart_at: Some(at) } if at <= Instant::now())
    }

    /// Starts the process again, and returns its new id.
    pub fn restart(&mut self, command: &mut Command) -> io::Result<u32> {
        self.state = spawn(command.kill_on_drop(true))?;
        Ok(self.pid().unwrap_or(0))
    }

    /// Waits until the process exits. Safe to cancel, and leaves its standard input open.
    pub async fn wait(&mut self) {
        if let State::Running { process, .. } = &mut self.state {
            let _ = process.wait().await;
        }
    }

    /// Sends SIGKILL to the process's group, even after [`Self::wait`], and waits for the exit.
    pub async fn kill_group(&mut self) {
        if let State::Running { pid, .. } = self.state
            && let Some(group) = pid.try_into().ok().and_then(Pid::from_raw)
        {
            let _ = kill_process_group(group, Signal::KILL);
        }
        self.wait().await;
    }

    /// Sends SIGTERM to all processes, and kills those that still run after `grace`.
    pub async fn terminate(children: &mut [Self], grace: Duration) {
        for pid in children.iter().filter_map(|child| Pid::from_raw(child.pid()?.try_into().ok()?))
        {
            let _ = kill_process(pid, Signal::TERM);
        }
        let deadline = Instant::now() + grace;
        for child in children {
            let State::Running { process, stdin, .. } = &mut child.state else { continue };
            drop(stdin.take());
            if timeout_at(deadline, process.wait()).await.is_err() {
                let _ = process.kill().await;
            }
        }
    }
}

fn spawn(command: &mut Command) -> io::Result<State> {
    let mut process = Box::new(command.stdin(Stdio::piped()).process_group(0).spawn()?);
    Ok(State::Running { pid: process.id().unwrap_or(0), stdin: process.stdin.take(), process })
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
        (
            Child::start_guard(Command::new("sh").args(["-c", script]).stdout(writer)).unwrap(),
            output,
        )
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
        guard.kill_group().await;
        assert_eq!(io::read_to_string(output).unwrap(), "");
    }
}
