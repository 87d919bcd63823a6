//! Serves TLS with the operator's certificate, and reloads it while the gateway runs.
//!
//! The proof authenticates a response. TLS keeps requests confidential, and protects unsigned ones
//! from tampering. The certificate can come from any authority.

mod end_date;

use crate::Problem;
use quorate_types::{Digest, pem_text};
use rustls::{
    ServerConfig,
    crypto::ring,
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    server::{ClientHello, ResolvesServerCert},
    sign::CertifiedKey,
};
use sha2::{Digest as _, Sha256};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, RwLock},
    time::{Duration, SystemTime},
};
use thiserror::Error;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, server::TlsStream};

/// The paths of a certificate and its key, both in PEM format.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TlsFiles {
    /// The certificate, followed by its intermediate certificates.
    pub certificate: PathBuf,
    /// The private key: PKCS #8, PKCS #1 or SEC 1.
    pub key: PathBuf,
}

/// The reason why a certificate cannot be used.
#[derive(Debug, Error)]
pub enum TlsError {
    /// A file cannot be read.
    #[error("{}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A file does not contain a valid certificate or key.
    #[error("{}: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The description of the problem.
        reason: String,
    },
    /// Both files parse, but the key does not match the certificate, or rustls cannot use them.
    #[error("{} and {}: {source}", certificate.display(), key.display())]
    Unusable {
        /// The certificate.
        certificate: PathBuf,
        /// The key.
        key: PathBuf,
        /// The error from rustls.
        source: rustls::Error,
    },
    /// A new certificate has already expired, and ends no later than the one in use.
    #[error("{}: it expired on {}", path.display(), httpdate::fmt_http_date(*end))]
    Expired {
        /// The certificate.
        path: PathBuf,
        /// Its end.
        end: SystemTime,
    },
}

impl TlsError {
    /// Returns the code for `quorate explain`.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Unreadable { .. } => "tls-unreadable",
            Self::Malformed { .. } => "tls-malformed",
            Self::Unusable { .. } => "tls-unusable",
            Self::Expired { .. } => Problem::CERTIFICATE_EXPIRED,
        }
    }
}

/// The server side of TLS for a listener. All clones share the certificate.
#[derive(Clone, Debug)]
pub struct Tls {
    files: TlsFiles,
    config: Arc<ServerConfig>,
    current: Arc<CurrentCertificate>,
    /// The digest of the files when they were last read, whether or not they were usable.
    last_digest: Arc<Mutex<Digest>>,
}

/// The certificate for new handshakes.
#[derive(Debug)]
struct CurrentCertificate(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for CurrentCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().unwrap_or_else(PoisonError::into_inner).clone())
    }
}

impl Tls {
    /// Reads a certificate and its key.
    pub fn load(files: TlsFiles) -> Result<Self, TlsError> {
        let pem = PemFiles::read(&files)?;
        let certified = pem.certified_key(&files)?;
        let current = Arc::new(CurrentCertificate(RwLock::new(Arc::new(certified))));
        let builder = ServerConfig::builder_with_provider(ring::default_provider().into());
        let builder = builder
            .with_safe_default_protocol_versions()
            .map_err(|source| unusable(&files, source))?;
        let mut config = builder.with_no_client_auth().with_cert_resolver(current.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let last_digest = Arc::new(Mutex::new(pem.digest()));
        Ok(Self { files, config: config.into(), current, last_digest })
    }

    /// Reads the files again, and returns whether new handshakes now use another certificate. Open
    /// connections are not affected.
    ///
    /// # Errors
    /// A [`TlsError`], only once per change of the files. The previous certificate stays in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let pem = PemFiles::read(&self.files);
        let digest = pem.as_ref().map_or(Digest::ZERO, PemFiles::digest);
        let mut last_digest = self.last_digest.lock().unwrap_or_else(PoisonError::into_inner);
        if *last_digest == digest {
            return Ok(false);
        }
        *last_digest = digest;
        let certified = pem?.certified_key(&self.files)?;
        // A refused file is never read again, so a wrong clock must not refuse a renewal.
        if let Some(end) = end_of(&certified)
            && end < SystemTime::now()
            && self.end().is_none_or(|in_use| end <= in_use)
        {
            return Err(TlsError::Expired { path: self.files.certificate.clone(), end });
        }
        *self.current.0.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(certified);
        Ok(true)
    }

