//! Tests the timeouts, and the limits on connections and requests in progress.

use crate::{
    backend::{AUTHORITY, TestGateway},
    client::{Client, TIMEOUT, header, problem},
};
use quorate_gateway::{GatewayConfig, Limits};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

fn get(path: &str) -> String {
    format!("GET {path} HTTP/1.1\r\nHost: {AUTHORITY}\r\n\r\n")
}

fn short_timeouts(config: &mut GatewayConfig) {
    config.limits.header_timeout_ms = 300;
    config.limits.body_timeout_ms = 300;
    config.limits.idle_timeout_ms = 600;
}

#[tokio::test]
async fn a_head_that_arrives_too_slowly_gets_408() {
    let gateway = TestGateway::with(short_timeouts).await;
    let mut client = Client::connect(gateway.address).await;
    let started = Instant::now();
    for byte in get("/a").bytes().take(12) {
        client.write([byte]).await;
        sleep(Duration::from_millis(40)).await;
    }
    assert_eq!(problem(&client.read("GET").await), (408, "header-timeout".to_owned()));
    assert!(client.is_closed().await);
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(300), "{elapsed:?}");
}

#[tokio::test]
async fn each_head_on_a_connection_has_its_own_timeout() {
    let gateway = TestGateway::with(|config| config.limits.header_timeout_ms = 4_000).await;
    let mut client = Client::connect(gateway.address).await;
    for _ in 0..5 {
        let text = get("/a");
        client.write(&text[..10]).await;
        sleep(Duration::from_secs(1)).await;
        client.write(&text[10..]).await;
        assert_eq!(client.read("GET").await.status, 404);
    }
    client.write("GET ").await;
    assert_eq!(problem(&client.read("GET").await), (408, "header-timeout".to_owned()));
}

#[tokio::test]
async fn a_body_that_arrives_too_slowly_gets_408() {
    let gateway = TestGateway::with(short_timeouts).await;
    for framing in ["Content-Length: 1000", "Transfer-Encoding: chunked"] {
        let mut client = Client::connect(gateway.address).await;
        client.write(format!("PUT /a HTTP/1.1\r\nHost: {AUTHORITY}\r\n{framing}\r\n\r\n")).await;
        for _ in 0..10 {
            client.write("1\r\na\r\n").await;
            sleep(Duration::from_millis(40)).await;
        }
        assert_eq!(problem(&client.read("PUT").await), (408, "body-timeout".to_owned()));
        assert!(client.is_closed().await);
    }
    assert!(gateway.replicas.requests().is_empty());
}

#[tokio::test]
async fn a_silent_connection_is_closed_without_a_response() {
    let gateway = TestGateway::with(short_timeouts).await;
    let mut silent = Client::connect(gateway.address).await;
    assert!(silent.is_closed().await);
    let mut idle = Client::connect(gateway.address).await;
    let started = Instant::now();
    idle.write(get("/a")).await;
    idle.read("GET").await;
    assert!(idle.is_closed().await);
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(500), "{elapsed:?}");
    let mut preface = Client::connect(gateway.address).await;
    preface.write("PRI * HT").await;
    assert_eq!(problem(&preface.read("GET").await), (408, "header-timeout".to_owned()));
}

