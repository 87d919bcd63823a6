//! The client side: an HTTP proxy between clients and 2f + 1 equal instances.
//!
//! It sends each request to all instances, in the order of its session. The client gets the reply
//! on which f + 1 of them agree.

mod instance;
mod reply;
mod request;
pub(crate) mod sessions;

pub(crate) use reply::Reply;

use crate::{
    BoxFuture, Incident, Tls,
    auth::ClientKey,
    exchange::set_header,
    listener::{OpenWork, serve_http_as, serve_until},
    metrics::{PerReplica, write_counter},
    retry::{KeyReused, ResponseCache, retry_id},
    saved::SavedExchange,
    workers::worker_of,
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header, request::Parts};
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use instance::Instance;
use quorate_client::{Authorities, Endpoint};
use quorate_system::locked;
use quorate_types::{Committee, CommitteeError, FaultModel, ReplicaId, Tally};
use reply::{BallotState, ReplyBallot};
use request::{OutgoingRequest, forward};
use sessions::{COOKIE, RequestQueue, Sessions, random_name, session_cookie};
use std::{
    io,
    net::{IpAddr, SocketAddr},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use thiserror::Error;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    sync::{Mutex, Semaphore, broadcast, mpsc},
    time::{Instant, timeout_at},
};

/// How many clients may be connected.
const CONNECTIONS_MAX: usize = 2_000;

/// How long a client may take to send a request's headers.
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// The configuration of a client side.
#[derive(Clone, Debug)]
pub struct ClientSideOptions {
    /// The address for clients; port 0 picks a free one.
    pub listen: SocketAddr,
    /// The instances, in the order of their ids.
    pub replicas: Vec<Endpoint>,
    /// How many requests may be in progress at once. This must not exceed the smallest connection
    /// pool of an instance, or the instances could deadlock.
    pub concurrency: usize,
    /// How many [workers](crate::workers) each instance has, or 0. It replaces `concurrency`.
    pub workers: usize,
    /// How long instances may take to reply.
    pub timeout: Duration,
    /// The size limit for the body of a request or a reply.
    pub body_bytes_max: usize,
    /// One key per instance. If empty, requests and replies are not authenticated.
    pub keys: Vec<ClientKey>,
    /// The folder in which each accepted exchange is saved, signed by f + 1 instances.
    pub save: Option<PathBuf>,
    /// Whether to vote on replies. If not, the first reply wins; this is only for benchmarks.
    pub votes: bool,
    /// The certificate for clients, which then have to use TLS.
    pub tls: Option<Tls>,
    /// The certificate authorities for instances with `https` URLs.
    pub authorities: Authorities,
}

/// An error that keeps the client side from starting.
#[derive(Debug, Error)]
pub enum ClientSideError {
    /// The number of instances is not valid.
    #[error("{0}")]
    Replicas(CommitteeError),
    /// There is not exactly one key per instance.
    #[error("there are {0} keys for {1} instances")]
    Keys(usize, usize),
    /// The address cannot be bound.
    #[error("{0}: {1}")]
    Listen(SocketAddr, io::Error),
}

impl ClientSideError {
    /// Returns the stable code for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Replicas(_) => "session-replicas",
            Self::Keys(..) => "session-keys",
            Self::Listen(..) => "session-listen",
        }
    }
}

/// The metrics of a client side.
#[derive(Debug)]
pub struct ClientSideCounters {
    /// Requests that got f + 1 equal replies.
    pub agreed: AtomicU64,
    /// Requests that did not.
    pub failed: AtomicU64,
    /// For each instance, its replies that differed from the accepted one.
    pub deviations: PerReplica,
}

impl ClientSideCounters {
    /// Returns the metrics in Prometheus's text format.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = String::new();
        let help = "Requests that got f + 1 equal replies.";
        write_counter("quorate_session_agreed_total", help, &self.agreed, &mut text);
        let help = "Requests that did not get f + 1 equal replies.";
        write_counter("quorate_session_failed_total", help, &self.failed, &mut text);
        let help = "Replies that differed from the accepted one.";
        self.deviations.write("quorate_session_deviations_total", help, &mut text);
        text
    }
}

/// The proxy that sends each request to all instances and votes on their replies.
pub struct ClientSide {
    shared: Arc<Shared>,
    listener: TcpListener,
    address: SocketAddr,
}

struct Shared {
    options: ClientSideOptions,
    committee: Committee,
    instances: Vec<Arc<Instance>>,
    sessions: Sessions,
    concurrency: Semaphore,
    /// Orders each worker's requests, as a session's lock and queue do.
    workers: Vec<Mutex<RequestQueue>>,
    responses: ResponseCache,
    counters: Arc<ClientSideCounters>,
    incidents: broadcast::Sender<Incident>,
}

