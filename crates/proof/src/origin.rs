//! The origin: the permanent name of a chain's log.

use crate::{Trust, shard::GroupId};
use quorate_types::{Chain, FaultModel};
use std::fmt;
use thiserror::Error;

/// `NAME/quorate/CHAIN/MODEL`: the first line of every head, and the name of every log key.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Origin {
    /// The service's public host name, in lower case, with its port if it has one.
    pub name: String,
    /// The chain's id.
    pub chain: Chain,
    /// The fault model of the replicas.
    pub model: FaultModel,
}

/// The text is not an origin.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[error("an origin must be NAME/quorate/CHAIN/bft or .../hybrid; CHAIN is sixteen hex digits")]
pub struct OriginError;

impl OriginError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        "origin-malformed"
    }
}

impl Origin {
    /// Parses an origin. `Display` reproduces the text.
    ///
    /// # Errors
    /// [`OriginError`] if the text has another form. NAME must be graphic ASCII without `/`, `+` or
    /// upper-case letters.
    pub fn parse(text: &str) -> Result<Self, OriginError> {
        let mut parts = text.split('/');
        let mut part = || parts.next().ok_or(OriginError);
        let name = part()?;
        let quorate = part()?;
        let chain = part()?;
        let model = part()?;
        if part().is_ok() || quorate != "quorate" || !is_name(name) {
            return Err(OriginError);
        }
        let model = match model {
            "bft" => FaultModel::Bft,
            "hybrid" => FaultModel::Hybrid,
            _ => return Err(OriginError),
        };
        let chain = Chain::parse(chain).map_err(|_| OriginError)?;
        Ok(Self { name: name.to_owned(), chain, model })
    }

    /// Whether the host in NAME ends in `.localhost`, which marks the keys as for development only.
    #[must_use]
    pub fn is_development(&self) -> bool {
        let host = match self.name.rsplit_once(':') {
            Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
            _ => &self.name,
        };
        host.ends_with(".localhost")
    }
}

/// RFC 9421 section 2.2.3 requires lower-case authorities, and C2SP key names cannot contain `+`.
fn is_name(name: &str) -> bool {
    let is_allowed =
        |byte: u8| byte.is_ascii_graphic() && byte != b'+' && !byte.is_ascii_uppercase();
    !name.is_empty() && name.bytes().all(is_allowed)
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/quorate/{}/{}", self.name, self.chain, self.model.as_str())
    }
}

/// `NAME/quorate/CHAIN/MODEL/GROUP`: the origin of one of a chain's groups. Earlier verifiers
/// refuse it, which is necessary because they would not check who owns a tenant.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct GroupOrigin {
    /// The part before the group. Its model is written as `bft`, or as `ring` for 2f + 1 members.
    pub base: Origin,
    /// The group.
    pub group: GroupId,
}

impl GroupOrigin {
    /// Parses a group's origin. `Display` reproduces the text.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, group) = text.rsplit_once('/')?;
        let (start, model) = rest.rsplit_once('/')?;
        let group = GroupId::parse(group)?;
        let model = match Trust::from_name(model)? {
            Trust::Quorum => FaultModel::Bft,
            Trust::OrderingGroup if group != GroupId::ORDER => FaultModel::Hybrid,
            _ => return None,
        };
        Some(Self { base: Origin::parse(&format!("{start}/{}", model.as_str())).ok()?, group })
    }
}

impl fmt::Display for GroupOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Origin { name, chain, model } = &self.base;
        let model = Trust::new(*model, true).name();
        write!(f, "{name}/quorate/{chain}/{model}/{}", self.group)
    }
}
