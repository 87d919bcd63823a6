//! Lets the doctor find a program's runtimes and workers, and start it as slowly as a busy
//! machine would.

use super::Program;
use crate::program::{InstanceAddress, ProgramError};
use quorate_sandbox::{descendants::process_tree, is_go, parent_of};
use quorate_version::Mechanism;
use rustix::process::{Pid, Signal, kill_process};
use std::{
    collections::BTreeSet,
    convert::Infallible,
    fs::{self, File},
    os::unix::fs::MetadataExt as _,
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until};

/// A delay is split into this many freezes.
const FREEZES: u32 = 10;

impl Program {
    /// Returns the mechanisms for the runtimes that the program's processes use now.
    #[must_use]
    pub fn runtimes(&self) -> BTreeSet<Mechanism> {
        let runtime = |process: i32| {
            let maps = fs::read(format!("/proc/{process}/maps")).ok()?;
            if String::from_utf8_lossy(&maps).contains("/libjvm.so") {
                return Some(Mechanism::Java);
            }
            is_go(File::open(format!("/proc/{process}/exe")).ok()?).then_some(Mechanism::Go)
        };
        let guards = self.further.guards().into_iter().map(u32::cast_signed).chain(self.guard_id());
        guards.flat_map(process_tree).filter_map(runtime).collect()
    }

    /// Counts the processes that share the listener on this port, without those that started them.
    #[must_use]
    pub fn workers(&self, port: u16) -> usize {
        let mut sockets = self.wiring.view_of_program().list();
        sockets.retain(|socket| socket.address.port() == port);
        let listens = |process: &i32| {
            let descriptors = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten();
            let mut files = descriptors.flatten().flat_map(|entry| entry.path().metadata());
            files.any(|file| sockets.iter().any(|socket| socket.inode == file.ino()))
        };
        let all =
            Vec::from_iter(self.guard_id().into_iter().flat_map(process_tree).filter(listens));
        let parents = BTreeSet::from_iter(all.iter().copied().filter_map(parent_of));
        all.iter().filter(|process| !parents.contains(process)).count()
    }

    /// Returns how long the last start took, without the copying of files and the configured wait.
    #[must_use]
    pub fn start_time(&self) -> Duration {
        self.start_time
    }

    /// Like [`Self::restart`], but a start of about the `usual` length takes `delay` longer.
    pub async fn restart_slowly(
        &mut self,
        usual: Duration,
        delay: Duration,
    ) -> Result<InstanceAddress, ProgramError> {
        let port = self.launch().await?;
        let guard = self.guard_id();
        let slow_down = async {
            let began = Instant::now();
            for offset in freeze_offsets(usual, delay) {
                sleep_until(began + offset).await;
                // The guard keeps running, so that it can still stop the program.
                let _frozen = guard.map(|it| Frozen::new(process_tree(it).split_off(1)));
                sleep(delay / FREEZES).await;
            }
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            started = self.wait_until_started(port) => started,
            never = slow_down => match never {},
        }
    }
}

/// Returns when each freeze begins. They cover all of a start, because an application's own code
/// runs last, after its runtime and its libraries have loaded.
fn freeze_offsets(usual: Duration, delay: Duration) -> impl Iterator<Item = Duration> {
    let first = usual / FREEZES / 2;
    (0..FREEZES).map(move |number| first + (usual + delay) / FREEZES * number)
}

/// Processes that are stopped until this is dropped.
struct Frozen(Vec<i32>);

impl Frozen {
    fn new(processes: Vec<i32>) -> Self {
        let frozen = Self(processes);
        frozen.signal(Signal::STOP);
        frozen
    }

    fn signal(&self, signal: Signal) {
        for process in self.0.iter().copied().filter_map(Pid::from_raw) {
            // The process may have exited.
            let _ = kill_process(process, signal);
        }
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        self.signal(Signal::CONT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tenth_of_a_start_gets_one_freeze() {
        let usual = Duration::from_secs(1);
        let delay = Duration::from_secs(20);
        let time_run = |(earlier, offset): (u32, Duration)| {
            offset.saturating_sub(delay / FREEZES * earlier).as_millis()
        };
        let times = Vec::from_iter((0..).zip(freeze_offsets(usual, delay)).map(time_run));
        assert_eq!(times, [50, 150, 250, 350, 450, 550, 650, 750, 850, 950]);
    }
}
