//! The configuration of a gateway, and its validation.

use crate::limits::{HEADER_LINES_MAX, Limits};
use http::HeaderValue;
use quorate_proof::{ChainRules, Coverage, PublicUrl, RequestRules};
use std::{fmt::Display, ops::RangeInclusive};
use thiserror::Error;

/// The configuration of a gateway.
#[derive(Clone, Debug)]
pub struct GatewayConfig {
    /// The public authority (NAME in the origin). Every exchange names it, regardless of `Host`.
    pub authority: String,
    /// Other accepted values of `Host` (`host:port`). The comparison ignores case.
    pub aliases: Vec<String>,
    /// Whether any `Host` is accepted, because no browser can reach the socket by itself.
    pub accepts_any_host: bool,
    /// The URLs at which clients reach the service, the default one first. The ordered request
    /// records which one the client used, and the service sees that as its own URL.
    pub public_urls: Vec<PublicUrl>,
    /// The chain's rules, which decide which headers reach the service and the client.
    pub chain: ChainRules,
    /// The chain's rules for signed requests. A relay leaves them to the gateways behind it.
    pub requests: RequestRules,
    /// The additional headers that proofs cover for this service.
    pub coverage: Coverage,
    /// The paths of the service that only the replica may call. Clients get 403.
    pub internal_paths: Vec<String>,
    /// The web origins whose pages may read responses, with their visitors' cookies. `*` allows all
    /// others without cookies, like those of the public URLs.
    pub cors_origins: Vec<String>,
    /// Whether pages of the visitor's own machine may read them too, without cookies.
    pub allows_local_pages: bool,
    /// The limits and timeouts.
    pub limits: Limits,
}

/// The reason why a configuration is invalid.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[error("{0}")]
pub struct ConfigError(String);

impl GatewayConfig {
    /// Creates a configuration with default limits, and without aliases or additional headers.
    pub fn new(authority: impl Into<String>) -> Self {
        Self {
            authority: authority.into(),
            aliases: Vec::new(),
            accepts_any_host: false,
            public_urls: Vec::new(),
            chain: ChainRules::default(),
            requests: RequestRules::None,
            coverage: Coverage::default(),
            internal_paths: Vec::new(),
            cors_origins: Vec::new(),
            allows_local_pages: false,
            limits: Limits::default(),
        }
    }

    /// Validates the configuration.
    pub fn check(&self) -> Result<(), ConfigError> {
        let invalid = |value: &str, reason: &str| Err(ConfigError(format!("`{value}` {reason}")));
        for name in std::iter::once(&self.authority).chain(&self.aliases) {
            let plain = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
            if !plain || name.contains(['/', '@', '?', '#', ',']) {
                return invalid(name, "is not an authority (host or host:port)");
            }
        }
        let coverage = self.coverage.check();
        coverage.map_err(|error| ConfigError(format!("covered headers: {error}")))?;
        for name in self.coverage.request.iter().chain(&self.coverage.response) {
            if is_gateway_header(name, self.chain) {
                return invalid(name, "is set by each gateway, so it cannot be covered");
            }
        }
        for origin in &self.cors_origins {
            if HeaderValue::from_str(origin).is_err() || origin.is_empty() {
                return invalid(origin, "is not a web origin");
            }
        }
        check_limits(&self.limits)
    }
}

/// Returns whether a header depends on the connection or gateway, so replicas cannot agree on it.
fn is_gateway_header(name: &str, chain: ChainRules) -> bool {
    const NAMES: &str = "connection content-encoding content-length date expect host keep-alive \
                         server-timing te trailer transfer-encoding upgrade";
    // From version 2 of the rules on, the service controls these, as on any other server.
    const V1_NAMES: &str = "allow content-range link preference-applied vary";
    let is_in = |names: &str| names.split(' ').any(|reserved| name.eq_ignore_ascii_case(reserved));
    name.starts_with("access-control-")
        || is_in(NAMES)
        || chain == ChainRules::V1 && is_in(V1_NAMES)
}

fn check_limits(limits: &Limits) -> Result<(), ConfigError> {
    // An exchange has at most 65,535 bytes, and the head can fill most of them.
    check_range("head_bytes_max", limits.head_bytes_max, 256..=60_000)?;
    check_range("header_lines_max", limits.header_lines_max, 1..=HEADER_LINES_MAX)?;
    for (name, value, minimum) in [
        ("connections_max", limits.connections_max, 1),
        ("in_flight_max", limits.in_flight_max, 1),
        ("in_flight_per_client_max", limits.in_flight_per_client_max, 1),
        ("in_flight_body_bytes_max", limits.in_flight_body_bytes_max, limits.body_bytes_max),
    ] {
        if value < minimum {
            return Err(ConfigError(format!("{name} is {value}, but must be at least {minimum}")));
        }
    }
    let timeouts = [
        ("header_timeout_ms", limits.header_timeout_ms),
        ("body_timeout_ms", limits.body_timeout_ms),
        ("idle_timeout_ms", limits.idle_timeout_ms),
        ("write_timeout_ms", limits.write_timeout_ms),
        ("certify_timeout_ms", limits.certify_timeout_ms),
    ];
    // More than a day is probably a mistake, and could make sums of timeouts overflow.
    timeouts.into_iter().try_for_each(|(name, ms)| check_range(name, ms, 1..=86_400_000))
}

fn check_range<T: Display + Ord>(
    name: &str,
    value: T,
    range: RangeInclusive<T>,
) -> Result<(), ConfigError> {
    let (min, max) = (range.start(), range.end());
    let error = || ConfigError(format!("{name} is {value}, but must be {min} to {max}"));
    range.contains(&value).then_some(()).ok_or_else(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_error_names_the_invalid_value() {
        type Change = fn(&mut GatewayConfig);
        let good = GatewayConfig::new("shop.example");
        assert_eq!(good.check(), Ok(()));
        let changes: [(Change, &str); 8] = [
            (|c| c.authority.clear(), "authority"),
            (|c| c.aliases.push("http://a/".to_owned()), "http://a/"),
            (|c| c.coverage.request.push("etag-".to_owned() + "A"), "etag-A"),
            (|c| c.coverage.response.push("connection".to_owned()), "connection"),
            (|c| c.cors_origins.push("a\nb".to_owned()), "web origin"),
            (|c| c.limits.header_lines_max = 1000, "header_lines_max"),
            (|c| c.limits.in_flight_body_bytes_max = 5, "in_flight_body_bytes_max"),
            (|c| c.limits.idle_timeout_ms = 0, "idle_timeout_ms"),
        ];
        for (change, expected) in changes {
            let mut config = good.clone();
            change(&mut config);
            let error = config.check().unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
