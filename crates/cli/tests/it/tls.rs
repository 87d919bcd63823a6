//! Gateways that other machines can reach need TLS, or an explicit `--insecure-http`.

use crate::{
    binary::User,
    proxy::Proxy,
    running::{Dev, free_ports, wait_for},
};
use quorate_testing::skip;
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, Stream,
    crypto::ring,
    pki_types::{CertificateDer, ServerName, pem::PemObject as _},
};
use std::{
    fs,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// Returns the path of a self-signed certificate or key for `dev.localhost`.
fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../gateway/testdata/tls").join(name)
}

fn certificate(name: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_file(fixture(&format!("{name}.pem"))).unwrap()
}

/// Fetches the policy over TLS. Returns the name of the gateway's certificate, and the response.
fn fetch_over_tls(address: SocketAddr) -> (&'static str, String) {
    let mut roots = RootCertStore::empty();
    for name in ["one", "two"] {
        roots.add(certificate(name)).unwrap();
    }
    let config = ClientConfig::builder_with_provider(ring::default_provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from("dev.localhost").unwrap();
    let mut connection = ClientConnection::new(Arc::new(config), name).unwrap();
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let mut stream = Stream::new(&mut connection, &mut socket);
    let request = "GET /.well-known/quorate/policy HTTP/1.1\r\nHost: dev.localhost\r\n\
                   Connection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let chain = connection.peer_certificates().unwrap();
    let name = ["one", "two"].into_iter().find(|name| chain[0] == certificate(name)).unwrap();
    (name, response)
}

/// Changes the configuration of replica 0, which `init` created in `c`.
fn edit(user: &User, change: impl FnOnce(&mut toml::Table)) {
    let path = user.path("c/r0/quorate.toml");
    let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
    change(&mut config);
    fs::write(&path, config.to_string()).unwrap();
}

fn use_certificate(config: &mut toml::Table) {
    let table: toml::Table = "certificate = \"cert.pem\"\nkey = \"cert.key.pem\"".parse().unwrap();
    config.insert("tls".into(), table.into());
}

fn initialised() -> (User, u16) {
    let (user, base) = (User::new(), free_ports());
    user.run(&["init", "--dir", "c", "--port", &base.to_string()]).exits(0);
    (user, base)
}

#[test]
fn plain_http_beyond_loopback_is_refused_unless_explicitly_allowed() {
    let (user, base) = initialised();
    let config = user.path("c/r0/quorate.toml");
    edit(&user, |config| {
        let listen = config["listen"].as_table_mut().unwrap();
        listen.insert("gateway".into(), format!("0.0.0.0:{base}").into());
    });
    let run = user.run(&["start", "--config", &config]).fails(2, "insecure-http");
    assert!(run.stderr.contains("--insecure-http"), "{run:?}");
    // With TLS configured, it gets as far as loading the certificate.
    edit(&user, use_certificate);
    user.run(&["start", "--config", &config]).fails(1, "tls-unreadable");
    fs::copy(fixture("one.pem"), user.path("c/r0/cert.pem")).unwrap();
    fs::copy(fixture("two.key.pem"), user.path("c/r0/cert.key.pem")).unwrap();
    user.run(&["start", "--config", &config]).fails(1, "tls-unusable");
    edit(&user, |config| {
        config.remove("tls");
        // The check for plain HTTP comes before any other error at start.
        config.insert("keys".into(), "nowhere".into());
    });
    user.run(&["start", "--config", &config]).fails(2, "insecure-http");
    user.run(&["start", "--insecure-http", "--config", &config]).fails(1, "key-missing");
}

#[test]
fn init_prints_tls_settings_for_public_gateways_and_start_accepts_them() {
    let user = User::new();
    let run = user.run(&["init", "--dir", "here"]).exits(0);
    assert!(!run.stderr.contains("[tls]"), "{run:?}");
    let run = user.run(&["init", "--dir", "c", "--host", "a.example"]).exits(0);
    assert!(run.stderr.contains("  [tls]\n  certificate = \"fullchain.pem\"\n"), "{run:?}");
    assert!(run.stderr.contains("--insecure-http"), "{run:?}");
    let config = user.path("c/r0/quorate.toml");
    let text = fs::read_to_string(&config).unwrap();
    assert!(text.contains("gateway = \"https://a.example:7400\"\n"), "{text}");
    user.run(&["start", "--config", &config]).fails(2, "insecure-http");
    let hint: String = run
        .stderr
        .lines()
        .filter(|line| line.starts_with("  ") && !line.contains("start"))
        .fold(String::new(), |text, line| text + line.trim() + "\n");
    fs::write(&config, format!("{text}\n{hint}")).unwrap();
    user.run(&["start", "--config", &config]).fails(1, "tls-unreadable");
}

#[test]
fn only_the_configured_origins_pass_a_gateways_cors_check() {
    let (user, base) = initialised();
    edit(&user, |config| {
        config.insert("cors_origins".into(), vec!["https://app.example".to_owned()].into());
    });
    let mut dev = Dev::start(&user, &["--dir", "c"]);
    dev.event("ready");
    // Returns the origin that a replica allows in response to a CORS preflight.
    let preflight = |i: u16, origin: &str| {
        let address = format!("127.0.0.1:{}", base + i);
        let mut socket = TcpStream::connect(&address).unwrap();
        let request = format!(
            "OPTIONS /kv/a HTTP/1.1\r\nHost: {address}\r\nOrigin: {origin}\r\n\
             Access-Control-Request-Method: PUT\r\nConnection: close\r\n\r\n"
        );
        socket.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        socket.read_to_string(&mut response).unwrap();
        let lines = response.to_ascii_lowercase();
        let mut lines = lines.lines().map(str::to_owned);
        lines.find_map(|line| Some(line.strip_prefix("access-control-allow-origin: ")?.to_owned()))
    };
    assert_eq!(preflight(0, "https://app.example").as_deref(), Some("https://app.example"));
    assert_eq!(preflight(0, "https://other.example"), None);
    assert_eq!(preflight(1, "https://app.example"), None);
    assert!(preflight(1, "http://localhost:5173").is_some(), "this chain is for development");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn a_gateway_serves_the_operators_certificate_and_reloads_a_new_one() {
    let (user, base) = initialised();
    edit(&user, use_certificate);
    let renew = |name: &str| {
        let key = fixture(&format!("{name}.key.pem"));
        fs::copy(fixture(&format!("{name}.pem")), user.path("c/r0/cert.pem")).unwrap();
        fs::copy(key, user.path("c/r0/cert.key.pem")).unwrap();
    };
    renew("one");
    let mut dev = Dev::start(&user, &["--dir", "c"]);
    dev.event("ready");
    let address = SocketAddr::from(([127, 0, 0, 1], base));
    let (name, response) = fetch_over_tls(address);
    assert_eq!(name, "one");
    assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
    assert!(response.contains("log dev.localhost/quorate/"), "{response}");
    fs::write(user.path("c/r0/cert.pem"), "broken").unwrap();
    let log = || fs::read_to_string(user.path("c/r0/replica.log")).unwrap_or_default();
    wait_for("the broken certificate to be noticed", || log().contains("tls-malformed"));
    assert_eq!(fetch_over_tls(address).0, "one");
    renew("two");
    wait_for("the new certificate to be shown", || fetch_over_tls(address).0 == "two");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn clients_reach_a_gateway_over_tls_if_they_trust_its_issuer() {
    let (user, base) = initialised();
    edit(&user, use_certificate);
    fs::copy(fixture("one.pem"), user.path("c/r0/cert.pem")).unwrap();
    fs::copy(fixture("one.key.pem"), user.path("c/r0/cert.key.pem")).unwrap();
    let mut dev = Dev::start(&user, &["--dir", "c"]);
    dev.event("ready");
    let tls_url = format!("https://localhost:{base}");
    let plain = format!("http://127.0.0.1:{}", base + 1);
    let url = format!("{tls_url}/kv/tea");
    let (one, two) = (fixture("one.pem"), fixture("two.pem"));
    let (one, two) = (one.to_str().unwrap(), two.to_str().unwrap());
    let curl = |more: &[&str]| user.run(&[&["curl", &url], more].concat());
    let run = curl(&["--cacert", one, "-X", "PUT", "-d", "hot"]).exits(0);
    assert!(run.stderr.contains("verified: 3 of 4 replicas"), "{run:?}");
    for version in [&[][..], &["--http2"]] {
        assert_eq!(curl(&[&["--cacert", one], version].concat()).exits(0).stdout, "hot");
    }
    let environment = [("SSL_CERT_FILE", one)];
    assert_eq!(user.run_with(&["curl", &url], &environment, b"").exits(0).stdout, "hot");

    // The issuer is not trusted, the URL names another host, or no authority can be loaded.
    let run = curl(&["--cacert", two]).fails(1, "tls-untrusted");
    assert!(run.stderr.contains("--cacert"), "{run:?}");
    let elsewhere = format!("https://127.0.0.2:{base}/kv/tea");
    user.run(&["policy", "pin", "c/policy.txt", &elsewhere]).exits(0);
    if user.run(&["curl", "--cacert", one, &elsewhere]).stderr.contains("connect") {
        skip("the gateway does not listen on 127.0.0.2");
    } else {
        user.run(&["curl", "--cacert", one, &elsewhere]).fails(1, "tls-untrusted");
    }
    curl(&["--cacert", "nowhere.pem"]).fails(1, "tls-authorities");
    let empty = user.write("empty.pem", "nothing");
    curl(&["--cacert", &empty]).fails(1, "tls-authorities");
    // The proof authenticates the response, whichever gateway sent it.
    let run = curl(&["--policy", "c/policy.txt", "--cacert", two, "--also", &plain]).exits(0);
    assert_eq!(run.stdout, "hot");
    assert!(run.stderr.contains("tls-untrusted"), "{run:?}");
    let no_tls = plain.replace("http:", "https:");
    user.run(&["curl", "--policy", "c/policy.txt", "--cacert", one, &no_tls])
        .fails(1, "tls-handshake");

    let given = ["--policy", "c/policy.txt", "--cacert", one];
    let bench = ["bench", "--verify", "--target", &tls_url, "--connections", "2"];
    let short = ["--warm-up", "0s", "--duration", "300ms"];
    user.run(&[&bench[..], &short, &given].concat()).exits(0);
    let run = user.run(&[&bench[..], &short, &given[..2]].concat()).fails(1, "bench-no-answers");
    assert!(run.stdout.contains("tls-"), "{run:?}");
    let run = user.run(&["proxy", "--policy", "c/policy.txt", "--cacert", &empty, &tls_url]);
    run.fails(1, "tls-authorities");
    let proxy = Proxy::start(&user, &[&given[..], &[&tls_url]].concat());
    assert_eq!(proxy.get("/kv/tea").body, "hot");
    user.run(&["audit", "--cacert", one, &tls_url]).exits(0);
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn every_command_that_suggests_cacert_uses_it() {
    let (user, _base) = initialised();
    // The file is read before anything is sent, so an error about it shows that it is used.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    for command in [
        &["status"][..],
        &["top"],
        &["curl", "--policy", "c/policy.txt"],
        &["audit", "--policy", "c/policy.txt"],
        &["policy", "show"],
        &["deploy", "--run", "app"],
        &["fault", "clear", "r0", "--url"],
        &["receipt", "--policy", "c/policy.txt", "00", "--from"],
    ] {
        let run = user.run(&[command, &[&url, "--cacert", "missing.pem"]].concat());
        assert!(run.fails(1, "tls-authorities").stderr.contains("missing.pem"), "{command:?}");
    }
}
