//! The accept loop and the HTTP server that the listeners of this crate share.

use crate::{BoxFuture, tls::Socket};
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::{body::Incoming, server::conn::http1::Builder, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
};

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
    let connections = Arc::new(Semaphore::new(connections_max));
    loop {
        let permit = Arc::clone(&connections).acquire_owned().await;
        let serving = serve(accept(&listener).await);
        tokio::spawn(async move {
            serving.await;
            drop(permit);
        });
    }
}

/// Serves HTTP/1.1 on one connection until it closes.
pub(crate) fn serve_http<'a, F: Future<Output = Response<Bytes>> + Send + 'a>(
    socket: impl Socket + 'static,
    header_timeout: Duration,
    keep_alive: bool,
    handle: impl Fn(Request<Incoming>) -> F + Send + 'a,
) -> BoxFuture<'a, ()> {
    serve_boxed(
        Box::new(socket),
        header_timeout,
        keep_alive,
        Box::new(move |it| Box::pin(handle(it))),
    )
}

type Handler<'a> = Box<dyn Fn(Request<Incoming>) -> BoxFuture<'a, Response<Bytes>> + Send + 'a>;

/// Has no type parameter, so that the HTTP server is compiled only once.
fn serve_boxed(
    socket: Box<dyn Socket>,
    header_timeout: Duration,
    keep_alive: bool,
    handle: Handler<'_>,
) -> BoxFuture<'_, ()> {
    let service = service_fn(move |request| {
        let response = handle(request);
        async move { Ok::<_, Infallible>(response.await.map(Full::new)) }
    });
    let mut server = Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(header_timeout).keep_alive(keep_alive);
    let serving: BoxFuture<'_, _> =
        Box::pin(server.serve_connection(TokioIo::new(socket), service));
    // It is not an error if a client disconnects.
    Box::pin(async move { drop(serving.await) })
}
