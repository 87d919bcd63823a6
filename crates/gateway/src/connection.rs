//! Serves one connection, and holds the state that its requests share.

use crate::{
    codes, date,
    guard::{Departure, GuardedSocket, PendingRefusal},
    limits::{HEADER_LINES_MAX, Limits, ROUTER_LINES, transfer_time},
    quota::{BodyPermit, ConnectionPermit, RequestPermit},
    socket::Stream,
    tls::Tls,
    waits::WaitPermit,
};
use axum::body::Body;
use bytes::Bytes;
use http::{Request, Response, header::DATE};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto,
};
use quorate_system::sockets::is_own_client;
use quorate_types::Refusal;
use std::{
    convert::Infallible,
    future::poll_fn,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::Poll,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::OnceCell,
    sync::watch,
    task::spawn_blocking,
    time::{Instant, sleep_until},
};

/// A future whose code is compiled where it is boxed, instead of in every crate that awaits it.
pub(crate) type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Responds to the requests of a connection. It is a trait object, so that the HTTP server is
/// compiled only once.
pub(crate) trait Responder: Send + Sync {
    /// Responds to one request. A failure also results in a response.
    fn respond(
        &self,
        connection: Arc<Connection>,
        request: Request<Incoming>,
    ) -> BoxFuture<'_, Response<Body>>;
}

/// The state that the requests of one connection share.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) pending_refusal: PendingRefusal,
    pub(crate) limits: Arc<Limits>,
    permit: ConnectionPermit,
    requests_started: AtomicU64,
    requests_open: AtomicUsize,
    unsent: UnsentResponses,
    /// The bytes that the client has accepted since the watchdog's last check.
    bytes_written: Arc<AtomicUsize>,
    departure: Arc<Departure>,
    /// The client's address and the listener's.
    ends: Option<[SocketAddr; 2]>,
    is_own_client: OnceCell<bool>,
}

impl Connection {
    pub(crate) fn new(
        limits: Arc<Limits>,
        permit: ConnectionPermit,
        ends: Option<[SocketAddr; 2]>,
    ) -> Self {
        Self {
            ends,
            is_own_client: OnceCell::new(),
            pending_refusal: PendingRefusal::default(),
            limits,
            permit,
            requests_started: AtomicU64::new(0),
            requests_open: AtomicUsize::new(0),
            unsent: UnsentResponses::default(),
            bytes_written: Arc::default(),
            departure: Arc::default(),
        }
    }

    /// Whether the client is a process of this user, or of root. The kernel's table can be long.
    pub(crate) async fn has_own_client(&self) -> bool {
        let Some([client, server]) = self.ends else { return false };
        let ask =
            async || spawn_blocking(move || is_own_client(client, server)).await.unwrap_or(false);
        *self.is_own_client.get_or_init(ask).await
    }

    /// Whether the client has a loopback address.
    pub(crate) fn has_local_client(&self) -> bool {
        self.ends.is_some_and(|[client, _server]| client.ip().to_canonical().is_loopback())
    }

    /// Returns once an HTTP/1 client has closed the connection, or its own direction.
    pub(crate) async fn left(&self) {
        self.departure.wait().await;
    }

    pub(crate) fn has_requests(&self) -> bool {
        self.requests_open.load(Relaxed) > 0
    }

    /// Counts a request as in progress. Refuses with 429 or 503 if there are too many.
    pub(crate) fn start_request(self: &Arc<Self>) -> Result<InFlightRequest, Refusal> {
        let permit = self.permit.start_request(&self.limits)?;
        Ok(InFlightRequest { open: self.keep_open(), permit, wait: None, generation: None })
    }

    /// Counts a request as in progress, without a limit on their number.
    pub(crate) fn keep_open(self: &Arc<Self>) -> OpenRequest {
        self.requests_started.fetch_add(1, Relaxed);
        self.requests_open.fetch_add(1, Relaxed);
        OpenRequest { connection: self.clone() }
    }
}

/// Keeps a connection from counting as idle.
#[derive(Debug)]
pub(crate) struct OpenRequest {
    connection: Arc<Connection>,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.connection.requests_open.fetch_sub(1, Relaxed);
    }
}

/// Counts a request as in progress until the last byte of its response reaches the socket.
#[derive(Debug)]
pub(crate) struct InFlightRequest {
    open: OpenRequest,
    pub(crate) permit: RequestPermit,
    /// Counts the request instead, from the beginning of its wait on.
    wait: Option<WaitPermit>,
    generation: Option<usize>,
}

impl InFlightRequest {
    /// Returns an empty permit for the request's body.
    pub(crate) fn body_permit(&self) -> BodyPermit {
        self.permit.body_permit()
    }

