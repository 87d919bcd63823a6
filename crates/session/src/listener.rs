//! The accept loop and the HTTP server that the listeners of this crate share.

use crate::{BoxFuture, exchange::set_header, tls::Socket};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1::Builder, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{convert::Infallible, future::pending, pin::pin, sync::Arc, time::Duration};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
    time::timeout,
};

/// How long an idle connection stays open in a stop, because a request may be on its way.
const LAST_REQUEST_WAIT: Duration = Duration::from_secs(1);

/// Work for which a stopping server waits, until the last clone is dropped.
#[derive(Clone)]
pub(crate) struct OpenWork(watch::Receiver<bool>);

impl OpenWork {
    fn is_stopping(&self) -> bool {
        *self.0.borrow()
    }

    async fn stopping(&mut self) {
        if self.0.wait_for(|is_stopping| *is_stopping).await.is_err() {
            pending().await
        }
    }
}

/// Waits for the next connection.
pub(crate) async fn accept(listener: &TcpListener) -> TcpStream {
    loop {
        match listener.accept().await {
            Ok((socket, _)) => return socket,
            // No file descriptor is free, so wait until a connection closes.
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Serves each connection in a new task. Beyond `connections_max`, peers wait until one closes.
pub(crate) async fn serve_connections<F: Future + Send + 'static>(
    listener: TcpListener,
    connections_max: usize,
    serve: impl Fn(TcpStream) -> F,
) {
    let serve = |socket, _| serve(socket);
    serve_until(listener, connections_max, serve, pending(), Duration::ZERO).await;
}

/// Like [`serve_connections`], until `stop`. Then closes the listener, and waits for the open work,
/// but at most for `limit`.
pub(crate) async fn serve_until<F: Future + Send + 'static>(
    listener: TcpListener,
    connections_max: usize,
    serve: impl Fn(TcpStream, OpenWork) -> F,
    stop: impl Future<Output = ()>,
    limit: Duration,
) {
    let (connections, mut stop) = (Arc::new(Semaphore::new(connections_max)), pin!(stop));
    let stopping = watch::Sender::new(false);
    loop {
        let next =
            async { (Arc::clone(&connections).acquire_owned().await, accept(&listener).await) };
        let (permit, socket) = tokio::select! {
            biased;
            () = &mut stop => break,
            next = next => next,
        };
        let serving = serve(socket, OpenWork(stopping.subscribe()));
        tokio::spawn(async move {
            serving.await;
            drop(permit);
        });
    }
    stopping.send_replace(true);
    // Closing the listener would reset the connections that wait in its backlog.
    for _ in 0..connections_max {
        let Ok(Ok((socket, _))) = timeout(Duration::ZERO, listener.accept()).await else { break };
        let serving = serve(socket, OpenWork(stopping.subscribe()));
        tokio::spawn(async move { drop(serving.await) });
    }
    drop(listener);
    if timeout(limit + LAST_REQUEST_WAIT, stopping.closed()).await.is_err() {
        tracing::warn!("some requests did not end in time");
    }
}

/// Serves HTTP/1.1 on one connection until it closes.
pub(crate) fn serve_http<'a, F: Future<Output = Response<Bytes>> + Send + 'a>(
    socket: impl Socket + 'static,
    header_timeout: Duration,
    keep_alive: bool,
    handle: impl Fn(Request<Incoming>) -> F + Send + 'a,
) -> BoxFuture<'a, ()> {
    let handle = Box::new(move |request| Box::pin(handle(request)) as BoxFuture<'a, _>);
    serve_boxed(Box::new(socket), header_timeout, keep_alive, handle, None)
}

/// Like [`serve_http`] with keep-alive. In a stop, it closes the connection between two requests.
pub(crate) fn serve_http_as<'a, F: Future<Output = Response<Bytes>> + Send + 'a>(
    work: OpenWork,
    socket: impl Socket + 'static,
    header_timeout: Duration,
    handle: impl Fn(Request<Incoming>) -> F + Send + 'a,
) -> BoxFuture<'a, ()> {
    let handle = Box::new(move |request| Box::pin(handle(request)) as BoxFuture<'a, _>);
    serve_boxed(Box::new(socket), header_timeout, true, handle, Some(work))
}

type Handler<'a> = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'a, Response<Bytes>> + Send + 'a>;

/// Has no type parameter, so that the HTTP server is compiled only once.
fn serve_boxed(
    socket: Box<dyn Socket>,
    header_timeout: Duration,
    keep_alive: bool,
    handle: Handler<'_>,
    work: Option<OpenWork>,
) -> BoxFuture<'_, ()> {
    let observed = work.clone();
    let service = service_fn(move |request| {
        let (response, work) = (handle(request), observed.clone());
        async move {
            let mut response = response.await;
            if work.is_some_and(|work| work.is_stopping()) {
                set_header(response.headers_mut(), "connection", "close");
            }
            Ok::<_, Infallible>(response.map(Full::new))
        }
    });
    let mut server = Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(header_timeout).keep_alive(keep_alive);
    let mut serving = Box::pin(server.serve_connection(TokioIo::new(socket), service));
    // It is not an error if a client disconnects.
    Box::pin(async move {
        let Some(mut work) = work else { return drop(serving.await) };
        let last_request = async {
            work.stopping().await;
            tokio::time::sleep(LAST_REQUEST_WAIT).await;
        };
        tokio::select! {
            _ = &mut serving => return,
            () = last_request => serving.as_mut().graceful_shutdown(),
        }
        drop(serving.await);
    })
}
