//! Sends plain requests to gateways and operations listeners. Their responses have no proof.

use crate::{Failure, trust::transport_hint};
pub(crate) use quorate_client::transport::TIMEOUT_PER_MEBIBYTE;
use quorate_client::{Authorities, Call, Endpoint, plain_with, transport};
use quorate_proof::ReceivedResponse;
use std::time::Duration;

/// Returns how long a command waits for a program's restart. `--max-time` leaves no room for that.
pub(crate) fn restart_wait(max_time: Option<u64>) -> Duration {
    max_time.map_or(Duration::from_secs(120), |_| Duration::ZERO)
}

/// Sends a request unchanged, without retries.
pub(crate) async fn request(
    authorities: &Authorities,
    endpoint: &Endpoint,
    call: Call,
) -> Result<ReceivedResponse, Failure> {
    plain_with(authorities, endpoint, call, Duration::from_secs(10)).await.map_err(|error| {
        Failure::failed(error.code(), format!("{endpoint}: {error}")).hint(transport_hint(&error))
    })
}

/// Fetches a path.
pub(crate) async fn get(
    authorities: &Authorities,
    endpoint: &Endpoint,
    path: &str,
) -> Result<ReceivedResponse, Failure> {
    request(authorities, endpoint, Call::get(path, "?")).await
}

/// Builds a request with a JSON body.
pub(crate) fn json_call(method: &str, path: &str, body: Vec<u8>) -> Call {
    let fields = vec![("content-type".to_owned(), "application/json".to_owned())];
    Call { method: method.to_owned(), fields, body: body.into(), ..Call::get(path, "?") }
}

/// Turns an unexpected response into a failure, with the response's own code and detail if present.
pub(crate) fn unexpected(endpoint: &Endpoint, response: &ReceivedResponse) -> Failure {
    let (code, message) = transport::describe_unexpected(endpoint, response);
    Failure::failed(code, message)
}
