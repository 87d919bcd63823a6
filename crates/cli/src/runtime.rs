//! Runs a command's asynchronous part, and waits for the signals that stop it.

use crate::failure::Failure;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Runs a command's asynchronous part on this thread.
pub(crate) fn block_on<F>(future: F) -> Result<F::Output, Failure>
where
    F: Future,
{
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::failed("runtime", format!("no event loop: {error}")))?;
    Ok(runtime.block_on(future))
}

/// Completes at SIGINT, SIGTERM or SIGHUP, for a command that ends with its terminal.
pub(crate) fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    let (end, mut hangup) = (end_signal()?, listen(SignalKind::hangup())?);
    Ok(async move {
        tokio::select! {
            () = end => {}
            _ = hangup.recv() => {}
        }
    })
}

/// Completes at SIGINT or SIGTERM, for a server that reopens its log at SIGHUP.
pub(crate) fn end_signal() -> Result<impl Future<Output = ()>, Failure> {
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    })
}

fn listen(kind: SignalKind) -> Result<Signal, Failure> {
    signal(kind).map_err(|error| Failure::failed("runtime", error))
}
