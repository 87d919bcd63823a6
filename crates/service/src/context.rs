//! The inputs that a service gets besides the request.

use crate::{rng::Rng, state::State};
use quorate_types::{Digest, Index, UnixMillis};

/// The agreed time, index and randomness of one request, and the service's state.
///
/// All of these are the same on every replica.
#[derive(Debug)]
pub struct Context<'a> {
    now: UnixMillis,
    index: Index,
    authority: &'a str,
    rng: Rng,
    state: &'a mut State,
}

impl<'a> Context<'a> {
    /// Creates the context of one request. `now` is the slot's agreed time, `seed` is the SHA-256
    /// of the chain, index and salt, and `authority` is the service's public name.
    pub fn new(
        now: UnixMillis,
        index: Index,
        seed: Digest,
        authority: &'a str,
        state: &'a mut State,
    ) -> Self {
        Self { now, index, authority, rng: Rng::new(seed), state }
    }

    /// Returns the agreed time. It is the same for all requests of a slot, and grows with each
    /// slot.
    #[must_use]
    pub fn now(&self) -> UnixMillis {
        self.now
    }

    /// Returns the index of this request's entry in the log. It grows with every request.
    #[must_use]
    pub fn index(&self) -> Index {
        self.index
    }

    /// Returns the service's public name, regardless of which gateway received the request.
    #[must_use]
    pub fn authority(&self) -> &str {
        self.authority
    }

    /// Returns a generator that gives the same numbers on every replica. The client can predict
    /// them and the gateway can choose them. Use them for identifiers and shuffling, never for keys
    /// or lotteries.
    pub fn rng(&mut self) -> &mut Rng {
        &mut self.rng
    }

    /// Returns the service's replicated state.
    pub fn state(&mut self) -> &mut State {
        self.state
    }
}
