//! Rolled-back requests, which are ordered again under their old keys (rule `offer-again`).
//!
//! The peer may offer anything, so an offer passes the same admission as a client's request. A
//! signed offer expires with its signature. An unsigned one expires one finality window after its
//! deadline, or as soon as its key may have been forgotten.

use super::{Role, Sequencer, instance::Source};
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

    fn pop(&mut self) -> Option<(Request, Expiry)> {
        let (request, expiry) = self.queue.pop_front()?;
        self.bytes -= request.bytes() as u64;
        Some((request, expiry))
    }
}

impl Sequencer {
    pub(super) fn on_offer(&mut self, requests: Vec<Request>) {
        let expiry =
            Expiry { clock: self.base.layer().clock + FINALITY_MS, position: self.tail.next() };
        for request in requests.into_iter().filter(fits_in_record) {
            self.offers.push(request, expiry);
        }
    }

    /// Orders the queued offers, or sends them to the leader.
    pub(super) fn drain_offers(&mut self) {
        if self.offers.queue.is_empty() || self.base.is_reading() {
            return;
        }
        while self.role == Role::Leading
            && self.instance.has_room()
            && self.backpressure().is_none()
            && let Some((request, expiry)) = self.offers.pop()
        {
            self.submit(Source::Offer(expiry), request);
        }
        if self.role == Role::Following {
            let offers = std::mem::take(&mut self.offers).queue.into_iter();
            let offers = offers.filter(|(request, expiry)| !self.is_expired(request, *expiry));
            let offers: Vec<_> = offers.map(|(request, _)| request).collect();
            let parts =
                offers.chunks(OFFERS_PER_MESSAGE).map(|part| PeerMessage::Offer(part.to_vec()));
            self.cx.effects.extend(parts.map(Effect::Send));
        }
    }

    /// Whether an offer gets a position now. One that only has to wait returns to the queue.
    pub(super) fn admits_offer(&mut self, request: &Request, expiry: Expiry) -> bool {
        if !fits_in_record(request) || self.is_expired(request, expiry) {
            return false;
        }
        if self.backpressure().is_some() {
            self.offers.push(request.clone(), expiry);
            return false;
        }
        self.tail.chain().admits(self.tail.next_time(&self.base, &self.cx), request)
    }

    fn is_expired(&self, request: &Request, Expiry { clock, position }: Expiry) -> bool {
        match valid_through_s(request) {
            Some(valid_s) => valid_s < self.tail.next_time(&self.base, &self.cx).seconds(),
            None => {
                clock < self.base.layer().clock || !self.tail.chain().keys.remembers(position.0)
            }
        }
    }
}

/// Whether a leader of any build could have put a request of this size into a record.
fn fits_in_record(request: &Request) -> bool {
    request.body.len() <= 4 << 20 && request.to_wire().len() + OVERHEAD_BYTES <= RECORD_BYTES_MAX
}
