//! The parts of the ABCI application that do not depend on the replica's state.
//!
//! A block's time is the clock of its proposer, so each proposal begins with that time. A wrong
//! time ([`super::timeliness`]), missing bodies ([`super::bodies`]), an envelope
//! ([`super::envelope`]) and too many batches ([`super::capacity`]) are the only reasons to refuse
//! a proposal, because the next proposer can avoid them. Everything else is checked when the block
//! is executed: a refused transaction would stay in every pool and stop the chain.

use super::{
    abci::{
        Chunk, Decision, Empty, Exception, FinalizeBlock, FinalizeResponse, Info, InitChain,
        OfferSnapshot, Parameters, ProcessProposal, Proposal, Query, RequestKind, ResponseKind,
        ResultCode, Snapshot, Snapshots, Timestamp,
    },
    transaction::{OVERHEAD, Transaction},
};
use crate::inbox::Decided;
use bytes::Bytes;
use quorate_replica::bodies::Outline;
use quorate_types::UnixMillis;
use std::collections::BTreeSet;

/// The application's constants. `app_hash` is always the digest of the policy. The block headers
/// already chain the order, and a hash that changed with each block would make CometBFT add an
/// empty block to confirm it.
#[derive(Clone, Debug)]
pub(super) struct Application {
    pub(super) app_hash: Bytes,
    /// The ids of the members' nodes. No other node may connect, because blocks hold requests.
    pub(super) nodes: BTreeSet<String>,
}

impl Application {
    /// Answers a request that does not depend on the state of the replica.
    pub(super) fn answer(&self, request: Option<RequestKind>) -> ResponseKind {
        let app_hash = self.app_hash.clone();
        match request {
            Some(RequestKind::Echo(echo)) => ResponseKind::Echo(echo),
            Some(RequestKind::Flush(_)) => ResponseKind::Flush(Empty {}),
            Some(RequestKind::InitChain(_)) => ResponseKind::InitChain(InitChain { app_hash }),
            Some(RequestKind::Query(query)) => ResponseKind::Query(self.query(&query)),
            // A snapshot is a placeholder ([`super::anchor`]), so its one chunk is never read.
            Some(RequestKind::LoadSnapshotChunk(_)) => {
                ResponseKind::LoadSnapshotChunk(Chunk { chunk: app_hash })
            }
            Some(RequestKind::ApplySnapshotChunk(_)) => {
                ResponseKind::ApplySnapshotChunk(Decision::ACCEPT)
            }
            // The genesis file disables vote extensions.
            Some(RequestKind::ExtendVote(_)) => ResponseKind::ExtendVote(Empty {}),
            Some(RequestKind::VerifyVoteExtension(_)) => {
                ResponseKind::VerifyVoteExtension(Decision::ACCEPT)
            }
            _ => ResponseKind::Exception(Exception { error: "an unknown request".to_owned() }),
        }
    }

    /// Offers a snapshot at each height at which a peer rejoins.
    pub(super) fn snapshots(&self, heights: BTreeSet<u64>) -> ResponseKind {
        // CometBFT disconnects from a peer that offers height 0.
        let snapshots = heights.range(1..).map(|height| self.snapshot(*height)).collect();
        ResponseKind::ListSnapshots(Snapshots { snapshots })
    }

    /// Accepts only the snapshot at the height of this replica's anchor.
    pub(super) fn judge_snapshot(
        &self,
        offer: &OfferSnapshot,
        anchor: Option<u64>,
    ) -> ResponseKind {
        let fits = anchor.is_some_and(|height| offer.snapshot == Some(self.snapshot(height)));
        ResponseKind::OfferSnapshot(if fits { Decision::ACCEPT } else { Decision::REJECT_SNAPSHOT })
    }

    fn snapshot(&self, height: u64) -> Snapshot {
        Snapshot { height, format: 1, chunks: 1, hash: self.app_hash.clone() }
    }

