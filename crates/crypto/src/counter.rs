//! Trusted counters: what lets 2f + 1 replicas tolerate f Byzantine ones.
//!
//! A replica that signs its votes by itself may sign two for one place. Here a small component
//! signs them, beside the replica, and binds each to a value of a counter that only rises: of two
//! votes for one value it signs the first. Whoever runs the replica may ask it for anything, but
//! cannot make it go back. That the component keeps to this is *trusted*, and nothing else is.
//!
//! | operation | the new value is | what it shows |
//! |---|---|---|
//! | [`Operation::Share`] | the next one of its view | one message a value; the same text for all signers |
//! | [`Operation::Continuing`] | the last, or above it | where the counter stood: nothing lies between |
//!
//! # Rules
//!
//! 1. The component hashes the message itself, and signs the hash *beside* the value, the value
//!    before and the length, each in a place of its own. (A published one signs the exclusive or of
//!    a hash that it is handed and the value: who chooses the hash gets two messages for one
//!    value.)
//! 2. The key is made inside, at the start, and leaves it never. **So a key is an epoch:** a
//!    component that was started again has another key, and one that was copied could only have
//!    been copied with its memory. Nobody has to notice that an old counter is back, since there is
//!    no way to bring it back.
//! 3. A certificate that was given out is given out again, for the same message only: a replica
//!    that died between the signature and the sending of it asks again. Far below the newest value
//!    none is given out.
//! 4. Values are compared as (view, slot), never as packed bits.
//!
//! [`Counter`] is the component itself, a state machine without input or output. It runs in memory
//! in tests, and in a process of its own otherwise. [`conformance`] is what every form of it
//! passes.

pub mod conformance;
mod keys;

pub use keys::CounterKeys;

use crate::{MacKeyring, Role, SecretKey};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, PublicKey, Signature, Slot, View};
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, fmt};
use zeroize::Zeroizing;

/// How many certificates of each counter are given out again. More than the slots of which a
/// replica keeps anything.
pub const ISSUED_MAX: usize = 8_192;

/// A value of a counter: the slots of a higher view come after all of a lower one.
#[derive(
    BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd,
)]
pub struct Value {
    /// Compared first.
    pub view: View,
    /// Compared where the view is the same.
    pub slot: Slot,
}

impl Value {
    /// Where a counter stands in a view before it certified anything there.
    #[must_use]
    pub fn begin(view: View) -> Self {
        Self { view, slot: Slot(0) }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "view {}, slot {}", self.view, self.slot)
    }
}

/// What is asked for.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[borsh(use_discriminant = true)]
pub enum Operation {
    /// A vote, in the same words as everybody's.
    Share = 0,
    // Number 1 is reserved: earlier versions gave it to another operation.
    /// A message that shows where the counter stood.
    Continuing = 2,
}

/// A message to certify.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Request {
    /// Which counter: each instance of an engine has one.
    pub instance: u32,
    /// How.
    pub operation: Operation,
    /// The value that the message gets.
    pub new: Value,
    /// The message itself: it is hashed inside.
    pub message: Vec<u8>,
}

/// A certificate, but for what who asked knows already.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Certified {
    /// Where the counter stood before.
    pub old: Value,
    /// Over [`statement`].
    pub signature: Signature,
}

/// Why there is no certificate.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum CounterError {
    /// The value is taken, or is not the next one.
    #[error("the counter stands at {at}")]
    Refused {
        /// Where the counter stands.
        at: Value,
    },
    /// The component does not answer any more.
    #[error("the trusted counter is gone: {0}")]
    Gone(String),
}

/// A form in which the component runs.
pub trait Backend: Send {
    /// Under which key it signs now.
    ///
    /// # Errors
    /// [`CounterError::Gone`].
    fn public(&mut self) -> Result<PublicKey, CounterError>;

    /// Certifies a message.
    ///
    /// # Errors
    /// [`CounterError`].
    fn certify(&mut self, request: &Request) -> Result<Certified, CounterError>;
}

/// The bytes that a counter of the chain of this origin signs.
#[must_use]
pub fn statement(origin: &str, request: &Request, old: Value) -> Vec<u8> {
    let kind = match request.operation {
        Operation::Share => "quorate-counter-share/1",
        Operation::Continuing => "quorate-counter-continuing/1",
    };
    // What all signers of one vote sign must be equal, and they need not come from one value.
    let old = (request.operation != Operation::Share).then_some(old);
    let length = u64::try_from(request.message.len()).unwrap_or(u64::MAX);
    let digest = Digest(Sha256::digest(&request.message).into());
    let mut bytes = Vec::with_capacity(192);
    // Appending to a Vec cannot fail; see `Wire::to_wire`.
    let _ =
        (kind, origin, request.instance, old, request.new, length, digest).serialize(&mut bytes);
    bytes
}

