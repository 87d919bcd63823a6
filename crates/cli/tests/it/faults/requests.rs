//! Invalid and hostile requests, sent over raw connections to a running gateway.

use super::Fixture;
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{content_digest, signature_base, signature_params};
use quorate_types::{ClientSignature, Request, Salt, Signature};
use serde_json::Value;
use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, SocketAddr, TcpStream},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

const HOST: &str = "dev.localhost";

/// The parts of a response that these tests check.
#[derive(Debug)]
pub(super) struct ResponseSummary {
    pub(super) status: u16,
    /// The `code` of a problem document.
    pub(super) code: String,
    /// The log index that the response claims, if any.
    pub(super) index: Option<u64>,
}

/// Sends bytes over a new connection, and reads the first response.
pub(super) fn send(address: SocketAddr, bytes: &[u8]) -> ResponseSummary {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    // A server that refuses early may stop reading.
    let _ = stream.write_all(bytes);
    read_response(stream)
}

fn read_response(mut stream: TcpStream) -> ResponseSummary {
    let mut bytes = Vec::new();
    let mut buffer = [0; 65536];
    loop {
        if let Some(head) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            let text = String::from_utf8_lossy(&bytes[..head]).to_ascii_lowercase();
            let number_header = |name: &str| {
                text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
            };
            let length = usize::try_from(number_header("content-length:").unwrap_or(0)).unwrap();
            if bytes.len() >= head + 4 + length {
                let body = &bytes[head + 4..head + 4 + length];
                let problem: Value = serde_json::from_slice(body).unwrap_or_default();
                let index = number_header("quorate-index:");
                if !problem.is_null() && index.is_none() {
                    assert_eq!(problem["proven"], false, "{text}");
                }
                return ResponseSummary {
                    status: text[9..12].parse().unwrap(),
                    code: problem["code"].as_str().unwrap_or_default().to_owned(),
                    index,
                };
            }
        }
        match stream.read(&mut buffer) {
            Ok(read @ 1..) => bytes.extend_from_slice(&buffer[..read]),
            ended => panic!("no response ({ended:?}): {}", String::from_utf8_lossy(&bytes)),
        }
    }
}

fn head(line: &str, headers: &str) -> String {
    format!("{line} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n{headers}\r\n")
}

fn with_body(line: &str, headers: &str, body: &str) -> Vec<u8> {
    (head(line, &format!("{headers}Content-Length: {}\r\n", body.len())) + body).into_bytes()
}

