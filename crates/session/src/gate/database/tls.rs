//! TLS to a database or a gate, chosen by libpq's parameters in its URL.

use quorate_types::pem_text;
use rustls::{
    ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{WebPkiSupportedAlgorithms, ring, verify_tls12_signature, verify_tls13_signature},
    pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _},
    server::ParsedCertificate,
};
use std::{env, fs, io, path::Path, sync::Arc};
use tokio_rustls::TlsConnector;

/// The files in which operating systems keep their trusted certificate authorities.
const SYSTEM_CA_FILES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum SslMode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// The parameters `sslmode`, `sslrootcert`, `sslcert` and `sslkey`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct TlsOptions {
    mode: Option<SslMode>,
    authorities: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

fn file_error(path: &str, reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{path}: {reason}"))
}

fn read_pem(path: &str) -> io::Result<Vec<u8>> {
    let bytes = fs::read(path).map_err(|error| file_error(path, error))?;
    pem_text(&bytes).map_err(|error| file_error(path, format!("it is {error}")))
}

fn read_certificates(path: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read_pem(path)?).collect();
    let all = all.map_err(|error| file_error(path, error))?;
    if all.is_empty() { Err(file_error(path, "it contains no certificate")) } else { Ok(all) }
}

impl TlsOptions {
    /// Sets a parameter from the URL. Ignores those that are not about TLS.
    pub(crate) fn set(&mut self, name: &str, value: String) -> Result<(), &'static str> {
        match (name, value.as_str()) {
            ("sslmode", "disable") => self.mode = Some(SslMode::Disable),
            ("sslmode", "allow" | "prefer") => self.mode = Some(SslMode::Prefer),
            ("sslmode", "require") => self.mode = Some(SslMode::Require),
            ("sslmode", "verify-ca") => self.mode = Some(SslMode::VerifyCa),
            ("sslmode", "verify-full") => self.mode = Some(SslMode::VerifyFull),
            ("sslmode", _) => {
                return Err(
                    "sslmode must be disable, allow, prefer, require, verify-ca or verify-full",
                );
            }
            ("sslrootcert", _) => self.authorities = Some(value),
            ("sslcert", _) => self.certificate = Some(value),
            ("sslkey", _) => self.key = Some(value),
            ("channel_binding", "require") => {
                return Err("channel binding is not supported: use sslmode=verify-full");
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the effective mode. As in libpq, naming authorities turns verification on. The
    /// system's authorities sign for anybody, so with them the host name is checked too.
    fn mode(&self) -> Option<SslMode> {
        match (self.mode, self.authorities.as_deref()) {
            (None, Some(_))
            | (Some(SslMode::Require | SslMode::VerifyCa), Some("system"))
            | (Some(SslMode::VerifyCa), None) => Some(SslMode::VerifyFull),
            (Some(SslMode::Require), Some(_)) => Some(SslMode::VerifyCa),
            (mode, _) => mode,
        }
    }

    pub(crate) fn is_required(&self) -> bool {
        self.mode() >= Some(SslMode::Require)
    }

    /// Returns `None` for no TLS. Without `sslmode`, TLS is used for remote hosts that offer it.
    pub(crate) fn connector(&self, is_local: bool) -> io::Result<Option<TlsConnector>> {
        let mode = self.mode().unwrap_or(if is_local { SslMode::Disable } else { SslMode::Prefer });
        if mode == SslMode::Disable {
            return Ok(None);
        }
        let (provider, mut trusted) = (ring::default_provider(), Vec::new());
        if mode >= SslMode::VerifyCa {
            let system_file = SYSTEM_CA_FILES.into_iter().find(|it| Path::new(it).is_file());
            let path = self.authorities.clone().filter(|it| it != "system");
            let path =
                path.or_else(|| env::var("SSL_CERT_FILE").ok()).or(system_file.map(str::to_owned));
            let path = path.ok_or_else(|| file_error("sslrootcert", "it is missing"))?;
            trusted = read_certificates(&path)?;
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let algorithms = provider.signature_verification_algorithms;
        let verifier = Arc::new(CertificateVerifier { mode, trusted, roots, algorithms });
        let builder = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let config = match (&self.certificate, &self.key) {
            (None, None) => builder.with_no_client_auth(),
            (Some(certificate), Some(path)) => {
                let key = PrivateKeyDer::from_pem_slice(&read_pem(path)?);
                let key = key.map_err(|it| file_error(path, it))?;
                let config = builder.with_client_auth_cert(read_certificates(certificate)?, key);
                config.map_err(|it| file_error(path, it))?
            }
            _ => return Err(io::Error::other("sslcert and sslkey must be set together")),
        };
        Ok(Some(TlsConnector::from(Arc::new(config))))
    }
}

/// Checks as much of a certificate as the mode asks for.
#[derive(Debug)]
struct CertificateVerifier {
    mode: SslMode,
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for CertificateVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        if self.mode >= SslMode::VerifyCa {
            let all = self.algorithms.all;
            match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, all) {
                // PostgreSQL's manual creates certificates that are their own authority.
                Err(Error::InvalidCertificate(rustls::CertificateError::Other(_)))
                    if self.trusted.contains(certificate) => {}
                verified => verified?,
            }
        }
        if self.mode == SslMode::VerifyFull {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_system_authorities_are_trusted_only_with_a_host_name_check() {
        let mode = |mode: &str, authorities: Option<&str>| {
            let authorities = authorities.map(str::to_owned);
            let mut options = TlsOptions { authorities, ..TlsOptions::default() };
            options.set("sslmode", mode.to_owned()).unwrap();
            options.mode().unwrap()
        };
        assert_eq!(mode("require", Some("system")), SslMode::VerifyFull);
        assert_eq!(mode("verify-ca", None), SslMode::VerifyFull);
        assert_eq!(mode("require", Some("ca.pem")), SslMode::VerifyCa);
        assert_eq!(mode("require", None), SslMode::Require);
    }
}
