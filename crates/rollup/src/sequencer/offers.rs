//! Rolled-back requests, which are ordered again under their old keys (rule `offer-again`).
//!
//! The peer may offer anything, so an offer passes the same admission as a client's request. A
//! signed offer expires with its signature. An unsigned one expires one finality window after its
//! deadline, or as soon as its key may have been forgotten.
//!
//! # Rule `offer-again`
//!
//! After a rollback, sequencers *offer* the undone requests for ordering again, under their old
//! idempotency keys.
//!
//! # Rule `offers-pass-admission`
//!
//! An offered request is checked like a client's, because the other sequencer may offer anything.

use super::{context::Context, reader::Reader, tail::Tail};
use crate::{
    execute::valid_through_s,
    layer::FINALITY_MS,
    port::{Effect, PeerMessage},
    thresholds::{RECORD_BYTES_MAX, Thresholds},
    units::{LayerTime, Position},
};
use quorate_types::{Request, Wire as _};
use std::collections::VecDeque;

const OFFERS_PER_MESSAGE: usize = 8;

/// An upper bound for the bytes that a record adds to its request.
const OVERHEAD_BYTES: usize = 64;

/// The limits within which an unsigned request is offered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry {
    /// The last valid time.
    clock: LayerTime,
    /// The first position at which a retry may have been executed.
    position: Position,
}

/// The queue of offers. It holds at most as much as a tail.
#[derive(Debug, Default)]
pub(super) struct Offers {
    queue: VecDeque<(Request, Expiry)>,
    bytes: u64,
}

impl Offers {
    pub(super) fn push(&mut self, request: Request, expiry: Expiry) {
        let Thresholds { tail_records, tail_bytes, .. } = Thresholds::MAX;
        if (self.queue.len() as u64) < tail_records && self.bytes < tail_bytes {
            self.bytes += request.bytes() as u64;
            self.queue.push_back((request, expiry));
        }
    }

    /// Adds the requests, with their deadlines, of the records rolled back to `position`.
    pub(super) fn push_undone(&mut self, position: Position, undone: Vec<(Request, LayerTime)>) {
        for (request, deadline) in undone {
            self.push(request, Expiry { clock: deadline.saturating_add(FINALITY_MS), position });
        }
    }

    pub(super) fn pop(&mut self) -> Option<(Request, Expiry)> {
        let (request, expiry) = self.queue.pop_front()?;
        self.bytes -= request.bytes() as u64;
        Some((request, expiry))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn on_offer(&mut self, requests: Vec<Request>, tail: &Tail, base: &Reader) {
        let expiry = Expiry { clock: base.layer().clock + FINALITY_MS, position: tail.next() };
        for request in requests.into_iter().filter(fits_in_record) {
            self.push(request, expiry);
        }
    }

    /// Sends the offers that have not expired to the leader.
    pub(super) fn send(&mut self, tail: &Tail, base: &Reader, cx: &mut Context) {
        let offers = std::mem::take(self).queue.into_iter();
        let offers =
            offers.filter(|(request, expiry)| !is_expired(request, *expiry, tail, base, cx));
        let offers: Vec<_> = offers.map(|(request, _)| request).collect();
        let parts = offers.chunks(OFFERS_PER_MESSAGE).map(|part| PeerMessage::Offer(part.to_vec()));
        cx.effects.extend(parts.map(Effect::Send));
    }
}

pub(super) fn is_expired(
    request: &Request,
    Expiry { clock, position }: Expiry,
    tail: &Tail,
    base: &Reader,
    cx: &Context,
) -> bool {
    match valid_through_s(request) {
        Some(valid_s) => valid_s < tail.next_time(base, cx).seconds(),
        None => clock < base.layer().clock || !tail.chain().keys.remembers(position.0),
    }
}

/// Whether a leader of any build could have put a request of this size into a record.
pub(super) fn fits_in_record(request: &Request) -> bool {
    request.body.len() <= 4 << 20 && request.to_wire().len() + OVERHEAD_BYTES <= RECORD_BYTES_MAX
}
