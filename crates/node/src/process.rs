//! What the processes of replicas and sequencers have in common: how they start, listen and stop.

pub(crate) mod descriptors;

use crate::{
    error::{RunError, fatal::Fatal},
    link::listen::listen,
};
use quorate_config::is_development_name;
use quorate_gateway::{SandboxStatus, Tls, TlsFiles};
use quorate_system::signals::end_signal;
use std::{io::Read as _, net::SocketAddr, thread, time::Duration};
use tokio::{net::TcpListener, runtime::Runtime, sync::watch, task::JoinHandle, time::timeout};
use tracing::{info, warn};

/// The time that listeners get beyond their grace period, and the disk for its last writes.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How often the files of the TLS certificate are checked for changes.
const CERTIFICATE_PERIOD: Duration = Duration::from_secs(2);

/// Why a replica or a sequencer has stopped without an error.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Ended {
    /// It was told to.
    Stopped,
    /// This epoch does not list its keys.
    Retired(quorate_types::Epoch),
}

/// The options of [`run`](crate::run()) and [`run_sequencer`](crate::run_sequencer).
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    /// End when standard input ends, and when the parent process dies.
    pub with_parent: bool,
}

/// Tells when the process is to stop.
#[derive(Clone)]
pub(crate) struct Stopping(watch::Receiver<bool>);

impl Stopping {
    pub(crate) async fn wait(mut self) {
        // An error means that the sender is gone, so the process is ending.
        let _ = self.0.wait_for(|stop| *stop).await;
    }
}

/// Calls `start`, waits for a signal, the parent's end, a halt or the end of `serve`, and then
/// calls `stop`.
pub(crate) fn run_until_stopped<R>(
    options: &RunOptions,
    fatal: &Fatal,
    start: impl AsyncFnOnce(Stopping) -> Result<R, RunError>,
    serve: impl AsyncFnOnce(&mut R),
    stop: impl AsyncFnOnce(R),
) -> Result<(), RunError> {
    descriptors::raise_limit();
    use_small_pages();
    let runtime = Runtime::new().map_err(|error| RunError::new("runtime", error))?;
    let (stopping, stopped) = watch::channel(false);
    if options.with_parent {
        end_with_parent(stopping.clone())?;
    }
    let ended = runtime.block_on(async {
        let mut running = start(Stopping(stopped)).await?;
        let signal = end_signal().map_err(|error| RunError::new("runtime", error))?;
        tokio::select! {
            () = signal => {}
            () = Stopping(stopping.subscribe()).wait() => {}
            () = fatal.halted() => {}
            () = serve(&mut running) => {}
        }
        if let Some(reason) = fatal.reason() {
            Fatal::force_exit_later(1);
            return Err(reason);
        }
        info!("stopping");
        let _ = stopping.send(true);
        stop(running).await;
        fatal.reason().map_or(Ok(()), Err)
    });
    runtime.shutdown_timeout(Duration::from_millis(200));
    ended
}

pub(crate) async fn bind(address: SocketAddr) -> Result<TcpListener, RunError> {
    listen(address).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::AddrInUse => {
            let (port, ip) = (address.port(), address.ip());
            let remedy = "stop the process that uses it, or change `[listen]`";
            RunError::new("port-in-use", format!("port {port} on {ip} is in use; {remedy}"))
        }
        _ => RunError::new("listen", format!("cannot listen on {address}: {error}")),
    })
}

/// Loads the gateway's certificate, and reloads it whenever its files change.
pub(crate) fn load_certificate(files: TlsFiles) -> Result<Tls, RunError> {
    let tls = Tls::load(files).map_err(|error| RunError::new(error.code(), error))?;
    tokio::spawn(tls.clone().watch(CERTIFICATE_PERIOD));
    Ok(tls)
}

/// Waits until the listeners, which were told to stop, have finished their open requests.
pub(crate) async fn drain(listeners: impl IntoIterator<Item = JoinHandle<()>>, grace: Duration) {
    let serving = async {
        for task in listeners {
            let _ = task.await;
        }
    };
    if timeout(grace + SHUTDOWN_TIMEOUT, serving).await.is_err() {
        warn!("connections were cut off");
    }
}

/// Refuses to run the service's program if it could read the private keys of its `owner`, except
/// on a development chain.
pub(crate) fn check_confinement(
    sandbox: std::io::Result<Option<SandboxStatus>>,
    chain_name: &str,
    owner: &str,
) -> Result<(), RunError> {
    let code = "program-unconfined";
    let message = format!(
        "this system has no Landlock or forbids it, so the service's program could read the \
         {owner}'s private keys"
    );
    let sandbox = sandbox.map_err(|error| RunError::new("program-start", error))?;
    if sandbox.is_none_or(|sandbox| sandbox.landlock_abi > 0) {
        return Ok(());
    }
    if !is_development_name(chain_name) {
        return Err(RunError::new(code, message));
    }
    warn!(code, "{message}");
    Ok(())
}

/// Ends this process with its parent. The kernel kills it when the parent's thread dies. It also
/// stops when the parent's pipe closes, which works where the first method does not.
fn end_with_parent(stop: watch::Sender<bool>) -> Result<(), RunError> {
    let signal = rustix::process::Signal::KILL;
    if let Err(error) = rustix::process::set_parent_process_death_signal(Some(signal)) {
        warn!(%error, "the kernel will not signal the parent's exit");
    }
    let watch = move || {
        let mut bytes = [0; 64];
        while matches!(std::io::stdin().lock().read(&mut bytes), Ok(1..)) {}
        let _ = stop.send(true);
    };
    thread::Builder::new().name("parent".into()).spawn(watch).map_err(RunError::no_thread)?;
    Ok(())
}

/// Disables huge pages. The allocator touches its memory sparsely, so with pages of 2 MB the kernel
/// would clear and keep a third more memory than is used.
fn use_small_pages() {
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        warn!(%error, "huge pages stay in use, which takes more memory");
    }
}
