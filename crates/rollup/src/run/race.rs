//! Sends hedged requests, so that a paused or slow replica delays an answer only briefly.

use super::log_warning;
use std::{collections::VecDeque, fmt::Display, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// The pause after a failure grows from the first value to the second.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The order and pace in which replicas are asked.
#[derive(Clone, Copy, Debug)]
pub(super) struct Race {
    /// The number of replicas, and the one to ask first.
    pub(super) replicas: usize,
    pub(super) first: usize,
    /// The most attempts in flight: one more than the number of replicas that may be faulty.
    pub(super) concurrency: usize,
    /// The time before another replica is also asked.
    pub(super) head_start: Duration,
}

impl Race {
    /// Returns the first replica that succeeds, with its result. A replica that fails is retried
    /// after all others; the attempt at a silent one stays open. The race never gives up.
    pub(super) async fn run<T, E, F>(self, context: &str, ask: impl Fn(usize) -> F) -> (usize, T)
    where
        T: Send + 'static,
        E: Display + Send + 'static,
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        let order = (0..self.replicas).map(|step| (self.first + step) % self.replicas);
        let (mut idle, mut attempts) = (order.collect::<VecDeque<_>>(), JoinSet::new());
        let mut pause = Duration::ZERO;
        loop {
            if attempts.len() < self.concurrency
                && let Some(replica) = idle.pop_front()
            {
                let attempt = ask(replica);
                attempts.spawn(async move {
                    if !pause.is_zero() {
                        sleep(pause).await;
                    }
                    (replica, attempt.await)
                });
            }
            tokio::select! {
                Some(Ok((replica, result))) = attempts.join_next() => match result {
                    Ok(answer) => return (replica, answer),
                    Err(error) => {
                        log_warning(context, &error);
                        idle.push_back(replica);
                        pause = (2 * pause).clamp(PAUSE_FIRST, PAUSE_MAX);
                    }
                },
                () = sleep(self.head_start) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[tokio::test]
    async fn a_silent_replica_is_skipped_while_the_others_fail_and_recover() {
        for (silent, failures) in (0..4).zip([0, 1, 3, 4]) {
            let race = Race { replicas: 4, first: 1, concurrency: 2, head_start: PAUSE_FIRST };
            let calls = AtomicUsize::new(0);
            let ask = |replica| {
                let fails = replica != silent && calls.fetch_add(1, Relaxed) < failures;
                async move {
                    if replica == silent {
                        std::future::pending::<()>().await;
                    }
                    if fails { Err("refused") } else { Ok(replica) }
                }
            };
            let result = tokio::time::timeout(Duration::from_secs(60), race.run("test", ask)).await;
            let (winner, answer) = result.expect("a replica that answers is asked");
            assert!(winner == answer && winner != silent);
        }
    }
}
