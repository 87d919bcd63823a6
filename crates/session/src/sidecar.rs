//! The sidecar in front of an instance. It forwards only requests that the client side has
//! authenticated, and authenticates the program's replies.

use crate::{
    BoxFuture, Tls,
    auth::{CoveredRequest, InstanceKey, MAC, SIGN, SIGNATURE, exchange_digest, hex},
    chain::{ChainHeads, ChainLink, RETRY},
    client_side::Reply,
    exchange::{HttpClient, PROGRAM_IDLE_TIMEOUT, set_header},
    listener::{OpenWork, serve_http_as, serve_until},
    retry::{RefusedRetries, ResponseCache},
    silence::Silence,
};
use bytes::Bytes;
use http::{Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::HttpConnector;
use quorate_client::Endpoint;
use quorate_system::locked;
use std::{
    collections::{HashSet, VecDeque},
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::net::TcpListener;

/// How many connections are served, and how long a request's headers may take to arrive.
const CONNECTIONS_MAX: usize = 1_000;
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a program may take to reply. No client side waits longer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3600);

/// How many request names are remembered, so that no request is forwarded twice.
const SEEN_MAX: usize = 1 << 20;

/// The bodies of refusals. A client side may vote on them (on the first two only if it has no
/// keys), so they must not change: the sidecars may run different releases.
const TOO_LARGE: &str = "the content is too long\n";
const FORBIDDEN: &str = "this middle tier takes new requests of its client side alone\n";
const KEY_REUSED: &str = "the Idempotency-Key was used for another request\n";
const KEY_HAD_EFFECT: &str = concat!(
    r#"{"title":"idempotency-key-had-effect","status":409,"#,
    r#""detail":"an earlier request with this Idempotency-Key may have made all or some of its "#,
    r#"changes, and its response is lost; a retry changes nothing, so read the data","#,
    r#""code":"idempotency-key-had-effect"}"#,
);

/// The sidecar in front of one instance.
pub struct Sidecar {
    shared: Arc<Shared>,
    listener: TcpListener,
    address: SocketAddr,
    tls: Option<Tls>,
}

struct Shared {
    program: Mutex<Endpoint>,
    key: InstanceKey,
    client: HttpClient<HttpConnector>,
    body_bytes_max: usize,
    heads: Mutex<ChainHeads>,
    responses: ResponseCache,
    refused_retries: RefusedRetries,
    silence: Silence,
    seen: Mutex<(HashSet<String>, VecDeque<String>)>,
}

impl Sidecar {
    /// Listens on `listen` for requests to forward to `program`.
    pub async fn open(
        listen: SocketAddr,
        program: Endpoint,
        key: InstanceKey,
        body_bytes_max: usize,
        refused_retries: RefusedRetries,
    ) -> io::Result<Self> {
        let listener = TcpListener::bind(listen).await?;
        let address = listener.local_addr()?;
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let client = HttpClient::new(connector, PROGRAM_IDLE_TIMEOUT, body_bytes_max);
        let program = Mutex::new(program);
        let (heads, responses, silence, seen) = Default::default();
        let shared = Shared {
            program,
            key,
            client,
            body_bytes_max,
            heads,
            responses,
            refused_retries,
            silence,
            seen,
        };
        Ok(Self { shared: Arc::new(shared), listener, address, tls: None })
    }

    /// Requires TLS from the client side, if a certificate is given.
    #[must_use]
    pub fn with_tls(self, tls: Option<Tls>) -> Self {
        Self { tls, ..self }
    }

    /// Returns the address on which the sidecar listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a function that sets the program's endpoint after a restart.
    pub fn endpoint_setter(&self) -> impl Fn(Endpoint) + Send + Sync + use<> {
        let shared = Arc::clone(&self.shared);
        move |endpoint| *locked(&shared.program) = endpoint
    }

    /// Returns a function that waits until several requests in a row have had no response within
    /// `limit`.
    pub fn silence_watcher(&self, limit: Duration) -> impl Fn() -> BoxFuture<'static, ()> + use<> {
        let shared = Arc::clone(&self.shared);
        move || {
            let shared = Arc::clone(&shared);
            Box::pin(async move { shared.silence.lasts(limit).await })
        }
    }

    /// Serves the client side until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        self.run_until(Box::pin(std::future::pending()), Duration::ZERO)
    }

    /// Serves the client side until `stop`. Then gives the open requests `limit` to end.
    pub fn run_until(
        self,
        stop: BoxFuture<'static, ()>,
        limit: Duration,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let serve = |socket, work: OpenWork| {
                let (shared, tls) = (Arc::clone(&self.shared), self.tls.clone());
                async move {
                    let Ok(socket) = crate::tls::accept(tls.as_ref(), socket).await else { return };
                    let handle = |request| Arc::clone(&shared).handle(request, work.clone());
                    serve_http_as(work.clone(), socket, HEADER_TIMEOUT, handle).await;
                }
            };
            serve_until(self.listener, CONNECTIONS_MAX, serve, stop, limit).await;
        })
    }
}