#[tokio::test]
async fn two_thousand_idle_connections_do_not_block_other_clients() {
    let gateway = TestGateway::with(|config| config.limits.header_timeout_ms = 600_000).await;
    let mut idle = Vec::new();
    for n in 0..2_000 {
        let mut client = Client::connect(gateway.address).await;
        match n % 3 {
            0 => {}
            1 => client.write("GET / HT").await,
            _ => client.write(format!("GET / HTTP/1.1\r\nHost: {AUTHORITY}\r\nX: ")).await,
        }
        idle.push(client);
    }
    let mut client = Client::connect(gateway.address).await;
    client.write(get("/a")).await;
    assert_eq!(client.read("GET").await.status, 404);
    assert_eq!(gateway.counters.connections(), 2_001);
    drop(idle);
    let gone = async {
        while gateway.counters.connections() > 1 {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(TIMEOUT, gone).await.expect("idle connections stay open");
}

#[tokio::test]
async fn a_connection_above_the_limit_gets_503() {
    let gateway = TestGateway::with(|config| config.limits.connections_max = 2).await;
    let mut held = Vec::new();
    for _ in 0..2 {
        let mut client = Client::connect(gateway.address).await;
        client.write(get("/a")).await;
        client.read("GET").await;
        held.push(client);
    }
    let mut third = Client::connect(gateway.address).await;
    let response = third.read("GET").await;
    assert_eq!(problem(&response), (503, "too-many-connections".to_owned()));
    assert_eq!(header(&response, "retry-after"), Some("1"));
    held.pop();
    let served = async {
        loop {
            let mut client = Client::connect(gateway.address).await;
            client.write(get("/a")).await;
            if matches!(client.try_read("GET").await, Some(response) if response.status == 404) {
                return;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, served).await.expect("a closed connection still counts towards the limit");
}

#[tokio::test]
async fn one_address_may_use_all_connections_until_another_needs_its_share() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let gateway = TestGateway::with(|config| config.limits.connections_max = 4).await;
    let is_served = async |stream: &mut tokio::net::TcpStream| {
        let (mut answer, _) = (vec![0; 1 << 16], stream.write_all(get("/a").as_ref()).await);
        stream.read(&mut answer).await.is_ok() && answer.starts_with(b"HTTP/1.1 404")
    };
    let (mut held, mut served) = (Vec::new(), Vec::new());
    for host in [1, 1, 1, 1, 1, 2, 2, 2, 1] {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, host], 0).into()).unwrap();
        let mut stream = socket.connect(gateway.address).await.unwrap();
        served.push(u8::from(is_served(&mut stream).await));
        held.push(stream);
    }
    assert_eq!(served, [1, 1, 1, 1, 0, 1, 1, 0, 0]);
    assert!(!is_served(&mut held[0]).await && is_served(&mut held[3]).await);
}

#[tokio::test]
async fn requests_in_progress_are_bounded_for_one_client_and_for_all() {
    for (change, status, code) in [
        (Limits { in_flight_per_client_max: 2, ..Limits::default() }, 429, "client-busy"),
        (Limits { in_flight_max: 2, ..Limits::default() }, 503, "gateway-busy"),
    ] {
        let gateway = TestGateway::with(|config| {
            config.limits = Limits { certify_timeout_ms: 1_000, ..change };
        })
        .await;
        let mut held = Vec::new();
        for _ in 0..2 {
            let mut client = Client::connect(gateway.address).await;
            client.write(get("/never")).await;
            held.push(client);
        }
        while gateway.counters.in_flight() < 2 {
            sleep(Duration::from_millis(5)).await;
        }
        let mut client = Client::connect(gateway.address).await;
        client.write(get("/a")).await;
        let response = client.read("GET").await;
        assert_eq!(problem(&response), (status, code.to_owned()));
        assert_eq!(header(&response, "retry-after"), Some("1"));
        let put = format!("PUT /a HTTP/1.1\r\nHost: {AUTHORITY}\r\nContent-Length: 5\r\n\r\nhello");
        client.write(put).await;
        assert_eq!(problem(&client.read("PUT").await).0, status);
        // The connection stays open, and a request succeeds once the others have finished.
        for held in &mut held {
            assert_eq!(problem(&held.read("GET").await).0, 504);
        }
        client.write(get("/a")).await;
        assert_eq!(client.read("GET").await.status, 404);
        assert_eq!(gateway.counters.in_flight(), 0);
    }
}

