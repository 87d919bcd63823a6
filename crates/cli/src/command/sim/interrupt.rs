//! Handles Ctrl-C, so that a command can stop early and still print its results.

use crate::{Failure, runtime::block_on};
use quorate_system::signals::end_signal;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
    mpsc,
};

/// Returns a flag that the first SIGINT or SIGTERM sets. The second signal exits the process.
pub(super) fn interrupt_flag() -> Result<Arc<AtomicBool>, Failure> {
    let flag = Arc::new(AtomicBool::new(false));
    let (ready, receiver) = mpsc::channel();
    let thread_flag = flag.clone();
    std::thread::spawn(move || {
        block_on(async {
            let first = match end_signal() {
                Ok(first) => first,
                Err(error) => return ready.send(Err(error)),
            };
            ready.send(Ok(()))?;
            first.await;
            let second = end_signal();
            thread_flag.store(true, Ordering::Relaxed);
            if let Ok(second) = second {
                second.await;
                std::process::exit(130);
            }
            Ok(())
        })
    });
    match receiver.recv() {
        Ok(Ok(())) => Ok(flag),
        Ok(Err(error)) => Err(Failure::failed("signals", error)),
        Err(_) => Err(Failure::failed("signals", "the signal handler did not start")),
    }
}
