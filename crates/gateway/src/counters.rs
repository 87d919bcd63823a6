//! The counters behind a gateway's metrics.

use crate::{codes, quota::Quota};
use quorate_system::metrics::{Kind, declare, sample, single};
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

/// The counters of one gateway. All clones share them.
#[derive(Clone, Debug)]
pub struct Counters(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    quota: Arc<Quota>,
    requests: AtomicU64,
    proven: AtomicU64,
    /// Indexed like [`codes::ALL`], with one more counter for all other codes.
    refused: Vec<AtomicU64>,
    rejected_connections: AtomicU64,
}

impl Counters {
    pub(crate) fn new(quota: Arc<Quota>) -> Self {
        let refused = (0..=codes::ALL.len()).map(|_| AtomicU64::new(0)).collect();
        Self(Arc::new(Inner { quota, refused, ..Inner::default() }))
    }

    /// Returns the number of refusals.
    pub fn refused(&self) -> u64 {
        self.0.refused.iter().map(|count| count.load(Relaxed)).sum()
    }

    /// Returns the number of open connections.
    pub fn connections(&self) -> usize {
        self.0.quota.connections()
    }

    /// Returns the number of requests in progress.
    pub fn in_flight(&self) -> usize {
        self.0.quota.in_flight()
    }

    /// Returns the number of requests that wait for a larger head. They are not in progress.
    pub fn waits(&self) -> usize {
        self.0.quota.waits()
    }

    /// Appends all counters in the Prometheus text format.
    pub fn write_metrics(&self, out: &mut String) {
        self.write_metrics_with_prefix("quorate_gateway", out);
    }

    /// Like [`Self::write_metrics`], but starts each name with `prefix`.
    pub fn write_metrics_with_prefix(&self, prefix: &str, out: &mut String) {
        let (requests, proven) = (self.0.requests.load(Relaxed), self.0.proven.load(Relaxed));
        let rejected = self.0.rejected_connections.load(Relaxed);
        for (name, kind, help, value) in [
            ("connections", Kind::Gauge, "Open connections.", self.connections() as u64),
            ("in_flight", Kind::Gauge, "Requests in progress.", self.in_flight() as u64),
            ("waits", Kind::Gauge, "Requests that wait for a larger head.", self.waits() as u64),
            ("requests_total", Kind::Counter, "Requests received.", requests),
            ("proven_total", Kind::Counter, "Responses sent with a proof.", proven),
            (
                "turned_away_total",
                Kind::Counter,
                "Connections refused or replaced at the limit.",
                rejected,
            ),
        ] {
            single(out, &format!("{prefix}_{name}"), kind, help, value);
        }
        let refusals = format!("{prefix}_refusals_total");
        declare(out, &refusals, Kind::Counter, "Refusals, by `code`.");
        let names = codes::ALL.iter().map(|code| code.name).chain(["other"]);
        for (name, count) in names.zip(&self.0.refused) {
            let count = count.load(Relaxed);
            if count > 0 {
                sample(out, &refusals, &[("code", name)], count);
            }
        }
    }

    pub(crate) fn count_request(&self) {
        self.0.requests.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_proven(&self) {
        self.0.proven.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_rejected_connection(&self) {
        self.0.rejected_connections.fetch_add(1, Relaxed);
    }

    pub(crate) fn count_refusal(&self, name: &str) {
        let position = codes::ALL.iter().position(|code| code.name == name);
        if let Some(count) = self.0.refused.get(position.unwrap_or(codes::ALL.len())) {
            count.fetch_add(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_metrics_count_refusals_by_code() {
        let counters = Counters::new(Arc::new(Quota::default()));
        counters.count_request();
        counters.count_refusal("host-foreign");
        counters.count_refusal("host-foreign");
        counters.count_refusal("custom-code");
        let mut text = String::new();
        counters.write_metrics(&mut text);
        assert!(text.contains("quorate_gateway_requests_total 1\n"), "{text}");
        assert!(text.contains("refusals_total{code=\"host-foreign\"} 2\n"), "{text}");
        assert!(text.contains("refusals_total{code=\"other\"} 1\n"), "{text}");
        assert_eq!(counters.refused(), 3);
    }
}
