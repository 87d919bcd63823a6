//! The messages of ABCI 2.0, with only the fields that this server uses.
//!
//! Field numbers are those of `tendermint/abci/types.proto`. Decoding skips an omitted field, and
//! encoding leaves it at its default.

use bytes::Bytes;
use prost::{Message, Oneof};

/// A message of which no field is used.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Empty {}

/// A request from CometBFT.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Request {
    #[prost(
        oneof = "RequestKind",
        tags = "1, 2, 3, 5, 6, 8, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20"
    )]
    pub(super) kind: Option<RequestKind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum RequestKind {
    #[prost(message, tag = "1")]
    Echo(Echo),
    #[prost(message, tag = "2")]
    Flush(Empty),
    #[prost(message, tag = "3")]
    Info(Empty),
    #[prost(message, tag = "5")]
    InitChain(Empty),
    #[prost(message, tag = "6")]
    Query(Query),
    #[prost(message, tag = "8")]
    CheckTx(CheckTx),
    #[prost(message, tag = "11")]
    Commit(Empty),
    #[prost(message, tag = "12")]
    ListSnapshots(Empty),
    #[prost(message, tag = "13")]
    OfferSnapshot(OfferSnapshot),
    #[prost(message, tag = "14")]
    LoadSnapshotChunk(Empty),
    #[prost(message, tag = "15")]
    ApplySnapshotChunk(Empty),
    #[prost(message, tag = "16")]
    PrepareProposal(PrepareProposal),
    #[prost(message, tag = "17")]
    ProcessProposal(ProcessProposal),
    #[prost(message, tag = "18")]
    ExtendVote(Empty),
    #[prost(message, tag = "19")]
    VerifyVoteExtension(Empty),
    #[prost(message, tag = "20")]
    FinalizeBlock(FinalizeBlock),
}

/// A text that the application returns unchanged.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Echo {
    #[prost(string, tag = "1")]
    pub(super) message: String,
}

/// A query to the application.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Query {
    #[prost(string, tag = "2")]
    pub(super) path: String,
}

/// Asks whether a transaction may enter the pool, or stay in it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct CheckTx {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) tx: Bytes,
    #[prost(int32, tag = "2")]
    pub(super) kind: i32,
}

impl CheckTx {
    /// The `kind` for a transaction that is already in the pool.
    pub(super) const RECHECK: i32 = 1;
}

/// Asks whether state sync should use a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct OfferSnapshot {
    #[prost(message, optional, tag = "1")]
    pub(super) snapshot: Option<Snapshot>,
}

/// The description of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Snapshot {
    #[prost(uint64, tag = "1")]
    pub(super) height: u64,
    #[prost(uint32, tag = "2")]
    pub(super) format: u32,
    #[prost(uint32, tag = "3")]
    pub(super) chunks: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) hash: Bytes,
}

/// Asks what this validator should propose.
#[derive(Clone, PartialEq, Message)]
pub(super) struct PrepareProposal {
    #[prost(int64, tag = "1")]
    pub(super) max_tx_bytes: i64,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub(super) txs: Vec<Bytes>,
    #[prost(int64, tag = "5")]
    pub(super) height: i64,
}

/// Asks whether this validator may vote for a proposal.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ProcessProposal {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) txs: Vec<Bytes>,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) hash: Bytes,
    #[prost(int64, tag = "5")]
    pub(super) height: i64,
}

/// The transactions that this validator proposes.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Proposal {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) txs: Vec<Bytes>,
}

/// A decided block.
#[derive(Clone, PartialEq, Message)]
pub(super) struct FinalizeBlock {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) txs: Vec<Bytes>,
    #[prost(int64, tag = "5")]
    pub(super) height: i64,
    #[prost(message, optional, tag = "6")]
    pub(super) time: Option<Timestamp>,
}

/// A time since 1970, or a duration.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Timestamp {
    #[prost(int64, tag = "1")]
    pub(super) seconds: i64,
    #[prost(int32, tag = "2")]
    pub(super) nanos: i32,
}

