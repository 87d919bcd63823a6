//! Tests when a client gives up an attempt at a sequencer that hangs.

use super::*;
use crate::Options;
use quorate_proof::{Policy, parse_request};
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    sync::watch,
};

const POLICY: &str = include_str!("../../../../proof/testdata/layer2/policy.txt");
const REQUEST: &[u8] = include_bytes!("../../../../proof/testdata/layer2/request.http");
const RESPONSE: &[u8] = include_bytes!("../../../../proof/testdata/layer2/response.http");

/// Starts a server. The handler gets whether a request is for the status, and gives the response.
async fn serve<F>(handler: impl Fn(bool) -> F + Send + Sync + 'static) -> Endpoint
where
    F: Future<Output = Vec<u8>> + Send,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::parse(&listener.local_addr().unwrap().to_string()).unwrap();
    let handler = Arc::new(handler);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let handler = Arc::clone(&handler);
            tokio::spawn(async move {
                let mut buffer = [0; 4096];
                while stream.read(&mut buffer).await.is_ok_and(|count| count > 0) {
                    if buffer.starts_with(b"GET ") || buffer.starts_with(b"PUT ") {
                        let _ = stream.write_all(&handler(buffer[0] == b'G').await).await;
                    }
                }
            });
        }
    });
    endpoint
}

fn json(status: u16, body: &str) -> Vec<u8> {
    format!("HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

/// Returns the endpoint that answered, and the code of each failed attempt.
async fn ask(endpoints: &[Endpoint]) -> (Endpoint, Vec<String>) {
    let long = Duration::from_secs(120);
    let options = Options { attempt: long, deadline: long, ..Options::default() };
    let client = Client::new(Arc::new(Policy::parse(POLICY).unwrap()), Vec::new(), options);
    let answer = client.ask_layered(endpoints, parse_request(REQUEST).unwrap()).await.unwrap();
    (answer.endpoint, answer.passed_over.iter().map(|(_, it)| it.code().to_owned()).collect())
}

/// Starts a server that never responds to its first `hangs` requests, and responds to later ones
/// once `gate` has reached `count`.
async fn slow_leader(hangs: usize, gate: watch::Receiver<u32>, count: u32) -> Endpoint {
    let seen = AtomicUsize::new(0);
    serve(move |is_status| {
        let (hangs, mut gate) = (is_status || seen.fetch_add(1, SeqCst) < hangs, gate.clone());
        async move {
            if hangs {
                std::future::pending::<()>().await;
            }
            drop(gate.wait_for(|it| *it >= count).await);
            RESPONSE.to_vec()
        }
    })
    .await
}

#[tokio::test]
async fn an_attempt_that_hangs_ends_once_the_other_sequencer_leads() {
    let paused = serve(|_| std::future::pending()).await;
    let leader = serve(|is_status| async move {
        if is_status { json(200, r#"{"role":"leading"}"#) } else { RESPONSE.to_vec() }
    })
    .await;
    assert_eq!(ask(&[paused, leader.clone()]).await, (leader, vec!["timed-out".to_owned()]));
}

#[tokio::test]
async fn a_slow_attempt_continues_while_the_other_sequencer_is_the_standby() {
    let (asked, gate) = watch::channel(0);
    let leader = slow_leader(0, gate, 3).await;
    let standby = serve(move |_| {
        asked.send_modify(|count| *count += 1);
        async { json(200, r#"{"role":"standby"}"#) }
    })
    .await;
    assert_eq!(ask(&[leader.clone(), standby]).await, (leader, Vec::new()));
}

#[tokio::test]
async fn a_false_claim_to_lead_ends_only_one_attempt() {
    let (asked, gate) = watch::channel(0);
    let leader = slow_leader(1, gate, 3).await;
    let refuse = || json(503, "");
    let byzantine = serve(move |is_status| async move {
        if is_status { json(200, r#"{"role":"leading"}"#) } else { refuse() }
    })
    .await;
    // This server is asked after the Byzantine one, so its count shows that the attempt goes on.
    let standby = serve(move |is_status| {
        asked.send_modify(|count| *count += u32::from(is_status));
        async move { refuse() }
    })
    .await;
    let (endpoint, codes) = ask(&[leader.clone(), byzantine, standby]).await;
    assert_eq!(endpoint, leader);
    assert_eq!(codes.iter().filter(|it| *it == "timed-out").count(), 1, "{codes:?}");
}
