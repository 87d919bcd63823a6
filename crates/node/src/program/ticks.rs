//! Orders ticks while an idle program's timers are due. [`Ticker`] decides when.

use crate::api::backend::Node;
use quorate_host::InstanceState;
use quorate_replica::{
    answers::is_unanswered,
    ticks::{Ticker, probe_for_timers, tick},
};
use quorate_system::clock::wall_clock;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tracing::debug;

const PERIOD: Duration = Duration::from_millis(200);

/// Runs until the epoch ends. Returns at once if this replica runs no program.
pub(crate) async fn tick_for_timers(node: Node) {
    let Some(instance) = node.status.instance() else { return };
    if node.config.program().is_none() || node.config.joining().is_some() {
        return;
    }
    let mut ticker = Ticker::new(node.config.me().0.into());
    let began = Instant::now();
    loop {
        sleep(PERIOD).await;
        let is_in_step = matches!(instance.state(), InstanceState::InStep { .. });
        let clock = if is_in_step { instance.timers.clock() } else { None };
        if ticker.is_due(began.elapsed(), wall_clock(), clock) {
            // Only a call ends a trial, during which the timers would wait for a visitor.
            let request = if instance.timers.is_on_trial() { probe_for_timers } else { tick };
            let ordered = node.submit_own(request).await.ok().flatten();
            let is_answered = ordered.is_some_and(|tick| !is_unanswered(&tick.proven.response));
            debug!(is_answered, "a tick was submitted");
            ticker.on_ordered(began.elapsed(), is_answered);
        }
    }
}
