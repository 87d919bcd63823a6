//! One connection to the instance.

use super::instance::NoAnswer;
use bytes::{Bytes, BytesMut};
use http::{Method, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    body::Incoming,
    client::conn::http1::{Builder, SendRequest},
};
use hyper_util::rt::TokioIo;
use quorate_client::{Endpoint, Url};
use std::{error::Error, time::Duration};
use tokio::{
    net::TcpStream,
    task::{JoinSet, yield_now},
    time::{Instant, timeout_at},
};

/// How long a connection may lie idle and still be used: less than after what servers close one,
/// since a request that meets a closing connection counts as one that may have been executed.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The head of an answer, in bytes, at most: more than any exchange holds.
const HEAD_BYTES_MAX: usize = 128 << 10;

/// See the module. Closed when it is dropped.
#[derive(Debug)]
pub(super) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    last_used: Instant,
    _task: JoinSet<()>,
}

impl Connection {
    /// The old line if it can still be used, else a new one, or the reason why there is none.
    pub(super) async fn reuse_or_open(
        old: Option<Self>,
        endpoint: &Endpoint,
        deadline: Instant,
    ) -> Result<Self, String> {
        // Lets the connection see whether the instance has closed it.
        yield_now().await;
        if let Some(connection) = old.filter(|connection| connection.is_reusable()) {
            return Ok(connection);
        }
        timeout_at(deadline, Self::open(endpoint))
            .await
            .unwrap_or_else(|_| Err("it takes no connection in time".to_owned()))
    }

    /// Whether a call would go over this very connection.
    pub(super) fn is_reusable(&self) -> bool {
        !self.sender.is_closed() && self.sender.is_ready() && self.last_used.elapsed() < IDLE_MAX
    }

    async fn open(endpoint: &Endpoint) -> Result<Self, String> {
        let socket =
            TcpStream::connect(endpoint.address()).await.map_err(|error| error.to_string())?;
        socket.set_nodelay(true).map_err(|error| error.to_string())?;
        let (mut sender, connection) = Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .handshake(TokioIo::new(socket))
            .await
            .map_err(|error| root_cause(&error))?;
        let mut task = JoinSet::new();
        task.spawn(async move {
            // Whoever waits for an answer is told the error, too.
            let _ = connection.await;
        });
        sender.ready().await.map_err(|error| root_cause(&error))?;
        Ok(Self { sender, last_used: Instant::now(), _task: task })
    }

    /// Sends a message; gives it back when nothing of it was written.
    pub(super) async fn send(
        &mut self,
        request: http::Request<Full<Bytes>>,
    ) -> Result<Result<http::Response<Incoming>, http::Request<Full<Bytes>>>, hyper::Error> {
        let sent = self.sender.try_send_request(request).await;
        self.last_used = Instant::now();
        match sent {
            Ok(response) => Ok(Ok(response)),
            Err(mut failure) => match failure.take_message() {
                Some(unsent) => Ok(Err(unsent)),
                None => Err(failure.into_error()),
            },
        }
    }
}

/// What an instance said to its own replica.
#[derive(Debug)]
pub(super) struct Fetched {
    pub(super) status: StatusCode,
    /// Empty where it said none.
    pub(super) content_type: String,
    /// `None` for one that is too long.
    pub(super) body: Option<Bytes>,
}

/// Sends a `POST` without content, on a connection of its own, and tells the answer's status.
pub(super) async fn post(url: &Url) -> Result<StatusCode, NoAnswer> {
    let (_connection, response) = send(Method::POST, url, "", Bytes::new()).await?;
    Ok(response.status())
}

/// Fetches what a URL holds, on a connection of its own.
pub(super) async fn fetch(url: &Url, bytes_max: usize) -> Result<Fetched, NoAnswer> {
    let (_connection, response) = send(Method::GET, url, "", Bytes::new()).await?;
    let (head, incoming) = response.into_parts();
    let content_type = head.headers.get(header::CONTENT_TYPE);
    let content_type = content_type.and_then(|value| value.to_str().ok()).unwrap_or_default();
    let body = read_body(incoming, bytes_max).await?;
    Ok(Fetched { status: head.status, content_type: content_type.to_owned(), body })
}

/// Sends a `PUT`, on a connection of its own, and tells the answer's status.
pub(super) async fn put(
    url: &Url,
    content_type: &str,
    body: Bytes,
) -> Result<StatusCode, NoAnswer> {
    let (_connection, response) = send(Method::PUT, url, content_type, body).await?;
    Ok(response.status())
}

async fn send(
    method: Method,
    url: &Url,
    content_type: &str,
    body: Bytes,
) -> Result<(Connection, http::Response<Incoming>), NoAnswer> {
    let query = if url.query == "?" { "" } else { &url.query };
    let mut request = http::Request::builder()
        .uri(format!("{}{query}", url.path))
        .header(header::HOST, url.endpoint.authority())
        .header(header::ACCEPT_ENCODING, "identity");
    if method != Method::GET {
        request = request.header(header::CONTENT_LENGTH, body.len());
    }
    if !content_type.is_empty() {
        request = request.header(header::CONTENT_TYPE, content_type);
    }
    let to_error = |error: http::Error| NoAnswer::Unreachable(error.to_string());
    let request = request.method(method).body(Full::new(body)).map_err(to_error)?;
    let mut connection = Connection::open(&url.endpoint).await.map_err(NoAnswer::Unreachable)?;
    match connection.send(request).await? {
        Ok(response) => Ok((connection, response)),
        Err(_) => Err(NoAnswer::Unreachable("the connection was closed at once".to_owned())),
    }
}

/// A content, read whole; `None` when it is too long.
pub(super) async fn read_body(
    mut incoming: Incoming,
    bytes_max: usize,
) -> Result<Option<Bytes>, NoAnswer> {
    let mut body = BytesMut::new();
    while let Some(frame) = incoming.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        if body.len() + data.len() > bytes_max {
            return Ok(None);
        }
        body.extend_from_slice(&data);
    }
    Ok(Some(body.freeze()))
}

/// The innermost reason: what a person can act on.
pub(super) fn root_cause(error: &dyn Error) -> String {
    let mut innermost = error;
    while let Some(inner) = innermost.source() {
        innermost = inner;
    }
    innermost.to_string()
}
