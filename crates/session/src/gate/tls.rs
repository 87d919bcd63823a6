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

/// Where systems keep the certificates of the authorities that they trust.
const OF_SYSTEMS: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Mode {
    Disable,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// `sslmode`, `sslrootcert`, `sslcert` and `sslkey`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct TlsChoice {
    mode: Option<Mode>,
    authorities: Option<String>,
    certificate: Option<String>,
    key: Option<String>,
}

fn failed(path: &str, reason: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("{path}: {reason}"))
}

fn pem(path: &str) -> io::Result<Vec<u8>> {
    let bytes = fs::read(path).map_err(|error| failed(path, error))?;
    pem_text(&bytes).map_err(|error| failed(path, format!("it is {error}")))
}

fn certificates(path: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem(path)?).collect();
    let all = all.map_err(|error| failed(path, error))?;
    if all.is_empty() { Err(failed(path, "it holds no certificate")) } else { Ok(all) }
}

impl TlsChoice {
    /// Takes a parameter of the URL, and ignores those that are not about TLS.
    pub(super) fn set(&mut self, name: &str, value: String) -> Result<(), &'static str> {
        match (name, value.as_str()) {
            ("sslmode", "disable") => self.mode = Some(Mode::Disable),
            ("sslmode", "allow" | "prefer") => self.mode = Some(Mode::Prefer),
            ("sslmode", "require") => self.mode = Some(Mode::Require),
            ("sslmode", "verify-ca") => self.mode = Some(Mode::VerifyCa),
            ("sslmode", "verify-full") => self.mode = Some(Mode::VerifyFull),
            ("sslmode", _) => {
                return Err("sslmode is disable, allow, prefer, require, verify-ca or verify-full");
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

    /// A URL that names authorities has them checked, as in libpq. The system's authorities sign
    /// for anybody, so with them the name is checked too.
    fn mode(&self) -> Option<Mode> {
        match (self.mode, self.authorities.as_deref()) {
            (None, Some(_))
            | (Some(Mode::Require | Mode::VerifyCa), Some("system"))
            | (Some(Mode::VerifyCa), None) => Some(Mode::VerifyFull),
            (Some(Mode::Require), Some(_)) => Some(Mode::VerifyCa),
            (mode, _) => mode,
        }
    }

    pub(super) fn is_required(&self) -> bool {
        self.mode() >= Some(Mode::Require)
    }

    /// `None` for no TLS. Without `sslmode`, it is used for other machines that offer it.
    pub(super) fn connector(&self, is_local: bool) -> io::Result<Option<TlsConnector>> {
        let mode = self.mode().unwrap_or(if is_local { Mode::Disable } else { Mode::Prefer });
        if mode == Mode::Disable {
            return Ok(None);
        }
        let (provider, mut trusted) = (ring::default_provider(), Vec::new());
        if mode >= Mode::VerifyCa {
            let of_system = OF_SYSTEMS.into_iter().find(|it| Path::new(it).is_file());
            let path = self.authorities.clone().filter(|it| it != "system");
            let path =
                path.or_else(|| env::var("SSL_CERT_FILE").ok()).or(of_system.map(str::to_owned));
            trusted = certificates(&path.ok_or_else(|| failed("sslrootcert", "it is missing"))?)?;
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        let algorithms = provider.signature_verification_algorithms;
        let builder = ClientConfig::builder_with_provider(provider.into())
            .with_safe_default_protocol_versions()
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(Verifier {
                mode,
                trusted,
                roots,
                algorithms,
            }));
        let config = match (&self.certificate, &self.key) {
            (None, None) => builder.with_no_client_auth(),
            (Some(certificate), Some(path)) => {
                let key =
                    PrivateKeyDer::from_pem_slice(&pem(path)?).map_err(|it| failed(path, it))?;
                builder
                    .with_client_auth_cert(certificates(certificate)?, key)
                    .map_err(|it| failed(path, it))?
            }
            _ => return Err(io::Error::other("sslcert and sslkey need each other")),
        };
        Ok(Some(TlsConnector::from(Arc::new(config))))
    }
}

/// Checks as much of a certificate as the mode asks for.
#[derive(Debug)]
struct Verifier {
    mode: Mode,
    trusted: Vec<CertificateDer<'static>>,
    roots: RootCertStore,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        if self.mode >= Mode::VerifyCa {
            let all = self.algorithms.all;
            match verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, chain, now, all) {
                // PostgreSQL's manual makes certificates that are their own authority.
                Err(Error::InvalidCertificate(rustls::CertificateError::Other(_)))
                    if self.trusted.contains(certificate) => {}
                verified => verified?,
            }
        }
        if self.mode == Mode::VerifyFull {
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
    fn the_systems_authorities_count_only_together_with_the_name() {
        let mode = |mode: &str, authorities: Option<&str>| {
            let authorities = authorities.map(str::to_owned);
            let mut choice = TlsChoice { authorities, ..TlsChoice::default() };
            choice.set("sslmode", mode.to_owned()).unwrap();
            choice.mode().unwrap()
        };
        assert_eq!(mode("require", Some("system")), Mode::VerifyFull);
        assert_eq!(mode("verify-ca", None), Mode::VerifyFull);
        assert_eq!(mode("require", Some("ca.pem")), Mode::VerifyCa);
        assert_eq!(mode("require", None), Mode::Require);
    }
}
