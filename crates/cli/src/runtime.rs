//! Runs a command's asynchronous part, and waits for the signals that stop it.

use crate::Failure;
use quorate_system::{blocking, signals};
use std::{io::ErrorKind, net::SocketAddr};
use tokio::{
    net::TcpListener,
    runtime::{Builder, Runtime},
};

/// Runs a command's asynchronous part on this thread.
pub(crate) fn block_on<F: Future>(future: F) -> Result<F::Output, Failure> {
    let runtime = Builder::new_current_thread().enable_all().build().map_err(|error| {
        Failure::failed("runtime", format!("cannot start the event loop: {error}"))
    })?;
    Ok(runtime.block_on(future))
}

/// Creates the runtime of a server, with one thread per core.
pub(crate) fn multi_threaded() -> Result<Runtime, Failure> {
    let runtime = Builder::new_multi_thread().enable_all().build().inspect(blocking::keep_thread);
    runtime.map_err(|error| Failure::failed("runtime", error))
}

/// Opens a server's listening socket.
pub(crate) async fn listen(address: SocketAddr) -> Result<TcpListener, Failure> {
    TcpListener::bind(address).await.map_err(|error| {
        let code = if error.kind() == ErrorKind::AddrInUse { "port-in-use" } else { "listen" };
        Failure::failed(code, format!("cannot listen on {address}: {error}"))
            .hint("free this address, or choose another")
    })
}

/// See [`signals::stop_signal`].
pub(crate) fn stop_signal() -> Result<impl Future<Output = ()>, Failure> {
    signals::stop_signal().map_err(|error| Failure::failed("runtime", error))
}

/// Lets a further signal end this process, while it still cleans up after the first.
pub(crate) fn exit_at_next_signal() {
    /// A shell reports this for Ctrl-C.
    const INTERRUPTED: i32 = 130;
    let wait = || {
        block_on(async {
            stop_signal().ok()?.await;
            Some(())
        })
    };
    // Without the thread, the clean-up just takes its time.
    let _ = std::thread::Builder::new().spawn(move || {
        if let Ok(Some(())) = wait() {
            std::process::exit(INTERRUPTED);
        }
    });
}

/// See [`signals::end_signal`].
pub(crate) fn end_signal() -> Result<impl Future<Output = ()>, Failure> {
    signals::end_signal().map_err(|error| Failure::failed("runtime", error))
}

/// Returns this binary's path. If a build has replaced or removed the file, the kernel still has
/// it.
pub(crate) fn own_binary() -> std::path::PathBuf {
    let path = std::env::current_exe().ok().filter(|path| path.exists());
    path.unwrap_or_else(|| "/proc/self/exe".into())
}
