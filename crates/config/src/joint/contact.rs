//! The part of a member file that replicas and sequencers have in common.

use super::{JointSetupError, NewMember};
use crate::{
    config::{ConfigError, is_loopback, without_port},
    init::{PORT_STEP, bracketed},
};
use std::{path::Path, time::Duration};

/// When a member was created, and where the others reach it.
pub(super) struct Contact {
    pub(super) made_ms: u64,
    pub(super) port: u16,
    pub(super) address: String,
    pub(super) gateway: String,
}

impl Contact {
    pub(super) fn new(member: &NewMember, now: Duration) -> Self {
        let address_at =
            |step: u16| format!("{}:{}", bracketed(&member.host), member.port + step * PORT_STEP);
        let scheme = if is_loopback(&member.host) { "http" } else { "https" };
        Self {
            made_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
            port: member.port,
            address: member.address.clone().unwrap_or_else(|| address_at(2)),
            gateway: member.gateway.clone().unwrap_or(format!("{scheme}://{}", address_at(0))),
        }
    }

    /// Checks the port, and then reports an error in the other `fields` of the file at `path`.
    pub(super) fn check(
        &self,
        path: &Path,
        fields: Result<(), ConfigError>,
    ) -> Result<(), JointSetupError> {
        let invalid = |reason: String| JointSetupError::File { path: path.to_owned(), reason };
        if self.port == 0 || self.port > u16::MAX - 2 * PORT_STEP {
            return Err(invalid(format!("port = {}: expected a port from 1 to 65335", self.port)));
        }
        fields.map_err(|error| match error {
            ConfigError::Value { field, value, reason } => {
                let field = field.trim_start_matches("members[0].");
                invalid(format!("{field} = {value:?}: {reason}"))
            }
            error => invalid(error.to_string()),
        })
    }

    /// Refuses a file that was created after `latest`.
    pub(super) fn check_time(&self, path: &Path, latest: Duration) -> Result<(), JointSetupError> {
        match Duration::from_millis(self.made_ms).checked_sub(latest) {
            Some(ahead) if !ahead.is_zero() => {
                Err(JointSetupError::Clock { path: path.to_owned(), ahead_s: ahead.as_secs() + 1 })
            }
            _ => Ok(()),
        }
    }

    /// Returns the host of the member's links.
    pub(super) fn host(&self) -> String {
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']']).to_owned()
    }

    /// Returns the fields that members agree on during setup, but may change later. `table` is the
    /// member's table in `quorate.toml`, such as `members[2]`.
    pub(super) fn setup_fields(&self, table: &str) -> [(String, String); 4] {
        let fields = [
            ("made_ms", self.made_ms.to_string()),
            ("port", self.port.to_string()),
            ("address", self.address.clone()),
            ("gateway", self.gateway.clone()),
        ];
        fields.map(|(field, value)| (format!("{table}.{field}"), value))
    }
}

/// Returns each gateway's authority. For a gateway on loopback, it adds `localhost` and the public
/// name with that gateway's port.
pub(super) fn aliases<'a>(members: impl Iterator<Item = &'a Contact>, name: &str) -> Vec<String> {
    let mut aliases = Vec::new();
    for member in members {
        let authority = member.gateway.split_once("://").map_or("", |(_, authority)| authority);
        aliases.push(authority.trim_end_matches('/').to_owned());
        if is_loopback(&member.host()) {
            let hosts = ["localhost", without_port(name)];
            aliases.extend(hosts.map(|host| format!("{host}:{}", member.port)));
        }
    }
    aliases.sort_unstable();
    aliases.dedup();
    aliases
}
