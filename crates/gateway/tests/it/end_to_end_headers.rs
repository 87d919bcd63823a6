//! Tests that version 2 of the rules forwards end-to-end headers both ways, bound by the proof.

use crate::{
    backend::{AUTHORITY, TestGateway},
    client::{Client, header, problem, round_trip},
};
use quorate_proof::{ChainRules, Strict, VerifyError, verify};

async fn start_gateway() -> TestGateway {
    TestGateway::with(|config| config.chain = ChainRules::V2).await
}

fn request(line: &str, headers: &str) -> String {
    format!("{line} HTTP/1.1\r\nHost: {AUTHORITY}\r\n{headers}\r\n")
}

const SENT: &str = "X-CSRFToken: t\r\nOrigin: https://a.example\r\nRange: bytes=0-4\r\n\
    Depth: 1\r\nReferer: https://a.example/form\r\nAccept: text/html\r\nACCEPT: text/plain\r\n\
    If-Unmodified-Since: Sat, 19 Dec 2026 00:00:00 GMT\r\nX-Tag: a\r\nX-Tag: b\r\n\
    X-Forwarded-Host: evil.example\r\nX_Forwarded_Host: evil.example\r\nForwarded: host=evil\r\n\
    Connection: X-Hop\r\nX-Hop: 1\r\nAccept-Encoding: gzip\r\nTraceparent: 00-1-1-00\r\n\
    Quorate-Seed: 5\r\nUser-Agent: u\r\n";

#[tokio::test]
async fn the_service_gets_all_end_to_end_headers_and_no_proxy_headers() {
    let gateway = start_gateway().await;
    let (sent, received) = round_trip(gateway.address, &request("GET /page", SENT)).await;
    let ordered = gateway.replicas.requests().remove(0);
    let fields: Vec<_> = ordered.fields.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect();
    let expected = [
        ("accept", "text/html, text/plain"),
        ("depth", "1"),
        ("if-unmodified-since", "Sat, 19 Dec 2026 00:00:00 GMT"),
        ("origin", "https://a.example"),
        ("range", "bytes=0-4"),
        ("referer", "https://a.example/form"),
        ("user-agent", "u"),
        ("x-csrftoken", "t"),
        ("x-tag", "a, b"),
    ];
    assert_eq!(fields, expected);
    // A verifier requires that a header covered by its value occurs only once.
    let refused = verify(gateway.replicas.policy(), &Strict, &sent, &received).unwrap_err();
    assert_eq!(refused.code(), "field-repeated");
}

#[tokio::test]
async fn a_client_can_verify_that_its_headers_reached_the_service() {
    let gateway = start_gateway().await;
    let headers = SENT.replace("ACCEPT: text/plain\r\n", "");
    let (mut sent, received) = round_trip(gateway.address, &request("GET /page", &headers)).await;
    let policy = gateway.replicas.policy();
    verify(policy, &Strict, &sent, &received).unwrap();
    let at = sent.fields.iter().position(|(name, _)| name == "X-CSRFToken").unwrap();
    sent.fields[at].1 = "u".to_owned();
    let unbound = Err(VerifyError::Unbound("x-csrftoken".to_owned()));
    assert_eq!(verify(policy, &Strict, &sent, &received), unbound);
    sent.fields[at].0 = "X-Dropped".to_owned();
    let unbound = Err(VerifyError::Unbound("x-dropped".to_owned()));
    assert_eq!(verify(policy, &Strict, &sent, &received), unbound);
}

#[tokio::test]
async fn a_client_gets_all_end_to_end_response_headers_and_the_proof_covers_them() {
    let gateway = start_gateway().await;
    for line in ["GET /page", "HEAD /page"] {
        let (sent, received) =
            round_trip(gateway.address, &request(line, "Prefer: proof=link\r\n")).await;
        verify(gateway.replicas.policy(), &Strict, &sent, &received).unwrap();
        for (name, value) in [
            ("vary", Some("Accept-Encoding")),
            ("link", Some("</page/2>; rel=\"next\", </page/9>; rel=\"last\"")),
            ("x-total-count", Some("17")),
            ("content-disposition", Some("attachment; filename=\"a.txt\"")),
            ("www-authenticate", Some("Basic realm=\"a\", Bearer")),
            ("server", None),
            ("x-runtime", None),
            ("access-control-allow-origin", Some("*")),
            ("content-length", Some("6")),
            ("preference-applied", Some("proof=inline")),
        ] {
            assert_eq!(header(&received, name), value, "{line} {name}");
        }
    }
}

#[tokio::test]
async fn a_repeated_single_value_header_is_still_refused() {
    let gateway = start_gateway().await;
    let text = request("GET /a", "Authorization: a\r\nAuthorization: b\r\n");
    let (_, received) = round_trip(gateway.address, &text).await;
    assert_eq!(problem(&received), (400, "field-repeated".to_owned()));
}

#[tokio::test]
async fn a_value_that_is_not_ascii_is_refused_unless_its_header_is_harmless() {
    let gateway = start_gateway().await;
    for (header, status) in [("X-File-Name: r\u{e9}sum\u{e9}", 400), ("Referer: /caf\u{e9}", 200)] {
        let mut client = Client::connect(gateway.address).await;
        client.write(request("GET /page", &format!("{header}\r\n"))).await;
        assert_eq!(client.read("GET").await.status, status, "{header}");
    }
}