/// A response to CometBFT.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Response {
    #[prost(
        oneof = "ResponseKind",
        tags = "1, 2, 3, 4, 6, 7, 9, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21"
    )]
    pub(super) kind: Option<ResponseKind>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum ResponseKind {
    #[prost(message, tag = "1")]
    Exception(Exception),
    #[prost(message, tag = "2")]
    Echo(Echo),
    #[prost(message, tag = "3")]
    Flush(Empty),
    #[prost(message, tag = "4")]
    Info(Info),
    #[prost(message, tag = "6")]
    InitChain(InitChain),
    #[prost(message, tag = "7")]
    Query(ResultCode),
    #[prost(message, tag = "9")]
    CheckTx(ResultCode),
    #[prost(message, tag = "12")]
    Commit(CommitResponse),
    #[prost(message, tag = "13")]
    ListSnapshots(Snapshots),
    #[prost(message, tag = "14")]
    OfferSnapshot(Decision),
    #[prost(message, tag = "15")]
    LoadSnapshotChunk(Chunk),
    #[prost(message, tag = "16")]
    ApplySnapshotChunk(Decision),
    #[prost(message, tag = "17")]
    PrepareProposal(Proposal),
    #[prost(message, tag = "18")]
    ProcessProposal(Decision),
    #[prost(message, tag = "19")]
    ExtendVote(Empty),
    #[prost(message, tag = "20")]
    VerifyVoteExtension(Decision),
    #[prost(message, tag = "21")]
    FinalizeBlock(FinalizeResponse),
}

/// The reason why a request failed.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Exception {
    #[prost(string, tag = "1")]
    pub(super) error: String,
}

/// The application's version and last block.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Info {
    #[prost(string, tag = "1")]
    pub(super) data: String,
    #[prost(string, tag = "2")]
    pub(super) version: String,
    #[prost(int64, tag = "4")]
    pub(super) last_block_height: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) last_block_app_hash: Bytes,
}

/// The application's state at genesis.
#[derive(Clone, PartialEq, Message)]
pub(super) struct InitChain {
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) app_hash: Bytes,
}

/// CometBFT may prune the blocks below this height; 0 keeps all.
#[derive(Clone, PartialEq, Message)]
pub(super) struct CommitResponse {
    #[prost(int64, tag = "3")]
    pub(super) retain_height: i64,
}

/// The snapshots that peers may fetch.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Snapshots {
    #[prost(message, repeated, tag = "1")]
    pub(super) snapshots: Vec<Snapshot>,
}

/// A part of a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Chunk {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) chunk: Bytes,
}

/// A result code, where 0 means success.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ResultCode {
    #[prost(uint32, tag = "1")]
    pub(super) code: u32,
    #[prost(string, tag = "3")]
    pub(super) log: String,
}

/// Accepts or rejects something. The meaning of the number depends on the request.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Decision {
    #[prost(int32, tag = "1")]
    pub(super) result: i32,
}

impl Decision {
    /// For proposals and vote extensions; 1 also accepts a snapshot and a chunk.
    pub(super) const ACCEPT: Self = Self { result: 1 };
    /// For proposals and vote extensions.
    pub(super) const REJECT: Self = Self { result: 2 };
    /// For snapshots: state sync tries another one.
    pub(super) const REJECT_SNAPSHOT: Self = Self { result: 3 };
}

/// A change of the consensus parameters.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct Parameters {
    #[prost(message, optional, tag = "2")]
    evidence: Option<EvidenceLimits>,
}

/// How old evidence may be. The omitted `max_bytes` is 0.
#[derive(Clone, Copy, PartialEq, Message)]
struct EvidenceLimits {
    #[prost(int64, tag = "1")]
    max_age_num_blocks: i64,
    #[prost(message, optional, tag = "2")]
    max_age_duration: Option<Timestamp>,
}

impl Parameters {
    /// Blocks hold no evidence of double votes. A validator that rejoined lacks the old headers to
    /// check it, so a Byzantine proposer could stop that validator with evidence against itself.
    /// No header covers these parameters, so validators can change them at different blocks.
    pub(super) const NO_EVIDENCE: Self = Self {
        evidence: Some(EvidenceLimits {
            max_age_num_blocks: 1,
            max_age_duration: Some(Timestamp { seconds: 0, nanos: 1 }),
        }),
    };
}

/// The results of a block.
#[derive(Clone, PartialEq, Message)]
pub(super) struct FinalizeResponse {
    #[prost(message, repeated, tag = "2")]
    pub(super) tx_results: Vec<ResultCode>,
    #[prost(message, optional, tag = "4")]
    pub(super) parameters: Option<Parameters>,
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) app_hash: Bytes,
}
