//! The steps that all listeners for clients share: check a request's head, count the request, read
//! its body, and send a refusal.

use crate::{
    admission::{self, Admission, HeaderFilter},
    backend::ResourceBody,
    browser, codes, coding,
    compression::compress,
    config::{ConfigError, GatewayConfig},
    connection::{Connection, InFlightRequest, Responder},
    counters::Counters,
    limits::Limits,
    quota::{BodyPermit, Quota},
    response::{Reply, ResponseWriter},
    server::Server,
    tls::Tls,
    well_known::{PLAIN_TEXT, PUBLIC_URLS},
};
use bytes::Bytes;
use http::{
    HeaderValue, Method, Response, Version,
    header::{CONNECTION, CONTENT_LENGTH, EXPECT, ORIGIN},
    request::Parts,
};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Body as _, Incoming};
use quorate_types::{Refusal, Request};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout_at};

/// The limits for discarding the body of a refused request in order to keep the connection.
const DISCARD_BYTES_MAX: u64 = 64 << 10;
const DISCARD_TIMEOUT: Duration = Duration::from_millis(50);

/// The state that the requests of one listener share.
pub(crate) struct Frontend {
    pub(crate) admission: Admission,
    pub(crate) writer: ResponseWriter,
    pub(crate) limits: Arc<Limits>,
    quota: Arc<Quota>,
    pub(crate) counters: Counters,
}

impl Frontend {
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

    /// Creates the server for `responder`. Without `tls`, it serves plain HTTP.
    pub(crate) fn server(&self, responder: Arc<dyn Responder>, tls: Option<Tls>) -> Server {
        Server {
            responder,
            tls,
            limits: self.limits.clone(),
            quota: self.quota.clone(),
            counters: self.counters.clone(),
        }
    }

    /// Checks a request's head. Returns the response if the request needs no handler.
    pub(crate) fn check_head(
        &self,
        connection: &Connection,
        head: &Parts,
    ) -> Result<Option<Reply>, Refusal> {
        connection.pending_refusal.check(&head.uri)?;
        self.admission.check(head)?;
        if admission::is_preflight(head) {
            return Ok(Some((self.writer.preflight(&head.headers), Bytes::new())));
        }
        if head.uri.path() == PUBLIC_URLS
            && matches!(head.method, Method::GET | Method::HEAD)
            && let Some(urls) = self.admission.public_urls()
        {
            let page = ResourceBody { content_type: PLAIN_TEXT, body: urls.into() };
            return Ok(Some(self.writer.resource(page, false, head.headers.get(ORIGIN))));
        }
        Ok(None)
    }

    /// Reads the body, and returns the complete request.
    pub(crate) async fn read_request(
        &self,
        head: &Parts,
        body: &mut Incoming,
        body_permit: &mut BodyPermit,
    ) -> Result<Request, Refusal> {
        let partial = self.admission.parse_head(head)?;
        let bytes = self.read_body(head, body, body_permit).await?;
        let length = bytes.len();
        let mut request = self.admission.complete(partial, bytes)?;
        if coding::is_gzip(&head.headers)? {
            let (compressed, bytes_max) = (request.body, self.limits.body_bytes_max);
            body_permit.reserve(length.saturating_add(bytes_max), &self.limits)?;
            let task = tokio::task::spawn_blocking(move || coding::gunzip(&compressed, bytes_max));
            request.body = task.await.map_err(|error| {
                codes::NOT_READY.refusal(format!("cannot decompress the body: {error}"))
            })??;
        }
        Ok(request)
    }

