//! Trusted counters, which let 2f + 1 replicas tolerate f Byzantine ones.
//!
//! A replica that signs its own votes can sign two for one slot. Instead, a small component next to
//! the replica signs them, and binds each to a value of a monotonic counter. Of two votes for one
//! value, it signs only the first. The replica's operator can send it any request, but cannot roll
//! it back. This behaviour of the component is *trusted*, and nothing else is.
//!
//! | operation | the new value is | the certificate proves |
//! |---|---|---|
//! | [`CounterOperation::Share`] | the next one in its view | one message per value; all signers sign the same bytes |
//! | [`CounterOperation::Continuing`] | the current one, or higher | the previous value, so nothing was certified in between |
//!
//! # Rules
//!
//! 1. The component hashes the message itself. It signs the hash, the new value, the previous value
//!    and the length as *separate* fields. (One published design signs the XOR of the value and a
//!    hash from the caller, who can then get two messages certified for one value.)
//! 2. The component generates its key at startup and never reveals it. **So each key is one counter
//!    epoch.** A restarted component has a new key, and cloning one requires a copy of its memory.
//!    An old counter cannot be restored, so no rollback detection is needed.
//! 3. The component reissues a certificate, but only for the same message. A replica that crashes
//!    between signing and sending repeats its request. Values far below the newest are refused.
//! 4. Values are compared as (view, slot), never as packed bits.
//!
//! [`Counter`] is the component: a state machine without I/O. It runs in memory in tests, and
//! otherwise in its own process. Every backend must pass the suite in [`conformance`].

pub mod conformance;
mod keys;

pub use keys::CounterKeys;

use crate::{MacKeyring, Role, SecretKey};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, PublicKey, Signature, Slot, View};
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, fmt};
use zeroize::Zeroizing;

/// The number of recent certificates that each counter can reissue. It exceeds the number of slots
/// that a replica retains.
pub const ISSUED_MAX: usize = 8_192;

/// A counter value. All slots of a higher view come after all slots of a lower view.
#[derive(
    BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd,
)]
pub struct CounterValue {
    /// Compared first.
    pub view: View,
    /// Compared if the views are equal.
    pub slot: Slot,
}

impl CounterValue {
    /// Returns the counter's value in `view` before its first certificate there.
    #[must_use]
    pub fn start_of(view: View) -> Self {
        Self { view, slot: Slot(0) }
    }
}

impl fmt::Display for CounterValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "view {}, slot {}", self.view, self.slot)
    }
}

/// The kind of certificate that a replica requests.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[borsh(use_discriminant = true)]
pub enum CounterOperation {
    /// Certifies a vote. All replicas' counters sign the same bytes for it.
    Share = 0,
    // Number 1 is reserved: earlier versions gave it to another operation.
    /// Certifies a message together with the counter's previous value.
    Continuing = 2,
}

/// A message to certify.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct CertifyRequest {
    /// The engine instance. Each has its own counter.
    pub instance: u32,
    /// The kind of certificate.
    pub operation: CounterOperation,
    /// The value that the message gets.
    pub new: CounterValue,
    /// The whole message, which the component hashes itself.
    pub message: Vec<u8>,
}

/// A certificate, without the fields that are already in the request.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct CounterCertificate {
    /// The counter's previous value.
    pub old: CounterValue,
    /// The signature over [`statement`].
    pub signature: Signature,
}

/// The reason why a counter issued no certificate.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CounterError {
    /// The value is taken, or is not the next one.
    #[error("the counter is at {at}")]
    Refused {
        /// The counter's current value.
        at: CounterValue,
    },
    /// The component no longer responds.
    #[error("the trusted counter is gone: {0}")]
    Gone(String),
}

/// The interface to the component, wherever it runs.
pub trait CounterBackend: Send {
    /// Returns the public key that the component currently signs with.
    fn public_key(&mut self) -> Result<PublicKey, CounterError>;

    /// Certifies a message.
    fn certify(&mut self, request: &CertifyRequest) -> Result<CounterCertificate, CounterError>;
}

/// Returns the bytes that a counter signs for `request` on the chain `origin`.
#[must_use]
pub fn statement(origin: &str, request: &CertifyRequest, old: CounterValue) -> Vec<u8> {
    let kind = match request.operation {
        CounterOperation::Share => "quorate-counter-share/1",
        CounterOperation::Continuing => "quorate-counter-continuing/1",
    };
    // All signers of a vote must sign the same bytes, but their previous values may differ.
    let old = (request.operation != CounterOperation::Share).then_some(old);
    let length = u64::try_from(request.message.len()).unwrap_or(u64::MAX);
    let digest = Digest(Sha256::digest(&request.message).into());
    let mut bytes = Vec::with_capacity(192);
    // Appending to a Vec cannot fail; see `Wire::to_wire`.
    let _ =
        (kind, origin, request.instance, old, request.new, length, digest).serialize(&mut bytes);
    bytes
}

#[derive(Clone)]
enum Scheme {
    Ed25519,
    Mac(MacKeyring),
}

