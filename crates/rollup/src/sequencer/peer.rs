//! What a sequencer knows about the other one. A new link forgets nearly all of it.

use super::context::Context;
use crate::{
    chain::ChainPoint,
    port::PeerMessage,
    units::{LocalTime, Position},
};
use quorate_types::{Digest, Signature};

/// The longest time between two hellos to the peer, which is the other sequencer.
pub(super) const HELLO_INTERVAL_MS: u64 = 100;
/// The time without a message after which the peer counts as silent.
pub(super) const PEER_TIMEOUT_MS: u64 = 500;
/// That time while a large request keeps the peer busy.
const BUSY_PEER_TIMEOUT_MS: u64 = 2_000;
/// How long a large request may keep both sequencers busy.
const BUSY_MS: u64 = 5_000;
/// The shortest time after which a piece that does not fit repeats a request for the same records.
const CATCH_UP_INTERVAL_MS: u64 = 100;
/// How long the leader waits before it asks again to pair with a refused or dropped standby.
const PAIR_RETRY_MS: u64 = 10_000;
/// How often it asks otherwise.
const PAIR_INTERVAL_MS: u64 = 100;

/// The known state of the other sequencer.
#[derive(Debug, Default)]
pub(crate) struct Peer {
    is_up: bool,
    heard_at: LocalTime,
    leading: bool,
    /// The newest term that it mentioned.
    term: u64,
    /// The position after its last record.
    next: Option<Position>,
    is_tail_requested: bool,
    /// The position from which it was last asked for records, and when.
    records_asked: Option<(Position, LocalTime)>,
    /// Whether it is sent each new piece. It outlasts a rollback, because the peer asks only once.
    is_following: bool,
    /// A term, and its signed consent to become the standby in that term.
    consent: Option<(u64, Signature)>,
    /// When it was last asked to pair. A time in the future postpones the next request.
    pair_asked_at: LocalTime,
    hello_sent_at: LocalTime,
    /// Whether it seals before its disk is synced.
    is_unsynced: bool,
    /// Until then the peer may be slow to answer, because it hashes and stores a large body.
    busy_until: LocalTime,
}

impl Peer {
    pub(super) fn consent(&self) -> Option<(u64, Signature)> {
        self.consent
    }

    pub(super) fn is_following(&self) -> bool {
        self.is_following
    }

    pub(super) fn is_unsynced(&self) -> bool {
        self.is_unsynced
    }

    pub(super) fn is_up(&self) -> bool {
        self.is_up
    }

    pub(super) fn next(&self) -> Option<Position> {
        self.next
    }

    pub(super) fn term(&self) -> u64 {
        self.term
    }

    pub(super) fn on_link(&mut self, is_up: bool, cx: &mut Context) {
        *self = Self { is_up, heard_at: cx.now, busy_until: self.busy_until, ..Self::default() };
        if !cx.settings.synced {
            cx.send(PeerMessage::Unsynced);
        }
    }

    /// Notes what a message says about its sender.
    pub(super) fn hear(&mut self, message: &PeerMessage, cx: &Context) {
        self.heard_at = cx.now;
        match *message {
            PeerMessage::Hello { term, leading, next } => {
                (self.term, self.leading, self.next) = (term, leading, Some(next))
            }
            PeerMessage::Consent { term, signature } => self.consent = Some((term, signature)),
            PeerMessage::Unsynced => self.is_unsynced = true,
            _ => {}
        }
    }

    pub(super) fn is_hello_due(&self, cx: &Context) -> bool {
        self.is_up && cx.now.since(self.hello_sent_at) >= HELLO_INTERVAL_MS
    }

    pub(super) fn greet(&mut self, term: u64, leading: bool, next: Position, cx: &mut Context) {
        self.hello_sent_at = cx.now;
        cx.send(PeerMessage::Hello { term, leading, next });
    }

    /// Gives the peer time for a large request.
    pub(super) fn expect_work(&mut self, cx: &Context) {
        self.busy_until = cx.now + BUSY_MS;
    }

    pub(super) fn is_silent(&self, cx: &Context) -> bool {
        let is_busy = cx.now < self.busy_until;
        let timeout = if is_busy { BUSY_PEER_TIMEOUT_MS } else { PEER_TIMEOUT_MS };
        !self.is_up || cx.now.since(self.heard_at) > timeout
    }

    pub(super) fn claims_to_lead(&self, cx: &Context) -> bool {
        self.leading && !self.is_silent(cx)
    }

    /// Forgets the peer's claim to lead, which the base layer has overruled.
    pub(super) fn forget_claim(&mut self) {
        self.leading = false;
    }

    pub(super) fn note_term(&mut self, term: u64) {
        self.term = self.term.max(term);
    }

    pub(super) fn set_following(&mut self, is_following: bool) {
        self.is_following = is_following;
    }

    /// Returns `true` once, when the end of the peer's tail is known.
    pub(super) fn should_request_tail(&mut self) -> bool {
        self.next.is_some() && !std::mem::replace(&mut self.is_tail_requested, true)
    }

    pub(super) fn forget_tail_request(&mut self) {
        self.is_tail_requested = false;
    }

    /// Asks for the records after `tip`.
    pub(super) fn ask_records(&mut self, tip: ChainPoint, cx: &mut Context) {
        self.records_asked = Some((tip.next, cx.now));
        cx.send(PeerMessage::CatchUp { next: tip.next, chain: tip.chain });
    }

    pub(super) fn was_just_asked(&self, tip: ChainPoint, cx: &Context) -> bool {
        self.records_asked
            .is_some_and(|(next, at)| next == tip.next && cx.now.since(at) < CATCH_UP_INTERVAL_MS)
    }

    pub(super) fn may_pair(&self, cx: &Context) -> bool {
        self.is_following && !self.is_silent(cx) && self.pair_asked_at <= cx.now
    }

    pub(super) fn ask_to_pair(&mut self, term: u64, cx: &mut Context) {
        if cx.now.since(self.pair_asked_at) > PAIR_INTERVAL_MS {
            self.pair_asked_at = cx.now;
            let (next, chain) = (0, Digest::ZERO);
            cx.send(PeerMessage::Pair { term, next, chain });
        }
    }

    pub(super) fn take_consent(&mut self, term: u64) -> Option<Signature> {
        self.consent.take().filter(|(signed, _)| *signed == term).map(|(_, signature)| signature)
    }

    pub(super) fn postpone_pairing(&mut self, cx: &Context) {
        self.pair_asked_at = cx.now + PAIR_RETRY_MS;
    }

    pub(super) fn check_invariants(&self, cx: &Context) {
        assert!(self.heard_at.max(self.hello_sent_at) <= cx.now, "no message is from the future");
        assert!(self.next.is_some() || !self.leading, "only a hello claims the lead");
        assert!(self.next.is_some() || !self.is_tail_requested, "a hello precedes the request");
    }
}
