//! Checks whether a port is free, and asks the started processes for their state.

use crate::{Failure, http};
use quorate_client::{Authorities, Call, Endpoint, plain};
use std::{
    net::{SocketAddr, TcpListener},
    thread::sleep,
    time::{Duration, Instant},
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
    let Ok(endpoint) = Endpoint::parse(&operations.to_string()) else { return false };
    let response = plain(&endpoint, Call::get("/readyz", "?"), READY_TIMEOUT).await;
    response.is_ok_and(|response| response.status == 200)
}

/// Fetches a JSON page from a listener that this command started.
pub(super) async fn fetch_json(address: SocketAddr, path: &str) -> Option<serde_json::Value> {
    let endpoint = Endpoint::parse(&address.to_string()).ok()?;
    let response = http::get(&Authorities::of_system(), &endpoint, path).await.ok()?;
    serde_json::from_slice(&response.body).ok()
}