    /// Returns when the certificate in use ends, if that can be read.
    pub fn end(&self) -> Option<SystemTime> {
        end_of(&self.current.0.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the problem if that time has passed.
    pub fn problem(&self) -> Option<Problem> {
        self.end().filter(|end| *end < SystemTime::now()).map(Problem::of_expired_certificate)
    }

    /// Reloads the files every `period` forever, and logs each change, failure and expiry.
    pub async fn watch(self, period: Duration) {
        let mut logged = None;
        loop {
            let problem = self.problem();
            if problem != logged
                && let Some(Problem { code, reason, .. }) = &problem
            {
                tracing::warn!(code, "{reason}");
            }
            logged = problem;
            tokio::time::sleep(period).await;
            let tls = self.clone();
            match tokio::task::spawn_blocking(move || tls.reload()).await {
                Ok(Ok(false)) | Err(_) => {}
                Ok(Ok(true)) => {
                    let certificate = self.files.certificate.display();
                    tracing::info!(%certificate, "the certificate was renewed");
                }
                Ok(Err(error)) => {
                    let code = error.code();
                    tracing::warn!(code, %error, "the old certificate stays in use");
                }
            }
        }
    }

    /// Returns the configuration, for listeners other than a gateway. It follows each reload.
    pub fn server_config(&self) -> &ServerConfig {
        &self.config
    }

    /// Performs the server side of a handshake.
    pub(crate) async fn accept(&self, socket: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        TlsAcceptor::from(self.config.clone()).accept(socket).await
    }
}

struct PemFiles {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl PemFiles {
    fn read(files: &TlsFiles) -> Result<Self, TlsError> {
        let read = |path: &Path| {
            fs::read(path).map_err(|source| TlsError::Unreadable { path: path.to_owned(), source })
        };
        Ok(Self { certificate: read(&files.certificate)?, key: read(&files.key)? })
    }

    fn digest(&self) -> Digest {
        let length = (self.certificate.len() as u64).to_be_bytes();
        let hash = Sha256::new().chain_update(length).chain_update(&self.certificate);
        Digest(hash.chain_update(&self.key).finalize().into())
    }

    fn certified_key(&self, files: &TlsFiles) -> Result<CertifiedKey, TlsError> {
        let malformed =
            |path: &Path, reason: String| TlsError::Malformed { path: path.to_owned(), reason };
        let text = |path: &Path, bytes: &[u8]| {
            pem_text(bytes).map_err(|error| malformed(path, format!("it is {error}")))
        };
        let certificate = text(&files.certificate, &self.certificate)?;
        let chain = CertificateDer::pem_slice_iter(&certificate)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|error| malformed(&files.certificate, error.to_string()))?;
        if chain.is_empty() {
            return Err(malformed(&files.certificate, "it contains no certificate".to_owned()));
        }
        let key = text(&files.key, &self.key)?;
        let key = PrivateKeyDer::from_pem_slice(&key)
            .map_err(|error| malformed(&files.key, error.to_string()))?;
        CertifiedKey::from_der(chain, key, &ring::default_provider())
            .map_err(|source| unusable(files, source))
    }
}

fn end_of(certified: &CertifiedKey) -> Option<SystemTime> {
    end_date::end_date(certified.cert.first()?)
}

fn unusable(files: &TlsFiles, source: rustls::Error) -> TlsError {
    let TlsFiles { certificate, key } = files.clone();
    TlsError::Unusable { certificate, key, source }
}