#[test]
fn a_gateway_refuses_ambiguous_framing_oversized_requests_and_path_tricks_with_a_code() {
    let fixture = Fixture::start();
    let smuggled = "0\r\n\r\nDELETE /kv/still HTTP/1.1\r\nHost: dev.localhost\r\n\r\n";
    let both = "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n";
    let many = "A: b\r\n".repeat(1_000);
    let long = "a".repeat(20_000);
    let deep = format!("{{\"expect\":{}", "[".repeat(500_000));
    let text = |line: &str, headers: &str| head(line, headers).into_bytes();
    let refused = [
        ((head("POST /kv/a", both) + smuggled).into_bytes(), 400, "framing-ambiguous"),
        (text("PUT /kv/a", "Content-Length: 5,5\r\n"), 400, "framing-malformed"),
        (text("PUT /kv/a", "Transfer-Encoding : chunked\r\n"), 400, "head-malformed"),
        (text("PUT /kv/a", "Content-Length: 104857600\r\n"), 413, "body-too-large"),
        (text("GET /kv/a", &many), 431, "too-many-headers"),
        (text(&format!("GET /kv/{long}"), ""), 414, "target-too-long"),
        (text("GET dev.localhost/kv/a", ""), 400, "target-form"),
        (text("GET /kv/a#b", ""), 400, "target-malformed"),
        (text("GET /kv/a\\..\\b c", ""), 400, "head-malformed"),
        (b"GET /kv/a HTTP/1.1\r\nHost: evil.example\r\n\r\n".to_vec(), 421, "host-foreign"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\r\n\r\n".to_vec(), 400, "head-malformed"),
        (text("GET /.well-known/quorate/../../kv/a", ""), 404, "not-found"),
        (text("GET /.well-known/quorate/proof/%31", ""), 404, "not-found"),
    ];
    for (bytes, status, code) in &refused {
        let response = send(fixture.address(0, 1), bytes);
        assert_eq!((response.status, response.code.as_str()), (*status, *code), "{bytes:.80?}");
        assert_eq!(response.index, None, "{response:?}");
    }
    // These responses come from the service, ordered and proven. A path never refers to a file.
    let answered = [
        (text("GET /kv/../../etc/passwd", ""), 404, "not-found"),
        (text("GET /kv/%2e%2e%2f%2e%2e%2fetc%2fpasswd", ""), 404, "not-found"),
        (text("GET //kv/a", ""), 404, "not-found"),
        (text("GET /kv/%00", ""), 404, "not-found"),
        (text("GET /kv/%zz", ""), 400, "key-encoding"),
        (text(&format!("GET /kv/{}", "k".repeat(1_025)), ""), 414, "kv-key-too-long"),
        (with_body("POST /kv/a/cas", "", &deep), 400, "cas-malformed"),
    ];
    for (bytes, status, code) in &answered {
        let response = send(fixture.address(0, 2), bytes);
        assert_eq!((response.status, response.code.as_str()), (*status, *code), "{bytes:.80?}");
        assert!(response.index.is_some(), "{response:?}");
    }
    for (_, _, code) in refused.iter().chain(&answered) {
        fixture.user.run(&["explain", code]).exits(0);
    }
    fixture.assert_unharmed();
}

#[test]
fn a_gateway_stops_reading_a_body_of_two_hundred_megabytes() {
    let fixture = Fixture::start();
    let mut stream = TcpStream::connect(fixture.address(0, 0)).unwrap();
    stream.write_all(head("PUT /kv/a", "Transfer-Encoding: chunked\r\n").as_bytes()).unwrap();
    let chunk = format!("100000\r\n{}\r\n", "a".repeat(1 << 20)).into_bytes();
    stream.set_write_timeout(Some(Duration::from_secs(5))).unwrap();
    // A body may have 32 MiB. The gateway discards 64 more, so that the client can read the
    // refusal.
    let sent = (0..200).take_while(|_| stream.write_all(&chunk).is_ok()).count();
    assert!(sent < 200, "the gateway read the whole body");
    fixture.assert_unharmed();
}

/// A signed `PUT`.
struct SignedPut {
    key: SecretKey,
    created_s: u64,
    idempotency_key: &'static str,
    body: &'static str,
}

impl SignedPut {
    /// Serialises the request. The key that it names and its body may differ from the signed ones.
    fn bytes(&self, claimed_key: &SecretKey, body: &str) -> Vec<u8> {
        let key = format!("\"{}\"", self.idempotency_key);
        let request = Request {
            method: "PUT".into(),
            path: "/kv/signed".into(),
            query: "?".into(),
            fields: vec![("idempotency-key".into(), key.clone())],
            body: self.body.into(),
            salt: Salt([0; 16]),
            signature: None,
        };
        let public = claimed_key.public();
        let params = signature_params(self.created_s, &public);
        let unsigned =
            ClientSignature { key: public, params: params.clone(), signature: Signature([0; 64]) };
        let base = signature_base(&request, HOST, &unsigned).unwrap();
        let signature = base64(&self.key.sign(base.as_bytes()).0);
        let headers = format!(
            "Idempotency-Key: {key}\r\nContent-Digest: {}\r\nSignature-Input: quorate={params}\r\n\
             Signature: quorate=:{signature}:\r\n",
            content_digest(body.as_bytes())
        );
        with_body("PUT /kv/signed", &headers, body)
    }

    fn valid_bytes(&self) -> Vec<u8> {
        self.bytes(&self.key, self.body)
    }
}

fn base64(bytes: &[u8]) -> String {
    use base64::{Engine as _, engine::general_purpose::STANDARD};
    STANDARD.encode(bytes)
}

#[test]
fn forged_expired_and_replayed_client_signatures_and_reused_keys_have_their_codes() {
    let fixture = Fixture::start();
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    let key = |seed| SecretKey::from_seed(Role::Client, &[seed; 32]);
    let signed = |idempotency_key, created_s| SignedPut {
        key: key(1),
        created_s,
        idempotency_key,
        body: "hello",
    };
    let send_to = |i, bytes: &[u8]| {
        let response = send(fixture.address(0, i), bytes);
        (response.status, response.code.clone(), response.index)
    };
    let refused = |code: &str| (401, code.to_owned(), None);

    let honest = signed("one", now_s);
    let (status, _, first) = send_to(0, &honest.valid_bytes());
    assert!(status == 201 && first.is_some(), "{status}");
    // A replay at any gateway gets the first response, and nothing is executed twice.
    assert_eq!(send_to(3, &honest.valid_bytes()).2, first);

    let forged = honest.bytes(&key(1), "jello");
    assert_eq!(send_to(1, &forged), refused("client-signature-wrong"));
    let borrowed = honest.bytes(&key(2), "hello");
    assert_eq!(send_to(1, &borrowed), refused("client-signature-wrong"));
    let cut = String::from_utf8(honest.valid_bytes()).unwrap().replace(";keyid=\"", ";keyid=\"A");
    assert_eq!(send_to(1, cut.as_bytes()), refused("signature-malformed"));
    // Only the replicas have the agreed time, so this refusal is ordered and proven.
    for created_s in [now_s - 3_600, now_s + 3_600] {
        let (status, code, index) = send_to(1, &signed("late", created_s).valid_bytes());
        assert_eq!((status, code.as_str()), (401, "signature-outside-window"));
        assert!(index.is_some());
    }

    // Two requests share a key. The second is refused, and the first keeps its response.
    let headers = "Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\"\r\n";
    let (_, _, first) = send_to(0, &with_body("PUT /kv/b", headers, "one"));
    let (status, code, index) = send_to(2, &with_body("PUT /kv/b", headers, "two"));
    assert_eq!((status, code.as_str()), (422, "idempotency-key-reused"));
    assert!(index.is_some());
    assert_eq!(send_to(2, &with_body("PUT /kv/b", headers, "one")).2, first);
    let short = send_to(2, &with_body("PUT /kv/b", "Idempotency-Key: \"x\"\r\n", "one"));
    assert_eq!(short, (400, "key-too-short".to_owned(), None));
    fixture.assert_unharmed();
}

#[test]
fn two_thousand_idle_and_slow_connections_block_no_client() {
    let fixture = Fixture::start();
    let address = fixture.address(0, 1);
    let mut slow = Vec::new();
    for n in 0..2_000 {
        let mut stream = TcpStream::connect(address).unwrap();
        match n % 3 {
            0 => {}
            1 => stream.write_all(b"GET /kv/a HT").unwrap(),
            _ => stream.write_all(b"GET /kv/a HTTP/1.1\r\nX: ").unwrap(),
        }
        slow.push(stream);
    }
    let url = format!("{}/kv/busy", fixture.gateway(1));
    fixture.user.run(&["curl", "-X", "PUT", "-d", "x", &url]).exits(0);
    // An incomplete request head gets a 408. An idle connection is closed without a response.
    let response = read_response(slow.swap_remove(1_001));
    assert_eq!((response.status, response.code.as_str()), (408, "header-timeout"));
    let mut silent = slow.swap_remove(0);
    silent.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    let mut rest = Vec::new();
    silent.shutdown(Shutdown::Write).unwrap();
    silent.read_to_end(&mut rest).unwrap();
    assert!(rest.is_empty(), "{}", String::from_utf8_lossy(&rest));
    fixture.assert_unharmed();
}
