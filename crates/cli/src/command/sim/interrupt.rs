//! Handles Ctrl-C, so that a command can stop early and still print its results.

use crate::{failure::Failure, runtime::block_on};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
    mpsc,
};
use tokio::signal::unix::{SignalKind, signal};

/// Returns a flag that the first SIGINT or SIGTERM sets. The second signal exits the process.
pub(super) fn interrupt_flag() -> Result<Arc<AtomicBool>, Failure> {
    let flag = Arc::new(AtomicBool::new(false));
    let (ready, receiver) = mpsc::channel();
    let thread_flag = flag.clone();
    std::thread::spawn(move || {
        let listening = block_on(async {
            let signals = signal(SignalKind::interrupt())
                .and_then(|a| Ok((a, signal(SignalKind::terminate())?)));
            let (mut interrupt, mut terminate) = match signals {
                Ok(signals) => signals,
                Err(error) => return ready.send(Err(error.to_string())),
            };
            ready.send(Ok(()))?;
            for code in [None, Some(130)] {
                tokio::select! {
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
                match code {
                    None => thread_flag.store(true, Ordering::Relaxed),
                    Some(code) => std::process::exit(code),
                }
            }
            Ok(())
        });
        drop(listening);
    });
    match receiver.recv() {
        Ok(Ok(())) => Ok(flag),
        Ok(Err(error)) => Err(Failure::failed("signals", error)),
        Err(_) => Err(Failure::failed("signals", "the signal handler did not start")),
    }
}
