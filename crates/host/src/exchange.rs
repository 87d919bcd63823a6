//! One request and its answer, which goes on when nobody waits for it any longer.
//!
//! A program whose client hangs up goes on with the request all the same, and many programs do one
//! thing at a time. So the answer to a request that only reads is awaited to its end, beyond the
//! time that the request had: then the program is known to be free.

use super::{
    connection::{Connection, read_whole},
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
const UNFINISHED_MAX: usize = 64;

/// An answer that came.
#[derive(Debug)]
pub(super) struct Answered {
    pub(super) head: Parts,
    /// None where it is longer than it may be, or was not to be read.
    pub(super) content: Option<Bytes>,
    /// For the next request, where nothing is left on it.
    pub(super) line: Option<Connection>,
}

/// See the module. It ends when it is dropped.
pub(super) struct Exchange {
    answer: Pin<Box<dyn Future<Output = Result<Answered, NoAnswer>> + Send>>,
    /// Whether the answer began.
    begun: Arc<AtomicBool>,
}

/// How an exchange is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    /// Whether an answer's content is wanted.
    pub(super) wants: fn(&Parts) -> bool,
    /// The longest content, in bytes.
    pub(super) bytes_max: usize,
}

impl Exchange {
    /// Sends a request over a connection, or over a new one where the old one turns out to be
    /// closed and took nothing of it.
    pub(super) fn start(
        line: Connection,
        at: Endpoint,
        message: http::Request<Full<Bytes>>,
        reading: Reading,
        deadline: Instant,
    ) -> Self {
        let begun = Arc::new(AtomicBool::new(false));
        let begins = Arc::clone(&begun);
        let answer = Box::pin(async move {
            let mut line = line;
            let response = match line.send(message).await? {
                Ok(response) => response,
                // Nothing of it was written, so that this is the first time it is sent.
                Err(unsent) => {
                    let fresh = Connection::fresh(None, &at, deadline).await;
                    line = fresh.map_err(NoAnswer::Unreachable)?;
                    line.send(unsent).await?.map_err(|_| {
                        NoAnswer::Unreachable("the connection was closed at once".to_owned())
                    })?
                }
            };
            begins.store(true, Relaxed);
            let (head, body) = response.into_parts();
            if !(reading.wants)(&head) {
                return Ok(Answered { head, content: None, line: None });
            }
            let content = read_whole(body, reading.bytes_max).await?;
            // What is left of a content that is too long is not worth reading.
            let line = content.is_some().then_some(line);
            Ok(Answered { head, content, line })
        });
        Self { answer, begun }
    }
}

/// Requests whose time is over, and on which the program still works.
#[derive(Debug, Default)]
pub(super) struct Unfinished {
    exchanges: JoinSet<bool>,
    /// Since when the program gave no sign of life.
    silent_since: Option<Instant>,
    /// Whether it was seen to do several things at a time.
    does_several: bool,
}

impl Unfinished {
    /// Waits for an answer, for as long as a request has. Time that the program spends on earlier
    /// requests does not count, within bounds.
    pub(super) async fn wait(
        &mut self,
        exchange: &mut Exchange,
        within: Duration,
    ) -> Result<Answered, NoAnswer> {
        let last = Instant::now() + within + DELAY_MAX;
        let mut until = Instant::now() + within;
        loop {
            let has_others = !self.exchanges.is_empty();
            let is_free = !has_others || self.does_several;
            tokio::select! {
                biased;
                // First, so that one after the other is not taken for both at a time.
                Some(ended) = self.exchanges.join_next(), if has_others => {
                    if ended.unwrap_or(false) {
                        self.silent_since = None;
                    }
                    if !self.does_several {
                        until = Instant::now() + within;
                    }
                }
                answered = &mut exchange.answer => {
                    self.silent_since = None;
                    self.does_several |= has_others && answered.is_ok();
                    return answered;
                }
                () = sleep_until(if is_free { until.min(last) } else { last }) => {
                    self.silent_since.get_or_insert_with(Instant::now);
                    return Err(NoAnswer::TimedOut(within));
                }
            }
        }
    }

    /// Lets the program finish a request that only reads. Where the answer began, as a stream of
    /// events does, the program sees that nobody reads it and is free.
    pub(super) fn let_finish(&mut self, exchange: Exchange) {
        if !exchange.begun.load(Relaxed) && self.exchanges.len() < UNFINISHED_MAX {
            self.exchanges
                .spawn(async move { timeout(STUCK_AFTER, exchange.answer).await.is_ok() });
        }
    }

    /// The program is another one now, or was started anew.
    pub(super) fn forget(&mut self) {
        self.exchanges = JoinSet::new();
        self.silent_since = None;
    }

    /// Whether the program gives no sign of life any more.
    pub(super) fn is_stuck(&self) -> bool {
        self.silent_since.is_some_and(|since| since.elapsed() > STUCK_AFTER)
    }
}
