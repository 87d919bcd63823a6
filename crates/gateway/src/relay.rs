//! The listener of `quorate proxy`, which gets its responses from other gateways.
//!
//! It admits requests like a [`Gateway`](crate::Gateway), and sends the responses that [`Upstream`]
//! has verified. The differences are:
//!
//! - It forwards uncovered request headers, because only the service's gateways know which
//!   additional headers are covered. It forwards no uncovered response header.
//! - It translates between its own URL and the service's (`proxy_url`).
//! - Its responses have no link to the proof, and no timing.
//! - It refuses web pages from origins that are not configured, because a local relay may give
//!   access to a service that no page should reach.

use crate::{
    admission::HeaderFilter,
    backend::Fetched,
    codes,
    config::{ConfigError, GatewayConfig},
    connection::InFlightRequest,
    frontend::{Frontend, Reply, run_to_completion},
    listener::{Handler, Listener},
    proxy_url::ProxyUrl,
    response::ProofPreference,
    well_known,
};
use http::{Method, header::ORIGIN, request::Parts};
use hyper::body::Incoming;
use quorate_proof::PublicUrl;
use quorate_types::{self as types, Proven, Refusal};
use std::future::Future;

/// Gets and verifies the responses for a relay. A clone is a handle to the same upstream.
pub trait Upstream: Clone + Send + Sync + 'static {
    /// Sends the request until it gets a verified response. The implementation needs its own
    /// timeout, because the relay has none.
    ///
    /// # Errors
    /// A [`Refusal`] if no verified response arrived.
    fn send(&self, request: types::Request)
    -> impl Future<Output = Result<Proven, Refusal>> + Send;

    /// Returns the URL that the service sees as its own in the requests of [`Self::send`].
    fn public_url(&self) -> impl Future<Output = PublicUrl> + Send;

    /// Returns the relay's own page at `path` under `/.well-known/quorate/`.
    ///
    /// # Errors
    /// A [`Refusal`] if the page does not exist.
    fn page(&self, path: &str) -> Result<Fetched, Refusal>;
}

/// A listener in front of other gateways, which forwards only verified responses.
pub type Relay<U> = Listener<RelayHandler<U>>;

/// Sends each request upstream, and translates between the two URLs.
pub struct RelayHandler<U> {
    upstream: U,
}

impl<U: Upstream> Relay<U> {
    /// Creates a relay. It needs no coverage, because only the upstream gateways know it.
    ///
    /// # Errors
    /// A [`ConfigError`] if the configuration is invalid.
    pub fn new(config: &GatewayConfig, upstream: U) -> Result<Self, ConfigError> {
        Self::with_handler(config, RelayHandler { upstream })
    }
}

impl<U: Upstream> Handler for RelayHandler<U> {
    const HEADER_FILTER: HeaderFilter = HeaderFilter::EndToEnd;

    async fn handle(
        &self,
        frontend: &Frontend,
        head: &Parts,
        body: &mut Incoming,
        in_flight: InFlightRequest,
    ) -> Result<Reply, Refusal> {
        let proxy_url = ProxyUrl::from_head(head);
        check_origin(frontend, head, proxy_url.as_ref())?;
        let origin = head.headers.get(ORIGIN);
        if let Some(path) = head.uri.path().strip_prefix(well_known::PREFIX) {
            let page = self.upstream.page(path)?;
            if !matches!(head.method, Method::GET | Method::HEAD) {
                return Err(codes::METHOD_NOT_ALLOWED.refusal("this page allows only GET and HEAD"));
            }
            let (response, bytes) = frontend.writer.resource(page, false, origin);
            return Ok((response, bytes, Some(in_flight)));
        }
        let mut body_permit = in_flight.body_permit();
        let mut request = frontend.read_request(head, body, &mut body_permit).await?;
        if let Some(proxy_url) = &proxy_url {
            proxy_url.translate_request(&mut request, self.upstream.public_url()).await;
        }
        let upstream = self.upstream.clone();
        let sending = async move { upstream.send(request).await };
        let (mut proven, in_flight) =
            run_to_completion(head.version, in_flight, body_permit, sending).await?;
        if let Some(proxy_url) = &proxy_url {
            proxy_url
                .translate_response(head, &mut proven.response, self.upstream.public_url())
                .await;
        }
        let preference = ProofPreference::from_headers(&head.headers);
        let method = head.method.as_str();
        let (response, bytes) = frontend.writer.relayed(proven, method, origin, preference)?;
        frontend.counters.count_proven();
        Ok((response, bytes, Some(in_flight)))
    }
}

/// Refuses web pages from origins that are not configured. Allows the pages that the relay itself
/// served, whose origin matches the `Host`.
fn check_origin(
    frontend: &Frontend,
    head: &Parts,
    proxy_url: Option<&ProxyUrl>,
) -> Result<(), Refusal> {
    let Some(origin) = head.headers.get(ORIGIN) else { return Ok(()) };
    let is_own = proxy_url
        .zip(origin.to_str().ok())
        .is_some_and(|(proxy_url, page)| proxy_url.is_origin(page));
    if is_own || frontend.writer.allows_origin(origin) {
        return Ok(());
    }
    let origin = String::from_utf8_lossy(origin.as_bytes());
    Err(codes::ORIGIN_REFUSED.refusal(format!("this proxy does not allow the origin {origin}")))
}