    /// Waits for an event, or until the client has left. Once it waits, the request takes no room
    /// from others, although it keeps its connection open.
    pub(crate) async fn wait_for(
        &mut self,
        event: impl Future<Output = ()>,
    ) -> Result<(), Refusal> {
        let mut event = pin!(event);
        // A request that need not wait is work like any other, and keeps its permit.
        if poll_fn(|context| Poll::Ready(event.as_mut().poll(context).is_ready())).await {
            return Ok(());
        }
        let Connection { permit, limits, departure, .. } = &*self.open.connection;
        let wait = self.wait.insert(permit.start_wait(&mut self.permit, limits));
        tokio::select! {
            biased;
            () = event => Ok(()),
            // A client that has only closed its own direction still reads the response.
            () = departure.wait() => Ok(()),
            () = wait.displaced() => Err(codes::GATEWAY_BUSY.refusal("too many requests wait")),
        }
    }

    /// Keeps the request in progress until the returned bytes are dropped. In HTTP/2, that happens
    /// only after the client's flow control has let them through.
    pub(crate) fn attach_to(mut self, body: Bytes) -> Bytes {
        if body.is_empty() {
            return body;
        }
        self.generation = Some(self.open.connection.unsent.add());
        Bytes::from_owner(ResponseBody { body, _request: self })
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        if let Some(generation) = self.generation {
            self.open.connection.unsent.remove(generation);
        }
    }
}

struct ResponseBody {
    body: Bytes,
    _request: InFlightRequest,
}

impl AsRef<[u8]> for ResponseBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// Counts the responses that the client has not read yet, by the tick in which they became ready.
/// Three generations are enough to detect one that is older than a full tick.
#[derive(Debug, Default)]
struct UnsentResponses {
    generation: AtomicUsize,
    counts: [AtomicUsize; 3],
}

impl UnsentResponses {
    fn add(&self) -> usize {
        let generation = self.generation.load(Relaxed);
        self.counts[generation % 3].fetch_add(1, Relaxed);
        generation
    }

    fn remove(&self, generation: usize) {
        self.counts[generation % 3].fetch_sub(1, Relaxed);
    }

    /// Advances by one tick, unless a response is older than a full tick. Returns whether one is.
    fn tick(&self) -> bool {
        let next = self.generation.load(Relaxed).wrapping_add(1);
        let stuck = self.counts[next % 3].load(Relaxed) > 0;
        if !stuck {
            self.generation.store(next, Relaxed);
        }
        stuck
    }
}

/// Returns hyper's settings for all connections of a listener.
pub(crate) fn builder(limits: &Limits) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new()).title_case_headers(true);
    builder
        .http1()
        .timer(TokioTimer::new())
        // The guard times out heads, responds with 408, and exempts idle connections. hyper's
        // timeout would cost a timer per request, and close connections without a response.
        .header_read_timeout(None)
        .half_close(true)
        .max_headers(HEADER_LINES_MAX + ROUTER_LINES)
        .max_buf_size(limits.head_bytes_max.max(64 << 10));
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(limits.streams_max)
        // This exceeds our own limit, so that a head between the two gets a problem document.
        .max_header_list_size(u32::try_from(limits.head_bytes_max * 4).unwrap_or(u32::MAX))
        .max_pending_accept_reset_streams(20)
        .max_local_error_reset_streams(1024)
        .keep_alive_interval(limits.idle_timeout() / 2)
        .keep_alive_timeout(limits.header_timeout());
    builder
}

/// Serves a connection until it closes. A TLS handshake must finish within the header timeout.
pub(crate) async fn serve_connection(
    tls: Option<Tls>,
    builder: Arc<auto::Builder<TokioExecutor>>,
    responder: Arc<dyn Responder>,
    socket: Stream,
    connection: Arc<Connection>,
    mut stop: watch::Receiver<bool>,
) {
    let socket = match socket {
        Stream::Tcp(socket, _peer) => socket,
        Stream::Unix(file) => {
            return serve_stream(builder, responder, file, connection, stop).await;
        }
    };
    let Some(tls) = tls else {
        return serve_stream(builder, responder, socket, connection, stop).await;
    };
    let handshake = tokio::time::timeout(connection.limits.header_timeout(), tls.accept(socket));
    let socket = tokio::select! {
        result = handshake => match result {
            Ok(Ok(socket)) => socket,
            Ok(Err(error)) => return tracing::debug!(%error, "a handshake failed"),
            Err(_) => return,
        },
        _ = stop.wait_for(|&stop| stop) => return,
    };
    serve_stream(builder, responder, socket, connection, stop).await;
}

/// Serves HTTP on a plain or encrypted stream until it closes.
async fn serve_stream<S: AsyncRead + AsyncWrite + Send + Unpin + 'static>(
    builder: Arc<auto::Builder<TokioExecutor>>,
    responder: Arc<dyn Responder>,
    socket: S,
    connection: Arc<Connection>,
    mut stop: watch::Receiver<bool>,
) {
    let limits = connection.limits.clone();
    let (refusal, written) = (connection.pending_refusal.clone(), connection.bytes_written.clone());
    let guard =
        GuardedSocket::new(socket, limits.clone(), refusal, written, connection.departure.clone());
    let shared = connection.clone();
    let service = service_fn(move |request| {
        let (responder, connection) = (responder.clone(), shared.clone());
        async move {
            let mut response = responder.respond(connection, request).await;
            response.headers_mut().entry(DATE).or_insert_with(date::now);
            Ok::<_, Infallible>(response)
        }
    });
    let mut serving = pin!(builder.serve_connection(TokioIo::new(guard), service));
    let mut watchdog = Watchdog::new(&limits);
    let mut closing = false;
    loop {
        tokio::select! {
            result = serving.as_mut() => {
                if let Err(error) = result {
                    tracing::debug!(%error, "a connection ended");
                }
                return;
            }
            _ = stop.wait_for(|&stop| stop), if !closing => {
                closing = true;
                serving.as_mut().graceful_shutdown();
            }
            () = sleep_until(watchdog.next_tick) => match watchdog.tick(&connection, closing) {
                Liveness::Alive => {}
                Liveness::Idle => {
                    closing = true;
                    serving.as_mut().graceful_shutdown();
                }
                Liveness::Stuck => return,
            },
        }
    }
}

