//! Serves the metrics of a gate or a client side in Prometheus's text format.

use bytes::Bytes;
use http::{Response, header};
use http_body_util::Full;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use quorate_system::metrics::{Kind, declare, sample, single};
use std::{
    convert::Infallible,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{net::TcpListener, sync::Semaphore};

/// How many connections are served at once, and how long a request's headers may take.
const READERS_MAX: usize = 16;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// One counter per instance.
#[derive(Debug)]
pub struct PerReplica(Vec<AtomicU64>);

impl PerReplica {
    pub(crate) fn new(replicas: usize) -> Self {
        Self((0..replicas).map(|_| AtomicU64::new(0)).collect())
    }

    pub(crate) fn add(&self, replica: u16) {
        if let Some(count) = self.0.get(usize::from(replica)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn write(&self, name: &str, help: &str, text: &mut String) {
        declare(text, name, Kind::Counter, help);
        for (replica, count) in self.0.iter().enumerate() {
            sample(text, name, &[("replica", &replica.to_string())], count.load(Ordering::Relaxed));
        }
    }
}

pub(crate) fn write_counter(name: &str, help: &str, count: &AtomicU64, text: &mut String) {
    single(text, name, Kind::Counter, help, count.load(Ordering::Relaxed));
}

/// Answers every HTTP request with the text, until the future is dropped.
pub async fn serve(listener: TcpListener, text: impl Fn() -> String + Send + Sync + 'static) {
    let (text, readers) = (Arc::new(text), Arc::new(Semaphore::new(READERS_MAX)));
    loop {
        let permit = Arc::clone(&readers).acquire_owned().await;
        let Ok((socket, _)) = listener.accept().await else {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        };
        let text = Arc::clone(&text);
        tokio::spawn(async move {
            let service = service_fn(move |_| {
                let kind = "text/plain; version=0.0.4";
                let response = Response::builder().header(header::CONTENT_TYPE, kind);
                let response = response.body(Full::new(Bytes::from(text())));
                async move { Ok::<_, Infallible>(response.unwrap_or_default()) }
            });
            let mut server = hyper::server::conn::http1::Builder::new();
            server.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).keep_alive(false);
            let _ = server.serve_connection(TokioIo::new(socket), service).await;
            drop(permit);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_instance_has_a_line_and_an_unknown_one_has_none() {
        let (counts, mut text) = (PerReplica::new(2), String::new());
        counts.add(1);
        counts.add(7);
        counts.write("a_total", "What.", &mut text);
        let expected = "# HELP a_total What.\n# TYPE a_total counter\n\
                        a_total{replica=\"0\"} 0\na_total{replica=\"1\"} 1\n";
        assert_eq!(text, expected);
    }
}
