//! HTTP/1.1 connections to the instance.

use super::{
    instance::NoAnswer,
    timed::{SocketWatch, Transport},
};
use crate::program::InstanceAddress;
use bytes::{Bytes, BytesMut};
use http::{Method, StatusCode, header};
use http_body_util::{BodyExt as _, Full};
use hyper::{
    body::{Body as _, Incoming},
    client::conn::http1::{Builder, SendRequest},
};
use hyper_util::rt::TokioIo;
use quorate_client::Url;
use std::{error::Error, time::Duration};
use tokio::{
    net::TcpStream,
    task::{JoinSet, yield_now},
    time::{Instant, timeout_at},
};

/// How long a connection may be idle and still be reused. It is below the idle timeouts of servers,
/// because a request that meets a closing connection counts as possibly executed.
const IDLE_MAX: Duration = Duration::from_secs(1);

/// The maximum size of a response head. No exchange can hold that much.
const HEAD_BYTES_MAX: usize = 128 << 10;

pub(crate) type Request = http::Request<Full<Bytes>>;
type Response = http::Response<Incoming>;

/// A connection to the instance. Dropping it closes it.
#[derive(Debug)]
pub(crate) struct Connection {
    sender: SendRequest<Full<Bytes>>,
    last_used: Instant,
    _task: JoinSet<hyper::Result<()>>,
}

impl Connection {
    /// Returns the old connection if it is reusable, and otherwise opens a new one.
    pub(crate) async fn reuse_or_open(
        old: Option<Self>,
        address: &InstanceAddress,
        deadline: Instant,
    ) -> Result<Self, NoAnswer> {
        // Lets the connection's task notice whether the instance has closed it.
        yield_now().await;
        if let Some(connection) = old.filter(|connection| connection.is_reusable()) {
            return Ok(connection);
        }
        let opened = timeout_at(deadline, Self::open(address)).await;
        opened.unwrap_or_else(|_| Err("connecting timed out".into())).map_err(NoAnswer::Unreachable)
    }

    /// Returns whether the next call would use this connection.
    pub(crate) fn is_reusable(&self) -> bool {
        !self.sender.is_closed() && self.sender.is_ready() && self.last_used.elapsed() < IDLE_MAX
    }

    /// Like [`Self::reuse_or_open`], for a program whose timers follow the log. Its idle timeout
    /// has fired by now or not, so real time must not decide.
    pub(super) async fn reuse_or_open_timed(
        old: Option<(Self, Transport)>,
        address: &InstanceAddress,
        deadline: Instant,
    ) -> Result<(Self, Transport), NoAnswer> {
        if let Some((connection, transport)) = old
            && transport.is_open()
            && !transport.has_news()
            && connection.sender.is_ready()
        {
            return Ok((connection, transport));
        }
        let opened = timeout_at(deadline, Self::open_timed(address)).await;
        opened.unwrap_or_else(|_| Err("connecting timed out".into())).map_err(NoAnswer::Unreachable)
    }

    async fn open_timed(address: &InstanceAddress) -> Result<(Self, Transport), String> {
        let socket = connect(address).await?;
        let (socket, watch) = SocketWatch::begin(socket).map_err(|error| error.to_string())?;
        let handshake = Builder::new().max_buf_size(HEAD_BYTES_MAX).handshake(TokioIo::new(socket));
        let (sender, work) = handshake.await.map_err(|error| root_cause(&error))?;
        let connection = Self { sender, last_used: Instant::now(), _task: JoinSet::new() };
        Ok((connection, Transport::new(Box::pin(work), watch)))
    }

    async fn open(address: &InstanceAddress) -> Result<Self, String> {
        let socket = connect(address).await?;
        let (mut sender, connection) = Builder::new()
            .max_buf_size(HEAD_BYTES_MAX)
            .handshake(TokioIo::new(socket))
            .await
            .map_err(|error| root_cause(&error))?;
        let mut task = JoinSet::new();
        // Nobody reads the task's error, because the pending call gets it too.
        task.spawn(connection);
        sender.ready().await.map_err(|error| root_cause(&error))?;
        Ok(Self { sender, last_used: Instant::now(), _task: task })
    }

    /// Sends the first request of a new connection.
    pub(crate) async fn send_first(&mut self, request: Request) -> Result<Response, NoAnswer> {
        let closed = |_| NoAnswer::Unreachable("it closed the connection immediately".to_owned());
        self.send(request).await?.map_err(closed)
    }

    /// Sends a request. Returns it as the inner error if none of it was written.
    pub(crate) async fn send(
        &mut self,
        request: Request,
    ) -> hyper::Result<Result<Response, Request>> {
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

async fn connect(address: &InstanceAddress) -> Result<TcpStream, String> {
    let socket = address.connect().await.map_err(|error| error.to_string())?;
    socket.set_nodelay(true).map_err(|error| error.to_string())?;
    Ok(socket)
}

/// The response to [`fetch`].
#[derive(Debug)]
pub(crate) struct Fetched {
    pub(crate) status: StatusCode,
    /// Empty if the header is missing.
    pub(crate) content_type: String,
    /// `None` if the body is too long.
    pub(crate) body: Option<Bytes>,
}

/// Sends a `GET` on a new connection.
pub(crate) async fn fetch(url: &Url, bytes_max: usize) -> Result<Fetched, NoAnswer> {
    let (_connection, response) = send(Method::GET, url, "", Bytes::new()).await?;
    let (head, incoming) = response.into_parts();
    let content_type = head.headers.get(header::CONTENT_TYPE);
    let content_type = content_type.and_then(|value| value.to_str().ok()).unwrap_or_default();
    let body = read_body(incoming, bytes_max).await?;
    Ok(Fetched { status: head.status, content_type: content_type.to_owned(), body })
}

/// Sends a request on a new connection, which must live until the response has been read.
pub(crate) async fn send(
    method: Method,
    url: &Url,
    content_type: &str,
    body: Bytes,
) -> Result<(Connection, Response), NoAnswer> {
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
    let address = url.endpoint.clone().into();
    let mut connection = Connection::open(&address).await.map_err(NoAnswer::Unreachable)?;
    let response = connection.send_first(request).await?;
    Ok((connection, response))
}

/// Reads a whole body. Returns `None` if it is longer than `bytes_max`.
pub(crate) async fn read_body(
    mut incoming: Incoming,
    bytes_max: usize,
) -> Result<Option<Bytes>, NoAnswer> {
    let announced = usize::try_from(incoming.size_hint().lower()).unwrap_or(usize::MAX);
    let mut body = BytesMut::with_capacity(announced.min(bytes_max));
    while let Some(frame) = incoming.frame().await {
        let Ok(data) = frame?.into_data() else { continue };
        if body.len() + data.len() > bytes_max {
            return Ok(None);
        }
        body.extend_from_slice(&data);
    }
    Ok(Some(body.freeze()))
}

/// Returns the innermost source of an error, which is the one that an operator can act on.
pub(crate) fn root_cause(error: &dyn Error) -> String {
    let mut innermost = error;
    while let Some(inner) = innermost.source() {
        innermost = inner;
    }
    innermost.to_string()
}
