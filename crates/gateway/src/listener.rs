//! Serves HTTP to clients, and passes each admitted request to a handler.
//!
//! [`crate::Gateway`], [`crate::Relay`] and [`crate::SequencerGateway`] are this listener with
//! different handlers, so they have the same limits, checks and error codes.

use crate::{
    admission::HeaderFilter,
    config::{ConfigError, GatewayConfig},
    connection::{BoxFuture, Connection, InFlightRequest, Responder},
    counters::Counters,
    frontend::{Frontend, Permits},
    limits::Limits,
    response::{Reply, ResponseWriter},
    socket::Socket,
    tls::Tls,
    well_known,
};
use axum::body::Body;
use http::{HeaderValue, Request, Response, header::ORIGIN, request::Parts};
use hyper::body::Incoming;
use quorate_proof::PublicUrl;
use quorate_system::locked;
use quorate_types::{self as types, Refusal};
use std::sync::Arc;
use tokio::{net::TcpListener, sync::SetOnce};

/// Produces the response to a request whose head the listener has admitted.
pub(crate) trait Handler: Send + Sync + 'static {
    /// The request headers that the handler gets.
    const HEADER_FILTER: HeaderFilter = HeaderFilter::Covered;

    /// Removes the headers that nothing else may see, before admission.
    fn filter(&self, _head: &mut Parts) -> Result<(), Refusal> {
        Ok(())
    }

    /// Applies the handler's own checks, before the listener reads the body.
    fn check(&self, _call: Call<'_>) -> Result<(), Refusal> {
        Ok(())
    }

    /// Returns the event for which the page at `path` waits first, if there is one.
    fn awaited<'a>(
        &'a self,
        _call: Call<'a>,
        _path: &str,
    ) -> Result<Option<BoxFuture<'a, ()>>, Refusal> {
        Ok(None)
    }

    /// Returns the page at `path` under `/.well-known/quorate/`.
    fn page(
        &self,
        call: Call<'_>,
        path: &str,
    ) -> impl Future<Output = Result<Reply, Refusal>> + Send;

    /// Forwards a request for the service, and returns the response with its proof.
    fn forward(
        &self,
        call: Call<'_>,
        request: types::Request,
        permits: Permits,
    ) -> impl Future<Output = Forwarded> + Send;
}

/// The service's response, and the request that stays in progress until it is sent.
pub(crate) type Forwarded = Result<(Reply, InFlightRequest), Refusal>;

/// The context in which a handler responds to one request.
#[derive(Clone, Copy)]
pub(crate) struct Call<'a> {
    pub(crate) head: &'a Parts,
    pub(crate) origin: Option<&'a HeaderValue>,
    pub(crate) writer: &'a ResponseWriter,
    pub(crate) limits: &'a Limits,
    /// Set once the listener shuts down.
    pub(crate) stopping: &'a SetOnce<()>,
}

/// An HTTP server for clients. A clone is a handle to the same server.
pub struct Listener<H>(Arc<Shared<H>>);

struct Shared<H> {
    handler: H,
    frontend: Frontend,
    stopping: SetOnce<()>,
}

impl<H> Clone for Listener<H> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

#[expect(private_bounds, reason = "only this crate has handlers")]
impl<H: Handler> Listener<H> {
    pub(crate) fn with_handler(config: &GatewayConfig, handler: H) -> Result<Self, ConfigError> {
        let frontend = Frontend::new(config, H::HEADER_FILTER)?;
        Ok(Self(Arc::new(Shared { handler, frontend, stopping: SetOnce::new() })))
    }

    /// Replaces the public URLs, which grow when members change.
    pub fn set_public_urls(&self, urls: Vec<PublicUrl>) {
        self.0.frontend.writer.cors.set_public_urls(urls.clone());
        *locked(&self.0.frontend.admission.public_urls) = urls;
    }

    /// Returns the counters for the metrics.
    pub fn counters(&self) -> Counters {
        self.0.frontend.counters.clone()
    }

    /// Serves HTTP/1.1 and HTTP/2 (with prior knowledge) until `shutdown` completes. It then stops
    /// accepting connections, and gives open requests a grace period.
    pub async fn serve(
        &self,
        socket: impl Into<Socket>,
        shutdown: impl Future<Output = ()> + Send,
    ) {
        self.serve_until(socket.into(), None, Box::pin(shutdown)).await;
    }

    /// Like [`Self::serve`], but only over TLS. The handshake chooses between HTTP/1.1 and HTTP/2.
    pub async fn serve_tls(
        &self,
        socket: TcpListener,
        tls: Tls,
        shutdown: impl Future<Output = ()> + Send,
    ) {
        self.serve_until(socket.into(), Some(tls), Box::pin(shutdown)).await;
    }

    async fn serve_until(&self, socket: Socket, tls: Option<Tls>, shutdown: BoxFuture<'_, ()>) {
        let stop = async {
            shutdown.await;
            let _ = self.0.stopping.set(());
        };
        self.0.frontend.server(Arc::new(self.clone()), tls).serve(socket, Box::pin(stop)).await;
    }

    async fn handle(
        &self,
        connection: &Arc<Connection>,
        head: &Parts,
        body: &mut Incoming,
        was_passed_on: &mut bool,
    ) -> Result<(Reply, Option<InFlightRequest>), Refusal> {
        let Shared { handler, frontend, stopping } = &*self.0;
        if let Some(reply) = frontend.check_head(connection, head)? {
            return Ok((reply, None));
        }
        let mut in_flight = connection.start_request()?;
        let origin = head.headers.get(ORIGIN);
        let call =
            Call { head, origin, writer: &frontend.writer, limits: &frontend.limits, stopping };
        handler.check(call)?;
        if let Some(path) = head.uri.path().strip_prefix(well_known::PREFIX) {
            if let Some(event) = handler.awaited(call, path)?
                && let Err(refusal) = in_flight.wait_for(event).await
            {
                return Ok((frontend.refuse_and_close(&refusal, head, body).await, None));
            }
            return Ok((handler.page(call, path).await?, Some(in_flight)));
        }
        let mut body_permit = in_flight.body_permit();
        let request = frontend.read_request(head, body, &mut body_permit).await?;
        let permits = Permits { version: head.version, in_flight, body_permit };
        *was_passed_on = true;
        let (reply, in_flight) = handler.forward(call, request, permits).await?;
        frontend.counters.count_proven();
        Ok((reply, Some(in_flight)))
    }
}

impl<H: Handler> Responder for Listener<H> {
    fn respond(
        &self,
        connection: Arc<Connection>,
        request: Request<Incoming>,
    ) -> BoxFuture<'_, Response<Body>> {
        Box::pin(async move {
            let frontend = &self.0.frontend;
            frontend.counters.count_request();
            let (mut head, mut body) = request.into_parts();
            let mut was_passed_on = false;
            let result = match self.0.handler.filter(&mut head) {
                Ok(()) => self.handle(&connection, &head, &mut body, &mut was_passed_on).await,
                Err(refusal) => Err(refusal),
            };
            frontend.finish(result, &head, &mut body, was_passed_on).await.map(Body::new)
        })
    }
}
