//! TLS for the listeners of the gate, the client side and a sidecar.

use rustls::ServerConfig;
use std::{io, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    time::timeout,
};
use tokio_rustls::TlsAcceptor;

/// How long a handshake may take.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// A connection, with or without TLS.
pub(crate) trait Socket: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Socket for T {}

/// A listener's TLS configuration.
#[derive(Clone, Debug)]
pub struct Tls(Arc<ServerConfig>);

impl Tls {
    /// Uses a configuration's certificate, for HTTP/1.1 and for PostgreSQL's protocol.
    #[must_use]
    pub fn new(config: &ServerConfig) -> Self {
        let mut config = config.clone();
        config.alpn_protocols = vec![b"http/1.1".to_vec(), b"postgresql".to_vec()];
        Self(Arc::new(config))
    }
}

/// Performs the server's side of the handshake, if there is a certificate.
pub(crate) async fn accept(tls: Option<&Tls>, socket: TcpStream) -> io::Result<Box<dyn Socket>> {
    socket.set_nodelay(true)?;
    let Some(Tls(config)) = tls else { return Ok(Box::new(socket)) };
    let accepting = TlsAcceptor::from(Arc::clone(config)).accept(socket);
    Ok(Box::new(timeout(HANDSHAKE_MAX, accepting).await??))
}
