//! The operations listener: `/livez`, `/readyz`, `/metrics`, `/status`, `/ui`, new versions of the
//! service's program, accepted differences, and fault control.
//!
//! For `/ui`, it also serves the policy and the log's entries, which are public. Their exchanges
//! need a token (`log`).
//!
//! It listens on loopback by default. A request is the *operator's* if a process of the replica's
//! user or of root has sent it, and no web page could have: it has no `Origin`, and its `Host` is
//! no domain other than `localhost`, which prevents DNS rebinding. Everybody else reads what the
//! public reads, and needs a signature for every change.

mod log;
mod sequencer;

pub use log::{LogPage, LogQuery};
pub use sequencer::{SequencerOperations, serve_sequencer_operations};

use crate::{
    Audience, Status,
    backend::{
        NewAcceptance, NewVersion, RecordedAcceptance, Resource, ResourceBody, StagedVersion,
    },
    codes,
    connection::{BoxFuture, Connection, Responder},
    counters::Counters,
    limits::Limits,
    quota::Quota,
    response::problem,
    server::Server,
    ui,
    well_known::{PREFIX, Page},
};
use axum::{
    Extension, Router,
    body::{Body, Bytes, to_bytes},
    extract::{Path, Request, State},
    http::{HeaderValue, Method, StatusCode, header},
    middleware::{self, Next},
    response::{IntoResponse, Response},
    routing::{get, post},
};
use hyper::body::{Body as _, Incoming};
use quorate_types::Refusal;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{net::IpAddr, sync::Arc, time::Duration};
use tokio::{net::TcpListener, time::timeout};
use tower::ServiceExt as _;

/// The node behind an operations listener. A clone is a handle to the same node.
pub trait OperationsBackend: Clone + Send + Sync + 'static {
    /// Checks whether this replica would answer a request now.
    ///
    /// # Errors
    /// A [`Refusal`] (503) with the reason.
    fn ready(&self, audience: Audience) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Returns all metrics in the Prometheus text format.
    fn metrics_text(&self) -> String;

    /// Returns the replica's status.
    fn status(&self, audience: Audience) -> impl Future<Output = Status> + Send;

    /// Reads a resource that the replica publishes.
    ///
    /// # Errors
    /// The same as [`Backend::fetch`](crate::Backend::fetch).
    fn published(
        &self,
        resource: Resource,
    ) -> impl Future<Output = Result<ResourceBody, Refusal>> + Send;

    /// Searches the log's exchanges, for somebody on this machine.
    ///
    /// # Errors
    /// A [`Refusal`] unless the query has the operator's token.
    fn search(&self, _query: LogQuery) -> impl Future<Output = Result<Bytes, Refusal>> + Send {
        async { Err(codes::NOT_FOUND.refusal("this node has no log")) }
    }

    /// Injects a fault. `None` clears it.
    ///
    /// # Errors
    /// A [`Refusal`] (403) unless this is a development cluster.
    fn set_fault(&self, fault: Option<Fault>) -> impl Future<Output = Result<(), Refusal>> + Send;

    /// Stores a version of the service's program, and accepts it if the operator says so.
    ///
    /// # Errors
    /// A [`Refusal`] if the version cannot be used here, or the acceptance was not ordered.
    fn deploy(
        &self,
        version: NewVersion,
        _sender: Audience,
    ) -> impl Future<Output = Result<StagedVersion, Refusal>> + Send {
        let run = version.run;
        async move { Err(codes::NOT_FOUND.refusal(format!("this node cannot deploy `{run}`"))) }
    }

    /// Records in the log that the operator accepts a difference between a replay and the log.
    ///
    /// # Errors
    /// A [`Refusal`] if the acceptance is malformed, is not signed, or was not ordered.
    fn accept(
        &self,
        _acceptance: NewAcceptance,
        _sender: Audience,
    ) -> impl Future<Output = Result<RecordedAcceptance, Refusal>> + Send {
        async { Err(codes::NOT_FOUND.refusal("this node replays no log")) }
    }
}

