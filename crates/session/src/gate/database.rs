//! Parses the URL of a database or a gate, and connects to it.

pub(super) mod pool;
pub(super) mod settings;
pub(super) mod state;
pub(super) mod tls;
pub(super) mod upstream;

use self::tls::TlsOptions;
use crate::tls::Socket;
use rustls::pki_types::ServerName;
use std::{fmt, io, path::Path};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpStream, UnixStream},
};

/// The message that asks a server for TLS.
const SSL_REQUEST: [u8; 8] = [0, 0, 0, 8, 4, 210, 22, 47];

/// The address of a database, and the login for it.
#[derive(Clone, Eq, PartialEq)]
pub struct Database {
    host: String,
    port: u16,
    pub(super) user: String,
    pub(super) password: Option<String>,
    name: String,
    /// Settings for the server, as `-c name=value`.
    pub(super) options: String,
    tls: TlsOptions,
}

/// A database URL is invalid.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("`{url}` is not a database URL: {reason}")]
pub struct DatabaseUrlError {
    url: String,
    reason: &'static str,
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for Database {
    /// Omits the password.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "postgres://{}@{}:{}/{}", self.user, self.host, self.port, self.name)
    }
}

impl Database {
    /// Parses `postgres://USER:PASSWORD@HOST:PORT/NAME`. A host that is a path, written with `%2F`
    /// or as `?host=/run/postgresql`, is the directory of a Unix socket.
    pub fn parse(url: &str) -> Result<Self, DatabaseUrlError> {
        let invalid = |reason| DatabaseUrlError { url: without_password(url), reason };
        let rest = url.strip_prefix("postgres://").or_else(|| url.strip_prefix("postgresql://"));
        let rest = rest.ok_or_else(|| invalid("it does not begin with postgres://"))?;
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let (server, name) = rest.split_once('/').unwrap_or((rest, ""));
        let (user, address) = server.rsplit_once('@').ok_or_else(|| invalid("it names no user"))?;
        let (user, password) = match user.split_once(':') {
            Some((user, password)) => (user, Some(percent_decode(password))),
            None => (user, None),
        };
        let (mut host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (percent_decode(host), port),
            _ => (percent_decode(address), "5432"),
        };
        let mut port = port.parse().map_err(|_| invalid("its port is not a number"))?;
        let (mut options, mut tls) = (String::new(), TlsOptions::default());
        for (key, value) in query.split('&').filter_map(|pair| pair.split_once('=')) {
            match key {
                "options" => options = percent_decode(value),
                "host" => host = percent_decode(value),
                "port" => port = value.parse().map_err(|_| invalid("its port is not a number"))?,
                _ => tls.set(key, percent_decode(value)).map_err(invalid)?,
            }
        }
        if host.is_empty() {
            "127.0.0.1".clone_into(&mut host);
        }
        let user = percent_decode(user);
        let name = if name.is_empty() { user.clone() } else { percent_decode(name) };
        let host = host.trim_matches(['[', ']']).to_owned();
        Ok(Self { host, port, user, password, name, options, tls })
    }

    /// Returns the user and the password.
    #[must_use]
    pub fn login(&self) -> (&str, &str) {
        (&self.user, self.password.as_deref().unwrap_or_default())
    }

    /// Reads the certificates that the URL names, so that an invalid one is reported at once.
    pub(crate) fn check_tls(&self) -> io::Result<()> {
        self.tls.connector(false).map(drop)
    }

    /// Opens a connection, with TLS if the URL asks for it.
    pub(crate) async fn connect(&self) -> io::Result<Box<dyn Socket>> {
        if self.host.starts_with('/') {
            let path = Path::new(&self.host).join(format!(".s.PGSQL.{}", self.port));
            return Ok(Box::new(UnixStream::connect(path).await?));
        }
        let mut socket = TcpStream::connect((self.host.as_str(), self.port)).await?;
        socket.set_nodelay(true)?;
        let is_local = socket.peer_addr()?.ip().is_loopback();
        let Some(connector) = self.tls.connector(is_local)? else { return Ok(Box::new(socket)) };
        socket.write_all(&SSL_REQUEST).await?;
        match socket.read_u8().await? {
            b'S' => {}
            b'N' if !self.tls.is_required() => return Ok(Box::new(socket)),
            _ => return Err(io::Error::other("it offers no TLS, but sslmode requires it")),
        }
        let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
        let secured = connector.connect(name, socket).await;
        let failed = |error| io::Error::other(format!("TLS failed: {error}"));
        Ok(Box::new(secured.map_err(failed)?))
    }

    /// Returns the database's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the TCP port, or `None` for a Unix socket.
    #[must_use]
    pub fn tcp_port(&self) -> Option<u16> {
        (!self.host.starts_with('/')).then_some(self.port)
    }
}

fn without_password(url: &str) -> String {
    match (url.split_once("://"), url.rsplit_once('@')) {
        (Some((scheme, rest)), Some((_, address))) => {
            let user = rest.split([':', '@']).next().unwrap_or_default();
            format!("{scheme}://{user}@{address}")
        }
        _ => url.to_owned(),
    }
}

fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_read_from_its_url_and_shown_without_its_password() {
        let it = Database::parse("postgres://me:a%40b@db:6000/shop?sslmode=disable").unwrap();
        assert_eq!((it.password.as_deref(), it.port), (Some("a@b"), 6000));
        assert_eq!(it.to_string(), "postgres://me@db:6000/shop");
        let it = Database::parse("postgresql://me@/shop?host=/run/pg").unwrap();
        assert_eq!((it.host.as_str(), it.port), ("/run/pg", 5432));
        assert_eq!(Database::parse("postgres://me@%2Ftmp").unwrap().name, "me");
        for invalid_url in
            ["shop", "postgres://db/shop", "postgres://me@db:x/", "postgres://a@b?sslmode=maybe"]
        {
            assert!(Database::parse(invalid_url).is_err(), "{invalid_url}");
        }
        let error = Database::parse("mysql://me:secret@db/shop").unwrap_err().to_string();
        assert!(!error.contains("secret"), "{error}");
    }
}