impl ClientSide {
    /// Checks the options and binds the address.
    pub fn open(options: ClientSideOptions) -> BoxFuture<'static, Result<Self, ClientSideError>> {
        Box::pin(async move {
            let n = u16::try_from(options.replicas.len()).unwrap_or(u16::MAX);
            let committee =
                Committee::new(n, FaultModel::Hybrid).map_err(ClientSideError::Replicas)?;
            let listen = |reason| ClientSideError::Listen(options.listen, reason);
            let listener = TcpListener::bind(options.listen).await.map_err(listen)?;
            let address = listener.local_addr().map_err(listen)?;
            if !options.keys.is_empty() && options.keys.len() != committee.n() {
                return Err(ClientSideError::Keys(options.keys.len(), committee.n()));
            }
            let mut keys = options.keys.iter().cloned();
            let instance =
                |it: &Endpoint| Arc::new(Instance::new(it.clone(), keys.next(), &options));
            let (agreed, failed) = Default::default();
            let deviations = PerReplica::new(committee.n());
            let shared = Shared {
                committee,
                instances: options.replicas.iter().map(instance).collect(),
                sessions: Sessions::new(committee.n()),
                concurrency: Semaphore::new(options.concurrency.max(options.workers).max(1)),
                workers: (0..options.workers)
                    .map(|_| RequestQueue::new(committee.n()).into())
                    .collect(),
                responses: ResponseCache::default(),
                counters: Arc::new(ClientSideCounters { agreed, failed, deviations }),
                incidents: broadcast::channel(1000).0,
                options,
            };
            Ok(Self { shared: Arc::new(shared), listener, address })
        })
    }

    /// Returns the address on which the client side listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the metrics.
    #[must_use]
    pub fn counters(&self) -> Arc<ClientSideCounters> {
        Arc::clone(&self.shared.counters)
    }

    /// Subscribes to future incidents.
    #[must_use]
    pub fn incidents(&self) -> broadcast::Receiver<Incident> {
        self.shared.incidents.subscribe()
    }

    /// Returns a function that sets an instance's endpoint after a restart.
    pub fn endpoint_setter(&self) -> impl Fn(u16, Endpoint) + Send + Sync + use<> {
        let shared = Arc::clone(&self.shared);
        move |replica, endpoint| {
            if let Some(instance) = shared.instances.get(usize::from(replica)) {
                *locked(&instance.endpoint) = endpoint;
            }
        }
    }

    /// Serves clients until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        self.run_until(Box::pin(std::future::pending()))
    }

    /// Serves clients until `stop`, and then finishes the open requests.
    pub fn run_until(self, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let serve = |socket, work| serve(Arc::clone(&self.shared), socket, work);
            let limit = self.shared.options.timeout;
            serve_until(self.listener, CONNECTIONS_MAX, serve, stop, limit).await;
        })
    }
}

async fn serve(shared: Arc<Shared>, socket: TcpStream, work: OpenWork) {
    let Ok(peer) = socket.peer_addr() else { return };
    let Ok(socket) = crate::tls::accept(shared.options.tls.as_ref(), socket).await else { return };
    let handle = |request| shared.handle(request, peer.ip(), work.clone());
    serve_http_as(work.clone(), socket, HEADER_TIMEOUT, handle).await;
}

/// Whether a request is a WebSocket's handshake. Other offers to upgrade, such as h2c and TLS, come
/// with ordinary requests and are ignored (RFC 9110, section 7.8).
fn opens_websocket(headers: &http::HeaderMap) -> bool {
    let offers = headers.get_all(header::UPGRADE).iter().filter_map(|value| value.to_str().ok());
    let mut names = offers.flat_map(|value| value.split([',', '/'])).map(str::trim);
    names.any(|name| name.eq_ignore_ascii_case("websocket"))
}

/// Builds an error response of the client side itself.
fn problem(status: StatusCode, code: &str, detail: &str) -> Response<Bytes> {
    let body = serde_json::json!({
        "title": code, "status": status.as_u16(), "detail": detail, "code": code,
    });
    let mut response = Response::new(body.to_string().into());
    *response.status_mut() = status;
    set_header(response.headers_mut(), "content-type", "application/problem+json");
    response
}

fn stopping() -> Response<Bytes> {
    problem(StatusCode::SERVICE_UNAVAILABLE, "session-ended", "the client side is stopping")
}

