//! Tests that the gateway presents and reloads its certificate, and ignores a broken new one.

use crate::{
    backend::{AUTHORITY, MockReplicas},
    client::TIMEOUT,
};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use quorate_gateway::{Gateway, GatewayConfig, Tls, TlsFiles};
use quorate_proof::{Coverage, Strict, parse_request, parse_response, verify};
use rustls::{
    ClientConfig, RootCertStore,
    crypto::ring,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
};
use std::{fs, net::SocketAddr, path::Path, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_rustls::{TlsConnector, client::TlsStream};

/// Reads a file of `testdata/tls`: the self-signed certificates `one` and `two` for `shop.example`.
/// Those named `ended-YEAR` have the key of `one`.
fn fixture(name: &str) -> Vec<u8> {
    fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/tls").join(name)).unwrap()
}

fn certificate(name: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(&fixture(&format!("{name}.pem"))).unwrap()
}

/// A gateway, and the directory with its certificate.
struct TlsGateway {
    dir: tempfile::TempDir,
    tls: Tls,
    address: SocketAddr,
    replicas: MockReplicas,
}

impl TlsGateway {
    async fn start(change: impl FnOnce(&mut GatewayConfig)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let files =
            TlsFiles { certificate: dir.path().join("cert.pem"), key: dir.path().join("key.pem") };
        fs::write(&files.certificate, fixture("one.pem")).unwrap();
        fs::write(&files.key, fixture("one.key.pem")).unwrap();
        let tls = Tls::load(files).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut config = GatewayConfig::new(AUTHORITY);
        change(&mut config);
        let replicas = MockReplicas::new(Coverage::default());
        let server = Gateway::new(&config, replicas.clone()).unwrap();
        let serving = tls.clone();
        tokio::spawn(async move {
            server.serve_tls(listener, serving, std::future::pending()).await;
        });
        Self { dir, tls, address, replicas }
    }

    fn write(&self, certificate: &[u8], key: &[u8]) {
        fs::write(self.dir.path().join("cert.pem"), certificate).unwrap();
        fs::write(self.dir.path().join("key.pem"), key).unwrap();
    }

    fn renew(&self, name: &str) {
        self.write(&fixture(&format!("{name}.pem")), &fixture(&format!("{name}.key.pem")));
    }

    async fn connect(&self, alpn: &str) -> TlsStream<TcpStream> {
        let mut roots = RootCertStore::empty();
        for name in ["one", "two"] {
            roots.add(certificate(name)).unwrap();
        }
        let mut config = ClientConfig::builder_with_provider(ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = vec![alpn.as_bytes().to_vec()];
        let socket = TcpStream::connect(self.address).await.unwrap();
        let name = ServerName::try_from(AUTHORITY).unwrap();
        let connector = TlsConnector::from(Arc::new(config));
        timeout(TIMEOUT, connector.connect(name, socket)).await.unwrap().unwrap()
    }

    /// Returns the name of the certificate that a new connection gets.
    async fn presented(&self) -> &'static str {
        presented(&self.connect("http/1.1").await)
    }

    /// Sends a request over an open connection, and verifies the response.
    async fn round_trip(&self, stream: &mut TlsStream<TcpStream>) {
        let text = format!("GET /kv/a HTTP/1.1\r\nHost: {AUTHORITY}\r\n\r\n");
        stream.write_all(text.as_bytes()).await.unwrap();
        let mut bytes = Vec::new();
        let response = loop {
            if let Ok(response) = parse_response(&bytes, "GET") {
                break response;
            }
            let read = timeout(TIMEOUT, stream.read_buf(&mut bytes)).await.unwrap().unwrap();
            assert_ne!(read, 0, "{}", String::from_utf8_lossy(&bytes));
        };
        let sent = parse_request(text.as_bytes()).unwrap();
        verify(self.replicas.policy(), &Strict, &sent, &response).unwrap();
    }
}

fn presented(stream: &TlsStream<TcpStream>) -> &'static str {
    let chain = stream.get_ref().1.peer_certificates().unwrap();
    ["one", "two"].into_iter().find(|name| chain[0] == certificate(name)).unwrap()
}

