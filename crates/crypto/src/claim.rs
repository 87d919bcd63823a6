//! The claims of a message: all signatures in it, including nested ones.

use crate::{Domain, ProvenRecord};
use quorate_types::{PublicKey, ReplicaId, Signature, StableCertificate};
use std::sync::Arc;

/// A claim that must be verified before its message is trusted.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Claim {
    /// A replica signed `bytes` with its vote key.
    Vote {
        /// The replica that signed.
        signer: ReplicaId,
        /// The statement, from [`Domain::statement`].
        bytes: Vec<u8>,
        /// The signature, verified by ZIP-215.
        signature: Signature,
    },
    /// A replica's trusted counter certified `bytes`. The engine must check that `key` belongs to
    /// that counter.
    Counter {
        /// The replica that owns the counter.
        signer: ReplicaId,
        /// The counter's key.
        key: PublicKey,
        /// The statement, from [`crate::counter::statement`].
        bytes: Vec<u8>,
        /// The signature, verified by ZIP-215.
        signature: Signature,
    },
    /// A client signed `bytes`.
    Client {
        /// The client's key.
        key: PublicKey,
        /// The RFC 9421 signature base.
        bytes: Vec<u8>,
        /// The signature, verified by ZIP-215.
        signature: Signature,
    },
    /// A quorum of replicas cosigned a head, which proves that a slot is stable.
    Stable(Arc<StableCertificate>),
    /// The ordering group gave this answer.
    Ordered(Arc<ProvenRecord>),
    /// A part of the message is malformed, so the whole message is refused.
    Malformed(&'static str),
}

/// A message that can list its claims.
pub trait Claims {
    /// Returns the message's author if it is signed. Otherwise the sender counts as the author.
    ///
    /// The claims must include a [`Claim::Vote`] or [`Claim::Counter`] by that replica, or the
    /// verify stage refuses the message.
    fn signer(&self) -> Option<ReplicaId>;

    /// Appends all claims of the message to `out`, including nested ones.
    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>);
}
