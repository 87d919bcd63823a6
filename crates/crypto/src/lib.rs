//! Keys, signatures, and the stage that verifies each message before a replica trusts it.
//!
//! | file | holds |
//! |---|---|
//! | [`keys`] | a replica's four secret keys and their files |
//! | [`share`] | the secret that all replicas share, and each replica's contribution to it |
//! | [`lock`] | the lock that keeps one key from being used by two processes |
//! | [`signer`] | the signers of votes and of log heads |
//! | [`mac`] | keyed hashes that replace signatures in simulations |
//! | [`counter`] | trusted counters, which certify one message per value |
//! | [`domain`] | domain separation by chain and kind of statement |
//! | [`claim`] | claims: the signatures in a message that must be verified |
//! | [`request_claims`] | the claims of requests, batches and rejoins |
//! | [`membership`] | the replicas of one epoch, and their public keys |
//! | `ordered` | checks a relayed answer of the ordering group |
//! | [`verifier`] | the verification of claims |
//! | [`verify`] | the verify stage, which accepts or refuses decoded messages |
//!
//! Ed25519 is verified in two ways, which are never mixed. `quorate_proof::Strict` checks the
//! signatures in a proof (cosignatures, log signatures) strictly and one by one. Votes and client
//! signatures follow ZIP-215, which gives the same result singly and in a batch, so all replicas
//! agree on each of them.
//!
//! Comments cite rules by name; `docs/internals/rules.md` lists them.

mod batch;
pub mod claim;
pub mod counter;
pub mod domain;
pub mod keys;
pub mod lock;
pub mod mac;
pub mod membership;
mod ordered;
mod recent;
pub mod request_claims;
pub mod share;
pub mod signer;
pub mod verifier;
pub mod verify;

pub use batch::{SignedMessage, first_forged};
pub use claim::{Claim, Claims};
pub use counter::{Counter, CounterKeys};
pub use domain::Domain;
pub use keys::{KeyError, PublicKeys, ReplicaKeys, Role, SecretKey};
pub use lock::KeyLock;
pub use mac::{MacKeyring, simulated_policy};
pub use membership::{Membership, VoteKeys};
pub use ordered::ProvenRecord;
pub use recent::RecentSet;
pub use request_claims::{acceptance_statement, rejoin_claims, rejoin_statement, report_statement};
pub use share::{CommonSecret, SecretShare};
pub use signer::{CosignKeys, Cosigner, VoteSigner};
pub use verifier::{MessageFault, Verifier, VerifierError};
pub use verify::{Delivery, ForgedMessage, Inbound, Verified, verify_batch, verify_one};
