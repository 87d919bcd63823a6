//! Sends HTTP requests to a gateway, without retries or verification.

use crate::{
    budget::{Budget, ChargedBody},
    decoding::Decoder,
    line::Connector,
    restarts::Restarts,
    tls::Authorities,
    url::{Endpoint, target},
};
use bytes::Bytes;
use http::{HeaderName, HeaderValue};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body as _;
use hyper_util::{
    client::legacy::Client as Pool,
    rt::{TokioExecutor, TokioTimer},
};
use quorate_proof::{
    ReceivedResponse, SentRequest,
    delivery::{ACCEPT_GZIP, COMPRESSED_BYTES_MAX},
};
use std::{error::Error, fmt, sync::Arc, time::Duration};
use thiserror::Error;
use tokio::time::{Instant, timeout};

/// A service's response has up to 100 header lines. Its proof and front ends add more.
const HEADER_LINES_MAX: usize = 200;

/// The extra time that a gateway gets per MiB of body: one second for the transfer, and one that it
/// waits for its quorum.
pub const TIMEOUT_PER_MEBIBYTE: Duration = Duration::from_secs(2);

/// Returns the code and the message for an unexpected response, from its problem document if any.
#[must_use]
pub fn describe_unexpected(endpoint: &Endpoint, response: &ReceivedResponse) -> (String, String) {
    let problem: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
    let member = |name: &str| problem.get(name).and_then(|value| value.as_str()).map(str::to_owned);
    let code = member("code").unwrap_or_else(|| "answer-unexpected".to_owned());
    let detail = member("detail").unwrap_or_else(|| "no reason is given".to_owned());
    (code, format!("{endpoint} answers {}: {detail}", response.status))
}

/// Keep-alive connections to any number of gateways.
#[derive(Clone, Debug)]
pub(crate) struct Transport {
    pool: Pool<Connector, Full<Bytes>>,
    bytes_max: usize,
    /// Only gateways are asked to compress.
    asks_for_gzip: bool,
    pub(crate) restarts: Option<Arc<Restarts>>,
    pub(crate) budget: Option<Budget>,
}

/// The timeout of one exchange. It grows from `min` to `max` with the amount of data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExchangeTimeout {
    pub(crate) min: Duration,
    /// The extra time for each whole MiB of the response received so far.
    pub(crate) per_mebibyte: Duration,
    pub(crate) max: Duration,
}

impl From<Duration> for ExchangeTimeout {
    fn from(limit: Duration) -> Self {
        Self { min: limit, per_mebibyte: Duration::ZERO, max: limit }
    }
}

impl ExchangeTimeout {
    /// Returns what is left of it after this time.
    pub(crate) fn after(self, spent: Duration) -> Self {
        Self { min: self.min.saturating_sub(spent), max: self.max.saturating_sub(spent), ..self }
    }

    /// Returns the timeout for this many bytes.
    pub(crate) fn for_bytes(self, bytes: usize) -> Duration {
        let mebibytes = u32::try_from(bytes >> 20).unwrap_or(u32::MAX);
        self.min.saturating_add(self.per_mebibyte.saturating_mul(mebibytes)).min(self.max)
    }
}

/// Why no response was received.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum TransportError {
    /// The connection failed. Nothing was sent.
    #[error("no connection: {0}")]
    Connect(String),
    /// The certificate authorities cannot be loaded. Nothing was sent.
    #[error("no certificate can be checked: {0}")]
    Authorities(String),
    /// The gateway's certificate is for another host, has expired, or comes from an untrusted
    /// authority. Nothing was sent.
    #[error("the certificate is not trusted: {0}")]
    Untrusted(String),
    /// The TLS handshake failed for another reason. Nothing was sent.
    #[error("TLS failed: {0}")]
    Handshake(String),
    /// The connection broke. The request may have been ordered.
    #[error("the connection broke: {0}")]
    Broken(String),
    /// The response is not HTTP, most likely because the gateway expects TLS.
    #[error("the response is not HTTP")]
    NoHttp,
    /// The response took too long. The request may have been ordered.
    #[error("no answer within {} s", .0.as_secs_f32())]
    TimedOut(Duration),
    /// The response body exceeds this limit, in bytes.
    #[error("the response has more than {0} bytes")]
    TooLarge(usize),
    /// The method or a header is not valid in HTTP.
    #[error("the request cannot be written as HTTP: {0}")]
    Unwritable(String),
}

