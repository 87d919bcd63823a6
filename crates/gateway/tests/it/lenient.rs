//! Tests that the gateway accepts what the RFCs allow: absolute URLs, gzip, HTTP/1.0 and ports.

use crate::{
    backend::{AUTHORITY, TestGateway},
    client::{Client, problem, round_trip},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ed25519_dalek::{Signer as _, SigningKey};
use flate2::{Compression, write::GzEncoder};
use quorate_proof::{ChainRules, PublicUrl, Strict, content_digest, signature_params, verify};
use quorate_types::PublicKey;
use std::io::Write as _;

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

async fn put(gateway: &TestGateway, body: &[u8]) -> (u16, String) {
    let mut client = Client::connect(gateway.address).await;
    let length = body.len();
    let head = format!(
        "PUT /a HTTP/1.1\r\nHost: {AUTHORITY}\r\nContent-Encoding: gzip\r\n\
         Content-Length: {length}\r\n\r\n"
    );
    client.write([head.as_bytes(), body].concat()).await;
    let response = client.read("PUT").await;
    if response.status == 201 { (201, String::new()) } else { problem(&response) }
}

#[tokio::test]
async fn a_gzip_body_is_decompressed_up_to_the_size_limit() {
    let gateway = TestGateway::with(|config| config.limits.body_bytes_max = 10_000).await;
    assert_eq!(put(&gateway, &gzip(&[b'a'; 10_000])).await.0, 201);
    let ordered = gateway.replicas.requests().remove(0);
    assert_eq!((ordered.body.len(), ordered.field("content-encoding")), (10_000, None));
    assert_eq!(put(&gateway, &gzip(&[b'a'; 10_001])).await, (413, "body-too-large".to_owned()));
    assert_eq!(put(&gateway, b"not packed").await, (400, "body-malformed".to_owned()));
}

#[tokio::test]
async fn an_absolute_url_supplies_the_path_and_the_host() {
    let gateway = TestGateway::start().await;
    let mut client = Client::connect(gateway.address).await;
    for line in ["GET http://shop.example/a?b", "GET https://SHOP.example/a?b"] {
        client.write(format!("{line} HTTP/1.1\r\nHost: ignored.example\r\n\r\n")).await;
        assert_eq!(client.read("GET").await.status, 404);
    }
    let ordered = gateway.replicas.requests();
    assert!(ordered.iter().all(|it| (it.path.as_str(), it.query.as_str()) == ("/a", "?b")));
    assert_eq!(ordered.len(), 2);
}

#[tokio::test]
async fn http_1_0_needs_no_host() {
    let gateway = TestGateway::start().await;
    let mut client = Client::connect(gateway.address).await;
    client.write("GET /.well-known/quorate/readyz HTTP/1.0\r\n\r\n").await;
    assert!(client.read_to_end().await.contains(" 200 OK"));
}

#[tokio::test]
async fn the_ordered_request_records_the_public_url_and_a_client_cannot_forge_it() {
    let gateway = TestGateway::with(|config| {
        config.chain = ChainRules::V2;
        let urls = ["https://shop.example", "https://shop.example:8443"];
        config.public_urls = urls.iter().filter_map(|url| PublicUrl::parse(url)).collect();
    })
    .await;
    for host in ["shop.example", "shop.example:443", "shop.example:8443"] {
        let forged = "Forwarded: host=\"evil.example\";proto=https";
        let text = format!("GET /a HTTP/1.1\r\nHost: {host}\r\n{forged}\r\n\r\n");
        round_trip(gateway.address, &text).await;
    }
    let ordered = gateway.replicas.requests();
    let recorded: Vec<_> = ordered.iter().map(|request| request.field("forwarded")).collect();
    assert_eq!(recorded, [None, None, Some("host=\"shop.example:8443\";proto=https")]);
    let text =
        format!("GET {} HTTP/1.1\r\nHost: {AUTHORITY}\r\n\r\n", quorate_gateway::PUBLIC_URLS);
    let (_, page) = round_trip(gateway.address, &text).await;
    assert_eq!(page.body, "https://shop.example\nhttps://shop.example:8443\n");
}

const KEY: &str = "8e03978e-40d5-43e8-bc93-6894a57f9324";

/// Sends `hello` with an unquoted key and these headers. Returns the code if it is refused.
async fn refusal(gateway: &TestGateway, headers: &str) -> Option<String> {
    let text = format!(
        "POST /a HTTP/1.1\r\nHost: {AUTHORITY}\r\nIdempotency-Key: {KEY}\r\n{headers}\
         Content-Length: 5\r\n\r\nhello"
    );
    let (sent, received) = round_trip(gateway.address, &text).await;
    if received.status != 200 {
        return Some(problem(&received).1);
    }
    assert!(verify(gateway.replicas.policy(), &Strict, &sent, &received).unwrap().fresh);
    None
}

/// Returns the `Signature-Input` and `Signature` members for the request that `refusal` sends.
fn signed(digest: &str) -> (String, String) {
    let key = SigningKey::from_bytes(&[3; 32]);
    let params = signature_params(1, &PublicKey(key.verifying_key().to_bytes()));
    let base = format!(
        "\"@method\": POST\n\"@authority\": {AUTHORITY}\n\"@path\": /a\n\"@query\": ?\n\
         \"content-digest\": {digest}\n\"idempotency-key\": {KEY}\n\"@signature-params\": {params}"
    );
    let value = STANDARD.encode(key.sign(base.as_bytes()).to_bytes());
    (format!("sig={params}"), format!("sig=:{value}:"))
}

#[tokio::test]
async fn an_offer_to_upgrade_is_ignored_unless_it_opens_a_websocket() {
    let gateway = TestGateway::start().await;
    for (offer, code) in [
        ("TLS/1.2", None),
        ("TLS/1.3, h2c", None),
        ("h2c, WebSocket/13", Some("upgrade-unsupported")),
        ("h2c\r\nUpgrade: websocket", Some("upgrade-unsupported")),
    ] {
        let headers = format!("Connection: Upgrade\r\nUpgrade: {offer}\r\n");
        assert_eq!(refusal(&gateway, &headers).await.as_deref(), code, "{offer}");
    }
}

#[tokio::test]
async fn digests_by_other_algorithms_are_ignored() {
    let gateway = TestGateway::start().await;
    let right = content_digest(b"hello");
    for value in [
        format!("{right}, sha-512=:AAAA:"),
        format!("sha-512=:AAAA:,{right}"),
        format!("md5=:AAAA:\r\nContent-Digest: {right}"),
    ] {
        assert_eq!(
            refusal(&gateway, &format!("Content-Digest: {value}\r\n")).await,
            None,
            "{value}"
        );
    }
}

#[tokio::test]
async fn a_proxy_signature_is_ignored_and_never_hides_a_malformed_client_signature() {
    let gateway = TestGateway::start().await;
    let (input, value) = signed(&content_digest(b"hello"));
    let other = r#"proxy=("@method" "signature";key="sig");keyid="rsa, 2";alg="rsa-v1_5-sha256""#;
    let headers = |inputs: &str, values: &str| {
        format!("Signature-Input: {inputs}\r\nSignature: {values}\r\n")
    };
    for (headers, is_signed) in [
        (headers(&format!("{input}, {other}"), &format!("{value}, proxy=:AAAA:")), true),
        (headers(other, "proxy=:AAAA:") + &headers(&input, &value), true),
        (headers(other, "proxy=:AAAA:"), false),
    ] {
        assert_eq!(refusal(&gateway, &headers).await, None, "{headers}");
        assert_eq!(gateway.replicas.requests().pop().unwrap().signature.is_some(), is_signed);
    }
    for wrong in [input.replace("keyid=\"", "keyid=\"A"), input.replace("\"@path\" ", "")] {
        let headers = headers(&format!("{other}, {wrong}"), &format!("proxy=:AAAA:, {value}"));
        assert_eq!(refusal(&gateway, &headers).await.unwrap(), "signature-malformed");
    }
}

#[tokio::test]
async fn a_signature_that_replicas_cannot_check_is_refused_with_the_reason() {
    let gateway = TestGateway::start().await;
    let right = content_digest(b"hello");
    let both = format!("{right}, sha-512=:AAAA:");
    for (covered, sent, coding, code) in [
        (&right, &both, "", None),
        (&both, &both, "", Some("signature-malformed")),
        (&right, &right, "Content-Encoding: gzip\r\n", Some("signature-content-encoding")),
    ] {
        let (input, value) = signed(covered);
        let headers = format!(
            "{coding}Content-Digest: {sent}\r\nSignature-Input: {input}\r\nSignature: {value}\r\n"
        );
        assert_eq!(refusal(&gateway, &headers).await.as_deref(), code, "{headers}");
    }
}
