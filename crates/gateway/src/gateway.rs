//! The gateway in front of a replica: submits each request, and responds with a proof.

use crate::{
    Resource,
    admission::random_salt,
    backend::{Backend, ResourceBody, TimedResponse, Timing},
    browser::is_from_browser,
    codes,
    config::{ConfigError, GatewayConfig},
    connection::BoxFuture,
    deadline::wait_for_response,
    frontend::Permits,
    limits::HOPS,
    listener::{Call, Forwarded, Handler, Listener},
    response::{ProofPreference, Reply, without_inline_proof},
    well_known::{self, PLAIN_TEXT, Page},
};
use http::{HeaderMap, HeaderValue};
use quorate_proof::{
    GroupId, GroupOrigin, ReadKind, certificate::with_certificate, delivery::RETRY_WITH_NEW_KEY,
    idempotency, read::READ,
};
use quorate_types::{Proven, Refusal, Request};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;

/// A request that gateways have passed on this often is going round in circles.
const HOPS_MAX: u8 = 3;

/// How often a request is submitted again after full slots.
const RESUBMISSIONS_MAX: usize = 8;

/// How long a client waits for a larger head. Front ends often allow 30 s.
const HEAD_WAIT_MAX: Duration = Duration::from_secs(25);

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
    fn awaited<'a>(
        &'a self,
        call: Call<'a>,
        path: &str,
    ) -> Result<Option<BoxFuture<'a, ()>>, Refusal> {
        if !matches!(Page::parse(path)?, Page::Resource(Resource::Checkpoint)) {
            return Ok(None);
        }
        well_known::check_method(call.head)?;
        let Some(size) = well_known::awaited_size(call.head.uri.query())? else { return Ok(None) };
        Ok(Some(Box::pin(async move {
            tokio::select! {
                _ = timeout(HEAD_WAIT_MAX, self.backend.wait_for_head(size)) => {}
                _ = call.stopping.wait() => {}
            }
        })))
    }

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
        let (backend, headers, policy) =
            (self.backend.clone(), &call.head.headers, self.backend.policy());
        let hops = match policy.as_ref().and_then(|it| it.group()) {
            Some(_) => hops(headers)?,
            None => hops(headers).unwrap_or(0),
        };
        let other = backend.route(&request)?;
        if other.is_some() {
            permits.in_flight.permit.check_may_forward(&permits.body_permit, call.limits)?;
        }
        let is_browser = is_from_browser(headers);
        // A browser cannot ask for that. What is not on a read route is ordered anyway.
        let unasked = (other.is_none() && is_browser).then_some(ReadKind::Current);
        let errand = Errand {
            limit: call.limits.certify_timeout_for(request.body.len()),
            read: read_kind(headers)?.or(unasked),
            request,
            hops,
        };
        let (Answer { mut proven, timing, other }, in_flight) =
            permits.hold_during(errand.run(backend, other)).await?;
        let was_withheld = other.is_none() && self.backend.was_withheld(&proven);
        let now = self.backend.policy();
        let own = now.as_ref().and_then(|it| it.group());
        let mut preference = ProofPreference::from_headers(headers);
        if preference == Some(ProofPreference::Aggregate) {
            match self.backend.aggregate(&proven.proof).await {
                Some(shorter) => proven.proof = shorter,
                None => preference = None,
            }
        }
        if let Some(own) = own {
            preference = preference_in_group(preference, own, hops, other.is_some());
        }
        if preference == Some(ProofPreference::Certificate) && other.is_none() {
            // If the members have changed meanwhile, either policy may have signed.
            let lasting = policy.zip(now).filter(|it| Arc::ptr_eq(&it.0, &it.1));
            match lasting.and_then(|it| with_certificate(&it.0, &proven.proof)) {
                Some(shorter) => proven.proof = shorter,
                None => preference = Some(ProofPreference::Inline),
            }
        }
        // The other group may have split.
        let signer = other.and_then(|_| proven.proof.lines().find_map(GroupOrigin::parse));
        let group = signer.map(|it| it.group).or(other).or(own);
        let mut reply = call.writer.certified(
            proven,
            timing,
            call.head.method.as_str(),
            call.origin,
            preference,
        )?;
        if let Some(Ok(group)) = group.map(|it| HeaderValue::try_from(it.to_string())) {
            reply.0.headers_mut().insert("quorate-group", group);
        }
        if is_browser {
            without_inline_proof(&mut reply);
        }
        if was_withheld {
            let (name, value) = RETRY_WITH_NEW_KEY;
            reply.0.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Ok((reply, in_flight))
    }
}

