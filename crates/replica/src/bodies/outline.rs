//! Removes the large bodies from a message, and puts them back.
//!
//! The encoder writes each byte string in one call. So a writer can find the large ones in a
//! message of any type: forwards, proposals, answers, and pages of the log or the state.

use super::MESSAGE_BYTES_MAX;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{Buf as _, Bytes};
use quorate_proof::sha256;
use quorate_types::Digest;
use std::{collections::VecDeque, io};

/// A body is large if it has more bytes than this.
pub const LARGE_BYTES: usize = 1 << 20;

/// A body with more bytes than this is treated as large if links are slow.
pub const MEDIUM_BYTES: usize = 256 << 10;
const MEDIUM_PARTS_MAX: usize = 8;

/// The digest and the length that identify a body.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Name {
    pub(super) digest: Digest,
    pub(super) length: u64,
}

/// Bytes with their verified name.
#[derive(Clone, Debug)]
pub struct Body {
    name: Name,
    bytes: Bytes,
}

/// A message's wire form, in which names replace the large bodies.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Outline {
    /// Each body's name, with the bytes that precede the body.
    pub(super) parts: Vec<(Bytes, Name)>,
    pub(super) rest: Bytes,
}

/// An outline with all its bodies.
#[derive(Clone, Debug)]
pub struct Whole {
    outline: Outline,
    bodies: Vec<Body>,
}

/// A message that is ready to be sent.
#[derive(Debug)]
pub enum Encoded {
    /// The wire form of a message without a large body.
    Plain(Vec<u8>),
    /// The outline of a message with large bodies.
    Outline(Outline),
}

/// Encodes a message. `name` must keep each large body and return its name. It may do so
/// for a medium one.
pub fn encode(message: &impl BorshSerialize, name: impl FnMut(&[u8]) -> Option<Name>) -> Encoded {
    let mut writer = Writer { parts: Vec::new(), rest: Vec::with_capacity(256), name };
    // This writer never fails; see `Wire::to_wire`.
    let _ = message.serialize(&mut writer);
    let Writer { parts, rest, .. } = writer;
    match parts.is_empty() {
        true => Encoded::Plain(rest),
        false => Encoded::Outline(Outline { parts, rest: rest.into() }),
    }
}

impl Name {
    /// The body's SHA-256.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.digest
    }

    pub(super) fn length(&self) -> usize {
        usize::try_from(self.length).unwrap_or(usize::MAX)
    }
}

impl Body {
    /// Hashes the bytes.
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        Self { name: Name { digest: sha256(&bytes), length: bytes.len() as u64 }, bytes }
    }

    /// Wraps bytes that were hashed while they arrived.
    pub(super) fn checked(name: Name, bytes: Bytes) -> Self {
        debug_assert_eq!(name.length(), bytes.len());
        Self { name, bytes }
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> Name {
        self.name
    }

    /// Its bytes.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(super) fn piece(&self, offset: u64, limit: usize) -> Option<Bytes> {
        let from = usize::try_from(offset).ok().filter(|from| *from < self.bytes.len())?;
        Some(self.bytes.slice(from..self.bytes.len().min(from + limit)))
    }
}

impl Outline {
    /// The names of its large bodies.
    pub fn names(&self) -> impl Iterator<Item = Name> + '_ {
        self.parts.iter().map(|(_, name)| *name)
    }

    pub(super) fn inline_bytes(&self) -> usize {
        self.parts.iter().map(|(before, _)| before.len()).sum::<usize>() + self.rest.len()
    }

    /// The length of the whole message's wire form.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.names().map(|name| name.length()).fold(self.inline_bytes(), usize::saturating_add)
    }

    /// Whether the whole message is within the size limits.
    #[must_use]
    pub fn is_bounded(&self) -> bool {
        (1..=MESSAGE_BYTES_MAX / LARGE_BYTES).contains(&self.parts.len())
            && self.names().all(|name| name.length > 0)
            && self.bytes() <= MESSAGE_BYTES_MAX
    }
}

impl Whole {
    /// Joins an outline with the bodies that it names, in its order.
    #[must_use]
    pub fn new(outline: Outline, bodies: Vec<Body>) -> Self {
        debug_assert!(outline.names().eq(bodies.iter().map(Body::name)));
        Self { outline, bodies }
    }

    /// The length of the message's wire form.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.outline.bytes()
    }

    /// Its large bodies.
    #[must_use]
    pub fn bodies(&self) -> &[Body] {
        &self.bodies
    }

    /// Reads the message. The bytes must be exactly one value.
    pub fn decode<M: BorshDeserialize>(self) -> io::Result<M> {
        let pairs = self.outline.parts.into_iter().zip(self.bodies);
        let parts = pairs.flat_map(|((before, _), body)| [before, body.bytes]);
        borsh::from_reader(&mut Reader(parts.chain([self.outline.rest]).collect()))
    }
}

struct Writer<F> {
    parts: Vec<(Bytes, Name)>,
    rest: Vec<u8>,
    name: F,
}

impl<F: FnMut(&[u8]) -> Option<Name>> io::Write for Writer<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // A message has a limited number of names, and the large bodies need them.
        let smallest = if self.parts.len() < MEDIUM_PARTS_MAX { MEDIUM_BYTES } else { LARGE_BYTES };
        if bytes.len() > smallest
            && let Some(name) = (self.name)(bytes)
        {
            self.parts.push((std::mem::take(&mut self.rest).into(), name));
        } else {
            self.rest.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Reader(VecDeque<Bytes>);

impl io::Read for Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while self.0.front().is_some_and(Bytes::is_empty) {
            self.0.pop_front();
        }
        self.0.front_mut().map_or(Ok(0), |part| part.reader().read(into))
    }
}
