//! Derives the secret that all replicas have in common.
//!
//! Each replica contributes a share, whose hash is in every member's configuration from the start.
//! While a replica lacks the secret, it requests the peers' shares over the authenticated links. It
//! checks them against their hashes, and stores the resulting secret with its keys. If `quorate
//! init` creates all replicas in one folder, it writes the secret itself.

use bytes::Bytes;
use quorate_crypto::{CommonSecret, SecretShare};
use quorate_types::{Digest, ReplicaId};

/// How often [`ShareInput::Tick`] is due while shares are missing.
pub const RETRY_INTERVAL_MS: u64 = 500;

/// The prefix of a frame with a share. No message of a replica begins with it.
const PREFIX: &[u8] = b"quorate-share/1 ";

/// The byte between prefix and share, which says whether the sender wants the receiver's share.
const REQUEST: u8 = b'?';
const REPLY: u8 = b'!';

/// A peer's frame with a share that is not checked yet.
#[derive(Clone, Copy)]
pub struct ShareFrame<'a> {
    is_request: bool,
    share: &'a [u8],
}

impl<'a> ShareFrame<'a> {
    /// Parses a frame. Returns `None` if it is of another kind.
    #[must_use]
    pub fn parse(frame: &'a [u8]) -> Option<Self> {
        let (kind, share) = frame.strip_prefix(PREFIX)?.split_first()?;
        Some(Self { is_request: *kind == REQUEST, share })
    }
}

/// An event that a [`ShareExchange`] handles.
#[derive(Clone, Copy)]
pub enum ShareInput<'a> {
    /// Time has passed, and the links to these peers are up.
    Tick(&'a [ReplicaId]),
    /// A peer sent its share.
    Frame(ReplicaId, ShareFrame<'a>),
    /// The last [`ShareEffect::Save`] has succeeded.
    Saved,
}

/// An action for the driver. It has no `Debug`, because a frame holds a share.
pub enum ShareEffect {
    /// Send a frame.
    Send(ReplicaId, Bytes),
    /// Save the secret, and report [`ShareInput::Saved`] if that succeeds.
    Save(CommonSecret),
    /// Tell the operator that this replica's share does not match its hash.
    Differs(ReplicaId),
}

/// A replica's own share, and the shares that it has received.
#[derive(Debug)]
pub struct ShareExchange {
    own: SecretShare,
    hashes: Vec<Digest>,
    /// The shares by replica; empty once the secret exists.
    collected: Vec<Option<SecretShare>>,
}

impl ShareExchange {
    /// Creates the exchange of replica `me`. `hashes` are those of all replicas' shares, in order.
    #[must_use]
    pub fn new(me: ReplicaId, own: SecretShare, hashes: Vec<Digest>, has_secret: bool) -> Self {
        let share = |position| (position == me.position()).then(|| own.clone());
        let collected = (0..if has_secret { 0 } else { hashes.len() }).map(share).collect();
        Self { own, hashes, collected }
    }

    /// Returns the replicas whose shares are missing.
    #[must_use]
    pub fn missing(&self) -> Vec<ReplicaId> {
        let all = self.collected.iter().zip((0..).map(ReplicaId));
        all.filter(|(share, _)| share.is_none()).map(|(_, replica)| replica).collect()
    }

    /// Handles one input.
    pub fn handle(&mut self, input: ShareInput<'_>, out: &mut Vec<ShareEffect>) {
        match input {
            ShareInput::Tick(up) => {
                let asked = self.missing().into_iter().filter(|peer| up.contains(peer));
                out.extend(asked.map(|peer| ShareEffect::Send(peer, self.frame(REQUEST))));
            }
            ShareInput::Frame(from, frame) => self.on_frame(from, frame, out),
            ShareInput::Saved => self.collected.clear(),
        }
    }

    fn on_frame(&mut self, from: ReplicaId, frame: ShareFrame<'_>, out: &mut Vec<ShareEffect>) {
        let hash = self.hashes.get(from.position());
        let Some(share) = hash.and_then(|hash| SecretShare::from_peer(frame.share, hash)) else {
            return out.push(ShareEffect::Differs(from));
        };
        if frame.is_request {
            out.push(ShareEffect::Send(from, self.frame(REPLY)));
        }
        let Some(entry) = self.collected.get_mut(from.position()) else { return };
        *entry = Some(share);
        if self.collected.iter().all(Option::is_some) {
            out.push(ShareEffect::Save(CommonSecret::from_shares(self.collected.iter().flatten())));
            // If the write fails, requesting this share again triggers the next attempt.
            self.collected[from.position()] = None;
        }
    }

    fn frame(&self, kind: u8) -> Bytes {
        [PREFIX, &[kind], self.own.bytes()].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proof::sha256;

    fn share(byte: u8) -> SecretShare {
        SecretShare::from_peer(&[byte; 32], &sha256(&[byte; 32])).unwrap()
    }

    fn step(exchange: &mut ShareExchange, input: ShareInput<'_>) -> Vec<ShareEffect> {
        let mut effects = Vec::new();
        exchange.handle(input, &mut effects);
        effects
    }

    #[test]
    fn a_share_is_requested_until_the_secret_is_saved_and_is_served_afterwards() {
        let peer = ReplicaId(1);
        let shares = [share(0), share(1)];
        let hashes = shares.iter().map(SecretShare::hash).collect();
        let mut exchange = ShareExchange::new(ReplicaId(0), share(0), hashes, false);
        let frame = |start: &[u8], byte| [start, &[byte; 32]].concat();
        let reply = frame(b"quorate-share/1 !", 1);
        let request = frame(b"quorate-share/1 ?", 1);
        assert!(step(&mut exchange, ShareInput::Tick(&[])).is_empty(), "the link is down");
        // The first write fails.
        for _ in 0..2 {
            let sent = step(&mut exchange, ShareInput::Tick(&[peer]));
            let expected = frame(b"quorate-share/1 ?", 0);
            assert!(matches!(&sent[..], [ShareEffect::Send(_, sent)] if *sent == expected));
            let input = ShareInput::Frame(peer, ShareFrame::parse(&reply).unwrap());
            let saved = step(&mut exchange, input);
            let secret = CommonSecret::from_shares(&shares);
            assert!(matches!(&saved[..], [ShareEffect::Save(saved)] if *saved == secret));
        }
        step(&mut exchange, ShareInput::Saved);
        assert!(step(&mut exchange, ShareInput::Tick(&[peer])).is_empty());
        let sent =
            step(&mut exchange, ShareInput::Frame(peer, ShareFrame::parse(&request).unwrap()));
        let expected = frame(b"quorate-share/1 !", 0);
        assert!(matches!(&sent[..], [ShareEffect::Send(_, sent)] if *sent == expected));
    }
}
