//! Connects to this member's relay, checks its certificate, and logs in.

use lettre::transport::smtp::{
    self,
    authentication::{Credentials, Mechanism},
    client::{AsyncSmtpConnection, Certificate, CertificateStore, TlsParameters},
    extension::ClientId,
};
use quorate_config::{Config, RelayUrl};
use rustls::pki_types::{CertificateDer, pem::PemObject as _};
use std::{
    error::Error,
    io,
    iter::successors,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    path::Path,
};
use tokio::net::{UdpSocket, lookup_host};

type AnyError = Box<dyn Error + Send + Sync>;

pub(super) async fn log_in(config: &Config) -> Result<AsyncSmtpConnection, AnyError> {
    let url = config.relay().ok_or("there is no relay")?;
    let server = Server { url, own_name: own_name(&config.file().name, url).await? };
    let mut smtp = match &config.file().mail.cacert {
        Some(path) => server.connect_checked(read_certificates(&config.folder().join(path))?).await,
        None if url.is_local() => server.connect_locally().await,
        None => server.connect_checked(Vec::new()).await,
    }?;
    if let Some(user) = &url.user {
        let credentials = Credentials::new(user.clone(), config.relay_password()?);
        smtp.auth(&[Mechanism::Plain, Mechanism::Login], &credentials).await?;
    }
    Ok(smtp)
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    match all {
        Ok(all) if all.is_empty() => Err(format!("mail.cacert {path:?} has no certificate in PEM")),
        all => all.map_err(|error| format!("mail.cacert {path:?}: {error}")),
    }
}

/// Relays refuse a name that is not qualified, so the address of this machine replaces it.
async fn own_name(service: &str, url: &RelayUrl) -> io::Result<ClientId> {
    let name = service.split(':').next().unwrap_or(service);
    if name.contains('.') && name.parse::<IpAddr>().is_err() {
        return Ok(ClientId::Domain(name.to_owned()));
    }
    let mut failure = io::ErrorKind::AddrNotAvailable.into();
    for relay in lookup_host((url.host.as_str(), url.port)).await? {
        let any: IpAddr = match relay.is_ipv4() {
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => Ipv6Addr::UNSPECIFIED.into(),
        };
        // This only chooses a route, and sends nothing.
        let route = async {
            let socket = UdpSocket::bind((any, 0)).await?;
            socket.connect(relay).await?;
            socket.local_addr()
        };
        match route.await.map(|own| own.ip()) {
            Ok(IpAddr::V4(address)) => return Ok(ClientId::Ipv4(address)),
            Ok(IpAddr::V6(address)) => return Ok(ClientId::Ipv6(address)),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

struct Server<'a> {
    url: &'a RelayUrl,
    own_name: ClientId,
}

impl Server<'_> {
    async fn greet(&self, tls: Option<TlsParameters>) -> Result<AsyncSmtpConnection, smtp::Error> {
        let server = (self.url.host.as_str(), self.url.port);
        AsyncSmtpConnection::connect_tokio1(server, None, &self.own_name, tls, None).await
    }

    async fn encrypted(&self, tls: TlsParameters) -> Result<AsyncSmtpConnection, smtp::Error> {
        if self.url.begins_with_tls {
            return self.greet(Some(tls)).await;
        }
        let mut smtp = self.greet(None).await?;
        smtp.starttls(tls, &self.own_name).await?;
        Ok(smtp)
    }

    fn any_certificate(&self) -> Result<TlsParameters, smtp::Error> {
        let tls = TlsParameters::builder(self.url.host.clone());
        tls.certificate_store(CertificateStore::None)
            .dangerous_accept_invalid_certs(true)
            .dangerous_accept_invalid_hostnames(true)
            .build()
    }

    /// On the loopback, TLS protects nothing, but a relay may offer its login only there.
    async fn connect_locally(&self) -> Result<AsyncSmtpConnection, AnyError> {
        let tls = self.any_certificate()?;
        if self.url.begins_with_tls {
            return Ok(self.greet(Some(tls)).await?);
        }
        let mut smtp = self.greet(None).await?;
        if smtp.can_starttls() && smtp.starttls(tls, &self.own_name).await.is_err() {
            return Ok(self.greet(None).await?);
        }
        Ok(smtp)
    }

    /// Accepts these certificates and what they have signed. Without any, the machine's count.
    async fn connect_checked(
        &self,
        trusted: Vec<CertificateDer<'static>>,
    ) -> Result<AsyncSmtpConnection, AnyError> {
        let mut tls = TlsParameters::builder(self.url.host.clone());
        for certificate in &trusted {
            tls = tls.certificate_store(CertificateStore::None);
            tls = tls.add_root_certificate(Certificate::from_der(certificate.to_vec())?);
        }
        let refusal = match self.encrypted(tls.build()?).await {
            Err(error) if is_about_certificate(&error) => error,
            connected => return Ok(connected?),
        };
        // A certificate that has signed itself is often marked as an authority, or has no name.
        if !trusted.is_empty() {
            let smtp = self.encrypted(self.any_certificate()?).await?;
            if trusted.contains(&smtp.peer_certificate()?.into()) {
                return Ok(smtp);
            }
        }
        let remedy = "name a file with the relay's certificate, or its authority's, in mail.cacert";
        Err(format!("{refusal}; {remedy}").into())
    }
}

fn is_about_certificate(error: &smtp::Error) -> bool {
    let is_refusal = |cause: &(dyn Error + 'static)| {
        let of_tls = cause.downcast_ref::<io::Error>().and_then(|it| it.get_ref()?.downcast_ref());
        matches!(of_tls, Some(rustls::Error::InvalidCertificate(_)))
    };
    successors(error.source(), |&cause| cause.source()).any(is_refusal)
}