/// A fault to inject. An example in JSON is `{"fault":"delay","ms":250}`.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(tag = "fault", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// Corrupt what the replica signs and what it serves.
    CorruptResponses,
    /// Send nothing to other replicas.
    Mute,
    /// Send everything late.
    Delay {
        /// The delay in milliseconds.
        ms: u64,
    },
    /// Propose and vote differently to different replicas.
    Equivocate,
    /// Answer requests with old valid answers.
    Replay,
    /// Close and refuse the links with other sites.
    Cut,
    /// Send nothing to other sites, but keep the links.
    DropWan,
}

/// Serves the operations listener until `shutdown` completes. It has the gateway's protections
/// against slow clients and malformed requests.
pub async fn serve_operations<B: OperationsBackend>(
    listener: TcpListener,
    limits: Limits,
    backend: B,
    shutdown: impl Future<Output = ()> + Send,
) {
    serve(listener, limits, router(backend), shutdown).await;
}

async fn serve(
    listener: TcpListener,
    limits: Limits,
    router: Router,
    shutdown: impl Future<Output = ()> + Send,
) {
    let quota = Arc::new(Quota::default());
    let server = Server {
        responder: Arc::new(Operations(router)),
        limits: Arc::new(limits),
        counters: Counters::new(quota.clone()),
        quota,
        tls: None,
    };
    server.serve(listener.into(), Box::pin(shutdown)).await;
}

/// Returns the routes of the operations listener.
fn router<B: OperationsBackend>(backend: B) -> Router {
    let routes = Router::new()
        .route("/readyz", get(readyz::<B>))
        .route("/metrics", get(metrics::<B>))
        .route("/status", get(status::<B>))
        .route(&format!("{PREFIX}{{*page}}"), get(published::<B>))
        .merge(log::routes())
        .route("/fault", post(set_fault::<B>).delete(clear_fault::<B>))
        .route("/deploy", post(deploy::<B>))
        .route("/accept-difference", post(accept::<B>));
    with_common_routes(routes, backend)
}

/// Adds the routes and the checks that replicas and sequencers have in common.
fn with_common_routes<B: Clone + Send + Sync + 'static>(routes: Router<B>, backend: B) -> Router {
    routes
        .route("/livez", get(async || "live\n"))
        .route("/ui", get(async || ui::page()))
        .route("/ui/{file}", get(ui_file))
        .fallback(async || not_found())
        .layer(middleware::from_fn(refuse_web_pages))
        .with_state(backend)
}

/// The maximum size of the JSON for a fault.
const FAULT_BYTES_MAX: usize = 4096;

/// The maximum size of the JSON for a program version or an acceptance.
const VERSION_BYTES_MAX: usize = 512 << 10;

const BODY_TIMEOUT: Duration = Duration::from_secs(5);

struct Operations(Router);

impl Responder for Operations {
    fn respond(
        &self,
        connection: Arc<Connection>,
        mut request: http::Request<Incoming>,
    ) -> BoxFuture<'_, Response> {
        Box::pin(async move {
            if let Err(refusal) = connection.pending_refusal.check(request.uri()) {
                return problem_response(&refusal);
            }
            // A deployment's rehearsal may take longer than a connection may be idle.
            let _in_progress = connection.keep_open();
            let is_web_page = may_be_web_page(&request);
            request.extensions_mut().insert(Sender { connection: connection.clone(), is_web_page });
            let Ok(response) = self.0.clone().oneshot(request).await;
            response
        })
    }
}

/// Who has sent a request.
#[derive(Clone)]
struct Sender {
    connection: Arc<Connection>,
    is_web_page: bool,
}

type SentBy = Extension<Sender>;

