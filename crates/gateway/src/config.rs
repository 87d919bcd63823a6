//! What one gateway serves, and under which names.

use crate::{framing::HEADER_LINES_MAX, limits::Limits};
use http::{HeaderName, HeaderValue, header};
use quorate_proof::{ChainRules, Coverage, PublicUrl};
use std::{error::Error, fmt};

/// The configuration of a gateway.
#[derive(Clone, Debug)]
pub struct GatewayConfig {
    /// NAME of the origin: the public authority, which every exchange names whatever `Host` said.
    pub authority: String,
    /// Further values of `Host` that mean NAME, compared without regard to case (`host:port`).
    pub aliases: Vec<String>,
    /// The URLs under which clients reach the service, the usual one first. The order records which
    /// one a client used, and the service sees it as its own.
    pub public_urls: Vec<PublicUrl>,
    /// The rules of the chain, which decide what passes.
    pub chain: ChainRules,
    /// The service's own extra fields.
    pub coverage: Coverage,
    /// Paths of the service that are the replica's own: 403 for every client.
    pub own_paths: Vec<String>,
    /// Web origins whose pages may read answers. `*`, the default, is all of them: a page gets
    /// nothing that another client would not get, and no cookies go with its requests.
    pub cors_origins: Vec<String>,
    /// The bounds.
    pub limits: Limits,
}

/// What is wrong with a configuration.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ConfigError(String);

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl Error for ConfigError {}

impl GatewayConfig {
    /// A gateway of that authority, without aliases or extra fields, with default limits.
    #[must_use]
    pub fn new(authority: impl Into<String>) -> Self {
        Self {
            authority: authority.into(),
            aliases: Vec::new(),
            public_urls: Vec::new(),
            chain: ChainRules::default(),
            coverage: Coverage::default(),
            own_paths: Vec::new(),
            cors_origins: vec!["*".to_owned()],
            limits: Limits::default(),
        }
    }

    /// Whether a gateway can be made of this.
    ///
    /// # Errors
    /// [`ConfigError`], naming the value.
    pub fn check(&self) -> Result<(), ConfigError> {
        for name in std::iter::once(&self.authority).chain(&self.aliases) {
            let plain = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
            if !plain || name.contains(['/', '@', '?', '#', ',']) {
                return Err(ConfigError(format!(
                    "`{name}` is not an authority (host or host:port)"
                )));
            }
        }
        let coverage = self.coverage.check();
        coverage.map_err(|error| ConfigError(format!("covered fields: {error}")))?;
        for name in self.coverage.request.iter().chain(&self.coverage.response) {
            if is_gateway_header(name, self.chain) {
                return Err(ConfigError(format!(
                    "`{name}` belongs to each gateway and cannot be covered"
                )));
            }
        }
        for origin in &self.cors_origins {
            if HeaderValue::from_str(origin).is_err() || origin.is_empty() {
                return Err(ConfigError(format!("`{origin}` is not a web origin")));
            }
        }
        check_limits(&self.limits)
    }
}

/// Fields that a connection or a gateway has its own of, so that no replica can agree on them.
fn is_gateway_header(name: &str, chain: ChainRules) -> bool {
    const NAMES: [HeaderName; 12] = [
        header::CONNECTION,
        header::CONTENT_ENCODING,
        header::CONTENT_LENGTH,
        header::DATE,
        header::EXPECT,
        header::HOST,
        header::TE,
        header::TRAILER,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
        HeaderName::from_static("keep-alive"),
        HeaderName::from_static("server-timing"),
    ];
    // By the second rules these are the service's, as on any other server.
    const V1_NAMES: [HeaderName; 5] = [
        header::ALLOW,
        header::CONTENT_RANGE,
        header::LINK,
        header::VARY,
        HeaderName::from_static("preference-applied"),
    ];
    name.starts_with("access-control-")
        || NAMES.iter().any(|reserved| reserved == name)
        || chain == ChainRules::V1 && V1_NAMES.iter().any(|reserved| reserved == name)
}

fn check_limits(limits: &Limits) -> Result<(), ConfigError> {
    let lines = limits.header_lines_max;
    if !(1..=HEADER_LINES_MAX).contains(&lines) {
        return Err(ConfigError(format!(
            "header_lines_max is {lines}, not 1 to {HEADER_LINES_MAX}"
        )));
    }
    let minimums = [
        ("head_bytes_max", limits.head_bytes_max, 256),
        ("connections_max", limits.connections_max, 1),
        ("in_flight_max", limits.in_flight_max, 1),
        ("in_flight_per_client_max", limits.in_flight_per_client_max, 1),
        ("in_flight_body_bytes_max", limits.in_flight_body_bytes_max, limits.body_bytes_max),
    ];
    if let Some((name, value, minimum)) =
        minimums.iter().find(|(_, value, minimum)| value < minimum)
    {
        return Err(ConfigError(format!("{name} is {value}, less than {minimum}")));
    }
    // An exchange holds 65,535 bytes, a good part of them the head's.
    if limits.head_bytes_max > 60_000 {
        return Err(ConfigError(format!(
            "head_bytes_max is {}, above 60000",
            limits.head_bytes_max
        )));
    }
    let timeouts = [
        ("header_timeout_ms", limits.header_timeout_ms),
        ("body_timeout_ms", limits.body_timeout_ms),
        ("idle_timeout_ms", limits.idle_timeout_ms),
        ("write_timeout_ms", limits.write_timeout_ms),
        ("certify_timeout_ms", limits.certify_timeout_ms),
    ];
    // A day: more would be a slip, and no sum of them overflows a clock.
    match timeouts.iter().find(|(_, timeout_ms)| !(1..=86_400_000).contains(timeout_ms)) {
        Some((name, timeout_ms)) => {
            Err(ConfigError(format!("{name} is {timeout_ms}, not 1 to 86400000")))
        }
        None => Ok(()),
    }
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
