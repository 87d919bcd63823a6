//! A message without its large bodies, and with them again.
//!
//! A byte string is written to the wire in one go, so a writer finds the large ones in a message of
//! any type: in forwards, proposals of the order and of lanes, answers, and pages of log and state.

use super::MESSAGE_BYTES_MAX;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::{Buf as _, Bytes};
use quorate_proof::sha256;
use quorate_types::Digest;
use std::{collections::VecDeque, io};

/// A body with more bytes is large.
pub const LARGE_BYTES: usize = 1 << 20;

/// What stands for a body.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Name {
    pub(super) digest: Digest,
    pub(super) length: u64,
}

/// Bytes with their true name.
#[derive(Clone, Debug)]
pub struct Body {
    name: Name,
    bytes: Bytes,
}

/// A message's wire form, with names in the place of large bodies.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Outline {
    /// Each body, behind the bytes before it.
    pub(super) parts: Vec<(Bytes, Name)>,
    pub(super) rest: Bytes,
}

/// An outline with all its bodies.
#[derive(Clone, Debug)]
pub struct Whole {
    outline: Outline,
    bodies: Vec<Body>,
}

/// A message as it leaves.
#[derive(Debug)]
pub enum Encoded {
    /// It has no large body: its wire form.
    Plain(Vec<u8>),
    /// It has one, or more.
    Outline(Outline),
}

/// Writes a message; `name` is given each large body, to keep and to name it.
pub fn encode(message: &impl BorshSerialize, name: impl FnMut(&[u8]) -> Name) -> Encoded {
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

    /// Bytes that were hashed as they came.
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

    pub(super) fn piece(&self, offset: u64, most: usize) -> Option<Bytes> {
        let from = usize::try_from(offset).ok().filter(|from| *from < self.bytes.len())?;
        Some(self.bytes.slice(from..self.bytes.len().min(from + most)))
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

    /// How long the whole message's wire form is.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.names().map(|name| name.length()).fold(self.inline_bytes(), usize::saturating_add)
    }

    /// Whether it stands for a message of a size that there can be.
    #[must_use]
    pub fn is_bounded(&self) -> bool {
        (1..=MESSAGE_BYTES_MAX / LARGE_BYTES).contains(&self.parts.len())
            && self.names().all(|name| name.length > 0)
            && self.bytes() <= MESSAGE_BYTES_MAX
    }
}

impl Whole {
    /// Of the bodies that the outline names, in its order.
    #[must_use]
    pub fn new(outline: Outline, bodies: Vec<Body>) -> Self {
        debug_assert!(outline.names().eq(bodies.iter().map(Body::name)));
        Self { outline, bodies }
    }

    /// How long the message's wire form is.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.outline.bytes()
    }

    /// Its large bodies.
    #[must_use]
    pub fn bodies(&self) -> &[Body] {
        &self.bodies
    }

    /// Reads the message.
    ///
    /// # Errors
    /// Why the bytes are not exactly one value.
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

impl<F: FnMut(&[u8]) -> Name> io::Write for Writer<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match bytes.len() > LARGE_BYTES {
            true => self.parts.push((std::mem::take(&mut self.rest).into(), (self.name)(bytes))),
            false => self.rest.extend_from_slice(bytes),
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
