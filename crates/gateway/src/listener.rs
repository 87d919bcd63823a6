//! Serves HTTP to clients, and passes each admitted request to a handler.
//!
//! A [`Gateway`](crate::Gateway), a [`Relay`](crate::Relay) and a [`Sequenced`](crate::Sequenced)
//! are this listener with three handlers. So all have the same limits, checks and error codes.

use crate::{
    admission::Passing,
    config::{ConfigError, GatewayConfig},
    connection::{Answers, Connection, InFlightRequest},
    counters::Counters,
    reception::{Answered, Opened, Reception},
    tls::Tls,
};
use bytes::Bytes;
use http::{Request, Response, request::Parts};
use http_body_util::Full;
use hyper::body::Incoming;
use quorate_types::Refusal;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Produces the answer to a request whose head the listener has admitted.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Which request headers the handler gets.
    const PASSING: Passing;

    /// Reads the request's body and answers it. `turn` counts it as in progress.
    fn handle(
        &self,
        reception: &Reception,
        head: &Parts,
        body: &mut Incoming,
        turn: InFlightRequest,
    ) -> impl Future<Output = Result<Answered, Refusal>> + Send;
}

/// An HTTP server for clients. A clone is a handle to the same server.
pub struct Listener<H>(Arc<Shared<H>>);

struct Shared<H> {
    handler: H,
    reception: Reception,
}

impl<H> Clone for Listener<H> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[expect(private_bounds, reason = "only this crate has handlers")]
impl<H: Handler> Listener<H> {
    pub(crate) fn with_handler(config: &GatewayConfig, handler: H) -> Result<Self, ConfigError> {
        Ok(Self(Arc::new(Shared { handler, reception: Reception::new(config, H::PASSING)? })))
    }

    /// Returns the counters for the metrics.
    #[must_use]
    pub fn counters(&self) -> Counters {
        self.0.reception.counters.clone()
    }

    /// Serves HTTP/1.1 and HTTP/2 (with prior knowledge) until `shutdown` completes. It then stops
    /// accepting connections, and gives open requests a grace period.
    pub async fn serve(&self, socket: TcpListener, shutdown: impl Future<Output = ()>) {
        self.0.reception.server(self.clone(), None).serve(socket, shutdown).await;
    }

    /// As [`Self::serve`], but only over TLS. The handshake chooses between HTTP/1.1 and HTTP/2.
    pub async fn serve_tls(
        &self,
        socket: TcpListener,
        tls: Tls,
        shutdown: impl Future<Output = ()>,
    ) {
        self.0.reception.server(self.clone(), Some(tls)).serve(socket, shutdown).await;
    }
}

impl<H: Handler> Answers for Listener<H> {
    type Content = Full<Bytes>;

    async fn answer(
        &self,
        connection: Arc<Connection>,
        request: Request<Incoming>,
    ) -> Response<Full<Bytes>> {
        let Shared { handler, reception } = &*self.0;
        reception.counters.count_request();
        let (head, mut body) = request.into_parts();
        let result = match reception.open(&connection, &head) {
            Ok(Opened::InFlightRequest(turn)) => {
                handler.handle(reception, &head, &mut body, turn).await
            }
            Ok(Opened::Answered(answered)) => Ok(answered),
            Err(refusal) => Err(refusal),
        };
        reception.finish(result, &head, &mut body).await
    }
}
