//! Properties that every wire decoder must have for any input. The property tests and the fuzz
//! targets share them.

#![allow(unreachable_pub, reason = "the fuzz targets include this file and export it")]

pub mod samples;

use quorate_types::{
    Asked, Batch, Chain, ClientSignature, Committee, Cosignature, Digest, EntryFacts, Epoch,
    Exchange, FaultModel, Head, Index, Item, LogItem, Opening, Outcome, Proven, PublicKey, Rejoin,
    RejoinReport, ReplicaId, Report, Request, Response, Salt, Signature, Slot, StableCertificate,
    StateRecord, UnixMillis, View, Wire,
};
use std::fmt::Debug;

/// The maximum length of a frame, in bytes.
pub const MOST: usize = 1 << 24;

/// Decodes `bytes` and, if that succeeds, checks that they are the value's canonical encoding.
///
/// # Panics
/// If two byte strings decode to the same value, which would make messages malleable.
pub fn wire<T: Wire + Debug + PartialEq>(bytes: &[u8]) -> Option<T> {
    let value = T::from_wire(bytes, MOST).ok()?;
    assert_eq!(value.to_wire(), bytes, "a second encoding of {value:?}");
    Some(value)
}

macro_rules! decoders {
    ($($name:ident)*) => {
        /// The name and the oracle of each wire type. An oracle returns whether the bytes decode.
        pub const DECODERS: &[(&str, fn(&[u8]) -> bool)] =
            &[$((stringify!($name), |bytes| wire::<$name>(bytes).is_some())),*];
    };
}

decoders! {
    Asked Batch Chain ClientSignature Committee Cosignature Digest EntryFacts Epoch Exchange
    FaultModel Head Index Item LogItem Opening Outcome Proven PublicKey Rejoin RejoinReport
    ReplicaId Report Request Response Salt Signature Slot StableCertificate StateRecord UnixMillis
    View
}

/// Runs the decoder that the first byte selects on the remaining bytes.
///
/// # Panics
/// If the oracle finds a violation.
pub fn any_wire_type(bytes: &[u8]) {
    if let Some((&choice, rest)) = bytes.split_first()
        && let Some((_, decode)) = DECODERS.get(usize::from(choice) % DECODERS.len())
    {
        decode(rest);
    }
}
