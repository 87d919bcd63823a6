//! Tracks the recent results of each gateway, to order the gateways and to export metrics.

use quorate_client::{Endpoint, LayeredError, SendError, TransportError};
use quorate_system::{
    locked,
    metrics::{Kind, declare, sample},
};
use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

/// The time for which a gateway is tried last after one failure. Each further failure doubles it.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// The outcome of one attempt at a gateway.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Outcome {
    /// The response verified.
    Verified,
    /// The response has a valid soft receipt.
    Soft,
    /// The response did not verify.
    Unverified,
    /// The gateway refused the request.
    Refused,
    /// The attempt timed out, or the connection broke.
    Silent,
    /// The connection failed, or the gateway's certificate is not trusted.
    Unreachable,
}

impl Outcome {
    const ALL: [Self; 6] = [
        Self::Verified,
        Self::Soft,
        Self::Unverified,
        Self::Refused,
        Self::Silent,
        Self::Unreachable,
    ];

    /// Classifies an error. Returns `None` if the request, not the gateway, is at fault.
    pub(super) fn from_error(error: &LayeredError) -> Option<Self> {
        let LayeredError::Send(error) = error else { return Some(Self::Unverified) };
        match error {
            SendError::Unsendable(_) | SendError::Transport(TransportError::Unwritable(_)) => None,
            SendError::Transport(
                TransportError::Connect(_)
                | TransportError::Authorities(_)
                | TransportError::Untrusted(_)
                | TransportError::Handshake(_),
            ) => Some(Self::Unreachable),
            SendError::Transport(_) => Some(Self::Silent),
            SendError::Refused(_) => Some(Self::Refused),
            SendError::NotVerified(_) => Some(Self::Unverified),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Verified => "verified",
            Self::Soft => "soft",
            Self::Unverified => "unverified",
            Self::Refused => "refused",
            Self::Silent => "silent",
            Self::Unreachable => "unreachable",
        }
    }
}

/// The state of each gateway, in the user's order of preference.
pub(super) struct GatewayHealth {
    gateways: Vec<Gateway>,
    /// The timeout of an attempt. While one request probes a failed gateway, the others avoid that
    /// gateway for this long.
    attempt_timeout: Duration,
    answered: AtomicU64,
    answered_us: AtomicU64,
}

struct Gateway {
    endpoint: Endpoint,
    backoff: Mutex<Backoff>,
    outcomes: [AtomicU64; Outcome::ALL.len()],
}

/// The recent failures of a gateway.
#[derive(Clone, Copy, Debug, Default)]
struct Backoff {
    /// The number of failures since the last verified response.
    failures: u32,
    /// The time until which the gateway is tried last.
    until: Option<Instant>,
}

impl GatewayHealth {
    /// Creates the state for gateways that have not been tried yet.
    pub(super) fn new(endpoints: Vec<Endpoint>, attempt_timeout: Duration) -> Self {
        let gateway = |endpoint| Gateway {
            endpoint,
            backoff: Mutex::default(),
            outcomes: Default::default(),
        };
        Self {
            gateways: endpoints.into_iter().map(gateway).collect(),
            attempt_timeout,
            answered: AtomicU64::new(0),
            answered_us: AtomicU64::new(0),
        }
    }

    /// Returns the gateways in the order in which to try them, with recently failed ones last. If a
    /// gateway's backoff has expired, only this caller probes it.
    pub(super) fn order(&self, now: Instant) -> Vec<Endpoint> {
        let mut order = Vec::with_capacity(self.gateways.len());
        let mut avoided = Vec::new();
        for gateway in &self.gateways {
            let mut backoff = locked(&gateway.backoff);
            match backoff.until {
                Some(until) if until > now => avoided.push(gateway.endpoint.clone()),
                Some(_) => {
                    backoff.until = Some(now + self.attempt_timeout);
                    order.push(gateway.endpoint.clone());
                }
                None => order.push(gateway.endpoint.clone()),
            }
        }
        order.append(&mut avoided);
        order
    }

    /// Records the outcome of an attempt in the metrics and in the gateway's backoff.
    pub(super) fn record(&self, endpoint: &Endpoint, outcome: Outcome, now: Instant) {
        self.count(endpoint, outcome);
        let Some(gateway) = self.gateway(endpoint) else { return };
        let mut backoff = locked(&gateway.backoff);
        if matches!(outcome, Outcome::Verified | Outcome::Soft) {
            *backoff = Backoff::default();
            return;
        }
        let delay = BACKOFF_MIN.saturating_mul(1 << backoff.failures.min(6));
        backoff.failures = backoff.failures.saturating_add(1);
        backoff.until = Some(now + delay.min(BACKOFF_MAX));
    }

    /// Records an outcome in the metrics only, for cases where the request may be at fault.
    pub(super) fn count(&self, endpoint: &Endpoint, outcome: Outcome) {
        if let Some(gateway) = self.gateway(endpoint) {
            gateway.outcomes[outcome as usize].fetch_add(1, Relaxed);
        }
    }

