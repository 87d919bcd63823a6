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
    backend::ResourceBody,
    codes,
    config::{ConfigError, GatewayConfig},
    frontend::Permits,
    listener::{Call, Forwarded, Handler, Listener},
    proxy_url::ProxyUrl,
    response::{ProofPreference, Reply},
    well_known,
};
use quorate_proof::PublicUrl;
use quorate_types::{Proven, Refusal, Request};

/// Gets and verifies the responses for a relay. A clone is a handle to the same upstream.
pub trait Upstream: Clone + Send + Sync + 'static {
    /// Sends the request until it gets a verified response. The implementation needs its own
    /// timeout, because the relay has none.
    ///
    /// # Errors
    /// A [`Refusal`] if no verified response arrived.
    fn send(&self, request: Request) -> impl Future<Output = Result<Proven, Refusal>> + Send;

    /// Returns the URL that the service sees as its own in the requests of [`Self::send`].
    fn public_url(&self) -> impl Future<Output = PublicUrl> + Send;

    /// Returns the relay's own page at `path` under `/.well-known/quorate/`.
    ///
    /// # Errors
    /// A [`Refusal`] if the page does not exist.
    fn page(&self, path: &str) -> Result<ResourceBody, Refusal>;
}

/// A listener in front of other gateways, which forwards only verified responses.
pub type Relay<U> = Listener<RelayHandler<U>>;

/// Sends each request upstream, and translates between the two URLs.
pub struct RelayHandler<U> {
    upstream: U,
}

impl<U: Upstream> Relay<U> {
    /// Creates a relay. It needs no coverage, because only the upstream gateways know it.
    pub fn new(config: &GatewayConfig, upstream: U) -> Result<Self, ConfigError> {
        Self::with_handler(config, RelayHandler { upstream })
    }
}

impl<U: Upstream> Handler for RelayHandler<U> {
    const HEADER_FILTER: HeaderFilter = HeaderFilter::EndToEnd;

    /// Refuses web pages from origins that are not configured. Allows the pages that the relay
    /// itself served, whose origin matches the `Host`.
    fn check(&self, call: Call<'_>) -> Result<(), Refusal> {
        let Some(origin) = call.origin else { return Ok(()) };
        let is_own = |url: ProxyUrl| origin.to_str().is_ok_and(|origin| url.is_origin(origin));
        if ProxyUrl::from_head(call.head).is_some_and(is_own) || call.writer.allows_origin(origin) {
            return Ok(());
        }
        let origin = String::from_utf8_lossy(origin.as_bytes());
        Err(codes::ORIGIN_REFUSED.refusal(format!("this proxy does not allow the origin {origin}")))
    }

    async fn page(&self, call: Call<'_>, path: &str) -> Result<Reply, Refusal> {
        let page = self.upstream.page(path)?;
        well_known::check_method(call.head)?;
        Ok(call.writer.resource(page, false, call.origin))
    }

    async fn forward(&self, call: Call<'_>, mut request: Request, permits: Permits) -> Forwarded {
        let Call { head, origin, writer, .. } = call;
        let proxy_url = ProxyUrl::from_head(head);
        if let Some(url) = &proxy_url {
            url.translate_request(&mut request, self.upstream.public_url()).await;
        }
        let upstream = self.upstream.clone();
        let sending = async move { upstream.send(request).await };
        let (mut proven, in_flight) = permits.hold_during(sending).await?;
        if let Some(url) = &proxy_url {
            url.translate_response(head, &mut proven.response, self.upstream.public_url()).await;
        }
        // A relay stores no proofs to link to, and nothing authenticates a gateway's timing.
        let preference = match ProofPreference::from_headers(&head.headers) {
            Some(ProofPreference::Link) => None,
            Some(ProofPreference::Certificate) => Some(ProofPreference::Inline),
            preference => preference,
        };
        Ok((writer.certified(proven, None, head.method.as_str(), origin, preference)?, in_flight))
    }
}
