//! Sends requests over one keep-alive connection.

use super::{
    audit::Audit,
    load::{self, Load, Prepared},
    tally::{Measurements, Outcome},
};
use bytes::Bytes;
use http::HeaderValue;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use quorate_client::{Authorities, Endpoint};
use quorate_proof::ReceivedResponse;
use std::{
    cell::Cell,
    rc::Rc,
    time::{Duration, Instant},
};

/// The error code for a sequencer's response, which has a soft receipt but no proof.
pub(super) const SOFT_RECEIPT: &str = "soft-receipt";

/// The pause after a node that is down or that takes no requests.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

type Message = http::Request<Full<Bytes>>;

/// The times at which requests are due. All connections share one schedule.
pub(super) struct Schedule {
    /// The time between two requests, or `None` to send as soon as a connection is free.
    interval: Option<Duration>,
    start: Instant,
    count_from: Instant,
    end: Instant,
    next: Cell<u64>,
}

impl Schedule {
    /// Schedules requests from `start` to `end`. Those before `count_from` are the warm-up.
    pub(super) fn new(
        rate: Option<u32>,
        start: Instant,
        count_from: Instant,
        end: Instant,
    ) -> Self {
        let interval = rate.map(|rate| Duration::from_secs_f64(1.0 / f64::from(rate.max(1))));
        Self { interval, start, count_from, end, next: Cell::new(0) }
    }

    /// Waits until the next request is due, and returns its due time, or `None` after the end.
    ///
    /// In an open loop this is the scheduled time, even if the connection is late. This corrects
    /// for coordinated omission.
    async fn next(&self) -> Option<Instant> {
        let Some(interval) = self.interval else {
            let now = Instant::now();
            return (now < self.end).then_some(now);
        };
        let number = self.next.get();
        self.next.set(number + 1);
        let due = self.start + interval.mul_f64(number as f64);
        if due >= self.end {
            return None;
        }
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
            // Do not charge the service for the timer's delay, up to the timer's resolution.
            return Some(Instant::now().min(due + Duration::from_millis(1)));
        }
        Some(due)
    }

    /// A closed loop counts responses by when they end, or a queue that is longer than the warm-up
    /// would hide some. After the end, only one that `must_show` counts.
    fn counts(&self, due: Instant, ended: Instant, must_show: bool) -> bool {
        if self.interval.is_some() {
            return due >= self.count_from;
        }
        ended >= self.count_from && (ended < self.end || must_show)
    }

    /// Returns the time at which waiting for the last responses ends.
    fn deadline(&self, timeout: Duration) -> Instant {
        self.end + timeout.min(Duration::from_secs(10))
    }
}

/// A connection to one gateway. It reconnects after a failure.
pub(super) struct Connection {
    pub(super) endpoint: Endpoint,
    pub(super) authorities: Authorities,
    pub(super) host: HeaderValue,
    pub(super) load: Rc<Load>,
    pub(super) timeout: Duration,
    pub(super) success_rule: SuccessRule,
    /// `None` before the first request, and after a failure.
    pub(super) sender: Option<SendRequest<Full<Bytes>>>,
}

/// Decides which responses count as successful.
pub(super) enum SuccessRule {
    /// A response that has an index in the log.
    Proven,
    /// A response that has a soft receipt, which the audit then follows.
    Soft(Rc<Audit>),
    /// A response from any server, with a status below 400 and without the telltale in its body.
    Unproven {
        /// The text that marks a failure. It is ignored if empty.
        telltale: String,
    },
}

impl SuccessRule {
    /// Returns the error code of a response, or `None` if it is successful.
    fn failure_code(&self, head: &http::response::Parts, body: &[u8]) -> Option<String> {
        let status = head.status.as_u16();
        match self {
            Self::Proven if head.headers.contains_key("quorate-soft") => {
                Some(SOFT_RECEIPT.to_owned())
            }
            Self::Proven => {
                (!head.headers.contains_key("quorate-index")).then(|| refusal_code(status, body))
            }
            Self::Soft(_) => {
                (!head.headers.contains_key("quorate-soft")).then(|| refusal_code(status, body))
            }
            Self::Unproven { .. } if status >= 400 => Some(refusal_code(status, body)),
            Self::Unproven { telltale } => {
                let is_found = !telltale.is_empty()
                    && body.windows(telltale.len()).any(|part| part == telltale.as_bytes());
                is_found.then(|| "telltale".to_owned())
            }
        }
    }
}

