//! Waits for the signals that ask a process to stop.
//!
//! Each function installs its handlers at once, so it needs a running tokio runtime, and a signal
//! that arrives before the first poll is not lost.

use std::io;
use tokio::signal::unix::{SignalKind, signal};

/// Completes at SIGINT or SIGTERM. For a server, which reopens its log at SIGHUP.
pub fn end_signal() -> io::Result<impl Future<Output = ()>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

/// Completes at SIGINT, SIGTERM or SIGHUP. For a command that ends with its terminal.
pub fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    let (end, mut hangup) = (end_signal()?, signal(SignalKind::hangup())?);
    Ok(async move {
        tokio::select! {
            () = end => {}
            _ = hangup.recv() => {}
        }
    })
}