#[tokio::test]
async fn both_http_versions_work_over_tls() {
    let gateway = TlsGateway::start(|_| {}).await;
    let mut one = gateway.connect("http/1.1").await;
    assert_eq!(one.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    gateway.round_trip(&mut one).await;
    gateway.round_trip(&mut one).await;
    let two = gateway.connect("h2").await;
    assert_eq!(two.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(two))
            .await
            .unwrap();
    tokio::spawn(connection);
    let request = http::Request::put(format!("https://{AUTHORITY}/kv/a"));
    let request = request.body(Full::new(bytes::Bytes::from_static(b"x"))).unwrap();
    let response = timeout(TIMEOUT, sender.send_request(request)).await.unwrap().unwrap();
    assert_eq!(response.status(), 201);
    assert!(response.headers().contains_key("quorate-proof"));
    response.into_body().collect().await.unwrap();
}

#[tokio::test]
async fn a_renewed_certificate_is_used_and_a_broken_one_is_not() {
    let gateway = TlsGateway::start(|_| {}).await;
    let mut open = gateway.connect("http/1.1").await;
    assert_eq!(presented(&open), "one");
    assert!(!gateway.tls.reload().unwrap(), "nothing has changed");
    gateway.renew("two");
    assert!(gateway.tls.reload().unwrap());
    assert_eq!(gateway.presented().await, "two");
    gateway.round_trip(&mut open).await;
    assert_eq!(presented(&open), "one", "an open connection keeps its certificate");
    let (one, one_key) = (fixture("one.pem"), fixture("one.key.pem"));
    let broken: [(&[u8], &[u8], &str); 5] = [
        (b"no certificate", &one_key, "tls-malformed"),
        (b"", b"", "tls-malformed"),
        (&one, b"no key", "tls-malformed"),
        (&one[..one.len() / 2], &one_key, "tls-malformed"),
        // Only one of the two files has been replaced so far.
        (&one, &fixture("two.key.pem"), "tls-unusable"),
    ];
    for (certificate, key, code) in broken {
        gateway.write(certificate, key);
        assert_eq!(gateway.tls.reload().unwrap_err().code(), code);
        assert!(!gateway.tls.reload().unwrap(), "an error is reported only once");
        assert_eq!(gateway.presented().await, "two");
    }
    fs::remove_file(gateway.dir.path().join("key.pem")).unwrap();
    assert_eq!(gateway.tls.reload().unwrap_err().code(), "tls-unreadable");
    assert_eq!(gateway.presented().await, "two");
    gateway.renew("one");
    assert!(gateway.tls.reload().unwrap());
    assert_eq!(gateway.presented().await, "one");
}

#[test]
fn an_expired_certificate_is_named_and_replaces_only_one_that_ended_earlier() {
    let folder = tempfile::tempdir().unwrap();
    let [certificate, key] = ["cert.pem", "key.pem"].map(|name| folder.path().join(name));
    let write = |name: &str| fs::write(&certificate, fixture(&format!("{name}.pem"))).unwrap();
    fs::write(&key, fixture("one.key.pem")).unwrap();
    write("ended-2020");
    let tls = Tls::load(TlsFiles { certificate: certificate.clone(), key }).unwrap();
    assert!(tls.problem().is_some_and(|problem| problem.reason.contains("2020")));
    let steps = ["ended-2021", "ended-2020", "one", "ended-2021"].map(|name| {
        write(name);
        (tls.reload().map_err(|error| error.code()), tls.problem().is_some())
    });
    let refused = Err("tls-expired");
    assert_eq!(steps, [(Ok(true), true), (refused, true), (Ok(true), false), (refused, false)]);
}

#[tokio::test]
async fn a_change_of_the_files_is_noticed() {
    let gateway = TlsGateway::start(|_| {}).await;
    tokio::spawn(gateway.tls.clone().watch(Duration::from_millis(10)));
    gateway.renew("two");
    let noticed = async {
        while gateway.presented().await != "two" {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, noticed).await.unwrap();
}

#[tokio::test]
async fn plain_http_and_silent_clients_get_no_response_and_block_nobody() {
    let gateway = TlsGateway::start(|config| config.limits.header_timeout_ms = 2_000).await;
    let mut silent = TcpStream::connect(gateway.address).await.unwrap();
    let mut plain = TcpStream::connect(gateway.address).await.unwrap();
    let request = format!("GET /kv/a HTTP/1.1\r\nHost: {AUTHORITY}\r\n\r\n");
    plain.write_all(request.as_bytes()).await.unwrap();
    assert_eq!(gateway.presented().await, "one");
    for stream in [&mut silent, &mut plain] {
        let mut bytes = Vec::new();
        let _ = timeout(TIMEOUT, stream.read_to_end(&mut bytes)).await.unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("HTTP"), "{bytes:?}");
    }
    assert!(gateway.replicas.requests().is_empty());
}
