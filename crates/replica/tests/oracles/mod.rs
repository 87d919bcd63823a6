//! Properties that hold for any bytes from a peer. The property tests and the fuzz targets share
//! them.

#![allow(unreachable_pub, reason = "the fuzz targets include this file and export it")]

pub mod samples;

use quorate_crypto::{Claim, Claims as _, Domain};
use quorate_protocol::wire;
use quorate_replica::Message;
use quorate_types::{Batch, Wire};

/// A message between PBFT replicas.
pub type Peer = Message<wire::Message<Batch>>;

/// A record of a PBFT replica.
pub type Record = quorate_replica::Record<wire::Record<Batch>>;

/// The maximum size of a frame.
const FRAME_BYTES_MAX: usize = 1 << 24;

/// Checks that a message has only one encoding, that listing its claims never panics, and that a
/// message with a named signer holds that replica's vote or is broken. Returns whether the bytes
/// are a message.
///
/// # Panics
/// If a check fails.
pub fn peer(bytes: &[u8]) -> bool {
    let Ok(message) = Peer::from_wire(bytes, FRAME_BYTES_MAX) else { return false };
    assert_eq!(message.to_wire(), bytes, "another encoding of {message:?}");
    let domain = Domain::new("dev.localhost/quorate/5f2c9a17d0e84b63/bft");
    let mut claims = Vec::new();
    message.claims(&domain, &mut claims);
    if let Some(maker) = message.signer() {
        let vouches = |claim: &Claim| match claim {
            Claim::Vote { signer, .. } | Claim::Counter { signer, .. } => *signer == maker,
            Claim::Ordered(_) | Claim::Malformed(_) => true,
            Claim::Client { .. } | Claim::Stable(_) => false,
        };
        assert!(claims.iter().any(vouches), "the verify stage would refuse {message:?}");
    }
    true
}

/// Checks that a record has only one encoding. Returns whether the bytes are a record.
///
/// # Panics
/// If the check fails.
pub fn record(bytes: &[u8]) -> bool {
    let Ok(record) = Record::from_wire(bytes, FRAME_BYTES_MAX) else { return false };
    assert_eq!(record.to_wire(), bytes, "another encoding of {record:?}");
    true
}
