//! Reads the last prevote that CometBFT signed before it exited.
//!
//! CometBFT records a signature first and the vote itself afterwards. If it is killed in between,
//! it asks about the proposal again at its next start, and it can only sign the same vote. With
//! another answer it would stay silent in that round, and a round that lacks a quorum of prevotes
//! never ends. Clocks and bodies change meanwhile, so the answer comes from CometBFT's record.

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

/// The `step` of a prevote in `priv_validator_state.json`.
const PREVOTE: u8 = 2;

#[derive(Deserialize)]
struct Record {
    height: String,
    round: u32,
    step: u8,
    #[serde(default)]
    signbytes: String,
}

#[derive(Clone, PartialEq, Message)]
struct CanonicalVote {
    #[prost(message, optional, tag = "4")]
    block: Option<BlockId>,
}

#[derive(Clone, PartialEq, Message)]
struct BlockId {
    #[prost(bytes = "bytes", tag = "1")]
    hash: Bytes,
}

/// Returns the height of CometBFT's last signature, from its record.
pub(super) fn signed_height(record: &[u8]) -> Option<u64> {
    serde_json::from_slice::<Record>(record).ok()?.height.parse().ok()
}

/// A signed prevote.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Prevote {
    height: u64,
    round: u32,
    /// `None` is a vote against the proposal.
    block: Option<Bytes>,
}

impl Prevote {
    /// Parses CometBFT's record. Returns `None` if its last signature is not a prevote.
    pub(super) fn parse(record: &[u8]) -> Option<Self> {
        let record =
            serde_json::from_slice(record).ok().filter(|it: &Record| it.step == PREVOTE)?;
        let signed = hex::decode(&record.signbytes).ok()?;
        let vote = CanonicalVote::decode_length_delimited(&signed[..]).ok()?;
        let block = vote.block.map(|block| block.hash);
        Some(Self { height: record.height.parse().ok()?, round: record.round, block })
    }

    /// Returns the verdict that repeats this vote, or `None` if the vote is about another proposal.
    pub(super) fn verdict(&self, height: u64, hash: &[u8]) -> Option<bool> {
        match &self.block {
            _ if height != self.height => None,
            Some(block) => (block == hash).then_some(true),
            None => Some(false),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::{super::frames::tests::random_numbers, *};

    /// CometBFT's record of a vote at height 5.
    pub(in crate::cometbft) fn record(step: u8, hash: Option<&str>) -> String {
        let block = hash.map(|hash| format!("22040A02{hash}")).unwrap_or_default();
        let vote = format!("0801110500000000000000{block}320163");
        let signed = format!("{:02X}{vote}", vote.len() / 2);
        format!(r#"{{"height":"5","round":0,"step":{step},"signature":"","signbytes":"{signed}"}}"#)
    }

    #[test]
    fn a_signed_prevote_decides_only_about_its_own_proposal() {
        let parse = |step, hash| Prevote::parse(record(step, hash).as_bytes());
        let (yes, no) = (parse(2, Some("ABCD")).unwrap(), parse(2, None).unwrap());
        assert_eq!((yes.verdict(5, b"\xab\xcd"), yes.verdict(5, b"other")), (Some(true), None));
        assert_eq!((no.verdict(5, b"any"), no.verdict(6, b"any")), (Some(false), None));
        assert_eq!(parse(3, Some("ABCD")), None, "a precommit");
        assert_eq!(Prevote::parse(br#"{"height":"0","round":0,"step":0}"#), None);
    }

    #[test]
    fn a_record_that_cometbft_wrote_is_read() {
        let record = br#"{"height": "1", "round": 0, "step": 2, "signbytes":
            "3308011101000000000000002A0C08BAEFBDD90610DA96EF8602321871756F726174652D"#;
        let record = [&record[..], br#"64623764616565313534376533626263"}"#].concat();
        assert_eq!(Prevote::parse(&record), Some(Prevote { height: 1, round: 0, block: None }));
        assert_eq!(signed_height(&record), Some(1));
    }

    #[test]
    fn a_damaged_record_never_approves_an_unrelated_block() {
        for seed in 0..2_000 {
            let (mut next, mut record) =
                (random_numbers(seed), record(2, Some("ABCD")).into_bytes());
            let position = next() as usize % record.len();
            record[position] = next() as u8;
            assert_ne!(Prevote::parse(&record).and_then(|it| it.verdict(5, b"no")), Some(true));
        }
    }
}
