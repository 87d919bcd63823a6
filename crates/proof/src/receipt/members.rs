//! The sequencers of layer 2, as the policy names them.
//!
//! Each is a comment line, which a C2SP policy parser ignores:
//!
//! ```text
//! # quorate-layer2/1 s0 BASE64 OF THE 32-BYTE PUBLIC KEY
//! ```
//!
//! A chain without such a line has no layer 2. Seals name a sequencer by the position of its line,
//! so a removed one keeps a line that starts with `# quorate-layer2-removed/1`.

use crate::{
    Comment, CommentKind,
    strict::is_sound_key,
    text::{base64, base64_array},
};
use quorate_types::PublicKey;
use std::collections::BTreeSet;
use thiserror::Error;

/// The maximum number of sequencers in the life of a chain.
const SEATS_MAX: usize = 128;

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

/// All sequencers that a chain has had. No id is used twice.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct LayerSeats {
    /// The sequencers, by id.
    pub all: Vec<LayerMember>,
    /// The ids of those that were removed.
    pub removed: BTreeSet<u8>,
}

impl From<Vec<LayerMember>> for LayerSeats {
    fn from(all: Vec<LayerMember>) -> Self {
        Self { all, removed: BTreeSet::new() }
    }
}

impl LayerSeats {
    /// Reads the lines of a policy.
    ///
    /// # Errors
    /// [`MembersError`] if they are invalid.
    pub fn parse(policy: &str) -> Result<Self, MembersError> {
        let mut seats = Self::default();
        for comment in Comment::all(policy) {
            let is_removed = comment.is(CommentKind::LAYER2_REMOVED);
            if !is_removed && !comment.is(CommentKind::LAYER2) {
                continue;
            }
            if seats.all.len() >= SEATS_MAX {
                return Err(MembersError::Line(comment.number));
            }
            let sequencer = comment.value().and_then(parse_sequencer);
            let sequencer = sequencer.ok_or(MembersError::Line(comment.number))?;
            if seats.all.iter().any(|it| it.name == sequencer.name || it.key == sequencer.key) {
                return Err(MembersError::Twice(sequencer.name));
            }
            if is_removed {
                seats.removed.extend(u8::try_from(seats.all.len()).ok());
            }
            seats.all.push(sequencer);
            if seats.current().count() > MEMBERS_MAX {
                return Err(MembersError::Count(MEMBERS_MAX + 1));
            }
        }
        match seats.current().count() {
            count @ 0..2 if !seats.all.is_empty() => Err(MembersError::Count(count)),
            _ => Ok(seats),
        }
    }

    /// Writes the lines for a policy.
    #[must_use]
    pub fn lines(&self) -> String {
        let line = |(id, it): (u8, &LayerMember)| {
            let kind = if self.removed.contains(&id) {
                CommentKind::LAYER2_REMOVED
            } else {
                CommentKind::LAYER2
            };
            kind.line(format_args!("{} {}", it.name, base64(it.key)))
        };
        (0..=u8::MAX).zip(&self.all).map(line).collect()
    }

    /// The sequencers that were not removed, with their ids.
    pub fn current(&self) -> impl Iterator<Item = (u8, &LayerMember)> {
        (0..=u8::MAX).zip(&self.all).filter(|(id, _)| !self.removed.contains(id))
    }

    /// The sequencer with which this one pairs. The first two do, and the others are spares.
    #[must_use]
    pub fn peer_of(&self, id: u8) -> Option<u8> {
        let mut ids = self.current().map(|it| it.0);
        let first = ids.next()?;
        let second = ids.next()?;
        if id == first { Some(second) } else { (id == second).then_some(first) }
    }

    /// Whether the sequencer with this name was removed.
    #[must_use]
    pub fn is_removed(&self, name: &str) -> bool {
        (0..=u8::MAX).zip(&self.all).any(|(id, it)| it.name == name && self.removed.contains(&id))
    }
}

/// Returns the sequencers that a policy names, in order. A chain without layer 2 has none.
///
/// # Errors
/// [`MembersError`] if the lines are invalid. An unrecognized layer 2 line is never ignored.
pub fn layer_members(policy: &str) -> Result<Vec<LayerMember>, MembersError> {
    Ok(LayerSeats::parse(policy)?.current().map(|(_, it)| it.clone()).collect())
}

/// Writes the policy lines for these sequencers.
#[must_use]
pub fn layer_lines(sequencers: &[LayerMember]) -> String {
    LayerSeats::from(sequencers.to_vec()).lines()
}

fn parse_sequencer(value: &str) -> Option<LayerMember> {
    let (name, key) = value.split_once(' ')?;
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
