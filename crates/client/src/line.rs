//! Connections to a gateway: plain TCP, or TLS for `https` URLs.

use crate::{
    tls::Authorities,
    transport::{TransportError, root_cause},
    url::Endpoint,
};
use http::{Uri, uri::Scheme};
use hyper_util::{
    client::legacy::connect::{Connected, Connection, HttpConnector},
    rt::TokioIo,
};
use std::{
    future::Future,
    io::{self, IoSlice},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::client::TlsStream;
use tower::Service;

/// The timeout for connecting, and then again for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Opens TCP and TLS connections for the connection pool.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    tcp: HttpConnector,
    authorities: Authorities,
    http2: bool,
}

impl Connector {
    /// Creates a connector that trusts these authorities and offers one HTTP version.
    pub(crate) fn new(authorities: Authorities, http2: bool) -> Self {
        let mut tcp = HttpConnector::new();
        tcp.set_nodelay(true);
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.enforce_http(false);
        Self { tcp, authorities, http2 }
    }

    async fn connect(mut self, uri: Uri) -> Result<Stream, TransportError> {
        let uses_tls = uri.scheme() == Some(&Scheme::HTTPS);
        let host = uri.host().unwrap_or_default().to_owned();
        let socket = self.tcp.call(uri).await;
        let socket = socket.map_err(|error| TransportError::Connect(root_cause(&error)))?;
        let socket = socket.into_inner();
        if !uses_tls {
            return Ok(Stream::Plain(socket));
        }
        let handshake = self.authorities.handshake(&host, socket, self.http2);
        let timed_out = |_| Err(TransportError::Handshake("the handshake timed out".to_owned()));
        let stream = timeout(CONNECT_TIMEOUT, handshake).await.unwrap_or_else(timed_out)?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

impl Service<Uri> for Connector {
    type Response = TokioIo<Stream>;
    type Error = TransportError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.clone().connect(uri);
        Box::pin(async { connecting.await.map(TokioIo::new) })
    }
}

/// Connects to a gateway, for a caller that speaks HTTP/1.1 on the connection itself.
///
/// # Errors
/// [`TransportError`] if the connection or the TLS handshake fails.
pub async fn connect(
    endpoint: &Endpoint,
    authorities: &Authorities,
) -> Result<Stream, TransportError> {
    let uri = endpoint.to_string().parse::<Uri>();
    let uri = uri.map_err(|error| TransportError::Unwritable(error.to_string()))?;
    Connector::new(authorities.clone(), false).connect(uri).await
}

/// An open connection.
#[derive(Debug)]
pub enum Stream {
    /// A connection without TLS.
    Plain(TcpStream),
    /// A TLS connection to a gateway whose certificate is trusted.
    Tls(Box<TlsStream<TcpStream>>),
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        let connected = Connected::new();
        match self {
            Self::Tls(stream) if stream.get_ref().1.alpn_protocol() == Some(b"h2") => {
                connected.negotiated_h2()
            }
            Self::Plain(_) | Self::Tls(_) => connected,
        }
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Tls(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Tls(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Plain(stream) => stream.is_write_vectored(),
            Self::Tls(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Self::Tls(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
