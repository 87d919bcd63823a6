//! Checks the name, the listen addresses and the ranges of the numbers in `quorate.toml`.

use super::{ConfigError, ConfigFile, ListenTable, START_WAIT_MS_MAX, invalid};
use quorate_gateway::{GatewayConfig, limits::HEADER_LINES_MAX};
use quorate_proof::ChainRules;
use quorate_replica::bodies::BODY_BYTES_MAX;
use std::ops::RangeInclusive;

/// The distance from a replica's gateway port to its operations port, and from there to its link
/// port.
pub const PORT_STEP: u16 = 100;

/// Checks that `name` is a lower-case host name with an optional port.
pub(super) fn check_name(name: &str) -> Result<(), ConfigError> {
    let is_allowed = |byte: u8| {
        byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'.' | b':')
    };
    let is_authority = name.parse::<http::uri::Authority>().is_ok();
    if name.is_empty() || name.len() > 253 || !name.bytes().all(is_allowed) || !is_authority {
        let reason = "expected a lower-case host name with an optional port, at most 253 bytes";
        return Err(invalid("name", name, reason));
    }
    Ok(())
}

pub(super) fn check_listen(listen: &ListenTable) -> Result<(), ConfigError> {
    let addresses = [listen.gateway, listen.operations, listen.replica];
    for (i, address) in addresses.iter().enumerate() {
        if address.port() == 0 {
            return Err(invalid("listen", address.to_string(), "expected a port above 0"));
        }
        if addresses.iter().skip(i + 1).any(|other| other == address) {
            return Err(ConfigError::DuplicateAddress(address.to_string()));
        }
    }
    Ok(())
}

/// Runs the gateway's own check, so that the replica cannot fail on it later.
pub(super) fn check_gateway(file: &ConfigFile, chain: ChainRules) -> Result<(), ConfigError> {
    let (aliases, cors_origins) = (file.aliases.clone(), file.allowed_origins());
    let (coverage, limits) = (file.instance.answers().coverage(), file.limits.clone());
    let defaults = GatewayConfig::new(&file.name);
    let gateway = GatewayConfig { aliases, cors_origins, chain, coverage, limits, ..defaults };
    gateway.check().map_err(ConfigError::Gateway)
}

/// Checks that CometBFT has a port [`PORT_STEP`] above each link port that this replica uses.
pub(super) fn check_cometbft_ports(file: &ConfigFile) -> Result<(), ConfigError> {
    let port_max = u64::from(u16::MAX - PORT_STEP);
    if file.replica.is_some() {
        check_range("the port of listen.replica", file.listen.replica.port().into(), 1..=port_max)?;
    }
    let peers = file.members.iter().filter(|member| Some(member.id) != file.replica);
    let mut ports = peers.filter_map(|member| member.address.rsplit_once(':')?.1.parse().ok());
    ports.try_for_each(|port| check_range("the port of a member's address", port, 1..=port_max))
}

/// Returns the largest body that the cluster can carry.
#[must_use]
pub fn body_bytes_max(rules: u32) -> usize {
    match rules {
        // With `rules = 1`, slots and links have no room for more.
        1 => 4 << 20,
        _ => BODY_BYTES_MAX,
    }
}

pub(super) fn check_bounds(file: &ConfigFile) -> Result<(), ConfigError> {
    let (ordering, limits) = (&file.ordering, &file.limits);
    let to_u64 = |number: usize| u64::try_from(number).unwrap_or(u64::MAX);
    let checks = [
        ("ordering.batch_requests_max", to_u64(ordering.batch_requests_max), 1..=10_000),
        ("ordering.batch_bytes_max", to_u64(ordering.batch_bytes_max), 64 << 10..=8 << 20),
        ("ordering.view_timeout_ms", ordering.view_timeout_ms, 50..=600_000),
        ("ordering.pipeline", to_u64(ordering.pipeline), 1..=1024),
        ("ordering.waiting_max", to_u64(ordering.waiting_max), 1..=1_000_000),
        ("snapshots.every_bytes", file.snapshots.every_bytes, 64 << 10..=1 << 40),
        ("snapshots.install_lag", file.snapshots.install_lag, 1..=1 << 40),
        ("copy.call_timeout_ms", file.instance.call_timeout_ms, 10..=600_000),
        ("copy.save_timeout_ms", file.instance.save_timeout_ms.unwrap_or(100), 100..=600_000),
        ("copy.start_timeout_ms", file.instance.start_timeout_ms, 100..=3_600_000),
        ("copy.start_wait_ms", file.instance.start_wait_ms.unwrap_or(0), 0..=START_WAIT_MS_MAX),
        ("copy.checkpoint_entries", file.instance.checkpoint_entries.unwrap_or(10), 10..=1 << 40),
        ("copy.snapshot_entries", file.instance.snapshot_entries, 1..=1 << 40),
        ("copy.snapshot_bytes_max", to_u64(file.instance.snapshot_bytes_max), 1..=1 << 30),
        ("genesis_ms", file.genesis_ms, 1..=1 << 50),
        (
            "limits.body_bytes_max",
            to_u64(limits.body_bytes_max),
            0..=to_u64(body_bytes_max(file.rules)),
        ),
        ("limits.head_bytes_max", to_u64(limits.head_bytes_max), 1024..=48 << 10),
        ("limits.header_lines_max", to_u64(limits.header_lines_max), 8..=to_u64(HEADER_LINES_MAX)),
        ("limits.header_timeout_ms", limits.header_timeout_ms, 100..=600_000),
        ("limits.body_timeout_ms", limits.body_timeout_ms, 100..=600_000),
        ("limits.idle_timeout_ms", limits.idle_timeout_ms, 100..=3_600_000),
        ("limits.write_timeout_ms", limits.write_timeout_ms, 100..=600_000),
        (
            "limits.certify_timeout_ms",
            limits.certify_timeout_ms,
            100..=super::CERTIFY_TIMEOUT_MS_MAX,
        ),
        ("limits.shutdown_grace_ms", limits.shutdown_grace_ms, 0..=9_000),
        ("limits.connections_max", to_u64(limits.connections_max), 1..=1_000_000),
        ("limits.in_flight_max", to_u64(limits.in_flight_max), 1..=1_000_000),
        ("limits.in_flight_per_client_max", to_u64(limits.in_flight_per_client_max), 1..=1_000_000),
        ("limits.in_flight_body_bytes_max", to_u64(limits.in_flight_body_bytes_max), 1..=1 << 40),
        ("limits.streams_max", u64::from(limits.streams_max), 1..=65_536),
        ("limits.inline_proof_bytes_max", to_u64(limits.inline_proof_bytes_max), 0..=64 << 10),
    ];
    checks.into_iter().try_for_each(|(field, value, bounds)| check_range(field, value, bounds))
}

pub(super) fn check_range(
    field: &'static str,
    value: u64,
    bounds: RangeInclusive<u64>,
) -> Result<(), ConfigError> {
    bounds.contains(&value).then_some(()).ok_or(ConfigError::OutOfBounds { field, value, bounds })
}
