//! Runs a command's asynchronous part, and waits for the signals that stop it.

use crate::Failure;
use quorate_system::signals;

/// Runs a command's asynchronous part on this thread.
pub(crate) fn block_on<F: Future>(future: F) -> Result<F::Output, Failure> {
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(|error| {
            Failure::failed("runtime", format!("cannot start the event loop: {error}"))
        })?;
    Ok(runtime.block_on(future))
}

/// See [`signals::stop_signal`].
pub(crate) fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    signals::stop_signal().map_err(|error| Failure::failed("runtime", error))
}

/// See [`signals::end_signal`].
pub(crate) fn end_signal() -> Result<impl Future<Output = ()>, Failure> {
    signals::end_signal().map_err(|error| Failure::failed("runtime", error))
}
