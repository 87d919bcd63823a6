//! Tracks a request until its response arrives, even after its timeout.
//!
//! A program keeps working on a request when its client disconnects, and many programs handle one
//! request at a time. So the host awaits the response to a read even after the timeout. It then
//! knows that the program is free.

use super::{
    coding::{CodingRules, ContentCoding},
    connection::{Connection, Request, read_body},
    instance::NoAnswer,
};
use crate::program::InstanceAddress;
use bytes::Bytes;
use http::response::Parts;
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep_until, timeout},
};

/// How much longer a request may take while the program still works on earlier ones. The client
/// does not wait any longer.
const DELAY_MAX: Duration = Duration::from_secs(7);

/// The time without any response after which a program with overdue requests counts as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(12);

/// The maximum number of overdue requests that are awaited at once.
const OVERDUE_MAX: usize = 64;

/// A response as the instance sent it.
#[derive(Debug)]
pub(crate) struct RawResponse {
    pub(crate) head: Parts,
    /// `None` if the body is too long or cannot be covered.
    pub(crate) body: Option<Bytes>,
    /// The connection, if the response was read completely so that it can be reused.
    pub(crate) connection: Option<Connection>,
}

/// A request that is being sent or answered. Dropping it cancels it.
pub(crate) struct InFlightRequest {
    answer: Pin<Box<dyn Future<Output = Result<RawResponse, NoAnswer>> + Send>>,
    /// Whether the response head has arrived.
    has_begun: Arc<AtomicBool>,
}

impl InFlightRequest {
    /// Sends a request. Reconnects if the connection was closed before anything was written.
    pub(crate) fn start(
        mut connection: Connection,
        address: InstanceAddress,
        request: Request,
        codings: CodingRules,
        bytes_max: usize,
        deadline: Instant,
    ) -> Self {
        let has_begun = Arc::new(AtomicBool::new(false));
        let begun_flag = Arc::clone(&has_begun);
        let answer = Box::pin(async move {
            let response = match connection.send(request).await? {
                Ok(response) => response,
                // Nothing was written, so the instance cannot get the request twice.
                Err(unsent) => {
                    connection = Connection::reuse_or_open(None, &address, deadline).await?;
                    connection.send_first(unsent).await?
                }
            };
            begun_flag.store(true, Relaxed);
            let (head, incoming) = response.into_parts();
            if ContentCoding::of_response(&head, codings).is_none() {
                return Ok(RawResponse { head, body: None, connection: None });
            }
            let body = read_body(incoming, bytes_max).await?;
            // The rest of a body that is too long is not worth reading.
            let connection = body.is_some().then_some(connection);
            Ok(RawResponse { head, body, connection })
        });
        Self { answer, has_begun }
    }
}

/// The requests that have timed out, and on which the program still works.
#[derive(Debug, Default)]
pub(crate) struct OverdueRequests {
    requests: JoinSet<bool>,
    /// The time of the first timeout since the program last responded.
    silent_since: Option<Instant>,
    /// Whether the program has been seen to handle several requests at once.
    is_concurrent: bool,
}

impl OverdueRequests {
    /// Waits up to `timeout` for a response. Time that the program spends on earlier requests does
    /// not count, up to [`DELAY_MAX`].
    pub(crate) async fn wait(
        &mut self,
        request: &mut InFlightRequest,
        timeout: Duration,
    ) -> Result<RawResponse, NoAnswer> {
        let latest = Instant::now() + timeout + DELAY_MAX;
        let mut deadline = Instant::now() + timeout;
        loop {
            let has_others = !self.requests.is_empty();
            let is_free = !has_others || self.is_concurrent;
            tokio::select! {
                biased;
                // This branch comes first, so that consecutive responses do not look concurrent.
                Some(ended) = self.requests.join_next(), if has_others => {
                    if ended.unwrap_or(false) {
                        self.silent_since = None;
                    }
                    if !self.is_concurrent {
                        deadline = Instant::now() + timeout;
                    }
                }
                result = &mut request.answer => {
                    self.silent_since = None;
                    self.is_concurrent |= has_others && result.is_ok();
                    return result;
                }
                () = sleep_until(if is_free { deadline.min(latest) } else { latest }) => {
                    self.silent_since.get_or_insert_with(Instant::now);
                    return Err(NoAnswer::TimedOut(timeout));
                }
            }
        }
    }

    /// Lets the program finish a read. If the response has begun, as with an event stream, the
    /// request is dropped: the program notices the closed connection and is free.
    pub(crate) fn let_finish(&mut self, request: InFlightRequest) {
        if !request.has_begun.load(Relaxed) && self.requests.len() < OVERDUE_MAX {
            self.requests.spawn(async move { timeout(STUCK_AFTER, request.answer).await.is_ok() });
        }
    }

    /// Forgets all requests, because the program was replaced or restarted.
    pub(crate) fn clear(&mut self) {
        self.requests = JoinSet::new();
        self.silent_since = None;
    }

    /// Returns whether the program has stopped responding.
    pub(crate) fn is_stuck(&self) -> bool {
        self.silent_since.is_some_and(|since| since.elapsed() > STUCK_AFTER)
    }
}
