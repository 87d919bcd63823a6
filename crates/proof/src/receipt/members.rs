//! The members of layer 2, which may lead as sequencers, as the policy names them.
//!
//! They stand in comments, which the policy's own grammar passes over:
//!
//! ```text
//! # quorate-layer2/1 s0 BASE64 OF THE 32-BYTE PUBLIC KEY
//! ```
//!
//! The policy's hash is entry 0 of the log, so a chain keeps the members that it began with, and
//! one without such a line has no layer 2.

use crate::{
    strict::is_sound_key,
    text::{base64_array, push_base64},
};
use quorate_types::PublicKey;
use thiserror::Error;

/// What a line about layer 2 begins with, in whatever version.
const LINE_PREFIX: &str = "# quorate-layer2/";

/// The most members: a pair, and others who may take over from it.
pub const MEMBERS_MAX: usize = 8;

/// Who may lead as sequencer.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LayerMember {
    /// Its name in receipts: 1 to 32 of a-z, 0-9 and hyphens, a letter first.
    pub name: String,
    /// Its Ed25519 key.
    pub key: PublicKey,
}

/// The policy's lines about layer 2 cannot be kept.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum MembersError {
    /// A line in none of the forms that this build knows.
    #[error("line {0} begins as one about layer 2, and is none that this build knows")]
    Line(usize),
    /// A name or a key that stood before.
    #[error("the member {0} of layer 2 has the name or the key of another")]
    Twice(String),
    /// More than [`MEMBERS_MAX`], or one alone.
    #[error("{0} members of layer 2; there are 2 to {MEMBERS_MAX}, or none")]
    Count(usize),
}

impl MembersError {
    /// The stable word for programs.
    #[must_use]
    pub fn code(&self) -> &'static str {
        "policy-layer2"
    }
}

/// The members that a policy names, in their order; none where the chain has no layer 2.
///
/// # Errors
/// [`MembersError`]. A line that is not understood is never passed over.
pub fn layer_members(policy: &str) -> Result<Vec<LayerMember>, MembersError> {
    let mut members: Vec<LayerMember> = Vec::new();
    for (number, line) in (1..).zip(policy.lines()) {
        let Some(rest) = line.strip_prefix(LINE_PREFIX) else { continue };
        let member = parse_member(rest).ok_or(MembersError::Line(number))?;
        if members.iter().any(|other| other.name == member.name || other.key == member.key) {
            return Err(MembersError::Twice(member.name));
        }
        members.push(member);
        if members.len() > MEMBERS_MAX {
            return Err(MembersError::Count(members.len()));
        }
    }
    if members.len() == 1 {
        return Err(MembersError::Count(1));
    }
    Ok(members)
}

/// The policy's lines for these members.
#[must_use]
pub fn layer_lines(members: &[LayerMember]) -> String {
    let mut lines = String::new();
    for LayerMember { name, key } in members {
        lines.push_str(LINE_PREFIX);
        lines.push_str("1 ");
        lines.push_str(name);
        lines.push(' ');
        push_base64(&mut lines, &key.0);
        lines.push('\n');
    }
    lines
}

fn parse_member(rest: &str) -> Option<LayerMember> {
    let (name, key) = rest.strip_prefix("1 ")?.split_once(' ')?;
    let key = PublicKey(base64_array(key)?);
    (is_name(name) && is_sound_key(&key)).then(|| LayerMember { name: name.to_owned(), key })
}

/// Whether a text can name a member.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    text.len() <= 32
        && text.bytes().next().is_some_and(|first| first.is_ascii_lowercase())
        && text.bytes().all(is_allowed)
}
