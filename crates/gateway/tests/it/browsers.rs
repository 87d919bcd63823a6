//! Tests who gets a compressed response, a refusal as a page, or a further attempt.

use crate::{
    backend::{AUTHORITY, TestGateway},
    client::{header, round_trip},
};
use flate2::read::GzDecoder;
use quorate_gateway::decompress;
use quorate_proof::{ChainRules, ReceivedResponse};
use std::collections::BTreeSet;

const BROWSER: &str = "Sec-Fetch-Dest: document|Accept-Encoding: br, GZIP;q=0.5";

/// The service responds with the headers in `response`, and 5 kB of text.
async fn get(gateway: &TestGateway, request: &str, response: &str) -> ReceivedResponse {
    let headers = request.replace('|', "\r\n");
    let length = response.len();
    let text = format!(
        "POST /text HTTP/1.1\r\nHost: {AUTHORITY}\r\n{headers}\r\nContent-Length: {length}\r\n\r\n\
         {response}"
    );
    round_trip(gateway.address, &text).await.1
}

#[tokio::test]
async fn a_response_is_compressed_only_if_its_client_decodes_it_and_its_length_reveals_nothing() {
    let gateway = TestGateway::with(|config| config.chain = ChainRules::V2).await;
    let page = "content-type:text/html; charset=utf-8";
    let file = "content-type:text/css|last-modified:Tue, 05 Jan 2027 10:00:00 GMT";
    for (request, response, is_compressed) in [
        ("#", page, true),
        ("#|Sec-Fetch-Site: same-origin|Referer: /|If-None-Match: \"1\"", page, true),
        ("#|X-Forwarded-For: 10.0.0.1", page, true),
        ("Quorate-Accept-Encoding: gzip|Idempotency-Key: \"0123456789abcdef0123456\"", page, true),
        ("#|Cookie: a=1", file, true),
        ("#|Cookie: a=1", "content-type:text/html|vary:Cookie, accept-encoding", true),
        ("#|Cookie: a=1", page, false),
        ("#|Cookie: a=1", "content-type:text/javascript", false),
        ("#|X-Api-Key: 1", page, false),
        ("#|Sec-Fetch-Site: cross-site", page, false),
        ("#|Sec-Fetch-Site: same-site", page, false),
        ("#|Idempotency-Key: \"0123456789abcdef0123456\"", page, false),
        ("#|Prefer: proof=inline", page, false),
        ("#", "content-type:image/png", false),
        ("#", "content-type:text/html|cache-control:No-Transform", false),
        ("Sec-Fetch-Mode: cors|Accept-Encoding: gzip", page, false),
        ("Sec-Fetch-Dest: document|Accept-Encoding: gzip;q=0", page, false),
    ] {
        let received = get(&gateway, &request.replace('#', BROWSER), response).await;
        let case = format!("{request} and {response}");
        assert_eq!(header(&received, "content-encoding").is_some(), is_compressed, "{case}");
        let body = match is_compressed {
            true => decompress(GzDecoder::new(&received.body[..]), 1 << 20).unwrap().unwrap(),
            false => received.body.clone(),
        };
        assert_eq!(body, "tea, ".repeat(1_000), "{case}");
        let has_digest = header(&received, "content-digest").is_some();
        assert_eq!(has_digest, !(is_compressed && request.contains('#')), "{case}");
    }
}

#[tokio::test]
async fn only_a_navigation_gets_a_refusal_as_a_page() {
    let gateway = TestGateway::start().await;
    for (mode, content_type) in
        [("navigate", "text/html; charset=utf-8"), ("no-cors", "application/problem+json")]
    {
        let request = format!("Sec-Fetch-Mode: {mode}|Content-Range: bytes 0-1/9");
        let received = get(&gateway, &request, "").await;
        assert_eq!((received.status, header(&received, "content-type")), (400, Some(content_type)));
    }
}

#[tokio::test]
async fn after_a_full_slot_only_a_request_without_a_key_is_submitted_again() {
    let key = "Idempotency-Key: \"0123456789abcdef0123456\"\r\n";
    for (headers, full_slots, status, submissions) in
        [("", 2, 200, 3), (key, 2, 502, 1), ("", 20, 502, 9)]
    {
        let gateway = TestGateway::with(|config| config.chain = ChainRules::V2).await;
        let body = ".".repeat(full_slots);
        let text = format!(
            "POST /full HTTP/1.1\r\nHost: {AUTHORITY}\r\n{headers}Content-Length: {full_slots}\r\n\
             \r\n{body}"
        );
        let response = round_trip(gateway.address, &text).await.1;
        assert_eq!(response.status, status);
        assert_eq!(header(&response, "quorate-retry"), (status == 502).then_some("new-key"));
        let requests = gateway.replicas.requests();
        let salts = BTreeSet::from_iter(requests.iter().map(|request| request.salt.0));
        assert_eq!([requests.len(), salts.len()], [submissions; 2]);
    }
}