    /// Builds the response to `Info`, which reports the replica's last block.
    pub(super) fn info(&self, height: u64) -> ResponseKind {
        ResponseKind::Info(Info {
            data: "quorate".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            last_block_height: i64::try_from(height).unwrap_or(i64::MAX),
            last_block_app_hash: self.app_hash.clone(),
        })
    }

    /// Decides whether a peer may connect. Refuses every other query.
    fn query(&self, query: &Query) -> ResultCode {
        let refused = |log: &str| ResultCode { code: 1, log: log.to_owned() };
        match query.path.strip_prefix("/p2p/filter/").and_then(|it| it.split_once('/')) {
            Some(("id", node)) if self.nodes.contains(node) => ResultCode::default(),
            Some(("id", _)) => refused("not a member of this cluster"),
            // CometBFT asks about the peer's id next.
            Some(("addr", _)) => ResultCode::default(),
            _ => refused("ask a replica's gateway, which proves its answers"),
        }
    }

    /// Builds the response to a decided block. Its results must be equal at all validators, so no
    /// release may change them.
    pub(super) fn finalized(&self, block: &FinalizeBlock, ends_evidence: bool) -> ResponseKind {
        let tx_results = vec![ResultCode::default(); block.txs.len()];
        let parameters = ends_evidence.then_some(Parameters::NO_EVIDENCE);
        let app_hash = self.app_hash.clone();
        ResponseKind::FinalizeBlock(FinalizeResponse { tx_results, parameters, app_hash })
    }
}

/// Parses a decided block. Also returns its outlines, each with the position of its batch.
pub(super) fn read_block(block: &FinalizeBlock) -> (Decided, Vec<(usize, Outline)>) {
    let (stated, txs) = split_time(&block.txs);
    let (mut batches, mut outlines) = (Vec::new(), Vec::new());
    for tx in txs {
        match Transaction::read(tx) {
            Some(Transaction::Batch(batch)) => batches.push(Some(batch)),
            Some(Transaction::Offered(..)) => {}
            Some(Transaction::Vouched(outline)) => {
                outlines.push((batches.len(), outline));
                batches.push(None);
            }
            Some(Transaction::Time(_)) | None => batches.push(None),
        }
    }
    let number = u64::try_from(block.height).unwrap_or(0);
    (Decided { number, time: agreed_time(stated, block.time), batches }, outlines)
}

/// Builds a proposal: the local time, then as many waiting transactions as fit.
pub(super) fn propose(waiting: Vec<Bytes>, max_tx_bytes: i64, clock: UnixMillis) -> Proposal {
    let time = Bytes::from(Transaction::Time(clock).to_bytes());
    let mut space = usize::try_from(max_tx_bytes).unwrap_or(0);
    let mut fits = |tx: &Bytes| {
        let left = space.checked_sub(tx.len() + OVERHEAD);
        space = left.unwrap_or(0);
        left.is_some()
    };
    let txs = [time].into_iter().chain(waiting).take_while(|tx| fits(tx)).collect();
    Proposal { txs }
}

/// Returns the time that a proposal states, if any.
pub(super) fn proposed_time(proposal: &ProcessProposal) -> Option<UnixMillis> {
    split_time(&proposal.txs).0
}

/// Returns the stated time, or the time of the previous block's votes if that is later.
fn agreed_time(stated: Option<UnixMillis>, validators: Option<Timestamp>) -> UnixMillis {
    let validators = validators.map_or(0, |time| {
        let seconds = u64::try_from(time.seconds).unwrap_or(0);
        let millis = u64::try_from(time.nanos / 1_000_000).unwrap_or(0);
        seconds.saturating_mul(1_000).saturating_add(millis)
    });
    UnixMillis(stated.map_or(0, |time| time.0).max(validators))
}

