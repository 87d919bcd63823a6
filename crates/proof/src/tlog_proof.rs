//! The C2SP tlog-proof text.

use crate::{
    checkpoint::{Checkpoint, CheckpointError},
    text::{base64_array, number, push_base64, push_number},
};
use quorate_types::{Digest, Index};
use thiserror::Error;

/// The maximum number of hashes in an inclusion path.
pub const PATH_MOST: usize = 63;

/// The maximum length of a proof, in bytes.
pub const PROOF_BYTES_MOST: usize = 64 * 1024;

const FIRST_LINE: &str = "c2sp.org/tlog-proof@v1";

/// A parsed proof: an index, an inclusion path and a checkpoint. Parsing does not verify it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TlogProof {
    /// The entry's index, which is below the checkpoint's size.
    pub index: Index,
    /// The inclusion path, from the leaf's sibling up.
    pub path: Vec<Digest>,
    /// The signed head.
    pub checkpoint: Checkpoint,
}

/// Why a text is not a proof.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub enum TlogProofError {
    /// The text is longer than [`PROOF_BYTES_MOST`] bytes.
    #[error("the proof has more than 64 KiB")]
    TooLong,
    /// The lines before the checkpoint are not canonical, or have more than 63 hashes.
    #[error("not a tlog-proof in the supported form")]
    Malformed,
    /// The text after the path is not a checkpoint.
    #[error(transparent)]
    Checkpoint(#[from] CheckpointError),
    /// The index is not below the checkpoint's size.
    #[error("the proof's index is beyond its head")]
    Beyond,
}

impl TlogProofError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::TooLong => "proof-too-long",
            Self::Malformed => "proof-malformed",
            Self::Checkpoint(error) => error.code(),
            Self::Beyond => "index-beyond-head",
        }
    }
}

/// Writes a proof from an index, an inclusion path and a checkpoint's text.
#[must_use]
pub fn proof_text(index: Index, path: &[Digest], checkpoint: &str) -> String {
    let mut out = String::with_capacity(56 + 45 * path.len() + checkpoint.len());
    out.push_str(FIRST_LINE);
    out.push_str("\nindex ");
    push_number(&mut out, index.0);
    out.push('\n');
    for hash in path {
        push_base64(&mut out, &hash.0);
        out.push('\n');
    }
    out.push('\n');
    out.push_str(checkpoint);
    out
}

impl TlogProof {
    /// Parses a proof. [`Self::text`] reproduces any accepted text byte for byte.
    ///
    /// # Errors
    /// [`TlogProofError`] if the text is not a canonical proof, or has an `extra` line.
    pub fn parse(text: &str) -> Result<Self, TlogProofError> {
        if text.len() > PROOF_BYTES_MOST {
            return Err(TlogProofError::TooLong);
        }
        let (front, checkpoint) = text.split_once("\n\n").ok_or(TlogProofError::Malformed)?;
        let (index, path) = parse_index_and_path(front).ok_or(TlogProofError::Malformed)?;
        let checkpoint = Checkpoint::parse(checkpoint)?;
        if index >= checkpoint.head.size {
            return Err(TlogProofError::Beyond);
        }
        Ok(Self { index: Index(index), path, checkpoint })
    }

    /// Returns the proof's text.
    #[must_use]
    pub fn text(&self) -> String {
        proof_text(self.index, &self.path, &self.checkpoint.text())
    }
}

fn parse_index_and_path(front: &str) -> Option<(u64, Vec<Digest>)> {
    let mut lines = front.split('\n');
    if lines.next() != Some(FIRST_LINE) {
        return None;
    }
    let index = number(lines.next()?.strip_prefix("index ")?)?;
    let path = lines.map(|line| base64_array(line).map(Digest)).collect::<Option<Vec<_>>>()?;
    (path.len() <= PATH_MOST).then_some((index, path))
}