/// A link to the proof would name another entry at another group's gateway. The header `Prefer`
/// stays as the client sent it, because the proof binds it.
fn preference_in_group(
    asked: Option<ProofPreference>,
    own: GroupId,
    hops: u8,
    is_relayed: bool,
) -> Option<ProofPreference> {
    match asked {
        Some(ProofPreference::Link) if hops == 0 && !is_relayed && own != GroupId::ROOT => None,
        _ if hops == 0 && !is_relayed => asked,
        Some(ProofPreference::None) if hops == 0 => asked,
        Some(ProofPreference::Certificate) => asked,
        _ => Some(ProofPreference::Inline),
    }
}

/// A request on its way to the group that owns it.
struct Errand {
    request: Request,
    read: Option<ReadKind>,
    hops: u8,
    limit: Duration,
}

struct Answer {
    proven: Proven,
    timing: Option<Timing>,
    /// The group to which the request was relayed.
    other: Option<GroupId>,
}

impl Errand {
    async fn run(self, backend: impl Backend, other: Option<GroupId>) -> Result<Answer, Refusal> {
        let Self { request, read, hops, limit } = self;
        let group = match other {
            Some(group) => group,
            None => match order(backend.clone(), limit, &request, read).await {
                // This group has split, and the other half may get the request.
                Err(refusal) if refusal.code == codes::GROUP_WRONG.name => {
                    backend.route(&request)?.ok_or(refusal)?
                }
                ordered => {
                    return ordered.map(|it| Answer {
                        proven: it.proven,
                        timing: Some(it.timing),
                        other,
                    });
                }
            },
        };
        let proven =
            Box::pin(relay(backend, group, request, hops, read)).await.map_err(
                |it| match other {
                    Some(_) => it,
                    None => codes::GROUP_SILENT.refusal(format!(
                        "{}; the request may have been executed before the split",
                        it.detail
                    )),
                },
            )?;
        Ok(Answer { proven, timing: None, other: Some(group) })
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
    request: &Request,
    read: Option<ReadKind>,
) -> Result<TimedResponse, Refusal> {
    if let Some(kind) = read
        && let Ok(Some(proven)) = timeout(limit, backend.read(request, kind)).await
    {
        return Ok(TimedResponse { proven, timing: Timing::default() });
    }
    let late = || {
        let detail = format!("no certified response within {} ms", limit.as_millis());
        codes::CERTIFY_TIMEOUT.refusal(detail)
    };
    let response = submit_until_executed(&backend, request);
    wait_for_response(limit, || backend.busy_until(), response).await.ok_or_else(late)?
}

/// A full slot has spent a request's key or signature. Any other request only needs a new salt.
async fn submit_until_executed(
    backend: &impl Backend,
    request: &Request,
) -> Result<TimedResponse, Refusal> {
    let is_spent = request.signature.is_some() || request.field(idempotency::HEADER).is_some();
    let mut salt = request.salt;
    let mut left = if is_spent { 0 } else { RESUBMISSIONS_MAX };
    loop {
        let response = backend.submit(Request { salt, ..request.clone() }).await?;
        if left == 0 || !backend.was_withheld(&response.proven) {
            return Ok(response);
        }
        salt = random_salt()?;
        left -= 1;
    }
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
