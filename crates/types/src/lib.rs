//! The vocabulary that every crate of Quorate shares.
//!
//! | file | holds |
//! |---|---|
//! | [`ids`] | replicas, views, slots, log indices, epochs, chains, as newtypes |
//! | [`time`] | local [`Time`] in nanoseconds and agreed [`UnixMillis`] |
//! | [`digest`] | 32-byte [`Digest`], 16-byte [`Salt`], raw signatures and keys |
//! | [`committee`] | how many replicas there are, how many may fail, what a quorum is |
//! | [`tally`] | the one type that counts votes |
//! | [`multisignature`] | signatures of several replicas over one text |
//! | [`wire`] | the frozen binary form of everything that leaves a process |
//! | [`request`] | an HTTP request as it is ordered |
//! | [`response`] | an HTTP response as a service gives it |
//! | [`batch`] | what fills one slot |
//! | [`outcome`] | what the instances of a service answered, and what is agreed about it |
//! | [`deploy`] | an operator's word for a new version of the service's program |
//! | [`head`] | a signed tree head and the stable certificate built on it |
//! | [`lanes`] | where the lanes of an engine stand in which every replica proposes |
//! | [`held`] | how full what is bounded is |
//! | [`log`] | one place of the log: an entry and its exchange |
//! | [`proven`] | a certified answer, and a gateway's refusal |
//! | [`text`] | text files as editors leave them |
//! | [`bug`] | mistakes that the simulator has the code make, to see whether it notices |
//!
//! Nothing here signs, hashes, reads a clock or touches a file.

pub mod batch;
pub mod bug;
pub mod committee;
pub mod deploy;
pub mod digest;
pub mod head;
pub mod held;
pub mod ids;
pub mod lanes;
pub mod log;
pub mod multisignature;
pub mod outcome;
pub mod proven;
pub mod request;
pub mod response;
pub mod tally;
pub mod text;
pub mod time;
pub mod wire;

pub use batch::{Asked, Batch, Item, Reference, Rejoin, RejoinReport};
pub use committee::{Committee, CommitteeError, FaultModel};
pub use deploy::{Acceptance, DEPLOY_PATH};
pub use digest::{Digest, PublicKey, Salt, Signature};
pub use head::{Cosignature, Head, StableCertificate, StateRecord};
pub use held::{Held, QueueUsage};
pub use ids::{Chain, ChainError, Epoch, Index, ReplicaId, Slot, View};
pub use lanes::Lanes;
pub use log::{Exchange, LogItem, Opening};
pub use multisignature::Multisignature;
pub use outcome::{Call, Outcome, Report};
pub use proven::{EntryFacts, Proven, Refusal};
pub use request::{ClientSignature, Request};
pub use response::Response;
pub use tally::Tally;
pub use text::{TextError, pem_text, plain_text};
pub use time::{Moment, Time, UnixMillis};
pub use wire::{Wire, WireError};
