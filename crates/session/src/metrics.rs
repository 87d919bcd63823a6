//! Serves the metrics of a gate or a client side in Prometheus's text format.

use crate::listener::{serve_connections, serve_http};
use http::{Response, header};
use quorate_system::metrics::{Kind, declare, sample, single};
use std::{
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::net::TcpListener;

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
    let text = Arc::new(text);
    let serve = |socket| {
        let text = Arc::clone(&text);
        serve_http(socket, HEADER_TIMEOUT, false, move |_| {
            let kind = "text/plain; version=0.0.4";
            let response = Response::builder().header(header::CONTENT_TYPE, kind);
            ready(response.body(text().into()).unwrap_or_default())
        })
    };
    serve_connections(listener, READERS_MAX, serve).await;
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
