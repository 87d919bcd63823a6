//! `[outbox]`: the destinations of the service's calls, and this operator's credentials.

use super::{Config, ConfigFile, is_loopback, read_text, unreadable};
use crate::error::{ConfigError, invalid};
use quorate_proof::{
    GroupId, Policy, PolicyTree,
    call::{DestinationUrl, is_destination_name, may_set},
};
use quorate_replica::outbox::{Destination, Vouched};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, path::PathBuf};

const DESTINATIONS_MAX: usize = 16;

/// Links compare the destinations in one frame, with all other settings.
const SHARED_BYTES_MAX: usize = 256 << 10;

/// The agreed destinations, by their names.
pub type DestinationTables = BTreeMap<String, DestinationTable>;

/// Calls to other services, and timers. The service has an outbox if the table
/// `[outbox.destinations]` is present, even if it is empty. The keys here are each operator's own.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct OutboxTable {
    /// A PEM file with the only certificate authorities to trust for destinations.
    pub cacert: Option<PathBuf>,
    /// For a destination's name, a file with lines such as `Authorization: Bearer TOKEN`. They are
    /// added to its calls, and the file is read for each call. They enter the log of a receiving
    /// Quorate service. If an ordinary server's error quotes a value of 12 bytes or more, that
    /// becomes `[credential]`. Quotes in a success, and encoded ones, enter every operator's log.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, PathBuf>,
    /// For the name of an ordinary server, the loopback URL of your own reverse proxy, which gets
    /// its calls. Their path, `Host` and proof stay the same.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub via: BTreeMap<String, String>,
    /// The agreed destinations.
    pub destinations: Option<DestinationTables>,
}

/// One of up to 16 services that may be called. All keys are shared. A name has up to 32 characters
/// of `a-z0-9_-`. After `quorate propose outbox`, the policy chain overrides these tables.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct DestinationTable {
    /// A call's path is appended to it. Outside development, it needs HTTPS or the loopback.
    pub url: String,
    /// `single`, `confirmed`, `quorate` for another Quorate service, or `own` for this one.
    pub kind: DestinationKind,
    /// Whether calls carry `Call-Proof`.
    #[serde(default = "default_proof")]
    pub proof: bool,
    /// With `quorate`: the lines of the receiver's policy. Replicas follow its changes of members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policy: Vec<String>,
    /// With `quorate` or `own`: further gateways of the receiver, which get the same paths.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gateways: Vec<String>,
}

/// How a destination's responses become results.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DestinationKind {
    /// One replica's response is the result.
    Single,
    /// f + 1 replicas must get equal responses.
    Confirmed,
    /// f + 1 replicas verify the proof of another Quorate service.
    Quorate,
    /// The same, for this service.
    Own,
}

fn default_proof() -> bool {
    true
}

impl DestinationTable {
    /// The receiver's policy, if it is another Quorate service.
    #[must_use]
    pub fn receiver(&self) -> Option<PolicyTree> {
        PolicyTree::of(Policy::parse(&(self.policy.join("\n") + "\n")).ok()?).ok()
    }

    fn check(&self, name: &str, development: bool) -> Result<Destination, ConfigError> {
        if !is_destination_name(name) {
            return Err(invalid(
                "outbox.destinations",
                name,
                "a name has 1 to 32 characters of a-z0-9_-",
            ));
        }
        let field = |key| format!("outbox.destinations.{name}.{key}");
        let url =
            parse_url(&self.url, development).map_err(|it| invalid(field("url"), &self.url, it))?;
        let vouched = match self.kind {
            DestinationKind::Single => Vouched::Single,
            DestinationKind::Confirmed => Vouched::Confirmed,
            DestinationKind::Quorate | DestinationKind::Own => Vouched::Proven,
        };
        let has_right_policy = match self.kind {
            DestinationKind::Quorate => self.receiver().is_some(),
            _ => self.policy.is_empty(),
        };
        if !has_right_policy {
            return Err(invalid(
                field("policy"),
                "..",
                "the kind `quorate` needs a valid one, and others none",
            ));
        }
        if vouched == Vouched::Proven && !self.proof {
            return Err(invalid(
                field("proof"),
                "false",
                "a Quorate service finds repeated calls by their proofs",
            ));
        }
        for gateway in &self.gateways {
            let refuse = |reason| invalid(field("gateways"), gateway, reason);
            let other = parse_url(gateway, development).map_err(refuse)?;
            if vouched != Vouched::Proven || !["", url.path()].contains(&other.path()) {
                return Err(refuse(
                    "only a Quorate service has further gateways, all with one path",
                ));
            }
        }
        Ok(Destination { url, vouched, has_proof: self.proof })
    }
}

fn parse_url(text: &str, development: bool) -> Result<DestinationUrl, &'static str> {
    let url: DestinationUrl = text.parse()?;
    let is_protected = url.uses_tls() || is_loopback(url.host()) || development;
    if is_protected {
        Ok(url)
    } else {
        Err("outside development, calls need HTTPS or the loopback")
    }
}

