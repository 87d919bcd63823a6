//! The gateway in front of a replica: submits each request, and responds with a proof.

use crate::{
    backend::{Backend, ResourceBody, TimedResponse},
    codes,
    config::{ConfigError, GatewayConfig},
    frontend::Permits,
    listener::{Call, Forwarded, Handler, Listener},
    response::{ProofPreference, Reply},
    well_known::{self, PLAIN_TEXT, Page},
};
use quorate_proof::certificate::with_certificate;
use quorate_types::{Refusal, Request};
use std::time::Duration;
use tokio::time::timeout;

/// An HTTP gateway in front of one replica.
pub type Gateway<B> = Listener<ReplicaHandler<B>>;

/// Submits each request to a replica, and builds the response with its proof.
pub struct ReplicaHandler<B> {
    backend: B,
}

impl<B: Backend> Gateway<B> {
    /// Creates a gateway in front of a replica.
    pub fn new(config: &GatewayConfig, backend: B) -> Result<Self, ConfigError> {
        Self::with_handler(config, ReplicaHandler { backend })
    }
}

impl<B: Backend> Handler for ReplicaHandler<B> {
    async fn page(&self, call: Call<'_>, path: &str) -> Result<Reply, Refusal> {
        let page = Page::parse(path)?;
        well_known::check_method(call.head)?;
        let fetched = match page {
            Page::Resource(resource) => {
                let fetched = timeout(call.limits.certify_timeout(), self.backend.fetch(resource));
                let silent = |_| codes::NOT_READY.refusal("the replica does not respond");
                fetched.await.map_err(silent)??
            }
            Page::Status => {
                let json = serde_json::to_vec(&self.backend.status().await).unwrap_or_default();
                ResourceBody { content_type: "application/json", body: json.into() }
            }
            Page::Ready => ready(&self.backend).await?,
        };
        Ok(call.writer.resource(fetched, page.is_immutable(), call.origin))
    }

    async fn forward(&self, call: Call<'_>, request: Request, permits: Permits) -> Forwarded {
        let limit = call.limits.certify_timeout_for(request.body.len());
        let ordering = order(self.backend.clone(), limit, request);
        let (TimedResponse { mut proven, timing }, in_flight) =
            permits.hold_during(ordering).await?;
        let mut preference = ProofPreference::from_headers(&call.head.headers);
        if preference == Some(ProofPreference::Certificate) {
            match self.backend.policy().and_then(|policy| with_certificate(policy, &proven.proof)) {
                Some(shorter) => proven.proof = shorter,
                None => preference = Some(ProofPreference::Inline),
            }
        }
        let method = call.head.method.as_str();
        let reply = call.writer.certified(proven, Some(timing), method, call.origin, preference)?;
        Ok((reply, in_flight))
    }
}

async fn ready(backend: &impl Backend) -> Result<ResourceBody, Refusal> {
    let status = backend.status().await;
    if status.ready {
        return Ok(ResourceBody { content_type: PLAIN_TEXT, body: "ready\n".into() });
    }
    let reason = status.reason.unwrap_or_else(|| "the replica is not ready".to_owned());
    let code = status.reason_code.as_deref().and_then(codes::explain);
    Err(code.unwrap_or(&codes::NOT_READY).refusal(reason))
}

/// Submits the request, and refuses with `certify-timeout` after `limit`.
async fn order<B: Backend>(
    backend: B,
    limit: Duration,
    request: Request,
) -> Result<TimedResponse, Refusal> {
    timeout(limit, backend.submit(request)).await.map_err(|_| {
        let detail = format!("no certified response within {} ms", limit.as_millis());
        codes::CERTIFY_TIMEOUT.refusal(detail)
    })?
}
