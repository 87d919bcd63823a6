//! Where the proxy listens: on a port, or on a Unix socket.

use crate::{Failure, runtime::listen};
use quorate_gateway::Socket;
use std::{
    fmt, fs,
    io::{self, ErrorKind},
    net::SocketAddr,
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    str::FromStr,
};
use tokio::net::{UnixListener, UnixSocket, UnixStream};

const BACKLOG: u32 = 1_024;

#[derive(Clone, Debug)]
pub(super) enum ListenAddress {
    Tcp(SocketAddr),
    Unix(PathBuf),
}

impl FromStr for ListenAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.strip_prefix("unix:") {
            Some(path) if !path.is_empty() => Ok(Self::Unix(path.into())),
            _ => text.parse().map(Self::Tcp).map_err(|_| "expected IP:PORT or unix:PATH"),
        }
    }
}

/// Writes the URL, or the socket as it was given.
impl fmt::Display for ListenAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => write!(out, "http://{address}"),
            Self::Unix(path) => write!(out, "unix:{}", path.display()),
        }
    }
}

impl ListenAddress {
    /// Returns the socket, and its address with the port that it has got.
    pub(super) async fn bind(&self) -> Result<(Socket, Self), Failure> {
        match self {
            Self::Tcp(address) => {
                let listener = listen(*address).await?;
                let bound = listener.local_addr().map_err(|it| Failure::failed("runtime", it))?;
                Ok((listener.into(), Self::Tcp(bound)))
            }
            Self::Unix(path) => {
                let listener = bind_file(path).await.map_err(|error| {
                    let is_taken = error.kind() == ErrorKind::AddrInUse;
                    let code = if is_taken { "port-in-use" } else { "listen" };
                    Failure::failed(code, format!("cannot listen on {self}: {error}"))
                        .hint("choose a free name in a folder that exists, and that you may write")
                })?;
                Ok((Socket::Unix(listener), self.clone()))
            }
        }
    }
}

/// Replaces the socket that an earlier proxy has left, but no other file.
async fn bind_file(path: &Path) -> io::Result<UnixListener> {
    let is_socket = path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket());
    let is_refused = |error: io::Error| error.kind() == ErrorKind::ConnectionRefused;
    if is_socket && UnixStream::connect(path).await.is_err_and(is_refused) {
        fs::remove_file(path)?;
    }
    let socket = UnixSocket::new_stream()?;
    socket.bind(path)?;
    // Nobody can connect before it listens.
    fs::set_permissions(path, fs::Permissions::from_mode(0o660))?;
    socket.listen(BACKLOG)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_socket_of_an_ended_proxy_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("proxy.sock");
        let first = bind_file(&path).await.unwrap();
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o660);
        assert_eq!(bind_file(&path).await.unwrap_err().kind(), ErrorKind::AddrInUse);
        drop(first);
        bind_file(&path).await.unwrap();

        let file = folder.path().join("acme.key");
        fs::write(&file, "key").unwrap();
        assert!(bind_file(&file).await.is_err() && fs::read(&file).unwrap() == b"key");
    }
}
