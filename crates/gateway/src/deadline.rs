//! Limits the wait for a certified response. The instances' work extends it, as does a switch.

use std::{pin::pin, time::Duration};
use tokio::time::{Instant, timeout_at};

/// How often a waiting request looks whether the switch has ended.
const POLL_PERIOD: Duration = Duration::from_secs(1);

/// Work that begins this long after a request does not extend its wait. Otherwise a busy
/// service would keep a lost request waiting forever.
const EXTENDING_MAX: Duration = Duration::from_secs(300);

/// Waits for a response until `limit` has passed, both from now and from
/// [`busy_until`](crate::Backend::busy_until).
pub async fn wait_for_response<T>(
    limit: Duration,
    busy_until: impl Fn() -> Option<std::time::Instant>,
    response: impl Future<Output = T>,
) -> Option<T> {
    let (began, mut response) = (Instant::now(), pin!(response));
    let (mut wake, mut deadline) = (began + limit, began + limit);
    loop {
        if let Ok(response) = timeout_at(wake, &mut response).await {
            return Some(response);
        }
        let (now, extended) = (Instant::now(), Instant::from_std(busy_until()?) + limit);
        deadline =
            if now < began + limit + EXTENDING_MAX { extended } else { deadline.min(extended) };
        wake = Some(deadline.min(now + POLL_PERIOD)).filter(|it| *it > now)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many seconds a wait of 10 s ends. `end` maps the time to the switch's end.
    async fn waited(end: fn(u64) -> Option<u64>) -> u64 {
        let began = Instant::now();
        let end = || {
            end(began.elapsed().as_secs()).map(|it| (began + Duration::from_secs(it)).into_std())
        };
        assert_eq!(
            wait_for_response(Duration::from_secs(10), end, std::future::pending::<()>()).await,
            None
        );
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn the_timeout_counts_from_the_end_of_a_switch_but_not_forever() {
        assert_eq!(waited(|_| None).await, 10);
        assert_eq!(waited(|_| Some(900)).await, 910);
        assert_eq!(waited(|now| Some(if now < 20 { 90 } else { 20 })).await, 30);
        assert_eq!(waited(Some).await, 319);
    }
}
