//! Checks whether a port is free, and whether a replica is ready.

use crate::failure::Failure;
use std::{
    net::{SocketAddr, TcpListener},
    thread::sleep,
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

/// How long to wait for a port. The processes of a killed cluster take a moment to exit.
const PORT_RELEASE_TIMEOUT: Duration = Duration::from_secs(1);

const READY_TIMEOUT: Duration = Duration::from_secs(1);

/// Fails with a message that names the port if it is in use. Runs before any process starts.
pub(super) fn check_port_is_free(address: SocketAddr) -> Result<(), Failure> {
    let deadline = Instant::now() + PORT_RELEASE_TIMEOUT;
    // The standard library sets SO_REUSEADDR, so lingering connections do not block the port.
    let mut bound = TcpListener::bind(address);
    while bound.is_err() && Instant::now() < deadline {
        sleep(Duration::from_millis(50));
        bound = TcpListener::bind(address);
    }
    bound.map(drop).map_err(|error| {
        let message =
            format!("port {} on {} cannot be used: {error}", address.port(), address.ip());
        Failure::failed("port-in-use", message).hint("choose other ports with --port BASE")
    })
}

/// Returns whether an operations listener answers `/readyz` with 200.
pub(super) async fn is_ready(operations: SocketAddr) -> bool {
    let probe = async {
        let mut stream = TcpStream::connect(operations).await.ok()?;
        let request =
            format!("GET /readyz HTTP/1.1\r\nHost: {operations}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.ok()?;
        let mut head = [0; 12];
        stream.read_exact(&mut head).await.ok()?;
        Some(head == *b"HTTP/1.1 200")
    };
    matches!(timeout(READY_TIMEOUT, probe).await, Ok(Some(true)))
}