fn check_proxy(name: &str, text: &str) -> Result<(), ConfigError> {
    if text
        .parse::<DestinationUrl>()
        .is_ok_and(|url| is_loopback(url.host()) && url.path().is_empty())
    {
        return Ok(());
    }
    let reason = "expected a loopback URL without a path, such as http://127.0.0.1:8080";
    Err(invalid(format!("outbox.via.{name}"), text, reason))
}

pub(crate) fn unsupported(reason: &str) -> ConfigError {
    ConfigError::Referenced { code: "outbox-unsupported", message: reason.to_owned() }
}

pub(super) fn parse_destinations(
    file: &ConfigFile,
) -> Result<Option<BTreeMap<String, Destination>>, ConfigError> {
    file.outbox.via.iter().try_for_each(|(name, url)| check_proxy(name, url))?;
    let Some(tables) = &file.outbox.destinations else { return Ok(None) };
    if !file.layer2.is_empty() || file.rules < 2 {
        return Err(unsupported("a chain with layer 2 or with rules 1 cannot have an outbox"));
    }
    if file.groups.as_ref().is_some_and(|it| GroupId::parse(&it.own) == Some(GroupId::ORDER)) {
        return Err(unsupported("an ordering group cannot have an outbox"));
    }
    let shared = file.outbox.shared().into_iter();
    if shared.map(|(_, value)| value.to_string().len()).sum::<usize>() > SHARED_BYTES_MAX {
        return Err(invalid(
            "outbox.destinations",
            "..",
            "with their policies, they may take at most 256 KiB",
        ));
    }
    if tables.len() > DESTINATIONS_MAX {
        return Err(invalid(
            "outbox.destinations",
            tables.len().to_string(),
            "at most 16 are allowed",
        ));
    }
    let checked =
        tables.iter().map(|(name, it)| Ok((name.clone(), it.check(name, file.development)?)));
    checked.collect::<Result<_, _>>().map(Some)
}

impl OutboxTable {
    /// The destinations whose calls get something of this operator's own. A proxy may add it.
    pub fn with_credentials(&self) -> impl Iterator<Item = &String> {
        self.headers.keys().chain(self.via.keys())
    }

    /// The shared keys with their values, one by one, so that a difference names its key.
    pub(crate) fn shared(&self) -> Vec<(String, toml::Value)> {
        let Some(tables) = &self.destinations else { return Vec::new() };
        let mut all = vec![("outbox.destinations".to_owned(), toml::Table::new().into())];
        for (name, table) in tables {
            let keys = toml::Table::try_from(table).unwrap_or_default();
            all.extend(
                keys.into_iter()
                    .map(|(key, value)| (format!("outbox.destinations.{name}.{key}"), value)),
            );
        }
        all
    }
}

impl Config {
    /// The destinations of the service's calls, if it has an outbox.
    #[must_use]
    pub fn destinations(&self) -> Option<&BTreeMap<String, Destination>> {
        self.destinations.as_ref()
    }

    /// Reads the headers that this operator adds to a destination's calls.
    ///
    /// # Errors
    /// If the file is unreadable or malformed. The message quotes nothing of it.
    pub fn call_credentials(
        &self,
        destination: &str,
    ) -> Result<Vec<(String, String)>, ConfigError> {
        let Some(path) = self.file.outbox.headers.get(destination) else { return Ok(Vec::new()) };
        let path = self.folder.join(path);
        parse_headers(&read_text(&path)?).map_err(|reason| unreadable(&path, &reason))
    }
}

fn parse_headers(text: &str) -> Result<Vec<(String, String)>, String> {
    let mut headers = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let (name, value) = line.split_once(':').unwrap_or_default();
        let (name, value) = (name.trim().to_ascii_lowercase(), value.trim());
        if !may_set(&name) || value.is_empty() || !value.bytes().all(|it| matches!(it, b' '..=b'~'))
        {
            return Err(format!(
                "line {number} is not `NAME: VALUE` with a header that a call may have"
            ));
        }
        headers.push((name, value.to_owned()));
    }
    // A call without its credentials would be refused, and that would be its result.
    if headers.is_empty() { Err("it holds no header".to_owned()) } else { Ok(headers) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_read_as_people_write_them_and_never_quoted() {
        let expected = vec![("authorization".to_owned(), "Bearer a:b".to_owned())];
        assert_eq!(parse_headers("# bank\r\n\r\nAUTHORIZATION : Bearer a:b \r\n"), Ok(expected));
        for text in ["", "secret", "Host: secret", "Idempotency-Key: secret", "A: secret\rB: c"] {
            assert!(!parse_headers(text).unwrap_err().contains("secret"), "{text}");
        }
    }

    #[test]
    fn plain_http_needs_the_loopback_or_development() {
        for (url, is_allowed) in [
            ("https://a.example", true),
            ("http://[::1]:1/a", true),
            ("http://localhost.example", false),
        ] {
            assert_eq!(parse_url(url, false).is_ok(), is_allowed, "{url}");
            assert!(parse_url(url, true).is_ok());
        }
    }

    #[test]
    fn a_proxy_is_on_the_loopback_and_has_no_path() {
        let urls =
            ["http://127.0.0.1:8080", "https://proxy.example", "http://localhost/v1", "8080"];
        assert_eq!(urls.map(|url| check_proxy("bank", url).is_ok()), [true, false, false, false]);
    }
}
