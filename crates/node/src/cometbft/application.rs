//! The replica as CometBFT's application: what it answers to each of its questions.
//!
//! A block's time is the clock of who proposed it. So each proposal begins with that time, and a
//! validator votes for none whose time is far ahead of its own clock. That and missing bodies
//! ([`super::bodies`]) are the reasons to refuse a proposal: the next proposer makes its own.
//! Everything else that a block may hold is settled when it is executed, for what is refused in a
//! proposal would stay in every validator's pool, and the chain would stand.

use super::{
    abci::{
        Answer, Ask, CheckTx, Coded, Exception, FinalizeBlock, Finalized, Info, InitChain, Judged,
        Nothing, PrepareProposal, Proposal, Query,
    },
    transaction::{OVERHEAD, Transaction},
};
use bytes::Bytes;
use quorate_replica::bodies::Outline;
use quorate_types::{Batch, UnixMillis};
use std::collections::BTreeSet;

/// How far a proposal's time may be ahead of this replica's clock, in milliseconds.
const AHEAD_MS_MAX: u64 = 2_000;

/// A block that was decided, its signatures not checked.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Decided {
    /// Its height.
    pub(crate) number: u64,
    /// What the proposer's clock said, or the validators' before it, if that is later.
    pub(crate) time: UnixMillis,
    /// What its transactions hold; `None` for what cannot be read.
    pub(crate) batches: Vec<Option<Batch>>,
}

/// What follows from a question.
pub(super) enum Reaction {
    /// An answer at once.
    Answer(Answer),
    /// How far the replica is.
    Info,
    /// Put the batches of these outlines into their places, pass the block on, and answer.
    Decided(Decided, Vec<(usize, Outline)>, Answer),
    /// Answer when the replica has passed on all of the last block.
    Commit,
}

/// What is the same in every answer: the chain's policy. The order needs no hash here, since the
/// headers of the blocks are one chain already; and a hash that changed with each block would make
/// CometBFT add an empty one to confirm it.
#[derive(Clone, Debug)]
pub(super) struct Application {
    pub(super) app_hash: Bytes,
    /// The names of the members' nodes. No other may connect: blocks hold the clients' requests.
    pub(super) nodes: BTreeSet<String>,
}

impl Application {
    /// Reacts to a question; `clock` is this replica's.
    pub(super) fn react(&self, ask: Option<Ask>, clock: UnixMillis) -> Reaction {
        let app_hash = self.app_hash.clone();
        Reaction::Answer(match ask {
            Some(Ask::Info(_)) => return Reaction::Info,
            Some(Ask::Commit(_)) => return Reaction::Commit,
            Some(Ask::FinalizeBlock(block)) => return self.finalize(&block),
            Some(Ask::Echo(echo)) => Answer::Echo(echo),
            Some(Ask::Flush(_)) => Answer::Flush(Nothing {}),
            Some(Ask::InitChain(_)) => Answer::InitChain(InitChain { app_hash }),
            Some(Ask::Query(query)) => Answer::Query(self.query(&query)),
            Some(Ask::CheckTx(check)) => Answer::CheckTx(admit(&check)),
            Some(Ask::PrepareProposal(prepare)) => Answer::PrepareProposal(propose(prepare, clock)),
            Some(Ask::ProcessProposal(proposal)) => {
                Answer::ProcessProposal(judge(&proposal, clock))
            }
            // State is transferred between replicas, by certificates.
            Some(Ask::ListSnapshots(_)) => Answer::ListSnapshots(Nothing {}),
            Some(Ask::OfferSnapshot(_)) => Answer::OfferSnapshot(Judged::ABORT),
            Some(Ask::LoadSnapshotChunk(_)) => Answer::LoadSnapshotChunk(Nothing {}),
            Some(Ask::ApplySnapshotChunk(_)) => Answer::ApplySnapshotChunk(Judged::ABORT),
            // Not in use: the genesis file has them disabled.
            Some(Ask::ExtendVote(_)) => Answer::ExtendVote(Nothing {}),
            Some(Ask::VerifyVoteExtension(_)) => Answer::VerifyVoteExtension(Judged::ACCEPT),
            None => Answer::Exception(Exception { error: "an unknown request".to_owned() }),
        })
    }

