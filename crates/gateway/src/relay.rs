//! The listener of `quorate proxy`, which gets its responses from other gateways.
//!
//! It admits requests like a [`Gateway`](crate::Gateway), and sends the responses that [`Upstream`]
//! has verified. The differences are:
//!
//! - It forwards uncovered request headers, because only the service's gateways know which
//!   additional headers are covered. It forwards no uncovered response header.
//! - It translates between its own URL and the service's (`proxy_url`).
//! - Its responses have no link to the proof, and no timing.
//! - It forwards a sequencer's response with the receipts that [`Upstream`] has verified.
//! - It refuses web pages from origins that are not configured, because a local relay may give
//!   access to a service that no page should reach.
//! - Behind a sign-on proxy, it filters requests (`sign_on`), translates no URL and sends no proof.

use crate::{
    admission::HeaderFilter,
    backend::ResourceBody,
    codes,
    config::{ConfigError, GatewayConfig},
    frontend::Permits,
    listener::{Call, Forwarded, Handler, Listener},
    proxy_url::ProxyUrl,
    response::{ProofPreference, Reply},
    sequenced::SequencerResponse,
    sign_on::SignOn,
    well_known::{self, PLAIN_TEXT},
};
use http::{StatusCode, request::Parts};
use quorate_proof::PublicUrl;
use quorate_types::{Proven, Refusal, Request};

/// The body for a final receipt that is not ready.
const PENDING: &str = r#"{"state":"pending"}"#;

/// A response that a relay may forward.
#[derive(Clone, Debug)]
pub enum Relayed {
    /// A gateway's response, with a quorum's proof.
    Proven(Proven),
    /// A sequencer's response, with a valid receipt.
    Sequenced(SequencerResponse),
}

/// Gets and verifies the responses for a relay. A clone is a handle to the same upstream.
pub trait Upstream: Clone + Send + Sync + 'static {
    /// Sends the request until it gets a verified response. The implementation needs its own
    /// timeout, because the relay has none.
    ///
    /// # Errors
    /// A [`Refusal`] if no verified response arrived.
    fn send(&self, request: Request) -> impl Future<Output = Result<Relayed, Refusal>> + Send;

    /// Returns the text of the final receipt for a response that [`Self::send`] returned with a
    /// soft one, or `None` while it is pending.
    ///
    /// # Errors
    /// A [`Refusal`] if the id is unknown, or if no valid receipt for that exchange arrived.
    fn receipt(&self, id: &str) -> impl Future<Output = Result<Option<String>, Refusal>> + Send;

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
    sign_on: Option<SignOn>,
}

impl<U: Upstream> Relay<U> {
    /// Creates a relay. It needs no coverage, because only the upstream gateways know it.
    pub fn new(config: &GatewayConfig, upstream: U) -> Result<Self, ConfigError> {
        Self::with_handler(config, RelayHandler { upstream, sign_on: None })
    }

    /// Creates a relay behind a sign-on proxy. `upstream` signs the requests with `Signed-User`.
    pub fn behind(
        sign_on: SignOn,
        config: &GatewayConfig,
        upstream: U,
    ) -> Result<Self, ConfigError> {
        Self::with_handler(config, RelayHandler { upstream, sign_on: Some(sign_on) })
    }
}

impl<U: Upstream> Handler for RelayHandler<U> {
    const HEADER_FILTER: HeaderFilter = HeaderFilter::EndToEnd;

    fn filter(&self, head: &mut Parts) -> Result<(), Refusal> {
        self.sign_on.as_ref().map_or(Ok(()), |sign_on| sign_on.filter(head))
    }

    /// Refuses web pages from origins that are not configured. Allows the pages that the relay
    /// itself served, whose origin matches the `Host`.
    fn check(&self, call: Call<'_>) -> Result<(), Refusal> {
        let Some(origin) = call.origin else { return Ok(()) };
        let is_own = |url: ProxyUrl| origin.to_str().is_ok_and(|origin| url.is_origin(origin));
        // Under `Referrer-Policy: no-referrer`, a page's own form names no origin.
        let site = call.head.headers.get("sec-fetch-site");
        let is_own_form = origin == "null" && site.is_some_and(|site| site == "same-origin");
        if is_own_form
            || ProxyUrl::from_head(call.head).is_some_and(is_own)
            || call.writer.cors.allows(origin)
        {
            return Ok(());
        }
        let origin = String::from_utf8_lossy(origin.as_bytes());
        Err(codes::ORIGIN_REFUSED.refusal(format!("this proxy does not allow the origin {origin}")))
    }

    async fn page(&self, call: Call<'_>, path: &str) -> Result<Reply, Refusal> {
        if let Some(id) = path.strip_prefix("receipt/") {
            well_known::check_method(call.head)?;
            let (status, content_type, body) = match self.upstream.receipt(id).await? {
                Some(text) => (StatusCode::OK, PLAIN_TEXT, text),
                None => (StatusCode::ACCEPTED, "application/json", PENDING.to_owned()),
            };
            let page = ResourceBody { content_type, body: body.into() };
            let (mut response, body) = call.writer.resource(page, false, call.origin);
            *response.status_mut() = status;
            return Ok((response, body));
        }
        let page = self.upstream.page(path)?;
        well_known::check_method(call.head)?;
        Ok(call.writer.resource(page, false, call.origin))
    }

    async fn forward(&self, call: Call<'_>, mut request: Request, permits: Permits) -> Forwarded {
        let Call { head, origin, writer, .. } = call;
        let proxy_url = if self.sign_on.is_none() { ProxyUrl::from_head(head) } else { None };
        if let Some(url) = &proxy_url {
            url.translate_request(&mut request, self.upstream.public_url()).await;
        }
        let upstream = self.upstream.clone();
        let sending = async move { upstream.send(request).await };
        let (mut relayed, in_flight) = permits.hold_during(sending).await?;
        if let Some(url) = &proxy_url {
            let (Relayed::Proven(Proven { response, .. })
            | Relayed::Sequenced(SequencerResponse { response, .. })) = &mut relayed;
            url.translate_response(head, response, self.upstream.public_url()).await;
        }
        let proven = match relayed {
            Relayed::Proven(Proven { mut response, .. }) if self.sign_on.is_some() => {
                SignOn::finish(&mut response);
                // Any other origin is the relay's own, whose pages need no CORS.
                let origin = origin.filter(|origin| writer.cors.allows(origin));
                let plain = SequencerResponse { response, receipt_headers: Vec::new() };
                return Ok((writer.sequenced(plain, head.method.as_str(), origin)?, in_flight));
            }
            Relayed::Proven(proven) => proven,
            Relayed::Sequenced(response) => {
                return Ok((writer.sequenced(response, head.method.as_str(), origin)?, in_flight));
            }
        };
        // A relay stores no proofs to link to, and nothing authenticates a gateway's timing.
        let preference = match ProofPreference::from_headers(&head.headers) {
            Some(ProofPreference::Link) => None,
            Some(ProofPreference::Certificate | ProofPreference::Aggregate) => {
                Some(ProofPreference::Inline)
            }
            preference => preference,
        };
        Ok((writer.certified(proven, None, head.method.as_str(), origin, preference)?, in_flight))
    }
}