/// Detects what the socket's timeouts miss: HTTP/2 connections without requests, and streams whose
/// response the client does not read.
struct Watchdog {
    next_tick: Instant,
    period: Duration,
    next_response_check: Instant,
    write_timeout: Duration,
    /// How long the oldest response has been overdue.
    overdue: Duration,
    idle_timeout: Duration,
    idle_since: Instant,
    requests_started: u64,
}

enum Liveness {
    Alive,
    Idle,
    Stuck,
}

impl Watchdog {
    fn new(limits: &Limits) -> Self {
        let (idle_timeout, write_timeout) = (limits.idle_timeout(), limits.write_timeout());
        let period = idle_timeout.min(write_timeout).max(Duration::from_millis(10));
        let now = Instant::now();
        Self {
            next_tick: now + period,
            period,
            next_response_check: now + write_timeout,
            write_timeout,
            overdue: Duration::ZERO,
            idle_timeout,
            idle_since: now,
            requests_started: 0,
        }
    }

    /// An overdue response may continue while the client reads at the minimum rate or faster, but
    /// no longer than the largest body takes at that rate.
    fn is_stuck(&mut self, is_overdue: bool, bytes_written: usize, limits: &Limits) -> bool {
        self.overdue = if is_overdue { self.overdue + self.write_timeout } else { Duration::ZERO };
        let is_slow = transfer_time(bytes_written) < self.write_timeout;
        is_overdue && (is_slow || self.overdue > transfer_time(limits.body_bytes_max))
    }

    fn tick(&mut self, connection: &Connection, closing: bool) -> Liveness {
        let now = self.next_tick;
        self.next_tick += self.period;
        if now >= self.next_response_check {
            self.next_response_check = now + self.write_timeout;
            let bytes_written = connection.bytes_written.swap(0, Relaxed);
            if self.is_stuck(connection.unsent.tick(), bytes_written, &connection.limits) {
                return Liveness::Stuck;
            }
        }
        let requests_started = connection.requests_started.load(Relaxed);
        if requests_started != self.requests_started || connection.requests_open.load(Relaxed) > 0 {
            (self.requests_started, self.idle_since) = (requests_started, now);
            return Liveness::Alive;
        }
        match now.duration_since(self.idle_since) >= self.idle_timeout {
            true if closing => Liveness::Stuck,
            true => {
                self.idle_since = now;
                Liveness::Idle
            }
            false => Liveness::Alive,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quota::Quota;

    #[tokio::test]
    async fn only_a_request_that_has_waited_gives_its_room_up() {
        let (quota, limits) = (Arc::new(Quota::default()), Arc::new(Limits::default()));
        let permit = quota.connect([10, 0, 0, 1].into(), &limits).unwrap();
        let mut request = Arc::new(Connection::new(limits, permit, None)).start_request().unwrap();
        request.wait_for(async {}).await.unwrap();
        assert_eq!((quota.in_flight(), quota.waits()), (1, 0));
        request.wait_for(tokio::task::yield_now()).await.unwrap();
        assert_eq!((quota.in_flight(), quota.waits()), (0, 1));
    }

    #[test]
    fn a_client_may_read_a_large_response_slowly_but_not_forever() {
        let limits = Limits { body_bytes_max: 32 << 20, ..Limits::default() };
        let ticks = |bytes_per_s: usize| {
            let mut watchdog = Watchdog::new(&limits);
            (0..100).take_while(|_| !watchdog.is_stuck(true, 30 * bytes_per_s, &limits)).count()
        };
        assert_eq!([ticks(0), ticks(31 << 10), ticks(32 << 10), ticks(9 << 20)], [0, 0, 34, 34]);
        assert!(!Watchdog::new(&limits).is_stuck(false, 0, &limits));
    }

    #[test]
    fn a_response_is_stuck_when_it_is_older_than_a_full_tick() {
        let unsent = UnsentResponses::default();
        let first = unsent.add();
        assert!(!unsent.tick());
        let second = unsent.add();
        assert!(!unsent.tick());
        assert!(unsent.tick());
        unsent.remove(first);
        assert!(!unsent.tick());
        assert!(unsent.tick());
        unsent.remove(second);
        assert!((0..9).all(|_| !unsent.tick()));
    }
}
