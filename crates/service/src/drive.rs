//! Runs a service without replicas, for tests.

use crate::{Context, Service, State};
use bytes::Bytes;
use quorate_types::{Digest, Index, Request, Response, Salt, UnixMillis};

/// A test driver that holds a service and its state, and executes requests in order as a replica
/// would. It derives time and randomness from the index, so tests are reproducible.
///
/// ```
/// use quorate_service::{Drive, Kv};
///
/// let mut kv = Drive::new(Kv);
/// assert_eq!(kv.ask("PUT", "/kv/greeting", "hello").status, 201);
/// assert_eq!(kv.ask("GET", "/kv/greeting", "").body, "hello");
/// ```
#[derive(Clone, Debug)]
pub struct Drive<S> {
    service: S,
    /// The service's state.
    pub state: State,
    /// The index of the last request. Each request increments it.
    pub index: u64,
}

impl<S: Service> Drive<S> {
    /// Creates a driver with an empty state.
    pub fn new(service: S) -> Self {
        Self { service, state: State::new(), index: 0 }
    }

    /// Sends a request without headers and returns the response. `path` may include a query.
    pub fn ask(&mut self, method: &str, path: &str, body: impl Into<Bytes>) -> Response {
        self.send(&request(method, path, body))
    }

    /// Sends a request and returns the response.
    pub fn send(&mut self, request: &Request) -> Response {
        self.index = self.index.saturating_add(1);
        let mut seed = Digest([0; 32]);
        seed.0[..8].copy_from_slice(&self.index.to_be_bytes());
        let now = UnixMillis(1_000_000_u64.saturating_add(self.index));
        let index = Index(self.index);
        let mut cx = Context::new(now, index, seed, "shop.example", &mut self.state);
        self.service.handle(&mut cx, request)
    }
}

/// Builds a request without headers, as a gateway would pass it on. `path` may include a query.
#[must_use]
pub fn request(method: &str, path: &str, body: impl Into<Bytes>) -> Request {
    let (path, query) = path.split_once('?').unwrap_or((path, ""));
    Request {
        method: method.to_owned(),
        path: path.to_owned(),
        query: format!("?{query}"),
        fields: Vec::new(),
        body: body.into(),
        salt: Salt([0; 16]),
        signature: None,
    }
}
