//! The log entry: a short public text.

use crate::{
    text::{number, parse_digest, push_digest, push_number},
    tree::leaf_hash,
};
use quorate_types::{Digest, Epoch, Index, ReplicaId, UnixMillis};
use thiserror::Error;

/// One entry of the log. Its text is a leaf of the Merkle tree.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Entry {
    /// The entry's position in the log.
    pub index: Index,
    /// The policy's epoch.
    pub epoch: Epoch,
    /// The agreed time.
    pub time: UnixMillis,
    /// The state root after the entry's slot.
    pub state: Digest,
    /// The event that the entry records.
    pub kind: EntryKind,
}

/// The event that an entry records.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum EntryKind {
    /// A request and its response, identified by their salted hash.
    Exchange(Digest),
    /// The policy of an epoch, identified by the hash of its text. Entry 0 has this kind.
    Policy(Digest),
    /// The rejoin of a replica that lost its disk.
    Rejoin(ReplicaId),
    /// A slot that answered no request.
    Mark,
}

/// The text is not an entry.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[error("not a valid log entry")]
pub struct EntryError;

impl EntryError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        "entry-malformed"
    }
}

impl Entry {
    /// Returns the entry's text. Every line ends in a newline.
    #[must_use]
    pub fn text(&self) -> String {
        let mut out = String::with_capacity(224);
        out.push_str("quorate-");
        out.push_str(self.kind.word());
        out.push_str("/1\nindex ");
        push_number(&mut out, self.index.0);
        out.push_str("\nepoch ");
        push_number(&mut out, self.epoch.0);
        out.push_str("\ntime ");
        push_number(&mut out, self.time.0);
        out.push_str("\nstate ");
        push_digest(&mut out, &self.state);
        out.push('\n');
        match &self.kind {
            EntryKind::Exchange(digest) => {
                out.push_str("exchange ");
                push_digest(&mut out, digest);
                out.push('\n');
            }
            EntryKind::Policy(digest) => {
                out.push_str("policy ");
                push_digest(&mut out, digest);
                out.push('\n');
            }
            EntryKind::Rejoin(replica) => {
                out.push_str("replica r");
                push_number(&mut out, replica.0.into());
                out.push('\n');
            }
            EntryKind::Mark => {}
        }
        out
    }

    /// Parses an entry. [`Self::text`] reproduces any accepted text byte for byte.
    ///
    /// # Errors
    /// [`EntryError`] if the text is malformed or not canonical, or has a number of 2^63 or more.
    pub fn parse(text: &str) -> Result<Self, EntryError> {
        Self::read(text).ok_or(EntryError)
    }

    fn read(text: &str) -> Option<Self> {
        let mut lines = text.strip_suffix('\n')?.split('\n');
        let word = lines.next()?.strip_prefix("quorate-")?.strip_suffix("/1")?;
        let index = Index(number(lines.next()?.strip_prefix("index ")?)?);
        let epoch = Epoch(number(lines.next()?.strip_prefix("epoch ")?)?);
        let time = UnixMillis(number(lines.next()?.strip_prefix("time ")?)?);
        let state = parse_digest(lines.next()?.strip_prefix("state ")?)?;
        let kind = match word {
            "exchange" => {
                EntryKind::Exchange(parse_digest(lines.next()?.strip_prefix("exchange ")?)?)
            }
            "policy" => EntryKind::Policy(parse_digest(lines.next()?.strip_prefix("policy ")?)?),
            "rejoin" => {
                let replica = number(lines.next()?.strip_prefix("replica r")?)?;
                EntryKind::Rejoin(ReplicaId(u16::try_from(replica).ok()?))
            }
            "mark" => EntryKind::Mark,
            _ => return None,
        };
        lines.next().is_none().then_some(Self { index, epoch, time, state, kind })
    }

    /// Returns the leaf hash of the entry's text.
    #[must_use]
    pub fn leaf(&self) -> Digest {
        leaf_hash(self.text().as_bytes())
    }
}

impl EntryKind {
    /// The kind's name in the entry's first line, `quorate-NAME/1`.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            Self::Exchange(_) => "exchange",
            Self::Policy(_) => "policy",
            Self::Rejoin(_) => "rejoin",
            Self::Mark => "mark",
        }
    }
}
