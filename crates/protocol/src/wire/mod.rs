//! The messages and records of all engines, and the statements that replicas sign.
//!
//! These bytes are sent, signed and stored, so they never change. Borsh numbers the variants of
//! [`Body`] and [`Record`] by position: a new engine appends one variant to each, and that variant
//! holds the engine's own type.
//!
//! | file | holds |
//! |---|---|
//! | `message` | [`Message`], [`Body`], votes, certificates, and PBFT's view change |
//! | `hybster` | Hybster's view change, and the requests to a trusted counter |
//! | `reinstate` | the vote that gives a lane back to its owner |
//! | `steward` | the messages between sites |
//! | `ring` | the requests to the ordering group, and its answer |
//! | `record` | [`Record`] |
//! | `tagged` | a record with the number of its protocol instance |

mod hybster;
mod message;
mod record;
mod reinstate;
mod ring;
mod steward;
mod tagged;

pub use hybster::{
    Ack, Collected, CounterMove, Established, HybsterNewView, HybsterViewChange,
    HybsterViewChangeV1, KeyAnnouncement, ViewSummary, is_uncertified, move_request, vote_claim,
    vote_request,
};
pub use message::{
    Ballot, Body, Decided, Fetch, Header, Message, NewView, Payload, Phase, PrePrepare, Prepared,
    Stage, Status, ViewChange, Vote, digest_of,
};
pub use record::Record;
pub use reinstate::ReinstateVote;
pub use ring::{Complaint, GroupRecord, RingRequest};
pub use steward::{ChangeVotes, SiteAccept, SiteMessage, SiteProposal};
pub use tagged::Tagged;

use quorate_crypto::Claims;
use quorate_types::{Signature, Wire};
use std::fmt::Debug;

/// The placeholder for a signature that has not been made yet.
pub const UNSIGNED: Signature = Signature([0; 64]);

/// A command that an engine can order.
pub trait Command: Wire + Claims + Clone + Debug + Eq {}

impl<C: Wire + Claims + Clone + Debug + Eq> Command for C {}