    /// The answer to how far the replica is.
    pub(super) fn info(&self, height: u64) -> Answer {
        Answer::Info(Info {
            data: "quorate".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            last_block_height: i64::try_from(height).unwrap_or(i64::MAX),
            last_block_app_hash: self.app_hash.clone(),
        })
    }

    /// Whether somebody may connect; nothing else is told here.
    fn query(&self, query: &Query) -> Coded {
        let refused = |log: &str| Coded { code: 1, log: log.to_owned() };
        match query.path.strip_prefix("/p2p/filter/").and_then(|it| it.split_once('/')) {
            Some(("id", node)) if self.nodes.contains(node) => Coded::default(),
            Some(("id", _)) => refused("not a member of this cluster"),
            // Who it is, is known a moment later.
            Some(("addr", _)) => Coded::default(),
            _ => refused("ask a replica's gateway, which proves its answers"),
        }
    }

    fn finalize(&self, block: &FinalizeBlock) -> Reaction {
        let validators = block.time.map_or(0, |time| {
            let seconds = u64::try_from(time.seconds).unwrap_or(0);
            let millis = u64::try_from(time.nanos / 1_000_000).unwrap_or(0);
            seconds.saturating_mul(1_000).saturating_add(millis)
        });
        let (stated, txs) = stated_time(&block.txs);
        let time = stated.map_or(0, |time| time.0).max(validators);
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
        let decided = Decided { number, time: UnixMillis(time), batches };
        // Every validator must give the same results, whatever its release can read.
        let tx_results = vec![Coded::default(); block.txs.len()];
        let finalized = Finalized { tx_results, app_hash: self.app_hash.clone() };
        Reaction::Decided(decided, outlines, Answer::FinalizeBlock(finalized))
    }
}

/// Whether a transaction may wait for its block.
fn admit(check: &CheckTx) -> Coded {
    match Transaction::read(&check.tx) {
        Some(Transaction::Batch(_) | Transaction::Offered(..)) => Coded::default(),
        _ => Coded { code: 1, log: "not a batch of requests".to_owned() },
    }
}

/// The proposal: this clock's time, and what waits, as far as there is room for it.
fn propose(prepare: PrepareProposal, clock: UnixMillis) -> Proposal {
    let time = Bytes::from(Transaction::Time(clock).to_bytes());
    let mut room = usize::try_from(prepare.max_tx_bytes).unwrap_or(0);
    let mut fits = |tx: &Bytes| {
        let left = room.checked_sub(tx.len() + OVERHEAD);
        room = left.unwrap_or(0);
        left.is_some()
    };
    let txs = [time].into_iter().chain(prepare.txs).take_while(|tx| fits(tx)).collect();
    Proposal { txs }
}

/// Whether to vote for a proposal. See the module.
fn judge(proposal: &Proposal, clock: UnixMillis) -> Judged {
    match stated_time(&proposal.txs) {
        (Some(time), _) if time.0 <= clock.0.saturating_add(AHEAD_MS_MAX) => Judged::ACCEPT,
        _ => Judged::REJECT,
    }
}

