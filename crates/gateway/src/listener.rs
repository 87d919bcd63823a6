//! Serves HTTP to clients, and passes each admitted request to a handler.
//!
//! [`Gateway`](crate::Gateway), [`Relay`](crate::Relay) and [`Sequenced`](crate::Sequenced) are
//! this listener with different handlers, so they have the same limits, checks and error codes.

use crate::{
    admission::HeaderFilter,
    config::{ConfigError, GatewayConfig},
    connection::{Connection, InFlightRequest, Responder},
    counters::Counters,
    frontend::{Frontend, Opened, Reply},
    tls::Tls,
};
use bytes::Bytes;
use http::{Request, Response, request::Parts};
use http_body_util::Full;
use hyper::body::Incoming;
use quorate_types::Refusal;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Produces the response to a request whose head the listener has admitted.
pub(crate) trait Handler: Send + Sync + 'static {
    /// The request headers that the handler gets.
    const HEADER_FILTER: HeaderFilter;

    /// Reads the request's body, and responds.
    fn handle(
        &self,
        frontend: &Frontend,
        head: &Parts,
        body: &mut Incoming,
        in_flight: InFlightRequest,
    ) -> impl Future<Output = Result<Reply, Refusal>> + Send;
}

/// An HTTP server for clients. A clone is a handle to the same server.
pub struct Listener<H>(Arc<Shared<H>>);

struct Shared<H> {
    handler: H,
    frontend: Frontend,
}

impl<H> Clone for Listener<H> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[expect(private_bounds, reason = "only this crate has handlers")]
impl<H: Handler> Listener<H> {
    pub(crate) fn with_handler(config: &GatewayConfig, handler: H) -> Result<Self, ConfigError> {
        Ok(Self(Arc::new(Shared { handler, frontend: Frontend::new(config, H::HEADER_FILTER)? })))
    }

    /// Returns the counters for the metrics.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.0.frontend.counters.clone()
    }

    /// Serves HTTP/1.1 and HTTP/2 (with prior knowledge) until `shutdown` completes. It then stops
    /// accepting connections, and gives open requests a grace period.
    pub async fn serve(&self, socket: TcpListener, shutdown: impl Future<Output = ()>) {
        self.0.frontend.server(self.clone(), None).serve(socket, shutdown).await;
    }

    /// Like [`Self::serve`], but only over TLS. The handshake chooses between HTTP/1.1 and HTTP/2.
    pub async fn serve_tls(
        &self,
        socket: TcpListener,
        tls: Tls,
        shutdown: impl Future<Output = ()>,
    ) {
        self.0.frontend.server(self.clone(), Some(tls)).serve(socket, shutdown).await;
    }
}

impl<H: Handler> Responder for Listener<H> {
    type Body = Full<Bytes>;

    async fn respond(
        &self,
        connection: Arc<Connection>,
        request: Request<Incoming>,
    ) -> Response<Full<Bytes>> {
        let Shared { handler, frontend } = &*self.0;
        frontend.counters.count_request();
        let (head, mut body) = request.into_parts();
        let result = match frontend.open(&connection, &head) {
            Ok(Opened::InFlightRequest(in_flight)) => {
                handler.handle(frontend, &head, &mut body, in_flight).await
            }
            Ok(Opened::Reply(reply)) => Ok(reply),
            Err(refusal) => Err(refusal),
        };
        frontend.finish(result, &head, &mut body).await
    }
}
