//! Orders ticks while forced requests of layer 2 wait. [`Ticker`] decides when.

use crate::api::backend::Node;

use quorate_rollup::ticker::{Ticker, tick};
use quorate_types::Salt;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// How long a tick may wait for a quorum before the log is read again.
const ORDER_TIMEOUT: Duration = Duration::from_secs(10);

/// Orders ticks until the process ends. Returns at once on a chain without a layer 2.
pub(crate) async fn order_ticks(node: Node) {
    if node.config.layer2().is_empty() {
        return;
    }
    let (mut ticker, started) = (Ticker::new(node.config.me()), Instant::now());
    loop {
        sleep(Duration::from_millis(ticker.pause_ms())).await;
        let now_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        let read = node.read_log(move |log| {
            let is_due = ticker.is_due(now_ms, log.size(), |at| log.exchange(at));
            (ticker, is_due)
        });
        let Ok((next, is_due)) = read.await else { continue };
        ticker = next;
        let mut salt = [0; 16];
        if is_due && getrandom::fill(&mut salt).is_ok() {
            // A refused tick is submitted again for as long as the request waits.
            let _ = timeout(ORDER_TIMEOUT, node.submit(tick(Salt(salt)))).await;
        }
    }
}
