//! Measures the gateway alone, with one server thread and a precomputed response.
//!
//! `cargo test --release -p quorate-gateway -- --ignored --nocapture load`

use crate::backend::{self, AUTHORITY, MockReplicas};
use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use quorate_gateway::{
    Backend, Gateway, GatewayConfig, Resource, ResourceBody, Status, TimedResponse, codes,
};
use quorate_proof::Coverage;
use quorate_types::{Refusal, Request, Salt};
use std::{
    convert::Infallible,
    future::Future,
    io::{Read as _, Write as _},
    net::{SocketAddr, TcpStream},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::net::TcpListener;

const DURATION: Duration = Duration::from_secs(3);
const CONNECTIONS: usize = 64;

/// Answers every request with the same certified response.
#[derive(Clone)]
struct Canned(Arc<TimedResponse>);

impl Backend for Canned {
    async fn submit(&self, _: Request) -> Result<TimedResponse, Refusal> {
        Ok((*self.0).clone())
    }

    async fn fetch(&self, _: Resource) -> Result<ResourceBody, Refusal> {
        Err(codes::NOT_FOUND.refusal("nothing is published"))
    }

    async fn status(&self) -> Status {
        backend::status()
    }
}

/// A server that runs on its own thread.
struct ServerThread {
    address: SocketAddr,
    /// The file in which Linux reports the thread's CPU time, which other load does not distort.
    schedstat: PathBuf,
}

impl ServerThread {
    fn busy_ns(&self) -> f64 {
        let text = std::fs::read_to_string(&self.schedstat).unwrap_or_default();
        text.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or(f64::NAN)
    }
}

fn spawn_server<F>(serve: impl FnOnce(TcpListener) -> F + Send + 'static) -> ServerThread
where
    F: Future<Output = ()>,
{
    let (sender, receiver) = std::sync::mpsc::channel();
    thread::spawn(move || {
        let thread = std::fs::read_link("/proc/thread-self").unwrap_or_default();
        let schedstat = Path::new("/proc").join(thread).join("schedstat");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            sender.send(ServerThread { address, schedstat }).unwrap();
            serve(listener).await;
        });
    });
    receiver.recv().unwrap()
}

/// Returns the CPU time per request in microseconds. Each keep-alive connection waits for its
/// response before it sends again.
fn measure(name: &str, server: &ServerThread, request: &[u8]) -> f64 {
    let (stop, count) = (AtomicBool::new(false), AtomicU64::new(0));
    let (started, busy, address) = (Instant::now(), server.busy_ns(), server.address);
    thread::scope(|scope| {
        for _ in 0..CONNECTIONS {
            scope.spawn(|| {
                let mut socket = TcpStream::connect(address).unwrap();
                socket.set_nodelay(true).unwrap();
                let mut buffer = vec![0; 1 << 16];
                // All responses have the same length as the first.
                socket.write_all(request).unwrap();
                thread::sleep(Duration::from_millis(200));
                let length = socket.read(&mut buffer).unwrap();
                assert!(buffer.starts_with(b"HTTP/1.1 200"));
                while !stop.load(Relaxed) {
                    socket.write_all(request).unwrap();
                    socket.read_exact(&mut buffer[..length]).unwrap();
                    count.fetch_add(1, Relaxed);
                }
            });
        }
        thread::sleep(DURATION);
        stop.store(true, Relaxed);
    });
    let served = count.load(Relaxed) as f64;
    let rate = served / started.elapsed().as_secs_f64();
    let cost_us = (server.busy_ns() - busy) / 1_000.0 / served;
    println!("{name}: {rate:.0} requests/s, {cost_us:.1} us of server CPU time each");
    cost_us
}

async fn canned() -> TimedResponse {
    let replicas = MockReplicas::new(Coverage::default());
    let request = |method: &str| Request {
        method: method.to_owned(),
        path: "/kv/a".to_owned(),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: Bytes::from(vec![b'a'; 512]),
        salt: Salt([7; 16]),
        signature: None,
    };
    replicas.submit(request("PUT")).await.unwrap();
    replicas.submit(request("GET")).await.unwrap()
}

#[test]
#[ignore = "slow"]
fn the_gateway_alone_is_measured_slow() {
    let body = "a".repeat(512);
    let request = format!(
        "PUT /kv/a HTTP/1.1\r\nHost: {AUTHORITY}\r\nUser-Agent: quorate\r\nAccept: */*\r\n\
         Content-Type: application/octet-stream\r\n\
         Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\"\r\nContent-Length: 512\r\n\r\n\
         {body}"
    );
    let gateway = spawn_server(|listener| async {
        let backend = Canned(Arc::new(canned().await));
        let gateway = Gateway::new(&GatewayConfig::new(AUTHORITY), backend).unwrap();
        gateway.serve(listener, std::future::pending()).await;
    });
    let plain = spawn_server(|listener| async move {
        let body = Bytes::from(vec![b'a'; 3_000]);
        loop {
            let (socket, _) = listener.accept().await.unwrap();
            socket.set_nodelay(true).unwrap();
            let body = body.clone();
            let service = service_fn(move |_| {
                let body = body.clone();
                async move { Ok::<_, Infallible>(Response::new(Full::new(body))) }
            });
            let connection = http1::Builder::new().serve_connection(TokioIo::new(socket), service);
            tokio::spawn(connection);
        }
    });
    let library = measure("hyper alone, 3,000 bytes", &plain, request.as_bytes());
    let total = measure("the gateway", &gateway, request.as_bytes());
    println!("the gateway adds {:.1} us per request", total - library);
    // The bound is ten times the measured cost, so only a gross regression exceeds it.
    assert!(total < 500.0);
}