/// Splits a block into its leading time and the remaining transactions.
fn split_time(txs: &[Bytes]) -> (Option<UnixMillis>, &[Bytes]) {
    match txs.split_first().map(|(first, rest)| (Transaction::read(first), rest)) {
        Some((Some(Transaction::Time(time)), rest)) => (Some(time), rest),
        _ => (None, txs),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Batch;

    fn batch(time: u64) -> (Batch, Bytes) {
        let batch = Batch { time: UnixMillis(time), items: Vec::new() };
        (batch.clone(), Transaction::Batch(batch).to_bytes().into())
    }

    fn application() -> Application {
        let nodes = BTreeSet::from(["a1".to_owned()]);
        Application { app_hash: Bytes::from_static(&[7; 32]), nodes }
    }

    #[test]
    fn a_proposal_begins_with_its_time_and_respects_the_size_limit() {
        let (_, tx) = batch(1);
        let prepare = |space: usize| {
            let max_tx_bytes = i64::try_from(space).unwrap();
            propose(vec![tx.clone(); 3], max_tx_bytes, UnixMillis(5))
        };
        let whole = prepare(1 << 20);
        assert_eq!(split_time(&whole.txs), (Some(UnixMillis(5)), &vec![tx.clone(); 3][..]));
        let space = 9 + 2 * tx.len() + 3 * OVERHEAD;
        assert_eq!((prepare(space).txs.len(), prepare(space - 1).txs.len()), (3, 2));
        assert!(prepare(0).txs.is_empty());
    }

    #[test]
    fn every_block_can_be_read() {
        let (of_client, tx) = batch(99);
        let stated = Bytes::from(Transaction::Time(UnixMillis(3_000)).to_bytes());
        let junk = Bytes::from_static(b"\x01junk");
        let block = |txs: Vec<Bytes>, seconds| {
            let time = Some(Timestamp { seconds, nanos: 5_000_000 });
            let block = FinalizeBlock { txs, height: 4, time };
            match application().finalized(&block, false) {
                ResponseKind::FinalizeBlock(it) => (read_block(&block).0, it.tx_results.len()),
                other => panic!("{other:?}"),
            }
        };
        let (decided, results) = block(vec![stated.clone(), junk, tx, stated.clone()], 2);
        assert_eq!((decided.number, decided.time, results), (4, UnixMillis(3_000), 4));
        assert_eq!(decided.batches, [None, Some(of_client), None]);
        // The validators' clocks correct a proposer that is slow or Byzantine.
        assert_eq!(block(vec![stated], 8).0.time, UnixMillis(8_005));
        assert_eq!(block(Vec::new(), -1).0.time, UnixMillis(5));
    }

    #[test]
    fn only_members_may_connect_and_all_other_queries_are_refused() {
        let code = |path: &str| application().query(&Query { path: path.to_owned() }).code;
        assert_eq!(code("/p2p/filter/addr/127.0.0.1:1234"), 0);
        assert_eq!((code("/p2p/filter/id/a1"), code("/p2p/filter/id/a2")), (0, 1));
        assert_eq!((code("/p2p/filter/id/"), code("/store"), code("")), (1, 1, 1));
    }

    #[test]
    fn an_unknown_request_gets_an_error() {
        assert!(matches!(application().answer(None), ResponseKind::Exception(_)));
    }

    #[test]
    fn only_the_snapshot_at_the_anchor_is_accepted() {
        let ResponseKind::ListSnapshots(list) = application().snapshots([0, 7, 9].into()) else {
            panic!("snapshots are listed")
        };
        let accepts = |snapshot: &Snapshot, anchor| {
            let offer = OfferSnapshot { snapshot: Some(snapshot.clone()) };
            application().judge_snapshot(&offer, anchor)
                == ResponseKind::OfferSnapshot(Decision::ACCEPT)
        };
        let [seven, nine] = &list.snapshots[..] else { panic!("{list:?}") };
        assert!(accepts(seven, Some(7)) && !accepts(nine, Some(7)) && !accepts(seven, None));
        assert!(!accepts(&Snapshot { chunks: 1_000, ..seven.clone() }, Some(7)));
    }
}
