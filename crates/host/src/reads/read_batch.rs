//! Lets the read instance answer the reads of one batch in parallel.

use quorate_replica::reads::{BODIES_BYTES_MAX, SLOW_CALL};
use quorate_types::Response;
use std::collections::VecDeque;
use tokio::time::{Instant, timeout, timeout_at};

const PARALLEL_READS: usize = 16;

pub(crate) type Answers = Vec<Option<Response>>;

/// Appends each read's answer, in their order. Calls `report_slow` for each slow read. The time of
/// the whole batch does not count. An ordered read runs alone and at both instances, so ordering
/// the reads of a busy instance would make it busier.
pub(crate) async fn answer_all(
    mut reads: impl Iterator<Item: Future<Output = Option<Response>> + Send + 'static>,
    deadline: Instant,
    answers: &mut Answers,
    mut report_slow: impl FnMut(),
) {
    let mut tasks = VecDeque::new();
    let mut bytes = 0;
    loop {
        let room = if bytes < BODIES_BYTES_MAX { PARALLEL_READS - tasks.len() } else { 0 };
        let started = reads.by_ref().take(room);
        tasks.extend(started.map(|read| tokio::spawn(timeout_at(deadline, read))));
        let Some(mut task) = tasks.pop_front() else { return };
        let joined = match timeout(SLOW_CALL, &mut task).await {
            Ok(joined) => joined,
            Err(_) => {
                report_slow();
                task.await
            }
        };
        let answer = match joined {
            Ok(Ok(answer)) if bytes < BODIES_BYTES_MAX => answer,
            _ => None,
        };
        bytes += answer.as_ref().map_or(0, |response| response.body.len());
        answers.push(answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::time::sleep;

    /// Runs reads that take these times. Returns how many were answered, and how many were slow.
    async fn run(times_ms: Vec<u64>) -> (usize, usize) {
        let reads = times_ms.into_iter().map(|time_ms| async move {
            sleep(Duration::from_millis(time_ms)).await;
            Some(Response::new(200))
        });
        let mut answers = Vec::new();
        let mut slow = 0;
        let deadline = Instant::now() + Duration::from_secs(5);
        answer_all(reads, deadline, &mut answers, || slow += 1).await;
        (answers.iter().flatten().count(), slow)
    }

    #[tokio::test(start_paused = true)]
    async fn a_long_batch_is_slow_only_if_one_of_its_reads_is() {
        assert_eq!(run(vec![200; 256]).await, (256, 0));
        assert_eq!(run(vec![20, 400, 20]).await, (3, 1));
        assert_eq!(run(vec![20, 6_000, 20]).await, (2, 1));
    }
}
