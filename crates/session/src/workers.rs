//! An instance that consists of several workers, each with one request at a time.
//!
//! Whatever a worker does then belongs to its current request, in any language and with any driver.
//! A session always gets the same worker. The client side admits one request per worker, so that
//! all instances begin the same one.

use crate::{
    BoxFuture,
    exchange::{HttpClient, PROGRAM_IDLE_TIMEOUT, target},
    listener::{serve_connections, serve_http},
};
use bytes::Bytes;
use http::{Request, Response, request::Parts};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::HttpConnector;
use quorate_client::Endpoint;
use quorate_proof::sha256;
use quorate_types::{Digest, UnixMillis};
use std::{sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    sync::{Mutex, Notify},
    time::timeout,
};

const CONNECTIONS_MAX: usize = 1_000;
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// One process of the program.
pub trait Worker: Send + 'static {
    /// Announces a request. Returns where the process listens, or `None` if it does not run.
    fn begin(
        &mut self,
        name: &str,
        time: UnixMillis,
        seed: Digest,
    ) -> impl Future<Output = Option<Endpoint>> + Send;

    /// Ends the request. A process that has not answered may still work on it, and must restart.
    fn end(&mut self, is_answered: bool) -> impl Future<Output = ()> + Send;
}

/// Returns which of `count` workers serves a session.
pub(crate) fn worker_of(session: &str, count: usize) -> Option<usize> {
    let [high, low, ..] = sha256(session.as_bytes()).0;
    usize::from(u16::from_be_bytes([high, low])).checked_rem(count)
}

/// The HTTP server in front of an instance's workers.
pub struct WorkerPool<W> {
    workers: Vec<Arc<Mutex<W>>>,
    client: HttpClient<HttpConnector>,
    body_bytes_max: usize,
    timeout: Duration,
}

impl<W: Worker> WorkerPool<W> {
    /// Creates a pool whose workers have this long to answer.
    #[must_use]
    pub fn new(workers: Vec<W>, body_bytes_max: usize, timeout: Duration) -> Self {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        let client = HttpClient::new(connector, PROGRAM_IDLE_TIMEOUT, body_bytes_max);
        let workers = workers.into_iter().map(|it| Arc::new(it.into())).collect();
        Self { workers, client, body_bytes_max, timeout }
    }

    /// Serves the sidecar or the client side until the future is dropped.
    pub fn run(self, listener: TcpListener) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let pool = Arc::new(self);
            let serve = |socket: tokio::net::TcpStream| {
                let (pool, failed) = (Arc::clone(&pool), Notify::new());
                let _ = socket.set_nodelay(true);
                async move {
                    // A response of the pool would be voted on, so a failure closes the connection.
                    let handle = |request| async {
                        if let Some(response) = Arc::clone(&pool).handle(request).await {
                            return response;
                        }
                        failed.notify_one();
                        std::future::pending().await
                    };
                    tokio::select! {
                        () = serve_http(socket, HEADER_TIMEOUT, true, handle) => {}
                        () = failed.notified() => {}
                    }
                }
            };
            serve_connections(listener, CONNECTIONS_MAX, serve).await;
        })
    }

    async fn handle(self: Arc<Self>, request: Request<Incoming>) -> Option<Response<Bytes>> {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, self.body_bytes_max).collect().await.ok()?.to_bytes();
        let text = |name| head.headers.get(name)?.to_str().ok();
        let (name, time) =
            (text("quorate-request")?.to_owned(), text("quorate-time")?.parse().ok()?);
        let seed = sha256(text("quorate-seed")?.as_bytes());
        let number = worker_of(text("quorate-session")?.split(' ').next()?, self.workers.len())?;
        let mut worker = Arc::clone(&self.workers[number]).lock_owned().await;
        // In its own task, the request keeps its worker even if the caller gives up.
        let task = tokio::spawn(async move {
            let endpoint = worker.begin(&name, UnixMillis(time), seed).await?;
            let response = self.forward(&endpoint, head, body).await;
            worker.end(response.is_some()).await;
            response
        });
        task.await.ok()?
    }

    async fn forward(
        &self,
        to: &Endpoint,
        mut head: Parts,
        body: Bytes,
    ) -> Option<Response<Bytes>> {
        head.uri = format!("http://{}{}", to.address(), target(&head)).parse().ok()?;
        let sent = self.client.send(Request::from_parts(head, Full::new(body)));
        let mut response = timeout(self.timeout, sent).await.ok()?.ok()?;
        *response.version_mut() = http::Version::HTTP_11;
        response.headers_mut().remove(http::header::TRANSFER_ENCODING);
        response.headers_mut().remove(http::header::CONNECTION);
        Some(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    struct Recorder(Endpoint, mpsc::UnboundedSender<String>);

    impl Worker for Recorder {
        async fn begin(&mut self, name: &str, _: UnixMillis, _: Digest) -> Option<Endpoint> {
            self.1.send(name.to_owned()).ok().map(|()| self.0.clone())
        }

        async fn end(&mut self, is_answered: bool) {
            self.1.send(is_answered.to_string()).unwrap();
        }
    }

    #[tokio::test]
    async fn a_worker_gets_one_request_at_a_time_and_learns_whether_it_answered() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (program, pool, (sender, mut events)) =
            (bind().await, bind().await, mpsc::unbounded_channel());
        let endpoint = Endpoint::parse(&program.local_addr().unwrap().to_string()).unwrap();
        let url = format!("http://{}", pool.local_addr().unwrap());
        let echo =
            |it: Request<Incoming>| std::future::ready(Response::new(it.uri().to_string().into()));
        tokio::spawn(serve_connections(program, 9, move |it| {
            serve_http(it, HEADER_TIMEOUT, true, echo)
        }));
        tokio::spawn(
            WorkerPool::new(vec![Recorder(endpoint, sender)], 4, HEADER_TIMEOUT).run(pool),
        );
        let client = HttpClient::new(HttpConnector::new(), HEADER_TIMEOUT, 99);
        let get = async |path: &str| {
            let headers = ["request", "time", "seed", "session"].map(|it| format!("quorate-{it}"));
            let request = headers
                .iter()
                .fold(Request::get(url.clone() + path), |it, name| it.header(name, "7"));
            client.send(request.body(Full::default()).unwrap()).await.ok().map(Response::into_body)
        };
        assert_eq!(tokio::join!(get("/a"), get("/b")), (Some("/a".into()), Some("/b".into())));
        assert_eq!(get("/too-long").await, None);
        let events: Vec<_> = std::iter::from_fn(|| events.try_recv().ok()).collect();
        assert_eq!(events, ["7", "true", "7", "true", "7", "false"]);
    }
}
