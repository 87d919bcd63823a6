//! The basic types that all crates of Quorate share.
//!
//! | module | contents |
//! |---|---|
//! | [`ids`] | newtypes for replicas, views, slots, log indices, epochs and chains |
//! | [`time`] | local [`Time`] in nanoseconds and agreed [`UnixMillis`] |
//! | [`digest`] | 32-byte [`Digest`], 16-byte [`Salt`], raw signatures and keys |
//! | [`sha256`] | the hash function behind the digests |
//! | [`committee`] | the number of replicas, the fault model and the quorum size |
//! | [`tally`] | the one type that counts votes |
//! | [`multisignature`] | signatures of several replicas over one message |
//! | [`wire`] | the frozen binary encoding of everything that leaves a process |
//! | [`request`] | an HTTP request in the form in which it is ordered |
//! | [`response`] | a service's HTTP response |
//! | [`batch`] | the value that is ordered in one slot |
//! | [`outcome`] | calls to service instances, and reports of their responses |
//! | [`deploy`] | an operator's approval of a new version of the service's program |
//! | [`head`] | the log head and its stable certificate |
//! | [`lanes`] | the state of the lanes, in an engine in which every replica proposes |
//! | [`held`] | the usage of bounded collections |
//! | [`log`] | a log entry with its exchange |
//! | [`proven`] | a certified response, and a gateway's refusal |
//! | [`text`] | the normalization of text files that an editor has saved |
//! | [`bug`] | seeded bugs, which test the simulator's checks |
//!
//! This crate does not sign, read a clock or access files. The rules that comments cite by
//! name are in `docs/internals/rules.md`.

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
pub mod sha256;
pub mod tally;
pub mod text;
pub mod time;
pub mod wire;

pub use batch::{Asked, Batch, Item, Reference, Rejoin, RejoinReport};
pub use committee::{Committee, CommitteeError, FaultModel, SitesError};
pub use deploy::{Acceptance, DEPLOY_PATH};
pub use digest::{Digest, PublicKey, Salt, Signature};
pub use head::{Cosignature, Head, StableCertificate, StateRecord};
pub use held::QueueUsage;
pub use ids::{Chain, ChainError, Epoch, Index, ReplicaId, SiteId, Slot, View};
pub use lanes::Lanes;
pub use log::{Exchange, LogItem, Opening};
pub use multisignature::Multisignature;
pub use outcome::{Call, Outcome, Report};
pub use proven::{EntryFacts, Proven, Refusal};
pub use request::{ClientSignature, Request};
pub use response::Response;
pub use sha256::Sha256;
pub use tally::Tally;
pub use text::{TextError, pem_text, plain_text};
pub use time::{Moment, Time, UnixMillis};
pub use wire::{Wire, WireError};