impl Connection {
    /// Sends requests until the schedule ends, and returns the measurements.
    pub(super) async fn run(mut self, schedule: Rc<Schedule>) -> Measurements {
        let mut measurements = Measurements::new();
        let mut has_counted = false;
        while let Some(due) = schedule.next().await {
            let left = schedule.deadline(self.timeout).saturating_duration_since(Instant::now());
            let result = tokio::time::timeout(self.timeout.min(left), self.request()).await;
            let outcome = result.unwrap_or_else(|_| {
                // Drop the connection: a late response would be mistaken for the next one.
                self.sender = None;
                Outcome::Failed("timed-out".to_owned())
            });
            let refused = match &outcome {
                Outcome::Failed(code) => code == "connect" || code.starts_with("tls-"),
                _ => false,
            };
            // Otherwise a stall would show no failure, and a short run of slow requests nothing.
            let must_show = !has_counted || matches!(outcome, Outcome::Failed(_));
            if schedule.counts(due, Instant::now(), must_show) {
                has_counted = true;
                measurements.record(outcome, due.elapsed());
            }
            if refused {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
        measurements
    }

    async fn request(&mut self) -> Outcome {
        let Some(Prepared { message, sent }) = self.load.next(&self.host) else {
            return Outcome::Failed("request-unwritable".to_owned());
        };
        let response = match &self.success_rule {
            SuccessRule::Soft(audit) => Ok(self.fail_over(&Rc::clone(audit), message).await),
            _ => self.send(message).await,
        };
        let (head, body) = match response {
            Ok(response) => response.into_parts(),
            Err(code) => return Outcome::Failed(code.to_owned()),
        };
        if let Some(code) = self.success_rule.failure_code(&head, &body) {
            return Outcome::Failed(code);
        }
        let status = head.status.as_u16();
        let Some(sent) = sent.filter(|_| self.load.verify) else {
            return Outcome::Answered(status);
        };
        let text = |value: &HeaderValue| value.as_bytes().iter().copied().map(char::from).collect();
        let headers = head.headers.iter();
        let headers = headers.map(|(name, value)| (name.as_str().to_owned(), text(value)));
        let response = ReceivedResponse { status, fields: headers.collect(), body };
        let checked = match &self.success_rule {
            SuccessRule::Soft(audit) => audit.add(sent, response),
            _ => self.load.check_proof(&sent, &response).await,
        };
        checked.map_or_else(Outcome::Unverified, |()| Outcome::Answered(status))
    }

    /// Sends a request to the sequencers in turn, until one takes it. The caller has the timeout.
    async fn fail_over(&mut self, audit: &Audit, mut message: Message) -> http::Response<Bytes> {
        loop {
            let response = self.send(message.clone()).await.ok();
            let is_taken = |it: &http::Response<Bytes>| {
                it.status() != 503 || it.headers().contains_key("quorate-soft")
            };
            if let Some(response) = response.filter(is_taken) {
                return response;
            }
            let sequencers = &audit.sequencers;
            let next = sequencers.iter().position(|it| *it == self.endpoint).map_or(0, |it| it + 1);
            self.endpoint = sequencers[next % sequencers.len()].clone();
            (self.host, self.sender) = (load::host(&self.endpoint), None);
            message.headers_mut().insert(http::header::HOST, self.host.clone());
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a request once. The error is a code.
    async fn send(&mut self, message: Message) -> Result<http::Response<Bytes>, &'static str> {
        let mut sender = match self.sender.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => self.connect().await?,
        };
        let broken = |_| "connection-broken";
        sender.ready().await.map_err(broken)?;
        let (head, body) = sender.send_request(message).await.map_err(broken)?.into_parts();
        let body = body.collect().await.map_err(broken)?.to_bytes();
        self.sender = Some(sender);
        Ok(http::Response::from_parts(head, body))
    }

    async fn connect(&self) -> Result<SendRequest<Full<Bytes>>, &'static str> {
        let stream = quorate_client::connect(&self.endpoint, &self.authorities).await;
        let stream = stream.map_err(|error| error.code())?;
        let (sender, driver) = handshake(TokioIo::new(stream)).await.map_err(|_| "connect")?;
        // The result is ignored, because the next request reports a broken connection.
        tokio::task::spawn_local(driver);
        Ok(sender)
    }
}

/// Returns the error code in a refusal's body, or else `status-N`.
fn refusal_code(status: u16, body: &[u8]) -> String {
    let problem: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let code = problem.get("code").and_then(serde_json::Value::as_str).map(str::to_owned);
    code.unwrap_or_else(|| format!("status-{status}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_loop_counts_responses_by_when_they_end() {
        let start = Instant::now();
        let at = |second| start + Duration::from_secs(second);
        let schedule = Schedule::new(None, start, at(2), at(4));
        let ends = [(1, true), (3, false), (5, false), (5, true)];
        let counts = ends.map(|(ended, must_show)| schedule.counts(start, at(ended), must_show));
        assert_eq!(counts, [false, true, false, true]);
    }

    #[tokio::test]
    async fn an_open_loop_counts_from_when_a_request_was_due() {
        let start = Instant::now();
        let schedule = Schedule::new(Some(100), start, start, start + Duration::from_millis(35));
        assert_eq!(schedule.next().await, Some(start));
        let second = schedule.next().await.unwrap();
        assert!((10..=11).contains(&(second - start).as_millis()));
        tokio::time::sleep(Duration::from_millis(30)).await;
        // The third request is fetched late, but its latency still counts from its due time.
        assert_eq!(schedule.next().await, Some(start + Duration::from_millis(20)));
        assert_eq!(schedule.next().await, Some(start + Duration::from_millis(30)));
        assert_eq!(schedule.next().await, None);
    }

    #[test]
    fn an_unproven_response_fails_by_its_status_or_the_telltale() {
        let head =
            |status: u16| http::Response::builder().status(status).body(()).unwrap().into_parts().0;
        let success_rule = SuccessRule::Unproven { telltale: "\"error\"".to_owned() };
        assert_eq!(success_rule.failure_code(&head(200), b"{}"), None);
        assert_eq!(
            success_rule.failure_code(&head(200), br#"{"error":1}"#).as_deref(),
            Some("telltale")
        );
        assert_eq!(success_rule.failure_code(&head(500), b"").as_deref(), Some("status-500"));
        assert_eq!(
            SuccessRule::Proven.failure_code(&head(200), b"").as_deref(),
            Some("status-200")
        );
    }

    #[test]
    fn a_refusal_is_counted_by_its_code() {
        assert_eq!(refusal_code(503, br#"{"code":"overloaded"}"#), "overloaded");
        assert_eq!(refusal_code(502, b"<html>"), "status-502");
    }
}
