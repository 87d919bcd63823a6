//! The sequencers of layer 2, as the policy names them.
//!
//! Each is a comment line, which a C2SP policy parser ignores:
//!
//! ```text
//! # quorate-layer2/1 s0 BASE64 OF THE 32-BYTE PUBLIC KEY
//! ```
//!
//! The policy's hash is in entry 0 of the log, so a chain keeps its initial sequencers. A chain
//! without such a line has no layer 2.

use crate::{
    strict::is_sound_key,
    text::{base64, base64_array},
};
use quorate_types::PublicKey;
use thiserror::Error;

/// The start of a layer 2 line, in any version.
const LINE_PREFIX: &str = "# quorate-layer2/";

/// The maximum number of sequencers: a leader, its standby, and others that can take over.
pub const MEMBERS_MAX: usize = 8;

/// A sequencer of layer 2.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LayerMember {
    /// The name in receipts: 1 to 32 characters from a-z, 0-9 and `-`, starting with a letter.
    pub name: String,
    /// The sequencer's Ed25519 key.
    pub key: PublicKey,
}

/// Why the policy's layer 2 lines are invalid.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum MembersError {
    /// The line with this number is not in a form that this build knows.
    #[error("line {0} is a layer 2 line that is malformed or unknown to this build")]
    Line(usize),
    /// This sequencer has the same name or key as an earlier one.
    #[error("sequencer {0} has the same name or key as another sequencer")]
    Twice(String),
    /// There is only one sequencer, or there are more than [`MEMBERS_MAX`].
    #[error("layer 2 needs 2 to {MEMBERS_MAX} sequencers, or none; found {0}")]
    Count(usize),
}

impl MembersError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        "policy-layer2"
    }
}

/// Returns the sequencers that a policy names, in order. A chain without layer 2 has none.
///
/// # Errors
/// [`MembersError`] if the lines are invalid. An unrecognized layer 2 line is never ignored.
pub fn layer_members(policy: &str) -> Result<Vec<LayerMember>, MembersError> {
    let mut sequencers: Vec<LayerMember> = Vec::new();
    for (number, line) in (1..).zip(policy.lines()) {
        let Some(rest) = line.strip_prefix(LINE_PREFIX) else { continue };
        let sequencer = parse_sequencer(rest).ok_or(MembersError::Line(number))?;
        if sequencers.iter().any(|it| it.name == sequencer.name || it.key == sequencer.key) {
            return Err(MembersError::Twice(sequencer.name));
        }
        sequencers.push(sequencer);
        if sequencers.len() > MEMBERS_MAX {
            return Err(MembersError::Count(sequencers.len()));
        }
    }
    if sequencers.len() == 1 {
        return Err(MembersError::Count(1));
    }
    Ok(sequencers)
}

/// Writes the policy lines for these sequencers.
#[must_use]
pub fn layer_lines(sequencers: &[LayerMember]) -> String {
    let line = |it: &LayerMember| format!("{LINE_PREFIX}1 {} {}\n", it.name, base64(it.key));
    sequencers.iter().map(line).collect()
}

fn parse_sequencer(rest: &str) -> Option<LayerMember> {
    let (name, key) = rest.strip_prefix("1 ")?.split_once(' ')?;
    let key = PublicKey(base64_array(key)?);
    (is_name(name) && is_sound_key(&key)).then(|| LayerMember { name: name.to_owned(), key })
}

/// Whether the text is a valid name for a sequencer.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    text.len() <= 32
        && text.bytes().next().is_some_and(|first| first.is_ascii_lowercase())
        && text.bytes().all(is_allowed)
}
