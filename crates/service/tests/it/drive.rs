//! Helpers for testing a service without replicas.

use quorate_service::Service;
pub(crate) use quorate_service::drive::{Drive, request};
use quorate_types::Response;

/// Sends a request with one header and the body `new`, and returns the status.
pub(crate) fn status_with_header<S: Service>(
    drive: &mut Drive<S>,
    method: &str,
    path: &str,
    header: (&str, &str),
) -> u16 {
    let mut request = request(method, path, "new");
    request.fields.push((header.0.to_owned(), header.1.to_owned()));
    drive.send(&request).status
}

/// Returns the `code` of a problem document.
pub(crate) fn code(response: &Response) -> String {
    assert_eq!(response.field("content-type"), Some("application/problem+json"));
    let problem: serde_json::Value = serde_json::from_slice(&response.body).unwrap();
    assert_eq!(problem["status"], response.status);
    problem["code"].as_str().unwrap().to_owned()
}
