//! The gateway in front of a replica: submits each request, and responds with a proof.

use crate::{
    Resource,
    backend::{Backend, ResourceBody, TimedResponse, Timing},
    codes,
    config::{ConfigError, GatewayConfig},
    deadline::wait_for_response,
    frontend::Permits,
    limits::HOPS,
    listener::{Call, Forwarded, Handler, Listener},
    response::{ProofPreference, Reply},
    well_known::{self, PLAIN_TEXT, Page},
};
use http::{HeaderMap, HeaderValue};
use quorate_proof::{GroupId, Policy, ReadKind, certificate::with_certificate, read::READ};
use quorate_types::{Proven, Refusal, Request};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// A request that gateways have passed on this often is going round in circles.
const HOPS_MAX: u8 = 3;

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
            Page::Resource(mut resource) => {
                if resource == Resource::Policies
                    && let Some(name) =
                        call.head.uri.query().and_then(|it| it.strip_prefix("group="))
                {
                    resource = Resource::PoliciesOf(
                        GroupId::parse(name)
                            .ok_or_else(|| codes::NOT_FOUND.refusal("there is no such group"))?,
                    );
                }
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
        let Some(own) = self.backend.policy().and_then(|it| it.group()) else {
            return self
                .answer(call, request, permits, ProofPreference::from_headers(&call.head.headers))
                .await;
        };
        let (hops, other) = (hops(&call.head.headers)?, self.backend.route(&request)?);
        // A link to the proof would name another entry at another group's gateway. The header
        // `Prefer` stays as the client sent it, because the proof binds it.
        let preference = match ProofPreference::from_headers(&call.head.headers) {
            Some(ProofPreference::Link) if hops == 0 && other.is_none() && own != GroupId::ROOT => {
                None
            }
            asked if hops == 0 && other.is_none() => asked,
            asked @ Some(ProofPreference::None) if hops == 0 => asked,
            asked @ Some(ProofPreference::Certificate) => asked,
            _ => Some(ProofPreference::Inline),
        };
        let (mut reply, in_flight) = match other {
            None => self.answer(call, request, permits, preference).await?,
            Some(group) => {
                permits.in_flight.permit.check_may_forward(&permits.body_permit, call.limits)?;
                let (proven, in_flight) = permits
                    .hold_during(relay(
                        self.backend.clone(),
                        group,
                        request,
                        hops,
                        read_kind(&call.head.headers)?,
                    ))
                    .await?;
                (
                    call.writer.certified(
                        proven,
                        None,
                        call.head.method.as_str(),
                        call.origin,
                        preference,
                    )?,
                    in_flight,
                )
            }
        };
        if let Ok(group) = HeaderValue::try_from(other.unwrap_or(own).to_string()) {
            reply.0.headers_mut().insert("quorate-group", group);
        }
        Ok((reply, in_flight))
    }
}

impl<B: Backend> ReplicaHandler<B> {
    async fn answer(
        &self,
        call: Call<'_>,
        request: Request,
        permits: Permits,
        mut preference: Option<ProofPreference>,
    ) -> Forwarded {
        let limit = call.limits.certify_timeout_for(request.body.len());
        let policy = self.backend.policy();
        let ordering = order(self.backend.clone(), limit, request, read_kind(&call.head.headers)?);
        let (TimedResponse { mut proven, timing }, in_flight) =
            permits.hold_during(ordering).await?;
        if preference == Some(ProofPreference::Certificate) {
            // If the members have changed meanwhile, either policy may have signed.
            let lasts =
                |it: &Arc<Policy>| self.backend.policy().is_some_and(|now| Arc::ptr_eq(it, &now));
            match policy.filter(lasts).and_then(|policy| with_certificate(&policy, &proven.proof)) {
                Some(shorter) => proven.proof = shorter,
                None => preference = Some(ProofPreference::Inline),
            }
        }
        let method = call.head.method.as_str();
        let reply = call.writer.certified(proven, Some(timing), method, call.origin, preference)?;
        Ok((reply, in_flight))
    }
}

/// Returns how many gateways have passed a request on.
fn hops(headers: &HeaderMap) -> Result<u8, Refusal> {
    let mut values = headers.get_all(HOPS).iter();
    let Some(first) = values.next() else { return Ok(0) };
    let hops =
        first.to_str().ok().and_then(|it| it.parse().ok()).filter(|_| values.next().is_none());
    hops.ok_or_else(|| codes::FORWARDED_MALFORMED.refusal("Quorate-Forwarded is not one number"))
}

async fn relay(
    backend: impl Backend,
    group: GroupId,
    request: Request,
    hops: u8,
    read: Option<ReadKind>,
) -> Result<Proven, Refusal> {
    if hops >= HOPS_MAX {
        return Err(codes::GROUP_DOWN.refusal(format!(
            "{hops} gateways have passed this request on without reaching {group}"
        )));
    }
    backend.forward(group, request, hops + 1, read).await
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
    read: Option<ReadKind>,
) -> Result<TimedResponse, Refusal> {
    if let Some(kind) = read
        && let Ok(Some(proven)) = timeout(limit, backend.read(&request, kind)).await
    {
        return Ok(TimedResponse { proven, timing: Timing::default() });
    }
    wait_for_response(limit, || backend.switch_end(), backend.submit(request)).await.ok_or_else(
        || {
            let detail = format!("no certified response within {} ms", limit.as_millis());
            codes::CERTIFY_TIMEOUT.refusal(detail)
        },
    )?
}

/// Returns the kind of read without ordering that a request asks for, if any.
fn read_kind(headers: &HeaderMap) -> Result<Option<ReadKind>, Refusal> {
    let mut values = headers.get_all(READ).iter();
    let Some(first) = values.next() else { return Ok(None) };
    let kind =
        first.to_str().ok().and_then(|it| it.parse().ok()).filter(|_| values.next().is_none());
    let detail = "Quorate-Read must be one value, `current` or `after=N`, in lower case";
    kind.map(Some).ok_or_else(|| codes::READ_MALFORMED.refusal(detail))
}
