//! Replaces the process at the end of an epoch. Its id and its standard streams stay.

use crate::Failure;
use std::{env, os::unix::process::CommandExt as _, process::Command};

/// Starts this command again. Returns only if that fails.
pub(super) fn restart() -> Failure {
    let mut arguments = env::args_os();
    let mut command = Command::new(crate::runtime::own_binary());
    let error = command.arg0(arguments.next().unwrap_or_default()).args(arguments).exec();
    Failure::failed("runtime", format!("the replica cannot restart for the next epoch: {error}"))
        .hint("start it again")
}
