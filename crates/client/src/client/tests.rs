//! Tests how long a client waits.

use super::*;
use crate::Url;
use std::io::{Read as _, Write as _};

const MEBIBYTE: usize = 1 << 20;

fn client(attempt: Duration) -> Client {
    let policy = Policy::parse(include_str!("../../../proof/testdata/example/policy.txt")).unwrap();
    Client::new(Arc::new(policy), Vec::new(), Options { attempt, ..Options::default() })
}

#[test]
fn a_large_request_has_more_time_but_not_past_the_deadline() {
    let seconds = Duration::from_secs;
    let (default, remaining) = (client(seconds(15)), seconds(200));
    let extended = default.clone().allowing_per_mebibyte(seconds(2));
    assert_eq!(
        default.attempt_timeout(32 * MEBIBYTE, remaining, 1).for_bytes(32 * MEBIBYTE),
        seconds(15)
    );
    assert_eq!(extended.attempt_timeout(MEBIBYTE - 1, remaining, 1).for_bytes(0), seconds(15));
    assert_eq!(extended.attempt_timeout(32 * MEBIBYTE, remaining, 1).for_bytes(0), seconds(79));
    assert_eq!(
        extended.attempt_timeout(32 * MEBIBYTE, seconds(20), 1).for_bytes(MEBIBYTE),
        seconds(20)
    );
    assert_eq!(extended.attempt_timeout(32 * MEBIBYTE, seconds(40), 2).for_bytes(0), seconds(20));
    let slow_response =
        |gateways| extended.attempt_timeout(0, seconds(60), gateways).for_bytes(32 * MEBIBYTE);
    assert_eq!((slow_response(1), slow_response(2)), (seconds(60), seconds(30)));
}

/// Fetches from a server that sends one MiB at once, and the last byte after the attempt timeout.
async fn fetch_slow_response(per_mebibyte: Duration) -> Result<usize, TransportError> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        let _ = stream.read(&mut [0; 4096])?;
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", MEBIBYTE + 1)?;
        stream.write_all(&vec![7; MEBIBYTE])?;
        std::thread::sleep(Duration::from_secs(5));
        stream.write_all(&[7])
    });
    let client = client(Duration::from_secs(3)).allowing_per_mebibyte(per_mebibyte);
    Ok(client.fetch(&url.endpoint, "exchange/1").await?.body.len())
}

#[tokio::test]
async fn received_bytes_extend_the_timeout() {
    let (default, extended) = tokio::join!(
        fetch_slow_response(Duration::ZERO),
        fetch_slow_response(Duration::from_secs(60))
    );
    assert_eq!(default, Err(TransportError::TimedOut(Duration::from_secs(3))));
    assert_eq!(extended, Ok(MEBIBYTE + 1));
}

#[tokio::test]
async fn a_deadline_that_allows_no_attempt_is_a_timeout() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut client = client(Duration::from_secs(1));
    client.options.deadline = Duration::ZERO;
    assert_eq!(client.send(Call::get("/", "?")).await.unwrap_err().code(), "no-gateway");
    client.endpoints.push(Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap());
    assert_eq!(client.send(Call::get("/", "?")).await.unwrap_err().code(), "timed-out");
}

#[tokio::test]
async fn a_gateway_that_withholds_its_linked_proof_leaves_time_for_the_next() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = Url::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let mut client = client(Duration::from_secs(600));
    client.options.deadline = Duration::from_secs(6);
    let _server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept()?;
        let _ = stream.read(&mut [0; 4096])?;
        // A proof's headers come on top of those of the service.
        write!(stream, "HTTP/1.1 204 OK\r\n{}", "a: b\r\n".repeat(120))?;
        write!(stream, "quorate-index: 1\r\nlink: </>; rel=describedby\r\n\r\n")
            .map(|()| (stream, listener))
    });
    let (method, path, query) = ("GET".into(), "/".into(), "?".into());
    let sent = SentRequest { method, path, query, ..SentRequest::default() };
    let failed = client
        .attempt(&url.endpoint, &sent, client.attempt_timeout(0, client.options.deadline, 2))
        .await;
    let Err(SendError::NotVerified(failed)) = failed else { panic!("{failed:?}") };
    assert!(
        matches!(failed.reason, Reason::Linked(TransportError::TimedOut(it)) if it.as_secs() < 3)
    );
}