impl Sender {
    async fn audience(&self) -> Audience {
        let is_operator = !self.is_web_page && self.connection.has_own_client().await;
        if is_operator { Audience::Operators } else { Audience::Public }
    }

    /// Runs a check of readiness. Most probes pass, and then need no look at the kernel's table.
    async fn check<F: Future<Output = Result<(), Refusal>>>(
        &self,
        check: impl Fn(Audience) -> F,
    ) -> Routed {
        if let Err(public) = check(Audience::Public).await {
            match self.audience().await {
                Audience::Operators => check(Audience::Operators).await?,
                _ => return Err(public.into()),
            }
        }
        Ok("ready\n".into_response())
    }

    async fn check_may_inject(&self) -> Result<(), Refusal> {
        match self.audience().await {
            Audience::Operators => Ok(()),
            _ => Err(codes::FAULTS_REFUSED.refusal("only the replica's user may inject faults")),
        }
    }
}

/// A refusal that a route returns as a problem document.
struct Problem(Refusal);

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Self {
        Self(refusal)
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        problem_response(&self.0)
    }
}

type Routed = Result<Response, Problem>;

async fn readyz<B: OperationsBackend>(State(backend): State<B>, sender: SentBy) -> Routed {
    sender.check(|audience| backend.ready(audience)).await
}

async fn metrics<B: OperationsBackend>(State(backend): State<B>) -> Response {
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    ([(header::CONTENT_TYPE, content_type)], backend.metrics_text()).into_response()
}

async fn status<B: OperationsBackend>(State(backend): State<B>, sender: SentBy) -> Routed {
    json_response(&backend.status(sender.audience().await).await)
}

fn json_response(value: &impl Serialize) -> Routed {
    let json = serde_json::to_vec(value);
    let json = json.map_err(|error| codes::NOT_READY.refusal(error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], json).into_response())
}

async fn ui_file(Path(name): Path<String>) -> Response {
    ui::file(&name).unwrap_or_else(not_found)
}

/// Serves the policy and the log, for `/ui`.
async fn published<B: OperationsBackend>(State(backend): State<B>, path: Path<String>) -> Routed {
    let resource = match Page::parse(&path)? {
        Page::Resource(Resource::Proof(_) | Resource::Exchange(_) | Resource::Engine(_))
        | Page::Status
        | Page::Ready => return Ok(not_found()),
        Page::Resource(resource) => resource,
    };
    Ok(uncached(backend.published(resource).await?))
}

fn uncached(ResourceBody { content_type, body }: ResourceBody) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-cache"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, body).into_response()
}

fn not_found() -> Response {
    problem_response(&codes::NOT_FOUND.refusal("there is no such page"))
}

async fn set_fault<B: OperationsBackend>(
    State(backend): State<B>,
    sender: SentBy,
    request: Request,
) -> Routed {
    sender.check_may_inject().await?;
    backend.set_fault(Some(read_json(request, FAULT_BYTES_MAX).await?)).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn clear_fault<B: OperationsBackend>(State(backend): State<B>, sender: SentBy) -> Routed {
    sender.check_may_inject().await?;
    backend.set_fault(None).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

async fn deploy<B: OperationsBackend>(
    State(backend): State<B>,
    sender: SentBy,
    request: Request,
) -> Routed {
    let version = read_json(request, VERSION_BYTES_MAX).await?;
    // A rehearsal can take minutes. An operator who has given up must not vote after it.
    tokio::select! {
        biased;
        staged = backend.deploy(version, sender.audience().await) => json_response(&staged?),
        () = sender.connection.left() => {
            Err(codes::NOT_READY.refusal("the client has closed its connection").into())
        }
    }
}

async fn accept<B: OperationsBackend>(
    State(backend): State<B>,
    sender: SentBy,
    request: Request,
) -> Routed {
    let acceptance = read_json(request, VERSION_BYTES_MAX).await?;
    json_response(&backend.accept(acceptance, sender.audience().await).await?)
}

async fn read_json<T: DeserializeOwned>(request: Request, bytes_max: usize) -> Result<T, Refusal> {
    // A web page can send other content types across origins without a preflight.
    let content_type = request.headers().get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    if !content_type.is_some_and(|value| value.starts_with(b"application/json")) {
        return Err(codes::FAULT_MALFORMED.refusal("the body is not application/json"));
    }
    let body = read_body(request.into_body(), bytes_max).await?;
    serde_json::from_slice(&body).map_err(|error| codes::FAULT_MALFORMED.refusal(error.to_string()))
}

async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, Refusal> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(codes::BODY_TOO_LARGE.refusal(format!("the body exceeds {bytes_max} bytes")));
    }
    match timeout(BODY_TIMEOUT, to_bytes(body, bytes_max)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        Ok(Err(_)) => Err(codes::BODY_TOO_LARGE.refusal("the body is too large or incomplete")),
        Err(_) => Err(codes::BODY_TIMEOUT.refusal("the body did not arrive in time")),
    }
}

