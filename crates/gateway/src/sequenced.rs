//! The listener of a layer 2 sequencer, which responds before the replicas execute a request.
//!
//! It admits requests like a [`Gateway`](crate::Gateway). Each response has a soft receipt, or a
//! final receipt if the client waits for one (`Prefer: proof=final`).

use crate::{
    admission::HeaderFilter,
    codes,
    config::{ConfigError, GatewayConfig},
    connection::InFlightRequest,
    frontend::{Frontend, Reply, run_to_completion},
    listener::{Handler, Listener},
    well_known,
};
use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Method, Response, StatusCode,
    header::{CACHE_CONTROL, CONTENT_TYPE, ORIGIN},
    request::Parts,
};
use hyper::body::Incoming;
use quorate_types::{self as types, Refusal};
use std::future::Future;

const PREFER: HeaderName = HeaderName::from_static("prefer");

/// Orders and executes requests, and issues receipts. A clone is a handle to the same sequencer.
pub trait Sequencer: Clone + Send + Sync + 'static {
    /// Executes a request. With `wait_for_final`, returns only after a quorum has executed it too.
    ///
    /// # Errors
    /// A [`Refusal`] if the request was not ordered, or did not become final in time.
    fn send(
        &self,
        request: types::Request,
        wait_for_final: bool,
    ) -> impl Future<Output = Result<Promised, Refusal>> + Send;

    /// Returns the sequencer's own page at `path` under `/.well-known/quorate/`.
    ///
    /// # Errors
    /// A [`Refusal`] if the page does not exist.
    fn page(&self, path: &str) -> impl Future<Output = Result<SequencerPage, Refusal>> + Send;
}

/// A sequencer's response, with its receipts.
#[derive(Clone, Debug)]
pub struct Promised {
    /// The service's response.
    pub response: types::Response,
    /// The headers that carry the receipts, with lowercase names.
    pub told: Vec<(&'static str, String)>,
}

/// A page that a sequencer serves itself.
#[derive(Clone, Debug)]
pub struct SequencerPage {
    /// The status: 200, or 202 if the result is not ready yet.
    pub status: u16,
    /// The media type.
    pub content_type: &'static str,
    /// The body.
    pub body: Bytes,
}

/// A listener in front of a sequencer.
pub type Sequenced<S> = Listener<SequencerHandler<S>>;

/// Submits each request to a sequencer, and builds the response with its receipts.
pub struct SequencerHandler<S> {
    sequencer: S,
}

impl<S: Sequencer> Sequenced<S> {
    /// Creates a listener in front of a sequencer.
    ///
    /// # Errors
    /// A [`ConfigError`] if the configuration is invalid.
    pub fn new(config: &GatewayConfig, sequencer: S) -> Result<Self, ConfigError> {
        Self::with_handler(config, SequencerHandler { sequencer })
    }
}

impl<S: Sequencer> Handler for SequencerHandler<S> {
    const HEADER_FILTER: HeaderFilter = HeaderFilter::Covered;

    async fn handle(
        &self,
        frontend: &Frontend,
        head: &Parts,
        body: &mut Incoming,
        in_flight: InFlightRequest,
    ) -> Result<Reply, Refusal> {
        let origin = head.headers.get(ORIGIN);
        if let Some(path) = head.uri.path().strip_prefix(well_known::PREFIX) {
            if !matches!(head.method, Method::GET | Method::HEAD) {
                return Err(codes::METHOD_NOT_ALLOWED.refusal("this page allows only GET and HEAD"));
            }
            let page = self.sequencer.page(path).await?;
            let (response, bytes) = page_response(frontend, page, origin);
            return Ok((response, bytes, Some(in_flight)));
        }
        let mut body_permit = in_flight.body_permit();
        let request = frontend.read_request(head, body, &mut body_permit).await?;
        let (sequencer, wait_for_final) = (self.sequencer.clone(), waits_for_final(head));
        let sending = async move { sequencer.send(request, wait_for_final).await };
        let (promised, in_flight) =
            run_to_completion(head.version, in_flight, body_permit, sending).await?;
        let Promised { response, told: receipt_headers } = promised;
        let receipt_headers =
            receipt_headers.into_iter().map(|(name, value)| (HeaderName::from_static(name), value));
        let (receipt_headers, method) = (receipt_headers.collect(), head.method.as_str());
        let (response, bytes) =
            frontend.writer.sequenced(response, receipt_headers, method, origin)?;
        frontend.counters.count_proven();
        Ok((response, bytes, Some(in_flight)))
    }
}

fn page_response(
    frontend: &Frontend,
    page: SequencerPage,
    origin: Option<&HeaderValue>,
) -> (Response<()>, Bytes) {
    let SequencerPage { status, content_type, body } = page;
    let fetched = crate::backend::Fetched { content_type, body };
    let (mut response, bytes) = frontend.writer.resource(fetched, false, origin);
    *response.status_mut() = StatusCode::from_u16(status).unwrap_or(StatusCode::OK);
    debug_assert!(response.headers().contains_key(CONTENT_TYPE));
    debug_assert!(response.headers().contains_key(CACHE_CONTROL));
    (response, bytes)
}

/// Returns whether the client sent `Prefer: proof=final` or `wait=final`. A front end may drop the
/// second form, because `wait` takes seconds in RFC 7240.
fn waits_for_final(head: &Parts) -> bool {
    let values = head.headers.get_all(PREFER).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|preference| {
        let preference = preference.split(';').next().unwrap_or_default();
        let (name, value) = preference.split_once('=').unwrap_or((preference, ""));
        let is_named = ["proof", "wait"].iter().any(|it| name.trim().eq_ignore_ascii_case(it));
        is_named && value.trim().trim_matches('"') == "final"
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::Request;

    #[test]
    fn a_client_asks_for_the_final_receipt_with_proof_or_wait() {
        for (value, waits) in [
            ("proof=final", true),
            ("wait=final", true),
            ("wait=5, Proof = \"final\"; a=b", true),
            ("proof=inline, wait=5", false),
            ("return=final", false),
            ("final", false),
        ] {
            let (head, ()) = Request::get("/").header(PREFER, value).body(()).unwrap().into_parts();
            assert_eq!(waits_for_final(&head), waits, "{value}");
        }
    }
}
