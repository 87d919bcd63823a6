//! Tests the pages under `/.well-known/quorate/`.

use crate::{
    backend::{AUTHORITY, TestGateway},
    client::{Client, header, problem, round_trip},
};
use quorate_gateway::{Resource, Status};
use quorate_types::Index;
use std::net::SocketAddr;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

fn request(method: &str, path: &str) -> String {
    format!("{method} /.well-known/quorate/{path} HTTP/1.1\r\nHost: {AUTHORITY}\r\n\r\n")
}

#[tokio::test]
async fn published_resources_are_fetched_from_the_replica() {
    let gateway = TestGateway::start().await;
    let (_, policy) = round_trip(gateway.address, &request("GET", "policy")).await;
    assert_eq!(policy.body, gateway.replicas.policy().text());
    assert_eq!(header(&policy, "content-type"), Some("text/plain; charset=utf-8"));
    assert_eq!(header(&policy, "access-control-allow-origin"), Some("*"));
    for path in ["proof/17", "log/checkpoint", "log/tile/0/x001/002", "log/tile/entries/000.p/3"] {
        let (_, received) = round_trip(gateway.address, &request("GET", path)).await;
        assert_eq!((received.status, &received.body[..]), (200, &b"bytes"[..]), "{path}");
        let immutable = header(&received, "cache-control").unwrap().contains("immutable");
        assert_eq!(immutable, path == "log/tile/0/x001/002");
    }
    assert_eq!(
        gateway.replicas.fetched(),
        [
            Resource::Policy,
            Resource::Proof(Index(17)),
            Resource::Checkpoint,
            Resource::Tile { level: 0, n: 1002, width: 256 },
            Resource::Entries { n: 0, width: 3 },
        ]
    );
    let (_, head) = round_trip(gateway.address, &request("HEAD", "policy?x=y")).await;
    assert_eq!((head.status, head.body.len()), (200, 0));
    assert!(gateway.replicas.requests().is_empty());
}

#[tokio::test]
async fn the_status_is_json_and_the_readiness_is_text() {
    let gateway = TestGateway::start().await;
    let (_, received) = round_trip(gateway.address, &request("GET", "status")).await;
    let status: Status = serde_json::from_slice(&received.body).unwrap();
    assert_eq!((status.engine.as_str(), status.height), ("pbft", 17));
    let json: serde_json::Value = serde_json::from_slice(&received.body).unwrap();
    for name in [
        "engine",
        "fault_model",
        "view",
        "primary",
        "height",
        "lag",
        "peers",
        "last_head",
        "divergent",
    ] {
        assert!(json.get(name).is_some(), "{name}");
    }
    let (_, received) = round_trip(gateway.address, &request("GET", "readyz")).await;
    assert_eq!((received.status, &received.body[..]), (200, &b"ready\n"[..]));
}

/// Returns the response's status. The request need not be one that verifiers can parse.
async fn status_of(address: SocketAddr, request: &str) -> u16 {
    let mut client = Client::connect(address).await;
    client.write(request).await;
    client.read("GET").await.status
}