/// How the component signs.
#[derive(Clone)]
enum Scheme {
    Ed25519,
    Mac(MacKeyring),
}

/// The component. See the module.
pub struct Counter {
    origin: String,
    scheme: Scheme,
    seed: Zeroizing<[u8; 32]>,
    key: SecretKey,
    counters: BTreeMap<u32, CounterState>,
}

/// One counter.
#[derive(Clone, Debug, Default)]
struct CounterState {
    current: Value,
    /// What the newest values were given to.
    issued: BTreeMap<(Value, Operation), Issued>,
}

#[derive(Clone, Copy, Debug)]
struct Issued {
    old: Value,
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
    /// A component of a chain, with a key that follows from the seed, which nobody else may know.
    #[must_use]
    pub fn new(origin: &str, seed: &[u8; 32]) -> Self {
        Self::with_scheme(origin, Scheme::Ed25519, seed)
    }

    /// One that signs by keyed hashes, for simulations.
    #[must_use]
    pub fn mac(origin: &str, keyring: MacKeyring, seed: &[u8; 32]) -> Self {
        Self::with_scheme(origin, Scheme::Mac(keyring), seed)
    }

    fn with_scheme(origin: &str, scheme: Scheme, seed: &[u8; 32]) -> Self {
        let seed = Zeroizing::new(*seed);
        let key = SecretKey::from_seed(Role::Vote, &seed);
        Self { origin: origin.to_owned(), scheme, seed, key, counters: BTreeMap::new() }
    }

    /// What a copy of the component's memory would be, key included. Simulations show with it what
    /// is trusted; no [`Backend`] offers it.
    #[must_use]
    pub fn copy_of_memory(&self) -> Self {
        Self {
            counters: self.counters.clone(),
            ..Self::with_scheme(&self.origin, self.scheme.clone(), &self.seed)
        }
    }

    /// The key that checks what it signs.
    #[must_use]
    pub fn key(&self) -> PublicKey {
        match self.scheme {
            Scheme::Ed25519 => self.key.public(),
            // A point of the curve would cost more than all signatures of a short simulation.
            Scheme::Mac(_) => PublicKey(Sha256::digest(*self.seed).into()),
        }
    }

    /// Where a counter stands.
    #[must_use]
    pub fn at(&self, instance: u32) -> Value {
        self.counters.get(&instance).map(|state| state.current).unwrap_or_default()
    }

    fn sign(&self, request: &Request, old: Value) -> Certified {
        let bytes = statement(&self.origin, request, old);
        let signature = match &self.scheme {
            Scheme::Ed25519 => self.key.sign(&bytes),
            Scheme::Mac(keyring) => keyring.mac_by(&self.key(), &bytes),
        };
        Certified { old, signature }
    }
}

impl Backend for Counter {
    fn public(&mut self) -> Result<PublicKey, CounterError> {
        Ok(self.key())
    }

    fn certify(&mut self, request: &Request) -> Result<Certified, CounterError> {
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
            Operation::Share => {
                new.view == current.view
                    && new.slot > current.slot
                    && new.slot == current.slot.next()
            }
            Operation::Continuing => new >= current,
        };
        if !allowed {
            return Err(CounterError::Refused { at: current });
        }
        state.current = new;
        state.issued.insert(key, Issued { old: current, message });
        if state.issued.len() > ISSUED_MAX {
            state.issued.pop_first();
        }
        debug_assert!(state.current >= current, "a counter never falls");
        Ok(self.sign(request, current))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counter_passes_the_conformance_suite_with_both_schemes() {
        let mut seed = [0; 32];
        conformance::passes("dev.localhost/quorate/0123456789abcdef/hybrid", |origin| {
            seed[0] += 1;
            Box::new(Counter::new(origin, &seed))
        });
        conformance::reissues_certificates(&mut Counter::mac("a", MacKeyring::new(1), &[7; 32]));
    }

    #[test]
    fn operations_keep_their_numbers() {
        let numbers =
            [Operation::Share, Operation::Continuing].map(|it| borsh::to_vec(&it).unwrap());
        assert_eq!(numbers, [[0], [2]]);
        assert!(borsh::from_slice::<Operation>(&[1]).is_err());
    }

    #[test]
    fn debug_output_shows_no_secret() {
        let text = format!("{:?}", Counter::new("a", &[0xab; 32]));
        assert!(!text.to_lowercase().contains("abab"), "{text}");
    }
}