    /// Converts the result of a request to the HTTP response. `was_passed_on` says whether its
    /// handler may have given it to the service.
    pub(crate) async fn finish(
        &self,
        result: Result<(Reply, Option<InFlightRequest>), Refusal>,
        head: &Parts,
        body: &mut Incoming,
        was_passed_on: bool,
    ) -> Response<Full<Bytes>> {
        let result = result.and_then(|(reply, mut in_flight)| {
            if let Some(request) = in_flight.as_mut().filter(|_| head.method != Method::HEAD) {
                request.permit.charge_response(reply.1.len(), &self.limits)?;
            }
            Ok((reply, in_flight))
        });
        let ((mut response, mut bytes), in_flight) = match result {
            Ok((mut reply, in_flight)) => {
                if was_passed_on {
                    compress(&self.admission, &head.headers, &mut reply).await;
                }
                (reply, in_flight)
            }
            Err(refusal) => {
                let mut reply = self.refuse(&refusal, head, body).await;
                if browser::is_navigation(&head.headers) {
                    reply = browser::as_page(reply, &refusal, head, was_passed_on);
                }
                (reply, None)
            }
        };
        if head.method == Method::HEAD && !bytes.is_empty() {
            // hyper would send the body over HTTP/2, which is a protocol error.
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

    /// Builds the response for a refusal. An HTTP/1 connection stays open only if the rest of the
    /// body can be discarded, because the next request starts after it.
    async fn refuse(&self, refusal: &Refusal, head: &Parts, body: &mut Incoming) -> Reply {
        self.counters.count_refusal(refusal.code);
        tracing::debug!(code = refusal.code, detail = refusal.detail, "refused");
        let (mut response, bytes) = self.writer.refusal(refusal, head.headers.get(ORIGIN));
        if head.version != Version::HTTP_2 && !body.is_end_stream() {
            // Reading the body would send `100 Continue` to a client that waits for it.
            let expects_continue = head.headers.contains_key(EXPECT);
            if expects_continue || !discard_body(body).await {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
        }
        (response, bytes)
    }

    /// Builds the response for a refusal that also frees an HTTP/1 connection for other clients.
    pub(crate) async fn refuse_and_close(
        &self,
        refusal: &Refusal,
        head: &Parts,
        body: &mut Incoming,
    ) -> Reply {
        let (mut response, bytes) = self.refuse(refusal, head, body).await;
        if head.version != Version::HTTP_2 {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        (response, bytes)
    }

    /// Reads the whole body, within the size limit and the timeout. Drops trailers.
    async fn read_body(
        &self,
        head: &Parts,
        body: &mut Incoming,
        body_permit: &mut BodyPermit,
    ) -> Result<Bytes, Refusal> {
        let content_length = admission::content_length(&head.headers)?;
        let bytes_max = self.limits.body_bytes_max;
        let too_large =
            || codes::BODY_TOO_LARGE.refusal(format!("the body exceeds {bytes_max} bytes"));
        let length = usize::try_from(content_length.unwrap_or(0)).unwrap_or(usize::MAX);
        if length > bytes_max {
            return Err(too_large());
        }
        if body.is_end_stream() {
            return Ok(Bytes::new());
        }
        body_permit.reserve(length, &self.limits)?;
        // Keeping a frame instead of a copy would make the connection allocate a new buffer.
        let mut buffer = Vec::with_capacity(length);
        let started = Instant::now();
        loop {
            let allowed = self.limits.body_deadline(buffer.len(), started.elapsed());
            let timed_out = |_| {
                let (bytes, ms) = (buffer.len(), allowed.as_millis());
                let detail = format!("only {bytes} bytes of the body arrived within {ms} ms");
                codes::BODY_TIMEOUT.refusal(detail)
            };
            let frame = timeout_at(started + allowed, body.frame()).await.map_err(timed_out)?;
            let Some(frame) = frame else { return Ok(buffer.into()) };
            let frame = frame.map_err(|_| {
                codes::BODY_MALFORMED.refusal("the body ended early or is malformed")
            })?;
            let Ok(data) = frame.into_data() else { continue };
            let bytes = buffer.len() + data.len();
            if bytes > bytes_max {
                return Err(too_large());
            }
            body_permit.reserve(bytes, &self.limits)?;
            buffer.extend_from_slice(&data);
        }
    }
}

/// The quota that a request holds while a handler forwards it.
pub(crate) struct Permits {
    pub(crate) version: Version,
    pub(crate) in_flight: InFlightRequest,
    pub(crate) body_permit: BodyPermit,
}

impl Permits {
    /// Awaits `future`, and keeps the request counted until it completes.
    ///
    /// An HTTP/2 client can reset its stream and open another at no cost. The request continues
    /// after the reset, so it must stay counted, or a client's requests would have no limit.
    pub(crate) async fn hold_during<T: Send + 'static>(
        self,
        future: impl Future<Output = Result<T, Refusal>> + Send + 'static,
    ) -> Result<(T, InFlightRequest), Refusal> {
        let version = self.version;
        let task = async move { future.await.map(|output| (output, self)) };
        let (output, permits) = if version == Version::HTTP_2 {
            tokio::spawn(task).await.map_err(|error| {
                codes::NOT_READY.refusal(format!("the task of this request failed: {error}"))
            })??
        } else {
            task.await?
        };
        Ok((output, permits.in_flight))
    }
}

/// Discards the rest of a body if it is small and arrives quickly. Returns whether it did.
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
