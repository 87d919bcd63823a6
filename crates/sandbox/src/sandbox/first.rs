//! Makes an image's entrypoint process 1, from edition 4 on.
//!
//! This process begins beside the keys, so it takes nothing from the image before it is confined.
//! Afterwards the program can read `/proc/1`. So it inherits only its output, the clock file, and
//! devices that were opened in its own root: any other descriptor leads to a mount of the machine.

use super::{
    Sandbox,
    guard::{GuardedJob, sandbox_error},
};
use crate::{
    clock_file,
    descendants::ids_in,
    process_status::{ProcessStatus, SignalSet},
    tracer,
};
use rustix::process::setsid;
use std::{convert::Infallible, io, os::unix::process::CommandExt as _};

/// The highest signal of Linux.
const SIGNAL_MAX: i32 = 64;

/// Confines this process, and replaces it with the entrypoint.
pub(super) fn run(job: &GuardedJob, sandbox: &Sandbox) -> io::Result<Infallible> {
    setsid()?;
    close_inherited();
    stop_ignoring_signals()?;
    let container = job.traced.as_ref().and_then(|traced| traced.container.as_ref());
    sandbox.enter(&job.line, container).map_err(sandbox_error)?;
    let _random_devices = job.traced.as_ref().map(tracer::install).transpose()?;
    let mut command = job.prepare_program()?;
    let error = command.exec();
    Err(io::Error::other(format!("`{}` cannot be run: {error}", command.get_program().display())))
}

/// Closes what the replica's own parent has left open. This process has opened nothing yet.
fn close_inherited() {
    for descriptor in Vec::from_iter(ids_in("/proc/self/fd")) {
        if descriptor > libc::STDERR_FILENO && descriptor != clock_file::DESCRIPTOR {
            // One of them was the listing's own.
            let _ = nix::unistd::close(descriptor);
        }
    }
}

/// `nohup` and a shell's `&` make a replica ignore signals, and `exec` would pass that on. It does
/// not pass on a handler. It also resets `SIGPIPE`, which every Rust program ignores.
fn stop_ignoring_signals() -> io::Result<()> {
    let status = ProcessStatus::own()?;
    let is_ignored = |signal: &i32| status.has(SignalSet::Ignored, *signal);
    for signal in (1..=SIGNAL_MAX).filter(|signal| *signal != libc::SIGPIPE).filter(is_ignored) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let _inside = runtime.enter();
        // The C library keeps two signals for itself, and sets them in each program.
        let _ = tokio::signal::unix::signal(signal.into());
    }
    Ok(())
}
