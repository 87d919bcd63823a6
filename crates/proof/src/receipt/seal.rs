//! The seal that the sequencer and its standby sign: the order so far, and its latest outcomes.

use crate::text::base64;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::Digest;

/// The kind of signature over a seal, which selects the first line of the signed text.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub enum Word {
    /// `quorate-seal/1`: the signer has the records.
    Seal,
    /// `quorate-promise/1`: the records are on the signer's disk, and the signer has answered them.
    Promise,
}

/// A statement about positions `first` to `next - 1`. `chain` also covers all earlier ones.
///
/// ```text
/// quorate-seal/1
/// ORIGIN
/// epoch 3
/// first 15
/// next 18
/// chain BASE64
/// outcomes BASE64
/// clock 81000
/// end 91000
/// hold 90000
/// stored synced
/// ```
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Seal {
    /// The leader's term in which the seal was made.
    pub epoch: u64,
    /// The first position whose outcome the seal covers.
    pub first: u64,
    /// The position after the last covered one.
    pub next: u64,
    /// The digest over all records before `next`.
    pub chain: Digest,
    /// The Merkle root of the outcomes.
    pub outcomes: Digest,
    /// The layer 2 clock when the seal was made, in milliseconds.
    pub clock: u64,
    /// The deadline on the layer 2 clock. By then the records are either final or permanently void.
    pub end: u64,
    /// The deadline of the first record that was not final when the seal was made. Until then, the
    /// signer signs no other record for these positions.
    pub hold: u64,
    /// Whether the records were synced to disk before they were answered, or only written.
    pub synced: bool,
}

impl Seal {
    /// Returns the text that is signed.
    #[must_use]
    pub fn text(&self, word: Word, origin: &str) -> String {
        let Self { epoch, first, next, chain, outcomes, clock, end, hold, synced } = self;
        let kind = match word {
            Word::Seal => "seal",
            Word::Promise => "promise",
        };
        let chain = base64(chain);
        let outcomes = base64(outcomes);
        let stored = if *synced { "synced" } else { "written" };
        format!(
            "quorate-{kind}/1\n{origin}\nepoch {epoch}\nfirst {first}\nnext {next}\n\
             chain {chain}\noutcomes {outcomes}\nclock {clock}\nend {end}\nhold {hold}\n\
             stored {stored}\n"
        )
    }
}