fn key_had_effect() -> Response<Bytes> {
    let mut response = refusal(StatusCode::CONFLICT, KEY_HAD_EFFECT);
    set_header(response.headers_mut(), "content-type", "application/problem+json");
    response
}

fn refusal(status: StatusCode, reason: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = Response::new(reason.into());
    *response.status_mut() = status;
    response
}

/// Marks a response that does not come from the program, and therefore gets no MAC.
#[derive(Clone)]
struct Unauthenticated;

fn bad_gateway(reason: impl Into<Bytes>) -> Response<Bytes> {
    let mut response = refusal(StatusCode::BAD_GATEWAY, reason);
    response.extensions_mut().insert(Unauthenticated);
    response
}

impl Shared {
    /// Records a request's name. Returns whether it is new.
    fn mark_seen(&self, name: &str) -> bool {
        let (names, order) = &mut *locked(&self.seen);
        if !names.insert(name.to_owned()) {
            return false;
        }
        order.push_back(name.to_owned());
        if order.len() > SEEN_MAX {
            order.pop_front().map(|oldest| names.remove(&oldest));
        }
        true
    }

    async fn handle(
        self: Arc<Self>,
        request: Request<Incoming>,
        work: OpenWork,
    ) -> Response<Bytes> {
        let (mut head, body) = request.into_parts();
        let Ok(body) = Limited::new(body, self.body_bytes_max).collect().await else {
            return refusal(StatusCode::PAYLOAD_TOO_LARGE, TOO_LARGE);
        };
        let covered = CoveredRequest::new(&head, &head.headers, body.to_bytes());
        let request_digest = covered.digest();
        let text = |name: &str| head.headers.get(name).and_then(|it| it.to_str().ok());
        let is_authentic = text(MAC).is_some_and(|mac| self.key.mac.check(mac, &request_digest));
        let name = text("quorate-request").unwrap_or_default().to_owned();
        if !is_authentic || !self.mark_seen(&name) {
            return refusal(StatusCode::FORBIDDEN, FORBIDDEN);
        }
        let link = ChainLink::parse(&covered).ok_or("the request's name does not match its hash");
        if let Err(reason) = link.and_then(|link| locked(&self.heads).advance(&link)) {
            tracing::warn!(request = name, reason, "the client side broke a session's hash chain");
            return refusal(StatusCode::CONFLICT, reason);
        }
        let retry = text(RETRY).map(str::to_owned);
        let must_sign = head.headers.remove(SIGN).is_some();
        head.headers.remove(MAC);
        let CoveredRequest { method, target, body, .. } = covered;
        let (shared, request) = (Arc::clone(&self), Request::from_parts(head, Full::new(body)));
        let is_keyed = retry.is_some();
        let respond = async move {
            let (forward, _work) = (shared.forward(request, &target), work);
            let response = shared.responses.respond_once(retry.as_deref(), forward).await;
            response.unwrap_or_else(|_| refusal(StatusCode::UNPROCESSABLE_ENTITY, KEY_REUSED))
        };
        let awaited = self.silence.begin();
        // In its own task, the response is cached for a retry even if the client side gives up.
        let response = if is_keyed { tokio::spawn(respond).await } else { Ok(respond.await) };
        awaited.answered();
        let mut response = response.unwrap_or_else(|_| bad_gateway("the sidecar is stopping\n"));
        // A 5xx would only tell the client to try again.
        if self.refused_retries.take(&name) && response.status().is_server_error() {
            response = key_had_effect();
        }
        if response.extensions().get::<Unauthenticated>().is_some() {
            return response;
        }
        let (mut head, body) = response.into_parts();
        let digest = exchange_digest(&request_digest, &Reply::new(&method, &head, body.clone()));
        set_header(&mut head.headers, MAC, &self.key.mac.compute(&digest));
        if must_sign {
            set_header(&mut head.headers, SIGNATURE, &hex(&self.key.sign(&digest)));
        }
        head.headers.remove(header::TRANSFER_ENCODING);
        head.headers.remove(header::CONNECTION);
        Response::from_parts(head, body)
    }

    async fn forward(&self, mut request: Request<Full<Bytes>>, target: &str) -> Response<Bytes> {
        let program = locked(&self.program).clone();
        let uri = Uri::builder().scheme("http").authority(program.address());
        let Ok(uri) = uri.path_and_query(target).build() else {
            return bad_gateway("the path is invalid\n");
        };
        *request.uri_mut() = uri;
        let result = tokio::time::timeout(RESPONSE_TIMEOUT, self.client.send(request)).await;
        let result = result.unwrap_or_else(|_| Err("it timed out".to_owned()));
        result.unwrap_or_else(|reason| bad_gateway(format!("the program: {reason}\n")))
    }
}