fn problem_response(refusal: &Refusal) -> Response {
    let (response, body) = problem(refusal);
    response.map(|()| Body::from(body))
}

/// Refuses changes that a web page could have requested. Also turns the router's 405 into a problem
/// document.
async fn refuse_web_pages(sender: SentBy, request: Request, next: Next) -> Response {
    if sender.is_web_page && !matches!(*request.method(), Method::GET | Method::HEAD) {
        let detail = "web pages cannot make changes; address this listener by IP or as localhost";
        return problem_response(&codes::FAULTS_REFUSED.refusal(detail));
    }
    let allowed = match request.uri().path() {
        "/fault" => "POST, DELETE",
        "/deploy" | "/accept-difference" => "POST",
        _ => "GET, HEAD",
    };
    let response = next.run(request).await;
    if response.status() != StatusCode::METHOD_NOT_ALLOWED {
        return response;
    }
    let detail = format!("this page allows only {allowed}");
    let mut refused = problem_response(&codes::METHOD_NOT_ALLOWED.refusal(detail));
    refused.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    refused
}

fn may_be_web_page(request: &http::Request<Incoming>) -> bool {
    let headers = request.headers();
    let host_header = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    let host = request.uri().authority().map(http::uri::Authority::as_str).or(host_header);
    headers.contains_key(header::ORIGIN) || !host.is_some_and(is_local_or_numeric)
}

/// Returns whether a `Host` is `localhost` or an IP address, which DNS rebinding cannot produce.
fn is_local_or_numeric(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_has_one_form_in_json() {
        for (fault, json) in [
            (Fault::CorruptResponses, r#"{"fault":"corrupt-responses"}"#),
            (Fault::Mute, r#"{"fault":"mute"}"#),
            (Fault::Delay { ms: 250 }, r#"{"fault":"delay","ms":250}"#),
            (Fault::Equivocate, r#"{"fault":"equivocate"}"#),
            (Fault::Replay, r#"{"fault":"replay"}"#),
        ] {
            assert_eq!(serde_json::to_string(&fault).unwrap(), json);
            assert_eq!(serde_json::from_str::<Fault>(json).unwrap(), fault);
        }
        assert!(serde_json::from_str::<Fault>(r#"{"fault":"delay"}"#).is_err());
        assert!(serde_json::from_str::<Fault>(r#"{"fault":"sleep"}"#).is_err());
    }

    #[test]
    fn only_localhost_and_ip_addresses_are_trusted_hosts() {
        for host in ["localhost", "LOCALHOST:7500", "127.0.0.1:7500", "[::1]:7500", "10.1.2.3"] {
            assert!(is_local_or_numeric(host), "{host}");
        }
        for host in ["", "evil.example", "evil.example:7500", "localhost.evil.example", "[x]:1"] {
            assert!(!is_local_or_numeric(host), "{host}");
        }
    }
}