#[tokio::test]
async fn the_total_size_of_bodies_in_progress_is_bounded() {
    let gateway = TestGateway::with(|config| {
        config.limits.body_bytes_max = 1_000;
        config.limits.in_flight_body_bytes_max = 1_500;
    })
    .await;
    let put = |length| {
        format!("PUT /a HTTP/1.1\r\nHost: {AUTHORITY}\r\nContent-Length: {length}\r\n\r\n")
    };
    let mut first = Client::connect(gateway.address).await;
    first.write(put(1_000)).await;
    while gateway.counters.in_flight() < 1 {
        sleep(Duration::from_millis(5)).await;
    }
    sleep(Duration::from_millis(50)).await;
    let mut second = Client::connect(gateway.address).await;
    second.write(put(1_000)).await;
    assert_eq!(problem(&second.read("PUT").await), (503, "gateway-busy".to_owned()));
    first.write("a".repeat(1_000)).await;
    assert_eq!(first.read("PUT").await.status, 201);
}

#[tokio::test]
async fn a_client_that_reads_no_response_is_disconnected() {
    let gateway = TestGateway::with(|config| config.limits.write_timeout_ms = 300).await;
    let mut client = Client::connect(gateway.address).await;
    let body = "a".repeat(1 << 20);
    client
        .write(format!(
            "PUT /kv/a HTTP/1.1\r\nHost: {AUTHORITY}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        ))
        .await;
    assert_eq!(client.read("PUT").await.status, 201);
    for _ in 0..40 {
        client.write(get("/kv/a")).await;
    }
    let gone = async {
        while gateway.counters.connections() > 0 || gateway.counters.in_flight() > 0 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, gone).await.expect("the connection stays open");
}

#[tokio::test]
async fn a_shutdown_finishes_open_requests_and_accepts_no_new_ones() {
    let mut gateway = TestGateway::with(|config| {
        config.limits.certify_timeout_ms = 700;
        config.limits.shutdown_grace_ms = 600_000;
    })
    .await;
    let mut idle = Client::connect(gateway.address).await;
    idle.write(get("/a")).await;
    idle.read("GET").await;
    let mut open = Client::connect(gateway.address).await;
    open.write(get("/never")).await;
    while gateway.counters.in_flight() < 1 {
        sleep(Duration::from_millis(5)).await;
    }
    gateway.stop.take().unwrap().send(()).unwrap();
    assert!(idle.is_closed().await);
    assert_eq!(problem(&open.read("GET").await).0, 504);
    timeout(TIMEOUT, &mut gateway.task).await.unwrap().unwrap();
    assert!(tokio::net::TcpStream::connect(gateway.address).await.is_err());
}

#[tokio::test]
async fn limits_are_read_strictly_with_defaults() {
    let limits: Limits = serde_json::from_str(r#"{"body_bytes_max": 5}"#).unwrap();
    assert_eq!(limits, Limits { body_bytes_max: 5, ..Limits::default() });
    assert!(serde_json::from_str::<Limits>(r#"{"body_byte_max": 5}"#).is_err());
    let limits = Limits::default();
    assert_eq!((limits.head_bytes_max, limits.body_bytes_max), (16 << 10, 1 << 20));
    assert_eq!(limits.header_timeout(), Duration::from_secs(10));
}

#[tokio::test]
async fn unread_responses_stay_within_the_budget() {
    let gateway = TestGateway::with(|it| it.limits.in_flight_body_bytes_max = 20 << 20).await;
    let mut slow = Client::connect(gateway.address).await;
    slow.write(get("/huge")).await;
    slow.socket.peek(&mut [0]).await.unwrap();
    let mut other = Client::connect(gateway.address).await;
    other.write(get("/huge")).await;
    assert_eq!(problem(&other.read("GET").await), (504, "response-dropped".to_owned()));
    assert_eq!(slow.read("GET").await.status, 200);
    slow.write(get("/huge")).await;
    assert_eq!(slow.read("GET").await.status, 200);
}
