//! Replaces the process at the end of an epoch. Its id and its standard streams stay.

use crate::Failure;
use quorate_config::Config;
use rustix::process::{WaitOptions, wait};
use std::{
    env,
    os::unix::process::CommandExt as _,
    process::{self, Command},
    thread::sleep,
    time::{Duration, Instant},
};

/// Holds the id of the process that has replaced itself.
const RESTARTED: &str = "QUORATE_RESTARTED";
/// How long a guard may take beyond its program's time to save.
const GUARD_TIME: Duration = Duration::from_secs(5);

/// Starts this command again. Returns only if that fails.
pub(super) fn restart() -> Failure {
    let mut arguments = env::args_os();
    let mut command = Command::new(crate::runtime::own_binary());
    command.env(RESTARTED, process::id().to_string());
    let error = command.arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    Failure::failed("runtime", format!("the replica cannot restart for the next epoch: {error}"))
        .hint("start it again")
}

/// Waits for the previous epoch's instances, which may still write their folders. The restart has
/// closed their guards' pipes, and they are still children of this process.
pub(super) fn wait_for_old_instances(config: &Config) {
    let has_restarted = env::var(RESTARTED).is_ok_and(|it| it == process::id().to_string());
    let Some(program) = config.program().filter(|_| has_restarted) else { return };
    let deadline = Instant::now() + program.saving.timeout + GUARD_TIME;
    while wait(WaitOptions::NOHANG).is_ok() && Instant::now() < deadline {
        sleep(Duration::from_millis(10));
    }
}