/// The trusted component: a signing key, and one monotonic counter per engine instance.
pub struct Counter {
    origin: String,
    scheme: Scheme,
    seed: Zeroizing<[u8; 32]>,
    key: SecretKey,
    counters: BTreeMap<u32, CounterState>,
}

#[derive(Clone, Debug, Default)]
struct CounterState {
    current: CounterValue,
    /// The most recent certificates, kept for reissuing.
    issued: BTreeMap<(CounterValue, CounterOperation), Issued>,
}

#[derive(Clone, Copy, Debug)]
struct Issued {
    old: CounterValue,
    message: Digest,
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at: BTreeMap<_, _> =
            self.counters.iter().map(|(instance, state)| (instance, state.current)).collect();
        f.debug_struct("Counter").field("key", &self.key()).field("at", &at).finish_non_exhaustive()
    }
}

impl Counter {
    /// Creates a component for a chain. Its key is derived from `seed`, which must stay secret.
    #[must_use]
    pub fn new(origin: &str, seed: &[u8; 32]) -> Self {
        Self::with_scheme(origin, Scheme::Ed25519, seed)
    }

    /// Creates a component that signs with keyed hashes, for simulations.
    #[must_use]
    pub fn mac(origin: &str, keyring: MacKeyring, seed: &[u8; 32]) -> Self {
        Self::with_scheme(origin, Scheme::Mac(keyring), seed)
    }

    fn with_scheme(origin: &str, scheme: Scheme, seed: &[u8; 32]) -> Self {
        let seed = Zeroizing::new(*seed);
        let key = SecretKey::from_seed(Role::Vote, &seed);
        Self { origin: origin.to_owned(), scheme, seed, key, counters: BTreeMap::new() }
    }

    /// Clones the component, including its key. Simulations use this to show what the protocol
    /// trusts. No [`CounterBackend`] offers it.
    #[must_use]
    pub fn copy_of_memory(&self) -> Self {
        Self {
            counters: self.counters.clone(),
            ..Self::with_scheme(&self.origin, self.scheme.clone(), &self.seed)
        }
    }

    /// Returns the public key that verifies its certificates.
    #[must_use]
    pub fn key(&self) -> PublicKey {
        match self.scheme {
            Scheme::Ed25519 => self.key.public(),
            // Deriving a curve point would cost more than all signatures of a short simulation.
            Scheme::Mac(_) => PublicKey(Sha256::digest(*self.seed).into()),
        }
    }

    fn sign(&self, request: &CertifyRequest, old: CounterValue) -> CounterCertificate {
        let bytes = statement(&self.origin, request, old);
        let signature = match &self.scheme {
            Scheme::Ed25519 => self.key.sign(&bytes),
            Scheme::Mac(keyring) => keyring.mac_by(&self.key(), &bytes),
        };
        CounterCertificate { old, signature }
    }
}

impl CounterBackend for Counter {
    fn public_key(&mut self) -> Result<PublicKey, CounterError> {
        Ok(self.key())
    }

    fn certify(&mut self, request: &CertifyRequest) -> Result<CounterCertificate, CounterError> {
        let message = Digest(Sha256::digest(&request.message).into());
        let state = self.counters.entry(request.instance).or_default();
        let (current, new) = (state.current, request.new);
        let key = (new, request.operation);
        if let Some(issued) = state.issued.get(&key).copied() {
            return match issued.message == message {
                true => Ok(self.sign(request, issued.old)),
                false => Err(CounterError::Refused { at: current }),
            };
        }
        let allowed = match request.operation {
            CounterOperation::Share => {
                new.view == current.view
                    && new.slot > current.slot
                    && new.slot == current.slot.next()
            }
            CounterOperation::Continuing => new >= current,
        };
        if !allowed {
            return Err(CounterError::Refused { at: current });
        }
        state.current = new;
        state.issued.insert(key, Issued { old: current, message });
        if state.issued.len() > ISSUED_MAX {
            state.issued.pop_first();
        }
        debug_assert!(state.current >= current, "a counter never decreases");
        Ok(self.sign(request, current))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_passes_the_conformance_suite_with_both_schemes() {
        let mut seed = [0; 32];
        conformance::run_suite("dev.localhost/quorate/0123456789abcdef/hybrid", |origin| {
            seed[0] += 1;
            Box::new(Counter::new(origin, &seed))
        });
        conformance::reissues_certificates(&mut Counter::mac("a", MacKeyring::new(1), &[7; 32]));
    }

    #[test]
    fn operations_keep_their_numbers() {
        let numbers = [CounterOperation::Share, CounterOperation::Continuing]
            .map(|it| borsh::to_vec(&it).unwrap());
        assert_eq!(numbers, [[0], [2]]);
        assert!(borsh::from_slice::<CounterOperation>(&[1]).is_err());
    }

    #[test]
    fn debug_output_shows_no_secret() {
        let text = format!("{:?}", Counter::new("a", &[0xab; 32]));
        assert!(!text.to_lowercase().contains("abab"), "{text}");
    }
}