#[tokio::test]
async fn a_health_check_needs_no_known_host() {
    let gateway = TestGateway::start().await;
    let page = "/.well-known/quorate/readyz";
    for head in [
        format!("GET {page} HTTP/1.1\r\n\r\n"),
        format!("GET {page} HTTP/1.1\r\nHost: 192.0.2.7:7400\r\n\r\n"),
    ] {
        assert_eq!(status_of(gateway.address, &head).await, 200, "{head}");
    }
    let mut old = TcpStream::connect(gateway.address).await.unwrap();
    old.write_all(format!("GET {page} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
    let mut response = String::new();
    old.read_to_string(&mut response).await.unwrap();
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
    for (head, status) in [
        (format!("GET {page} HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n"), 400),
        ("GET /.well-known/quorate/status HTTP/1.1\r\nHost: 192.0.2.7\r\n\r\n".to_owned(), 421),
    ] {
        assert_eq!(status_of(gateway.address, &head).await, status, "{head}");
    }
}

#[tokio::test]
async fn an_unavailable_page_gets_a_problem_document() {
    let gateway = TestGateway::start().await;
    for (method, path, status, code) in [
        ("GET", "", 404, "not-found"),
        ("GET", "nothing", 404, "not-found"),
        ("GET", "proof/101", 404, "not-found"),
        ("GET", "proof/01", 404, "not-found"),
        ("GET", "log/tile/0/x000/001", 404, "not-found"),
        ("GET", "%70olicy", 404, "not-found"),
        ("GET", "exchange/5", 403, "exchange-restricted"),
        ("PUT", "policy", 405, "method-not-allowed"),
        ("DELETE", "proof/5", 405, "method-not-allowed"),
    ] {
        let (_, received) = round_trip(gateway.address, &request(method, path)).await;
        assert_eq!(problem(&received), (status, code.to_owned()), "{path}");
        assert_eq!(header(&received, "allow").is_some(), status == 405, "{path}");
    }
}

#[tokio::test]
async fn only_the_exact_prefix_is_reserved() {
    let gateway = TestGateway::start().await;
    for path in
        ["/.well-known/quorate", "/.well-known/Quorate/policy", "/.well-known//quorate/policy"]
    {
        let text = format!("GET {path} HTTP/1.1\r\nHost: {AUTHORITY}\r\n\r\n");
        let (_, received) = round_trip(gateway.address, &text).await;
        assert!(header(&received, "quorate-index").is_some(), "{path}");
    }
    assert_eq!(gateway.replicas.requests().len(), 3);
}

#[tokio::test]
async fn a_wait_for_a_larger_head_lasts_until_the_log_grows() {
    let gateway = TestGateway::start().await;
    let mut waiting = Client::connect(gateway.address).await;
    waiting.write(request("GET", "log/checkpoint?x&after=1")).await;
    while gateway.counters.waits() < 1 {
        tokio::task::yield_now().await;
    }
    let write = format!("PUT /a HTTP/1.1\r\nHost: {AUTHORITY}\r\nContent-Length: 0\r\n\r\n");
    assert_eq!(gateway.replicas.fetched(), []);
    for _ in 0..2 {
        round_trip(gateway.address, &write).await;
    }
    assert_eq!(waiting.read("GET").await.status, 200);
    for size in ["", "-1", "1e3", "18446744073709551616"] {
        let path = format!("log/checkpoint?after={size}");
        let (_, refused) = round_trip(gateway.address, &request("GET", &path)).await;
        assert_eq!(problem(&refused), (400, "read-malformed".to_owned()));
    }
}

#[tokio::test]
async fn a_wait_for_a_larger_head_ends_when_the_gateway_stops() {
    let gateway = TestGateway::start().await;
    let mut waiting = Client::connect(gateway.address).await;
    waiting.write(request("GET", "log/checkpoint?after=99")).await;
    while gateway.counters.waits() < 1 {
        tokio::task::yield_now().await;
    }
    drop(gateway.stop);
    assert_eq!(waiting.read("GET").await.status, 200);
}

async fn start_waiting(gateway: &TestGateway, waits: usize) -> Client {
    let mut waiting = Client::connect(gateway.address).await;
    waiting.write(request("GET", "log/checkpoint?after=99")).await;
    while gateway.counters.waits() < waits {
        tokio::task::yield_now().await;
    }
    waiting
}

#[tokio::test]
async fn waits_take_no_room_from_writes_and_the_oldest_one_yields_at_their_own_limit() {
    let gateway = TestGateway::with(|config| {
        config.limits.connections_max = 6;
        config.limits.in_flight_max = 1;
    })
    .await;
    let mut waiting = Vec::new();
    for waits in [1, 2, 3, 3] {
        waiting.push(start_waiting(&gateway, waits).await);
    }
    let displaced = waiting[0].read("GET").await;
    assert_eq!(problem(&displaced), (503, "gateway-busy".to_owned()));
    assert!(header(&displaced, "retry-after").is_some());
    assert_eq!(header(&displaced, "connection"), Some("close"));
    assert!(waiting[0].is_closed().await);

    let write = format!("PUT /a HTTP/1.1\r\nHost: {AUTHORITY}\r\nContent-Length: 0\r\n\r\n");
    let (_, written) = round_trip(gateway.address, &write).await;
    assert!(header(&written, "quorate-index").is_some());
    assert_eq!(gateway.counters.waits(), 3);
}

#[tokio::test]
async fn a_wait_ends_when_its_client_leaves_and_a_request_behind_it_is_not_lost() {
    let gateway = TestGateway::start().await;
    drop(start_waiting(&gateway, 1).await);
    let has_ended = async {
        while gateway.counters.waits() + gateway.counters.connections() > 0 {
            tokio::task::yield_now().await;
        }
    };
    // A wait also ends by itself, but only after 25 s.
    tokio::time::timeout(std::time::Duration::from_secs(20), has_ended).await.unwrap();

    let mut pipelining = Client::connect(gateway.address).await;
    pipelining.write(request("GET", "log/checkpoint?after=1")).await;
    while gateway.counters.waits() < 1 {
        tokio::task::yield_now().await;
    }
    pipelining.write(request("GET", "readyz")).await;
    let write = format!("PUT /a HTTP/1.1\r\nHost: {AUTHORITY}\r\nContent-Length: 0\r\n\r\n");
    for _ in 0..2 {
        round_trip(gateway.address, &write).await;
    }
    assert_eq!(pipelining.read("GET").await.status, 200);
    assert_eq!(pipelining.read("GET").await.body, "ready\n");
}