impl Shared {
    async fn handle(
        self: &Arc<Self>,
        request: Request<Incoming>,
        peer: IpAddr,
        work: OpenWork,
    ) -> Response<Bytes> {
        let (mut head, body) = request.into_parts();
        if opens_websocket(&head.headers) {
            let detail = "WebSockets cannot be voted on";
            return problem(StatusCode::NOT_IMPLEMENTED, "session-upgrade", detail);
        }
        let bytes_max = self.options.body_bytes_max;
        let Ok(body) = Limited::new(body, bytes_max).collect().await.map(|it| it.to_bytes()) else {
            let detail = format!("the request body is larger than {bytes_max} bytes");
            return problem(StatusCode::PAYLOAD_TOO_LARGE, "session-too-large", &detail);
        };
        let (retry, shared) = (retry_id(&head, &body), Arc::clone(self));
        head.headers = forward(&head.headers, peer, self.options.tls.is_some());
        // If the client disconnects, its request still counts against `concurrency` while instances
        // work on it, and its response is cached for a retry.
        let task = tokio::spawn(async move {
            let (retry, _work) = (retry.as_deref(), work);
            shared.responses.respond_once(retry, shared.send(&head, body, retry)).await
        });
        match task.await {
            Ok(Ok(response)) => response,
            Ok(Err(KeyReused)) => {
                let detail =
                    "the Idempotency-Key was used for another request, or with other cookies";
                problem(StatusCode::UNPROCESSABLE_ENTITY, "idempotency-key-reused", detail)
            }
            Err(_) => stopping(),
        }
    }

    /// Appends a request to its session, and returns the response.
    async fn send(
        self: &Arc<Self>,
        head: &Parts,
        body: Bytes,
        retry: Option<&str>,
    ) -> Response<Bytes> {
        let Ok((name, time)) = random_name() else {
            let detail = "the operating system provides no randomness";
            return problem(StatusCode::INTERNAL_SERVER_ERROR, "key-randomness", detail);
        };
        let cookies = head.headers.get_all(header::COOKIE).iter();
        let cookie = cookies.filter_map(|it| session_cookie(it.to_str().ok()?)).next();
        let (session, is_new) = self.sessions.find_or_create(cookie, &name);
        let mut state = session.state.lock().await;
        let mut worker = match worker_of(&session.name, self.workers.len()) {
            Some(number) => Some(self.workers[number].lock().await),
            None => None,
        };
        let Ok(_permit) = self.concurrency.acquire().await else { return stopping() };
        let request = OutgoingRequest::next(head, body, &session.name, &mut state, time, retry);
        let mut response =
            self.broadcast(request, worker.as_deref_mut().unwrap_or(&mut state.queue)).await;
        if is_new {
            let secure = if self.options.tls.is_some() { "; Secure" } else { "" };
            let cookie =
                format!("{COOKIE}={}; Path=/; HttpOnly; SameSite=Lax{secure}", session.name);
            if let Ok(cookie) = HeaderValue::from_str(&cookie) {
                response.headers_mut().append(header::SET_COOKIE, cookie);
            }
        }
        response
    }