    /// Returns all gateways, in the user's order.
    pub(super) fn endpoints(&self) -> impl Iterator<Item = &Endpoint> {
        self.gateways.iter().map(|gateway| &gateway.endpoint)
    }

    fn gateway(&self, endpoint: &Endpoint) -> Option<&Gateway> {
        self.gateways.iter().find(|gateway| gateway.endpoint == *endpoint)
    }

    /// Records the time to a verified response, including retries.
    pub(super) fn record_latency(&self, elapsed: Duration) {
        self.answered.fetch_add(1, Relaxed);
        let elapsed_us = u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
        self.answered_us.fetch_add(elapsed_us, Relaxed);
    }

    /// Whether any gateway did not fail its last attempt.
    pub(super) fn has_healthy_gateway(&self) -> bool {
        self.gateways.iter().any(|gateway| locked(&gateway.backoff).failures == 0)
    }

    /// Appends the metrics in the Prometheus text format.
    pub(super) fn write_metrics(&self, out: &mut String) {
        let name = "quorate_proxy_tries_total";
        declare(out, name, Kind::Counter, "Requests sent to a gateway, by outcome.");
        for gateway in &self.gateways {
            let url = gateway.endpoint.to_string();
            for outcome in Outcome::ALL {
                let labels = [("gateway", url.as_str()), ("outcome", outcome.name())];
                sample(out, name, &labels, gateway.outcomes[outcome as usize].load(Relaxed));
            }
        }
        let name = "quorate_proxy_gateway_failing";
        declare(out, name, Kind::Gauge, "Whether the last attempt at a gateway failed.");
        for gateway in &self.gateways {
            let failing = u8::from(locked(&gateway.backoff).failures > 0);
            sample(out, name, &[("gateway", &gateway.endpoint.to_string())], failing);
        }
        let help = "Time from a complete request to its verified response, including retries.";
        declare(out, "quorate_proxy_answer_seconds", Kind::Summary, help);
        let seconds = Duration::from_micros(self.answered_us.load(Relaxed)).as_secs_f64();
        sample(out, "quorate_proxy_answer_seconds_sum", &[], seconds);
        sample(out, "quorate_proxy_answer_seconds_count", &[], self.answered.load(Relaxed));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn endpoint(port: u16) -> Endpoint {
        Endpoint::parse(&format!("h:{port}")).unwrap()
    }

    fn ports(order: &[Endpoint]) -> Vec<&str> {
        order.iter().map(|endpoint| endpoint.authority()).collect()
    }

    #[test]
    fn a_failed_gateway_comes_last_until_a_probe_succeeds() {
        let attempt_timeout = Duration::from_secs(6);
        let health = GatewayHealth::new(vec![endpoint(1), endpoint(2)], attempt_timeout);
        let start = Instant::now();
        assert_eq!(ports(&health.order(start)), ["h:1", "h:2"]);
        health.record(&endpoint(1), Outcome::Unverified, start);
        assert_eq!(ports(&health.order(start)), ["h:2", "h:1"]);
        let later = start + Duration::from_millis(1_001);
        assert_eq!(ports(&health.order(later)), ["h:1", "h:2"]);
        assert_eq!(ports(&health.order(later)), ["h:2", "h:1"], "only one caller probes it");
        health.record(&endpoint(1), Outcome::Verified, later);
        assert_eq!(ports(&health.order(later)), ["h:1", "h:2"]);
    }

    #[test]
    fn the_backoff_grows_with_repeated_failures_up_to_a_limit() {
        let health = GatewayHealth::new(vec![endpoint(1), endpoint(2)], Duration::ZERO);
        let now = Instant::now();
        for _ in 0..40 {
            health.record(&endpoint(1), Outcome::Silent, now);
        }
        let after = |seconds| health.order(now + Duration::from_secs(seconds));
        assert_eq!(ports(&after(59)), ["h:2", "h:1"]);
        assert_eq!(ports(&after(61)), ["h:1", "h:2"]);
    }

    #[test]
    fn metrics_count_the_outcomes_of_each_gateway() {
        let health = GatewayHealth::new(vec![endpoint(1), endpoint(2)], Duration::ZERO);
        health.record(&endpoint(2), Outcome::Refused, Instant::now());
        health.record_latency(Duration::from_millis(250));
        let mut text = String::new();
        health.write_metrics(&mut text);
        let tries = "quorate_proxy_tries_total{gateway=\"http://h:2\",outcome=\"refused\"} 1\n";
        assert!(text.contains(tries), "{text}");
        assert!(text.contains("quorate_proxy_gateway_failing{gateway=\"http://h:2\"} 1\n"));
        assert!(text.contains("quorate_proxy_answer_seconds_sum 0.25\n"), "{text}");
        assert!(health.has_healthy_gateway());
        health.count(&endpoint(1), Outcome::Refused);
        assert!(health.has_healthy_gateway());
        health.record(&endpoint(1), Outcome::Unreachable, Instant::now());
        assert!(!health.has_healthy_gateway());
    }
}
