//! What every listener for clients does with a request before anybody is asked: looks at its head,
//! counts it, reads it whole. And how it refuses.

use crate::{
    admission::{self, Admission, HeaderFilter},
    backend::Fetched,
    codes, coding,
    config::{ConfigError, GatewayConfig},
    connection::{Connection, InFlightRequest, Responder},
    counters::Counters,
    limits::Limits,
    quota::{BodyPermit, Quota},
    response::ResponseWriter,
    server::Server,
    tls::Tls,
    well_known::PUBLIC_URLS,
};
use bytes::{Bytes, BytesMut};
use http::{
    HeaderValue, Method, Response, Version,
    header::{CONNECTION, CONTENT_LENGTH, EXPECT, ORIGIN},
    request::Parts,
};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Incoming};
use quorate_types::{Refusal, Request};
use std::{future::Future, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

/// How much content of a refused request is passed over, and for how long, to keep a connection.
const DISCARD_BYTES_MAX: u64 = 64 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_millis(50);

/// An answer's head with its content beside it, and the turn that it ends.
pub(crate) type Reply = (Response<()>, Bytes, Option<InFlightRequest>);

/// What becomes of a request by its head alone.
pub(crate) enum Opened {
    /// It is answered.
    Reply(Reply),
    /// It has its turn.
    InFlightRequest(InFlightRequest),
}

/// See the module.
pub(crate) struct Frontend {
    admission: Admission,
    pub(crate) writer: ResponseWriter,
    pub(crate) limits: Arc<Limits>,
    quota: Arc<Quota>,
    pub(crate) counters: Counters,
}

impl Frontend {
    /// A reception by a configuration, passing on these fields.
    ///
    /// # Errors
    /// [`ConfigError`] for a configuration that cannot work.
    pub(crate) fn new(
        config: &GatewayConfig,
        header_filter: HeaderFilter,
    ) -> Result<Self, ConfigError> {
        config.check()?;
        let quota = Arc::new(Quota::default());
        Ok(Self {
            admission: Admission::new(config, header_filter),
            writer: ResponseWriter::new(config),
            limits: Arc::new(config.limits.clone()),
            counters: Counters::new(quota.clone()),
            quota,
        })
    }

    /// The listener's loop for whoever answers behind this reception; without a certificate it
    /// speaks plain HTTP.
    pub(crate) fn server<A: Responder>(&self, responder: A, tls: Option<Tls>) -> Server<A> {
        Server {
            responder,
            tls,
            limits: self.limits.clone(),
            quota: self.quota.clone(),
            counters: self.counters.clone(),
        }
    }

    /// Decides by the head: a refusal, an answer, or a turn.
    ///
    /// # Errors
    /// A refusal.
    pub(crate) fn open(
        &self,
        connection: &Arc<Connection>,
        head: &Parts,
    ) -> Result<Opened, Refusal> {
        // The guard's stand-in for a head that it refused.
        if head.uri.path() == "*"
            && let Some(refusal) = connection.pending_refusal.take()
        {
            return Err(refusal);
        }
        self.admission.check(head)?;
        if admission::is_preflight(head) {
            let response = self.writer.preflight(head.headers.get(ORIGIN));
            return Ok(Opened::Reply((response, Bytes::new(), None)));
        }
        if head.uri.path() == PUBLIC_URLS
            && matches!(head.method, Method::GET | Method::HEAD)
            && let Some(urls) = self.admission.public_urls()
        {
            let page = Fetched { content_type: "text/plain; charset=utf-8", body: urls.into() };
            let (response, bytes) = self.writer.resource(page, false, head.headers.get(ORIGIN));
            return Ok(Opened::Reply((response, bytes, None)));
        }
        Ok(Opened::InFlightRequest(connection.start_request()?))
    }

    /// The request, its content read whole.
    ///
    /// # Errors
    /// A refusal.
    pub(crate) async fn read_request(
        &self,
        head: &Parts,
        bytes: &mut Incoming,
        body_permit: &mut BodyPermit,
    ) -> Result<Request, Refusal> {
        let partial = self.admission.parse_head(head)?;
        let bytes = self.read_body(head, bytes, body_permit).await?;
        let length = bytes.len();
        let mut request = self.admission.complete(partial, bytes)?;
        if coding::is_gzip(&head.headers)? {
            let (compressed, bytes_max) = (request.body, self.limits.body_bytes_max);
            body_permit.reserve(length.saturating_add(bytes_max), &self.limits)?;
            let task = tokio::task::spawn_blocking(move || coding::gunzip(&compressed, bytes_max));
            let plain = task.await.map_err(|error| {
                codes::NOT_READY.refusal(format!("the content was not unpacked: {error}"))
            })?;
            request.body = plain?;
        }
        Ok(request)
    }

    /// Writes what came of a request.
    pub(crate) async fn finish(
        &self,
        result: Result<Reply, Refusal>,
        head: &Parts,
        body: &mut Incoming,
    ) -> Response<Full<Bytes>> {
        let (mut response, mut bytes, in_flight) = match result {
            Ok(reply) => reply,
            Err(refusal) => self.refuse(&refusal, head, body).await,
        };
        if head.method == Method::HEAD && !bytes.is_empty() {
            // HTTP/2 sends what it is given, which breaks the stream.
            let length = HeaderValue::from(bytes.len());
            response.headers_mut().entry(CONTENT_LENGTH).or_insert(length);
            bytes.clear();
        }
        let bytes = match in_flight {
            Some(in_flight) => in_flight.attach_to(bytes),
            None => bytes,
        };
        response.map(|()| Full::new(bytes))
    }

    /// Answers by a refusal. An HTTP/1 connection lives on only if the rest of the content is at
    /// hand and small; else nobody could tell where the next request begins.
    async fn refuse(&self, refusal: &Refusal, head: &Parts, body: &mut Incoming) -> Reply {
        self.counters.count_refusal(refusal.code);
        tracing::debug!(code = refusal.code, detail = refusal.detail, "refused");
        let (mut response, bytes) = self.writer.refusal(refusal, head.headers.get(ORIGIN));
        if head.version != Version::HTTP_2 && !body.is_end_stream() {
            // A client that waits to be asked for its content must not be asked now.
            let expects_continue = head.headers.contains_key(EXPECT);
            if expects_continue || !discard_body(body).await {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
        }
        (response, bytes, None)
    }

    /// Reads the content whole, within its limit and time. Trailers are dropped.
    async fn read_body(
        &self,
        head: &Parts,
        body: &mut Incoming,
        body_permit: &mut BodyPermit,
    ) -> Result<Bytes, Refusal> {
        let content_length = admission::content_length(&head.headers)?;
        let bytes_max = self.limits.body_bytes_max;
        let too_large =
            || codes::BODY_TOO_LARGE.refusal(format!("the content may have {bytes_max} bytes"));
        let length = usize::try_from(content_length.unwrap_or(0)).unwrap_or(usize::MAX);
        if length > bytes_max {
            return Err(too_large());
        }
        if body.is_end_stream() {
            return Ok(Bytes::new());
        }
        body_permit.reserve(length, &self.limits)?;
        let mut buffer = BodyBuffer::default();
        let started = Instant::now();
        loop {
            let allowed = self.limits.body_deadline(buffer.len(), started.elapsed());
            let timed_out = |_| {
                let (bytes, ms) = (buffer.len(), allowed.as_millis());
                let detail = format!("only {bytes} bytes of the body came within {ms} ms");
                codes::BODY_TIMEOUT.refusal(detail)
            };
            let frame = timeout_at(started + allowed, body.frame()).await.map_err(timed_out)?;
            let Some(frame) = frame else { return Ok(buffer.into_bytes()) };
            let frame = frame.map_err(|_| {
                codes::BODY_MALFORMED.refusal("the body ended early or is malformed")
            })?;
            let Ok(data) = frame.into_data() else { continue };
            let bytes = buffer.len() + data.len();
            if bytes > bytes_max {
                return Err(too_large());
            }
            body_permit.reserve(bytes, &self.limits)?;
            buffer.push(data, length);
        }
    }
}

/// Waits for what was asked on a request's behalf.
///
/// An HTTP/2 client may reset its stream and open another at no cost: the request goes on, and so
/// must its turn, or nothing would bound how much one client has in progress.
///
/// # Errors
/// The refusal that was the answer.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    version: Version,
    in_flight: InFlightRequest,
    body_permit: BodyPermit,
    future: impl Future<Output = Result<T, Refusal>> + Send + 'static,
) -> Result<(T, InFlightRequest), Refusal> {
    let task = async move { future.await.map(|answer| (answer, in_flight, body_permit)) };
    let result = if version == Version::HTTP_2 {
        tokio::spawn(task).await.map_err(|error| {
            codes::NOT_READY.refusal(format!("the task of this request failed: {error}"))
        })?
    } else {
        task.await
    };
    result.map(|(answer, in_flight, _)| (answer, in_flight))
}

/// Passes over the rest of the content, if that is little and comes at once.
async fn discard_body(body: &mut Incoming) -> bool {
    let mut remaining = DISCARD_BYTES_MAX;
    if body.size_hint().lower() > remaining {
        return false;
    }
    let discarding = async {
        while let Some(frame) = body.frame().await {
            let data = frame.map(|frame| frame.data_ref().map_or(0, |data| data.len() as u64));
            match data.ok().and_then(|bytes| remaining.checked_sub(bytes)) {
                Some(rest) => remaining = rest,
                None => return false,
            }
        }
        true
    };
    tokio::time::timeout(DISCARD_TIMEOUT, discarding).await.unwrap_or(false)
}

/// Content as it comes in: one piece stays where it is, several are joined.
#[derive(Default)]
struct BodyBuffer {
    first: Bytes,
    joined: BytesMut,
}

impl BodyBuffer {
    fn len(&self) -> usize {
        self.first.len() + self.joined.len()
    }

    fn push(&mut self, data: Bytes, expected: usize) {
        if self.len() == 0 {
            self.first = data;
            return;
        }
        if self.joined.is_empty() {
            self.joined.reserve(expected.max(self.first.len() + data.len()));
            self.joined.extend_from_slice(&std::mem::take(&mut self.first));
        }
        self.joined.extend_from_slice(&data);
    }

    fn into_bytes(self) -> Bytes {
        if self.joined.is_empty() { self.first } else { self.joined.freeze() }
    }
}
