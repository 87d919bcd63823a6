//! The messages with which replicas ask for versions, and supply them.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_types::{Digest, Wire as _, WireError};

/// The prefix of these frames. No message of a replica begins with it.
const PREFIX: &[u8] = b"quorate-version/1 ";

/// One file of a version, as it travels.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Piece {
    /// The command line and the files.
    Folder,
    /// The root, the variables or the script that the command line names by this hash.
    Input(Digest),
}

/// A piece, and the version that needs it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct PieceName {
    /// The version.
    pub version: Digest,
    /// The piece.
    pub piece: Piece,
}

/// What a replica asks all members for.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub enum Wanted {
    /// The hash of the first version. The answer is an [`Offer`] with that hash, and no bytes.
    FirstName,
    /// A piece.
    Piece(PieceName),
}

/// When a version counts as ready.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default, Eq, PartialEq)]
pub struct Readiness {
    /// The text that it prints then.
    pub output: Option<String>,
    /// How long requests wait after each start.
    pub wait_ms: u64,
}

/// A holder's description of a piece.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Offer {
    /// The file's SHA-256.
    pub hash: Digest,
    /// The file's length.
    pub bytes: u64,
    /// The settings with which the holder starts the version.
    pub readiness: Readiness,
}

/// Why a member supplies nothing.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub enum NoOffer {
    /// It lacks the piece, or does not know the version to be in use.
    Lacks,
    /// Its operator has not allowed that.
    NotShared,
    /// The version needs files that its hash does not cover.
    Unhashed,
}

/// A message between replicas about versions.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum VersionMessage {
    /// A question, which is repeated each period.
    Want(Wanted),
    /// Its answer.
    Have(Wanted, Result<Offer, NoOffer>),
    /// A request for a part of a piece that was offered.
    Ask {
        /// The piece.
        name: PieceName,
        /// The part's offset.
        from: u64,
    },
    /// A part of a piece.
    Part {
        /// The whole file's SHA-256.
        hash: Digest,
        /// The whole file's length.
        length: u64,
        /// The part's offset.
        from: u64,
        /// The part.
        bytes: Vec<u8>,
    },
}

impl VersionMessage {
    /// Whether a frame holds a [`Self::Part`].
    #[must_use]
    pub fn is_part(frame: &[u8]) -> bool {
        matches!(frame.strip_prefix(PREFIX), Some([3, ..]))
    }

    /// Returns the frame that carries the message.
    #[must_use]
    pub fn frame(&self) -> Bytes {
        [PREFIX, &self.to_wire()].concat().into()
    }

    /// Decodes a frame. Returns `None` if it is of another kind.
    #[must_use]
    pub fn from_frame(frame: &[u8]) -> Option<Result<Self, WireError>> {
        frame.strip_prefix(PREFIX).map(|bytes| Self::from_wire(bytes, bytes.len()))
    }
}
