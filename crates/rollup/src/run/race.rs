//! Asks several replicas, so that one that is paused or slow delays an answer by a moment at most.

use super::log_warning;
use std::{collections::VecDeque, fmt::Display, time::Duration};
use tokio::{task::JoinSet, time::sleep};

/// The pause after a failure grows from the first value to the second.
const PAUSE_FIRST: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Whom to ask, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct Race {
    /// How many replicas there are, and the one to ask first.
    pub(super) replicas: usize,
    pub(super) first: usize,
    /// The most that are asked at a time: one more than may be faulty.
    pub(super) concurrency: usize,
    /// How long those that were asked have before another one is.
    pub(super) head_start: Duration,
}

impl Race {
    /// The first success, and whose it is. A replica that fails is asked again after all others,
    /// while a silent one keeps its try. It never gives up.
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
                let asked = ask(replica);
                attempts.spawn(async move {
                    if !pause.is_zero() {
                        sleep(pause).await;
                    }
                    (replica, asked.await)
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
            let asked = AtomicUsize::new(0);
            let ask = |replica| {
                let fails = replica != silent && asked.fetch_add(1, Relaxed) < failures;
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