impl TransportError {
    /// The stable error code, for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Connect(_) => "connect",
            Self::Authorities(_) => "tls-authorities",
            Self::Untrusted(_) => "tls-untrusted",
            Self::Handshake(_) => "tls-handshake",
            Self::Broken(_) | Self::NoHttp => "connection-broken",
            Self::TimedOut(_) => "timed-out",
            Self::TooLarge(_) => "answer-too-large",
            Self::Unwritable(_) => "request-unwritable",
        }
    }

    /// Whether the error is temporary: the same request may succeed later or at another gateway.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        !matches!(self, Self::Unwritable(_) | Self::Authorities(_) | Self::Untrusted(_))
    }

    /// Whether the request itself is at fault, so that no other gateway can help.
    pub(crate) fn is_request_error(&self) -> bool {
        matches!(self, Self::Unwritable(_))
    }
}

impl Transport {
    /// Creates a transport that accepts response bodies of up to `bytes_max` bytes. HTTP/2 without
    /// TLS needs prior knowledge that the gateway supports it.
    pub(crate) fn new(authorities: &Authorities, http2: bool, bytes_max: usize) -> Self {
        let pool = Pool::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .http1_max_headers(HEADER_LINES_MAX)
            .http2_only(http2)
            .build(Connector::new(authorities.clone(), http2));
        Self { pool, bytes_max, asks_for_gzip: true, restarts: None, budget: None }
    }

    /// Returns a transport with the same connections, and another limit for response bodies.
    pub(crate) fn limited_to(&self, bytes_max: usize) -> Self {
        Self { bytes_max, ..self.clone() }
    }

    /// Sends a request and reads the whole response.
    pub(crate) async fn exchange(
        &self,
        endpoint: &Endpoint,
        request: &SentRequest,
        limit: ExchangeTimeout,
    ) -> Result<ReceivedResponse, TransportError> {
        match self.exchange_or_head(endpoint, request, limit).await? {
            Received::Whole(response) => Ok(response),
            Received::TooLarge { .. } => Err(TransportError::TooLarge(self.bytes_max)),
        }
    }

    async fn exchange_or_head(
        &self,
        endpoint: &Endpoint,
        request: &SentRequest,
        limit: ExchangeTimeout,
    ) -> Result<Received, TransportError> {
        let has_room = has_small_head(request);
        let mut request = build_request(endpoint, request)?;
        if self.asks_for_gzip && has_room {
            request.headers_mut().insert(ACCEPT_GZIP, HeaderValue::from_static("gzip"));
        }
        let (mut pending, mut started) = (self.pool.request(request), Instant::now());
        let timed_out = |bytes| TransportError::TimedOut(limit.for_bytes(bytes));
        let response = match (timeout(limit.for_bytes(0), &mut pending).await, &self.restarts) {
            (Ok(response), _) => response,
            (Err(_), None) => return Err(timed_out(0)),
            (Err(_), Some(restarts)) => tokio::select! {
                () = restarts.wait(endpoint) => return Err(timed_out(0)),
                response = pending => {
                    started = Instant::now();
                    response
                }
            },
        };
        let remaining = |bytes| limit.for_bytes(bytes).saturating_sub(started.elapsed());
        let (mut head, mut incoming) =
            response.map_err(|error| transport_error(&error))?.into_parts();
        let mut decoder = match self.asks_for_gzip {
            true => Decoder::of_gateway(&mut head.headers),
            false => Decoder::plain(),
        };
        let declared = incoming.size_hint().upper().and_then(|it| usize::try_from(it).ok());
        let expected = match decoder.is_plain() {
            true => declared.unwrap_or(usize::MAX).min(self.bytes_max),
            false => COMPRESSED_BYTES_MAX.min(self.bytes_max),
        };
        let broken = |error: &dyn Error| TransportError::Broken(error.to_string());
        let mut body = ChargedBody::default();
        loop {
            let received = body.bytes.len();
            let next = async {
                body.make_room(self.budget.as_ref(), expected).await;
                if decoder.received.is_empty() {
                    let frame = incoming.frame().await?;
                    return Some(
                        frame.map(|it| decoder.received = it.into_data().unwrap_or_default()),
                    );
                }
                Some(Ok(()))
            };
            let next = timeout(remaining(received), next).await.map_err(|_| timed_out(received))?;
            let Some(result) = next else { break };
            result.map_err(|error| broken(&error))?;
            let data = decoder.step().map_err(|error| broken(&error))?;
            if data.len() > expected - received {
                return Ok(Received::TooLarge { status: head.status.as_u16() });
            }
            body.bytes.extend_from_slice(&data);
        }
        decoder.finish(&mut head.headers, body.bytes.len()).map_err(|error| broken(&error))?;
        let fields = head
            .headers
            .iter()
            .map(|(name, value)| (name.as_str().to_owned(), decode_latin1(value.as_bytes())))
            .collect();
        Ok(Received::Whole(ReceivedResponse {
            status: head.status.as_u16(),
            fields,
            body: body.finish(),
        }))
    }
}