    /// Sends a request to all instances, and returns as soon as f + 1 replies are equal. Later
    /// replies are still compared.
    async fn broadcast(
        self: &Arc<Self>,
        request: OutgoingRequest,
        queue: &mut RequestQueue,
    ) -> Response<Bytes> {
        let request = Arc::new(request);
        let deadline = Instant::now() + self.options.timeout;
        let (sender, mut receiver) = mpsc::channel(self.instances.len());
        for (index, instance) in self.instances.iter().enumerate() {
            let (previous, done) = queue.enqueue(index);
            let (instance, request) = (Arc::clone(instance), Arc::clone(&request));
            let (sender, shared) = (sender.clone(), Arc::clone(self));
            let replica = ReplicaId(u16::try_from(index).unwrap_or(0));
            tokio::spawn(async move {
                let answer = async {
                    if let Some(previous) = previous {
                        let _ = previous.await;
                    }
                    instance.send(&request).await
                };
                let reply = timeout_at(deadline, answer).await;
                let reply = reply.unwrap_or_else(|_| Err("it timed out".to_owned()));
                drop(done);
                // An outage is reported once, not for each request.
                let was_silent = instance.is_silent.swap(reply.is_err(), Ordering::Relaxed);
                if let (Err(reason), false) = (&reply, was_silent) {
                    let reason = format!("it did not reply: {reason}");
                    shared.report_incident(Some(replica.0), &request, reason);
                }
                let _ = sender.send((replica, reply)).await;
            });
        }
        drop(sender);
        let (mut ballot, mut signed) = (ReplyBallot::new(self.committee), Vec::new());
        let (mut repeated, mut last_failure) = (Tally::new(self.committee), String::new());
        while let Some((replica, answer)) = receiver.recv().await {
            let answer =
                answer.map_err(|it| last_failure = format!(" (r{}: {it})", replica.0)).ok();
            repeated.extend(answer.as_ref().filter(|it| it.is_repeated).map(|_| replica));
            let (reply, signature) = answer.map(|it| (it.reply, it.signature)).unzip();
            signed.extend(signature.flatten().map(|signature| (replica, signature)));
            match ballot.add(replica, reply) {
                BallotState::Open if self.options.votes => {}
                BallotState::Agreed | BallotState::Open => {
                    self.counters.agreed.fetch_add(1, Ordering::Relaxed);
                    let response = accepted_response(&ballot, &request);
                    self.save(&ballot, &request, signed).await;
                    let shared = Arc::clone(self);
                    tokio::spawn(async move {
                        while let Some((replica, answer)) = receiver.recv().await {
                            ballot.add(replica, answer.ok().map(|it| it.reply));
                        }
                        // If a correct sidecar answered a retry from its cache, blame nobody: the
                        // gate makes the retry fail on an instance that lost its cached reply.
                        if !repeated.has_one_correct() && shared.options.votes {
                            shared.report_deviations(&ballot, &request);
                        }
                    });
                    return response;
                }
                BallotState::Failed => break,
            }
        }
        self.counters.failed.fetch_add(1, Ordering::Relaxed);
        let reason = ballot.failure_reason() + &last_failure;
        self.report_incident(None, &request, reason);
        // The reason quotes replies that no quorum vouches for. They may hold an instance's
        // secrets.
        let detail = "too few instances gave the same reply; the client side's output says why";
        problem(StatusCode::BAD_GATEWAY, "session-no-agreement", detail)
    }

    /// Saves an exchange with the signatures of the instances that agreed.
    async fn save(
        &self,
        ballot: &ReplyBallot,
        request: &OutgoingRequest,
        signed: Vec<(ReplicaId, String)>,
    ) {
        let Some((dir, (reply, voters))) = self.options.save.as_ref().zip(ballot.agreed()) else {
            return;
        };
        let mut saved = SavedExchange::new(&request.name, &request.covered, reply);
        let signatures = signed.iter().filter(|(replica, _)| voters.contains(*replica));
        saved.signatures = signatures.map(|(it, signature)| (it.0, signature.clone())).collect();
        let path = dir.join(format!("{}.json", request.name));
        let text = serde_json::to_vec(&saved).unwrap_or_default();
        let write = async {
            // An exchange holds passwords and cookies, so only the owner may read it.
            let mut options = tokio::fs::File::options();
            let mut file =
                options.write(true).create(true).truncate(true).mode(0o600).open(&path).await?;
            file.write_all(&text).await?;
            file.flush().await
        };
        if let Err(error) = write.await {
            tracing::warn!(path = %path.display(), %error, "could not save an exchange");
        }
    }

    /// Reports the instances whose replies differ from the accepted one.
    fn report_deviations(&self, ballot: &ReplyBallot, request: &OutgoingRequest) {
        for (replica, reason) in ballot.deviations() {
            self.counters.deviations.add(replica);
            tracing::warn!(replica, request = request.name, reason, "a reply differs");
            self.report_incident(Some(replica), request, reason);
        }
    }

    fn report_incident(&self, replica: Option<u16>, request: &OutgoingRequest, reason: String) {
        let about = format!("{} {}", request.covered.method, request.covered.target);
        let request = request.name.clone();
        // Sending fails only if there is no subscriber.
        let _ = self.incidents.send(Incident { replica, request, about, reason });
    }
}

fn accepted_response(ballot: &ReplyBallot, request: &OutgoingRequest) -> Response<Bytes> {
    let Some((reply, voters)) = ballot.agreed().or_else(|| ballot.first()) else {
        return problem(StatusCode::BAD_GATEWAY, "session-no-agreement", "no instance replied");
    };
    let mut response = Response::new(reply.body.clone());
    *response.status_mut() = StatusCode::from_u16(reply.status).unwrap_or(StatusCode::BAD_GATEWAY);
    *response.headers_mut() = reply.header_map();
    let voters: Vec<String> = voters.members().map(|it| format!("r{}", it.0)).collect();
    set_header(response.headers_mut(), "quorate-request", &request.name);
    set_header(response.headers_mut(), "quorate-agreed", &voters.join(" "));
    response
}

#[cfg(test)]
mod tests;
