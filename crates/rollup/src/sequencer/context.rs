//! What every part of a sequencer needs while it handles an input.

use crate::{
    port::{Effect, PeerMessage},
    thresholds::Thresholds,
    units::LocalTime,
};
use quorate_crypto::SecretKey;
use quorate_proof::{
    Policy,
    receipt::{LayerSeats, Seal, Word},
};
use quorate_types::Signature;
use std::{sync::Arc, time::Duration};

/// A sequencer's identity and configuration.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Its index in the policy.
    pub me: u8,
    /// All sequencers.
    pub sequencers: LayerSeats,
    /// The newest policy.
    pub policy: Arc<Policy>,
    /// Its seal key.
    pub key: SecretKey,
    /// Whether answers wait until both disks are synced, or only until both have the record.
    pub synced: bool,
    /// Its size limits.
    pub thresholds: Thresholds,
    /// The longest wait between a start of its instance and the replay.
    pub start_timeout: Duration,
}

impl Settings {
    /// The peer's index in the policy. For a spare it is one that nobody has.
    pub(super) fn peer(&self) -> u8 {
        self.sequencers.peer_of(self.me).unwrap_or(u8::MAX)
    }

    /// Whether it is outside the pair, and so only reads, and posts what it has promised.
    pub(super) fn is_spare(&self) -> bool {
        self.sequencers.peer_of(self.me).is_none()
    }
}

/// The settings, the time, and the effects so far.
#[derive(Debug)]
pub(crate) struct Context {
    pub(super) settings: Settings,
    pub(super) now: LocalTime,
    /// The effects of the current input, in order. It is empty between inputs.
    pub(super) effects: Vec<Effect>,
}

impl Context {
    pub(super) fn log(&mut self, message: impl Into<String>) {
        self.effects.push(Effect::Log(message.into()));
    }

    pub(crate) fn warn(&mut self, message: String) {
        self.effects.push(Effect::Warn(message));
    }

    pub(super) fn send(&mut self, message: PeerMessage) {
        self.effects.push(Effect::Send(message));
    }

    pub(super) fn origin(&self) -> &str {
        self.settings.policy.origin_text()
    }

    pub(super) fn sign(&self, seal: &Seal, kind: Word) -> Signature {
        self.settings.key.sign(seal.text(kind, self.origin()).as_bytes())
    }
}