/// The time with which a block begins, and what follows it.
fn stated_time(txs: &[Bytes]) -> (Option<UnixMillis>, &[Bytes]) {
    match txs.split_first().map(|(first, rest)| (Transaction::read(first), rest)) {
        Some((Some(Transaction::Time(time)), rest)) => (Some(time), rest),
        _ => (None, txs),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::abci::Timestamp, *};

    fn batch(time: u64) -> (Batch, Bytes) {
        let batch = Batch { time: UnixMillis(time), items: Vec::new() };
        (batch.clone(), Transaction::Batch(batch).to_bytes().into())
    }

    fn application() -> Application {
        let nodes = BTreeSet::from(["a1".to_owned()]);
        Application { app_hash: Bytes::from_static(&[7; 32]), nodes }
    }

    #[test]
    fn a_proposal_begins_with_its_time_and_keeps_to_the_room() {
        let (_, tx) = batch(1);
        let prepare = |room: usize| {
            let max_tx_bytes = i64::try_from(room).unwrap();
            propose(PrepareProposal { max_tx_bytes, txs: vec![tx.clone(); 3] }, UnixMillis(5))
        };
        let whole = prepare(1 << 20);
        assert_eq!(stated_time(&whole.txs), (Some(UnixMillis(5)), &vec![tx.clone(); 3][..]));
        let room = 9 + 2 * tx.len() + 3 * OVERHEAD;
        assert_eq!((prepare(room).txs.len(), prepare(room - 1).txs.len()), (3, 2));
        assert!(prepare(0).txs.is_empty());
    }

    #[test]
    fn a_validator_waits_for_its_clock_to_reach_a_proposal_and_refuses_nothing_else() {
        let (_, tx) = batch(1);
        let stated = |time| Bytes::from(Transaction::Time(UnixMillis(time)).to_bytes());
        let judge = |txs: Vec<Bytes>, clock| judge(&Proposal { txs }, UnixMillis(clock));
        let junk = Bytes::from_static(b"junk");
        assert_eq!(judge(vec![stated(9_000), tx.clone(), junk], 7_000), Judged::ACCEPT);
        assert_eq!(judge(vec![stated(9_000)], 6_999), Judged::REJECT);
        // Proposed long ago by who holds a vote for it.
        assert_eq!(judge(vec![stated(9_000)], 1 << 40), Judged::ACCEPT);
        assert_eq!(judge(vec![tx, stated(1)], 7_000), Judged::REJECT);
    }

    #[test]
    fn every_block_has_a_meaning() {
        let (of_client, tx) = batch(99);
        let stated = Bytes::from(Transaction::Time(UnixMillis(3_000)).to_bytes());
        let junk = Bytes::from_static(b"\x01junk");
        let block = |txs: Vec<Bytes>, seconds| {
            let time = Some(Timestamp { seconds, nanos: 5_000_000 });
            let ask = Ask::FinalizeBlock(FinalizeBlock { txs, height: 4, time });
            match application().react(Some(ask), UnixMillis(0)) {
                Reaction::Decided(decided, _, Answer::FinalizeBlock(finalized)) => {
                    (decided, finalized.tx_results.len())
                }
                _ => panic!("a block is decided"),
            }
        };
        let (decided, results) = block(vec![stated.clone(), junk, tx, stated.clone()], 2);
        assert_eq!((decided.number, decided.time, results), (4, UnixMillis(3_000), 4));
        assert_eq!(decided.batches, [None, Some(of_client), None]);
        // The validators' clocks bound a proposer's that is slow, or lies.
        assert_eq!(block(vec![stated], 8).0.time, UnixMillis(8_005));
        assert_eq!(block(Vec::new(), -1).0.time, UnixMillis(5));
    }

    #[test]
    fn members_alone_may_connect_and_nobody_else_is_told_anything() {
        let code = |path: &str| application().query(&Query { path: path.to_owned() }).code;
        assert_eq!(code("/p2p/filter/addr/127.0.0.1:1234"), 0);
        assert_eq!((code("/p2p/filter/id/a1"), code("/p2p/filter/id/a2")), (0, 1));
        assert_eq!((code("/p2p/filter/id/"), code("/store"), code("")), (1, 1, 1));
    }

    #[test]
    fn junk_does_not_wait_and_what_is_unknown_gets_an_error() {
        let ask = |tx: Bytes| Some(Ask::CheckTx(CheckTx { tx }));
        let code = |ask| match application().react(ask, UnixMillis(0)) {
            Reaction::Answer(Answer::CheckTx(coded)) => coded.code,
            _ => panic!("a check is answered"),
        };
        assert_eq!((code(ask(batch(1).1)), code(ask(Bytes::from_static(b"x")))), (0, 1));
        // A time is the proposer's alone.
        assert_eq!(code(ask(Transaction::Time(UnixMillis(1)).to_bytes().into())), 1);
        let unknown = application().react(None, UnixMillis(0));
        assert!(matches!(unknown, Reaction::Answer(Answer::Exception(_))));
    }
}
