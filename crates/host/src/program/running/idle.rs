//! Waits until a program has finished the work that follows its start or its last response.
//!
//! Many programs respond first, write their file afterwards, and exit at once on `SIGTERM`. All
//! instances get that signal just after the same request, so several could lose the same write.

use quorate_sandbox::{IDLE_SAMPLES, SAMPLE_PERIOD, descendants::is_tree_busy};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Waits until no process below `root` computes or waits for a disk, but at most for `limit`.
pub(crate) async fn wait_until_idle(root: u32, limit: Duration) {
    wait_for_samples(root, IDLE_SAMPLES, limit).await;
}

/// Like [`wait_until_idle`], but the processes must rest for this long. Returns whether they have.
pub(crate) async fn wait_until_rested(root: u32, rest: Duration, limit: Duration) -> bool {
    wait_for_samples(root, rest.div_duration_f32(SAMPLE_PERIOD) as u32, limit).await
}

async fn wait_for_samples(root: u32, samples: u32, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    let mut idle = 0;
    while idle < samples && Instant::now() < deadline {
        sleep(SAMPLE_PERIOD.min(limit / 100)).await;
        idle = if is_tree_busy(root.cast_signed()) { 0 } else { idle + 1 };
    }
    idle == samples
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_sandbox::descendants::is_busy;
    use quorate_system::Child;
    use rustix::process::{Pid, Signal, kill_process_group};
    use std::{io::Read as _, os::unix::process::CommandExt as _, process::Stdio};
    use tokio::process::Command;

    /// Runs a script in a child of a sleeping shell. Returns whether it had made `done` in time.
    async fn is_done_after_waiting(script: &str, limit: Duration) -> bool {
        let folder = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.arg("-c").arg(format!("({script}; : > done; exec sleep 600) & wait"));
        let child = Child::start_guard(command.current_dir(&folder)).unwrap();
        wait_until_idle(child.pid().unwrap(), limit).await;
        child.kill_group();
        folder.path().join("done").exists()
    }

    #[tokio::test]
    async fn the_wait_lasts_until_a_busy_descendant_has_written_its_file() {
        let work = "i=0; while [ $i -lt 200000 ]; do i=$((i + 1)); done";
        assert!(is_done_after_waiting(work, Duration::from_secs(120)).await);
    }

    #[test]
    fn a_process_is_busy_while_the_child_of_any_of_its_threads_is() {
        // The shell that a waiting thread has started spins.
        let script = "import subprocess, threading
threading.Thread(target=subprocess.run, args=[['sh', '-c', 'echo; while :; do :; done']]).start()";
        let mut command = std::process::Command::new("python3");
        command.args(["-c", script]).stdout(Stdio::piped()).process_group(0);
        let mut parent = command.spawn().unwrap();
        parent.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
        let id = parent.id().cast_signed();
        while is_busy(id) {
            std::thread::sleep(SAMPLE_PERIOD);
        }
        let is_found = is_tree_busy(id);
        kill_process_group(Pid::from_raw(id).unwrap(), Signal::KILL).unwrap();
        parent.wait().unwrap();
        assert!(is_found);
    }

    #[tokio::test]
    async fn the_wait_for_a_program_that_never_rests_is_limited() {
        assert!(!is_done_after_waiting("while :; do :; done", Duration::from_millis(100)).await);
    }
}
