//! One request and its answer, which goes on when nobody waits for it any longer.
//!
//! A program whose client hangs up goes on with the request all the same, and many programs do one
//! thing at a time. So the answer to a request that only reads is awaited to its end, beyond the
//! time that the request had: then the program is known to be free.

use super::{
    connection::{Connection, read_body},
    instance::NoAnswer,
};
use bytes::Bytes;
use http::response::Parts;
use http_body_util::Full;
use quorate_client::Endpoint;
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
/// that waits for it waits no longer.
const DELAY_MAX: Duration = Duration::from_secs(7);

/// How long a program may give no sign of life while requests wait.
const STUCK_AFTER: Duration = Duration::from_secs(12);

/// How many requests whose time is over are awaited at once.
const OVERDUE_MAX: usize = 64;

/// An answer that came.
#[derive(Debug)]
pub(super) struct RawResponse {
    pub(super) head: Parts,
    /// None where it is longer than it may be, or was not to be read.
    pub(super) body: Option<Bytes>,
    /// For the next request, where nothing is left on it.
    pub(super) connection: Option<Connection>,
}

/// See the module. It ends when it is dropped.
pub(super) struct InFlightRequest {
    answer: Pin<Box<dyn Future<Output = Result<RawResponse, NoAnswer>> + Send>>,
    /// Whether the answer began.
    has_begun: Arc<AtomicBool>,
}

/// How an exchange is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadOptions {
    /// Whether an answer's content is wanted.
    pub(super) wants_body: fn(&Parts) -> bool,
    /// The longest content, in bytes.
    pub(super) bytes_max: usize,
}

impl InFlightRequest {
    /// Sends a request over a connection, or over a new one where the old one turns out to be
    /// closed and took nothing of it.
    pub(super) fn start(
        connection: Connection,
        endpoint: Endpoint,
        request: http::Request<Full<Bytes>>,
        options: ReadOptions,
        deadline: Instant,
    ) -> Self {
        let has_begun = Arc::new(AtomicBool::new(false));
        let begun_flag = Arc::clone(&has_begun);
        let answer = Box::pin(async move {
            let mut connection = connection;
            let response = match connection.send(request).await? {
                Ok(response) => response,
                // Nothing of it was written, so that this is the first time it is sent.
                Err(unsent) => {
                    let fresh = Connection::reuse_or_open(None, &endpoint, deadline).await;
                    connection = fresh.map_err(NoAnswer::Unreachable)?;
                    connection.send(unsent).await?.map_err(|_| {
                        NoAnswer::Unreachable("the connection was closed at once".to_owned())
                    })?
                }
            };
            begun_flag.store(true, Relaxed);
            let (head, incoming) = response.into_parts();
            if !(options.wants_body)(&head) {
                return Ok(RawResponse { head, body: None, connection: None });
            }
            let body = read_body(incoming, options.bytes_max).await?;
            // What is left of a content that is too long is not worth reading.
            let connection = body.is_some().then_some(connection);
            Ok(RawResponse { head, body, connection })
        });
        Self { answer, has_begun }
    }
}

/// Requests whose time is over, and on which the program still works.
#[derive(Debug, Default)]
pub(super) struct OverdueRequests {
    requests: JoinSet<bool>,
    /// Since when the program gave no sign of life.
    silent_since: Option<Instant>,
    /// Whether it was seen to do several things at a time.
    is_concurrent: bool,
}

impl OverdueRequests {
    /// Waits for an answer, for as long as a request has. Time that the program spends on earlier
    /// requests does not count, within bounds.
    pub(super) async fn wait(
        &mut self,
        request: &mut InFlightRequest,
        timeout: Duration,
    ) -> Result<RawResponse, NoAnswer> {
        let deadline_max = Instant::now() + timeout + DELAY_MAX;
        let mut deadline = Instant::now() + timeout;
        loop {
            let has_others = !self.requests.is_empty();
            let is_free = !has_others || self.is_concurrent;
            tokio::select! {
                biased;
                // First, so that one after the other is not taken for both at a time.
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
                () = sleep_until(if is_free { deadline.min(deadline_max) } else { deadline_max }) => {
                    self.silent_since.get_or_insert_with(Instant::now);
                    return Err(NoAnswer::TimedOut(timeout));
                }
            }
        }
    }

    /// Lets the program finish a request that only reads. Where the answer began, as a stream of
    /// events does, the program sees that nobody reads it and is free.
    pub(super) fn let_finish(&mut self, request: InFlightRequest) {
        if !request.has_begun.load(Relaxed) && self.requests.len() < OVERDUE_MAX {
            self.requests.spawn(async move { timeout(STUCK_AFTER, request.answer).await.is_ok() });
        }
    }

    /// The program is another one now, or was started anew.
    pub(super) fn clear(&mut self) {
        self.requests = JoinSet::new();
        self.silent_since = None;
    }

    /// Whether the program gives no sign of life any more.
    pub(super) fn is_stuck(&self) -> bool {
        self.silent_since.is_some_and(|since| since.elapsed() > STUCK_AFTER)
    }
}
