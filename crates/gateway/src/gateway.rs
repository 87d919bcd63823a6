//! The gateway in front of a replica: submits each request, and responds with a proof.

use crate::{
    admission::HeaderFilter,
    backend::{Backend, Fetched, Submitted},
    codes,
    config::{ConfigError, GatewayConfig},
    connection::InFlightRequest,
    frontend::{Frontend, Reply, run_to_completion},
    listener::{Handler, Listener},
    response::ProofPreference,
    well_known::{self, Page},
};
use bytes::Bytes;
use http::{HeaderValue, Method, Response, header::ORIGIN, request::Parts};
use hyper::body::Incoming;
use quorate_proof::certificate::with_certificate;
use quorate_types::{self as types, Refusal};
use std::time::Duration;

/// An HTTP gateway in front of one replica.
pub type Gateway<B> = Listener<ReplicaHandler<B>>;

/// Submits each request to a replica, and builds the response with its proof.
pub struct ReplicaHandler<B> {
    backend: B,
}

impl<B: Backend> Gateway<B> {
    /// Creates a gateway in front of a replica.
    ///
    /// # Errors
    /// A [`ConfigError`] if the configuration is invalid.
    pub fn new(config: &GatewayConfig, backend: B) -> Result<Self, ConfigError> {
        Self::with_handler(config, ReplicaHandler { backend })
    }
}

impl<B: Backend> Handler for ReplicaHandler<B> {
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
            let (response, bytes) = self.well_known_page(frontend, path, head, origin).await?;
            return Ok((response, bytes, Some(in_flight)));
        }
        let mut body_permit = in_flight.body_permit();
        let request = frontend.read_request(head, body, &mut body_permit).await?;
        // A large body must first reach the other replicas, so allow one more second per MiB.
        let transfer_allowance = Duration::from_secs((request.body.len() >> 20) as u64);
        let timeout = frontend.limits.certify_timeout() + transfer_allowance;
        let ordering = order(self.backend.clone(), timeout, request);
        let (mut submitted, in_flight) =
            run_to_completion(head.version, in_flight, body_permit, ordering).await?;
        let mut preference = ProofPreference::from_headers(&head.headers);
        if preference == Some(ProofPreference::Certificate) {
            let proof = &mut submitted.proven.proof;
            match self.backend.policy().and_then(|policy| with_certificate(policy, proof)) {
                Some(shorter) => *proof = shorter,
                None => preference = Some(ProofPreference::Inline),
            }
        }
        let method = head.method.as_str();
        let (response, bytes) = frontend.writer.proven(submitted, method, origin, preference)?;
        frontend.counters.count_proven();
        Ok((response, bytes, Some(in_flight)))
    }
}

impl<B: Backend> ReplicaHandler<B> {
    async fn well_known_page(
        &self,
        frontend: &Frontend,
        path: &str,
        head: &Parts,
        origin: Option<&HeaderValue>,
    ) -> Result<(Response<()>, Bytes), Refusal> {
        let page = Page::parse(path)?;
        if !matches!(head.method, Method::GET | Method::HEAD) {
            return Err(codes::METHOD_NOT_ALLOWED.refusal("this page allows only GET and HEAD"));
        }
        let fetched = match page {
            Page::Resource(resource) => {
                let timeout = frontend.limits.certify_timeout();
                let fetched = tokio::time::timeout(timeout, self.backend.fetch(resource)).await;
                fetched.map_err(|_| codes::NOT_READY.refusal("the replica does not respond"))??
            }
            Page::Status => {
                let status = serde_json::to_vec(&self.backend.status().await);
                Fetched {
                    content_type: "application/json",
                    body: status.unwrap_or_default().into(),
                }
            }
            Page::Ready => self.ready().await?,
        };
        Ok(frontend.writer.resource(fetched, page.is_immutable(), origin))
    }

    async fn ready(&self) -> Result<Fetched, Refusal> {
        let status = self.backend.status().await;
        if status.ready {
            return Ok(well_known::ready());
        }
        let reason = status.reason.unwrap_or_else(|| "the replica is not ready".to_owned());
        let code = status.reason_code.as_deref().and_then(codes::explain);
        Err(code.unwrap_or(&codes::NOT_READY).refusal(reason))
    }
}

/// Submits the request, and refuses with `certify-timeout` after `timeout`.
async fn order<B: Backend>(
    backend: B,
    timeout: Duration,
    request: types::Request,
) -> Result<Submitted, Refusal> {
    let submitted = tokio::time::timeout(timeout, backend.submit(request)).await;
    submitted.unwrap_or_else(|_| {
        let detail = format!("no certified response within {} ms", timeout.as_millis());
        Err(codes::CERTIFY_TIMEOUT.refusal(detail))
    })
}