/// A response of an ordinary server.
#[derive(Clone, Debug)]
pub enum Received {
    /// It is complete.
    Whole(ReceivedResponse),
    /// Its body is above the limit.
    TooLarge {
        /// Its status.
        status: u16,
    },
}

/// Sends requests to ordinary servers over kept connections. It follows no redirect.
#[derive(Clone, Debug)]
pub struct PlainClient(Transport);

impl PlainClient {
    /// Creates a client that reads bodies of up to `bytes_max`.
    #[must_use]
    pub fn new(authorities: &Authorities, bytes_max: usize) -> Self {
        Self(Transport { asks_for_gzip: false, ..Transport::new(authorities, false, bytes_max) })
    }

    /// Sends a request once.
    ///
    /// # Errors
    /// [`TransportError`] if no response arrives in time.
    pub async fn send(
        &self,
        endpoint: &Endpoint,
        request: &SentRequest,
        timeout: Duration,
    ) -> Result<Received, TransportError> {
        self.0.exchange_or_head(endpoint, request, timeout.into()).await
    }
}

/// Whether the head is so far below a gateway's limits that one more line cannot get it refused.
fn has_small_head(SentRequest { path, query, fields, .. }: &SentRequest) -> bool {
    let bytes: usize = fields.iter().map(|(name, value)| name.len() + value.len()).sum();
    fields.len() < 64 && path.len() + query.len() + bytes < 8 << 10
}

fn build_request(
    endpoint: &Endpoint,
    request: &SentRequest,
) -> Result<http::Request<Full<Bytes>>, TransportError> {
    let unwritable = |error: &dyn fmt::Display| TransportError::Unwritable(error.to_string());
    let uri = format!("{endpoint}{}", target(&request.path, &request.query));
    let mut builder = http::Request::builder().method(request.method.as_str()).uri(uri);
    for (name, value) in &request.fields {
        let name = HeaderName::from_bytes(name.as_bytes()).map_err(|error| unwritable(&error))?;
        // A gateway would execute the request without that cookie, and its proof would not match.
        if name == http::header::COOKIE && !value.is_ascii() {
            return Err(unwritable(&"a cookie is not ASCII; percent-encode it"));
        }
        let value = HeaderValue::from_str(value).map_err(|error| unwritable(&error))?;
        builder = builder.header(name, value);
    }
    builder.body(Full::new(request.body.clone())).map_err(|error| unwritable(&error))
}

/// Decodes bytes as ISO 8859-1, as `quorate_proof::saved` does.
fn decode_latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// Returns the connector's own error if there is one, and otherwise classifies the failure.
fn transport_error(error: &hyper_util::client::legacy::Error) -> TransportError {
    let sources = std::iter::successors(error.source(), |&error| error.source());
    for source in sources {
        if let Some(inner) = source.downcast_ref::<TransportError>() {
            return inner.clone();
        }
        if source.downcast_ref::<hyper::Error>().is_some_and(hyper::Error::is_parse) {
            return TransportError::NoHttp;
        }
    }
    TransportError::Broken(root_cause(error))
}

/// Returns the innermost error's message, which a user can act on ("connection refused").
pub(crate) fn root_cause(error: &dyn Error) -> String {
    let mut innermost = error;
    while let Some(inner) = innermost.source() {
        innermost = inner;
    }
    innermost.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_outside_ascii_is_not_sent() {
        let endpoint = Endpoint::parse("127.0.0.1:1").unwrap();
        let is_written = |cookie: &str| {
            let request = SentRequest {
                method: "GET".to_owned(),
                path: "/".to_owned(),
                query: "?".to_owned(),
                fields: vec![("Cookie".to_owned(), cookie.to_owned())],
                body: Bytes::new(),
            };
            build_request(&endpoint, &request).is_ok()
        };
        assert_eq!(["a=b", "a=\u{e9}"].map(is_written), [true, false]);
    }
}
