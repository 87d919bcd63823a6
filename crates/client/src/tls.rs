//! The certificate authorities that the client trusts for TLS connections to gateways.
//!
//! TLS keeps requests private, and protects unsigned requests from modification in transit. Only
//! the proof authenticates a response, with or without TLS.

use crate::{certificate, transport::TransportError};
use quorate_types::pem_text;
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
};
use std::{
    env, fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
    time::SystemTime,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The usual paths of the operating system's CA bundle.
const SYSTEM_BUNDLES: [&str; 6] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/usr/local/share/certs/ca-root-nss.crt",
];

/// The trusted certificate authorities, from a file or from the operating system. The file is read
/// at the first TLS connection, and again after it has changed. All clones share the result.
#[derive(Clone, Debug, Default)]
pub struct Authorities {
    file: Option<PathBuf>,
    cached: Arc<Mutex<Option<Loaded>>>,
}

#[derive(Debug)]
struct Loaded {
    /// The file's size and modification time.
    stamp: Option<(u64, SystemTime)>,
    config: Arc<ClientConfig>,
}

impl Authorities {
    /// Trusts the authorities in `$SSL_CERT_FILE` if it is set, and otherwise the system's.
    #[must_use]
    pub fn of_system() -> Self {
        Self::default()
    }

    /// Trusts only the authorities in this PEM file.
    #[must_use]
    pub fn of_file(path: impl Into<PathBuf>) -> Self {
        Self { file: Some(path.into()), cached: Arc::default() }
    }

    /// Reads the file now, to report an error before the first connection.
    ///
    /// # Errors
    /// [`TransportError::Authorities`] if the file is missing, unreadable or has no CA certificate.
    pub fn check(&self) -> Result<(), TransportError> {
        self.config().map(|_| ())
    }

    /// Performs the client's side of a TLS handshake with `host`.
    pub(crate) async fn handshake(
        &self,
        host: &str,
        socket: TcpStream,
        http2: bool,
    ) -> Result<TlsStream<TcpStream>, TransportError> {
        let mut config = ClientConfig::clone(&*self.config()?);
        let protocol: &[u8] = if http2 { b"h2" } else { b"http/1.1" };
        config.alpn_protocols = vec![protocol.to_vec()];
        // An IPv6 address has brackets in a URL, but not in a certificate.
        let name = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let name = ServerName::try_from(name).map_err(|_| {
            TransportError::Untrusted(format!("{host} is not a valid TLS server name"))
        })?;
        TlsConnector::from(Arc::new(config))
            .connect(name, socket)
            .await
            .map_err(|e| handshake_error(&e))
    }

    fn config(&self) -> Result<Arc<ClientConfig>, TransportError> {
        let file = self.path().and_then(|it| it.metadata().ok()).filter(fs::Metadata::is_file);
        let stamp = file.and_then(|it| Some((it.len(), it.modified().ok()?)));
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        // A pipe can be read only once.
        if let Some(loaded) = cached.as_ref().filter(|it| stamp.is_none() || it.stamp == stamp) {
            return Ok(Arc::clone(&loaded.config));
        }
        let config = self.load().map_err(TransportError::Authorities)?;
        Ok(Arc::clone(&cached.insert(Loaded { stamp, config }).config))
    }

    fn load(&self) -> Result<Arc<ClientConfig>, String> {
        let path = self
            .path()
            .ok_or_else(|| "the system has no CA certificates in any usual location".to_owned())?;
        let with_path = |reason: &dyn std::fmt::Display| format!("{}: {reason}", path.display());
        let bytes = fs::read(&path).map_err(|error| with_path(&error))?;
        let pem = pem_text(&bytes).map_err(|error| with_path(&format_args!("it is {error}")))?;
        let certificates = CertificateDer::pem_slice_iter(&pem)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| with_path(&error))?;
        let mut roots = RootCertStore::empty();
        let (added, _) = roots.add_parsable_certificates(certificates);
        if added == 0 {
            return Err(with_path(&"it holds no CA certificate"));
        }
        let builder = ClientConfig::builder_with_provider(ring::default_provider().into());
        let builder = builder.with_safe_default_protocol_versions().map_err(|e| with_path(&e))?;
        Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
    }

    /// Returns their file, if there is one.
    #[must_use]
    pub fn path(&self) -> Option<PathBuf> {
        let from_env = env::var_os("SSL_CERT_FILE").filter(|path| !path.is_empty());
        let system_bundle = || SYSTEM_BUNDLES.iter().map(Path::new).find(|path| path.is_file());
        self.file
            .clone()
            .or_else(|| from_env.map(PathBuf::from))
            .or_else(|| system_bundle().map(Path::to_owned))
    }
}

fn handshake_error(error: &io::Error) -> TransportError {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidCertificate(reason)) => {
            TransportError::Untrusted(certificate::describe(reason))
        }
        Some(rustls::Error::InvalidMessage(_)) => {
            TransportError::Handshake("the server does not speak TLS".to_owned())
        }
        Some(other) => TransportError::Handshake(other.to_string()),
        None => TransportError::Handshake(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_file_is_read_again_and_an_error_is_not_kept() {
        let Some(system) = Authorities::of_system().path() else { return };
        let file = tempfile::NamedTempFile::new().unwrap();
        let authorities = Authorities::of_file(file.path());
        for _ in 0..2 {
            fs::write(&file, "").unwrap();
            assert!(authorities.check().is_err());
            fs::write(&file, fs::read(&system).unwrap()).unwrap();
            assert_eq!(authorities.check(), Ok(()));
        }
    }
}
