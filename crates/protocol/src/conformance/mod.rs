//! The test suite that every engine must pass, and a deterministic network to run it in. This is
//! test code, so it may panic. No engine uses it.
//!
//! | function | an engine fails it when |
//! |---|---|
//! | [`is_deterministic`] | the same inputs give different effects |
//! | [`replays_after_every_prefix_of_effects`] | a restart at any point contradicts what was sent |
//! | [`survives_garbage`] | a signed but senseless message panics it, or breaks agreement |
//! | [`survives_storms`] | crashes, cuts and view changes leave it stuck, or in disagreement |
//! | [`tolerates_byzantine`] | a Byzantine replica stops it |
//! | [`ignores_stale_verdicts`] | a verdict for another view, slot or digest has any effect |

#![allow(
    clippy::arithmetic_side_effects,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "test code reports failures by panicking"
)]

mod byzantine;
pub mod network;
mod storm;
mod suite;

pub use byzantine::{Behaviour, Byzantine};
pub use network::{Conditions, Network, Node};
pub use storm::{survives_storms, tolerates_byzantine};
pub use suite::{
    ignores_stale_verdicts, is_deterministic, replays_after_every_prefix_of_effects,
    survives_garbage,
};

use crate::{
    Protocol,
    orderer::{FromOrderer, ToOrderer},
};
use quorate_crypto::{
    Delivery,
    counter::{CertifyRequest, CounterCertificate, CounterError},
};
use quorate_types::{
    Committee, Digest, Epoch, Head, Index, ReplicaId, Slot, StableCertificate, StateRecord,
    UnixMillis,
};
use std::fmt::Debug;

/// The engine of a subject.
pub type Engine<S> = <S as Subject>::Engine;

/// An engine under test, with what the suite must know about it.
pub trait Subject: Clone {
    /// The engine.
    type Engine: Protocol + Debug;

    /// The replicas of the cluster.
    fn committee(&self) -> Committee;

    /// A fresh engine of a replica.
    fn engine(&self, me: ReplicaId) -> Self::Engine;

    /// The command with this number. No two are equal.
    fn command(&self, number: u64) -> <Self::Engine as Protocol>::Command;

    /// Runs the verify stage, which accepts only certificates from [`certificate`].
    fn verify(
        &self,
        via: ReplicaId,
        message: <Self::Engine as Protocol>::Message,
    ) -> Option<Delivery<<Self::Engine as Protocol>::Message>>;

    /// The name of the message's kind.
    fn kind_name(&self, message: &<Self::Engine as Protocol>::Message) -> &'static str;

    /// If the message is a vote of `from`, returns the key under which no correct replica votes
    /// twice, and the digest that it votes for.
    fn vote(
        &self,
        from: ReplicaId,
        message: &<Self::Engine as Protocol>::Message,
    ) -> Option<(Vec<u8>, Digest)>;

    /// An arbitrary message with valid signatures of `from`.
    fn garbage(&self, from: ReplicaId, random: &mut Random) -> <Self::Engine as Protocol>::Message;

    /// Whether a slot's decision contains this command.
    fn contains_command(
        &self,
        decided: &<Self::Engine as Protocol>::Command,
        command: &<Self::Engine as Protocol>::Command,
    ) -> bool {
        decided == command
    }

    /// Returns the answer of a replica's trusted counter, which survives the engine's restarts.
    ///
    /// # Errors
    /// The counter's error.
    fn attest(
        &self,
        _me: ReplicaId,
        _request: &CertifyRequest,
    ) -> Result<CounterCertificate, CounterError> {
        Err(CounterError::Gone("there is none".to_owned()))
    }

    /// Returns the orderer's answer to a replica, if the engine has an orderer and it answers.
    fn order(
        &mut self,
        _me: ReplicaId,
        _request: ToOrderer<<Self::Engine as Protocol>::Command>,
    ) -> Option<FromOrderer<<Self::Engine as Protocol>::Command>> {
        None
    }

    /// The same subject with counters that certify every request, so that only its records keep an
    /// engine consistent.
    #[must_use]
    fn permissive(&self) -> Self {
        self.clone()
    }

    /// The number of slots between two stable ones.
    fn stable_interval(&self) -> u64 {
        3
    }

    /// The replica that is restarted after each of its effects.
    fn recorded(&self) -> ReplicaId {
        ReplicaId(1)
    }
}

/// A certificate for a slot without cosignatures, which only these tests accept.
#[must_use]
pub fn certificate(slot: Slot) -> StableCertificate {
    certificate_with(slot, "")
}

/// Like [`certificate`], with the engine's state after the slot.
#[must_use]
pub fn certificate_with(slot: Slot, state: &str) -> StableCertificate {
    let last_entry = match state {
        "" => String::new(),
        _ => format!("{slot}\n\n{state}"),
    };
    StableCertificate {
        head: Head { size: slot.0, root: Digest::ZERO },
        cosignatures: Vec::new(),
        last_entry,
        path: Vec::new(),
        record: StateRecord {
            slot,
            next_index: Index(slot.0),
            epoch: Epoch(0),
            time: UnixMillis(0),
            service: Digest::ZERO,
            replay: Digest::ZERO,
            engine: Digest::ZERO,
        },
    }
}

/// A seeded pseudo-random generator (splitmix64).
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    /// Creates a generator from a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Returns the next number.
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns the next number below `end`, or 0 if `end` is 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.draw().checked_rem(end).unwrap_or(0)
    }
}

/// Chained FNV-1a, which is cheap and good enough to distinguish two runs.
fn mix(hash: u64, text: &str) -> u64 {
    text.bytes().fold(hash ^ 0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
