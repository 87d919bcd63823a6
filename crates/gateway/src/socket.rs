//! The two kinds of sockets on which a listener accepts connections.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// A listening socket.
#[derive(Debug)]
pub enum Socket {
    /// A port.
    Tcp(TcpListener),
    /// A file, whose mode decides who may connect.
    Unix(UnixListener),
}

pub(crate) enum Stream {
    /// With the client's address.
    Tcp(TcpStream, SocketAddr),
    Unix(UnixStream),
}

impl From<TcpListener> for Socket {
    fn from(listener: TcpListener) -> Self {
        Self::Tcp(listener)
    }
}

impl Socket {
    pub(crate) async fn accept(&self) -> io::Result<Stream> {
        match self {
            Self::Tcp(listener) => {
                let (stream, peer) = listener.accept().await?;
                // Nagle's algorithm only delays small responses that are written at once.
                let _ = stream.set_nodelay(true);
                Ok(Stream::Tcp(stream, peer))
            }
            Self::Unix(listener) => Ok(Stream::Unix(listener.accept().await?.0)),
        }
    }
}

impl Stream {
    /// Returns the address under which the client's quota is counted.
    pub(crate) fn peer(&self) -> IpAddr {
        match self {
            Self::Tcp(_stream, peer) => peer.ip(),
            Self::Unix(_stream) => Ipv4Addr::LOCALHOST.into(),
        }
    }

    /// Returns the client's address and the listener's.
    pub(crate) fn ends(&self) -> Option<[SocketAddr; 2]> {
        let Self::Tcp(stream, peer) = self else { return None };
        Some([*peer, stream.local_addr().ok()?])
    }

    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(stream, _peer) => stream.try_write(bytes),
            Self::Unix(stream) => stream.try_write(bytes),
        }
    }
}
