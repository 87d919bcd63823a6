//! Requests whose records were taken back, and that are to be ordered again under their old keys.
//!
//! The other sequencer may offer anything, so an offer passes the same admission as a client's
//! request. A signed one expires with its signature. An unsigned one expires one finality window
//! after its deadline, and as soon as its key may have been forgotten.

use super::{Member, Role, instance::Source};
use crate::{
    execute::valid_through_s,
    layer::WINDOW_MS,
    port::{Effect, PeerMessage},
    thresholds::{BODY_BYTES_MAX, RECORD_BYTES_MAX, Thresholds},
};
use quorate_types::{Request, Wire as _};
use std::collections::VecDeque;

/// How many requests are offered to the leader in one message.
const PART_MAX: usize = 8;

/// More bytes than a record has beside its request.
const FRAME_BYTES: usize = 64;

/// Until when an unsigned request is offered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry {
    /// The last value of the layer's clock.
    clock: u64,
    /// The first position at which a retry may have been executed.
    place: u64,
}

/// The queue. It holds at most as much as a tail.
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

    /// Adds the requests of records that were taken back from a position on, with their deadlines.
    pub(super) fn push_undone(&mut self, place: u64, undone: Vec<(Request, u64)>) {
        for (request, end) in undone {
            self.push(request, Expiry { clock: end.saturating_add(WINDOW_MS), place });
        }
    }

    fn pop(&mut self) -> Option<(Request, Expiry)> {
        let (request, expiry) = self.queue.pop_front()?;
        self.bytes -= request.bytes() as u64;
        Some((request, expiry))
    }
}

impl Member {
    /// The other sequencer offers requests.
    pub(super) fn offered(&mut self, requests: Vec<Request>) {
        let expiry = Expiry { clock: self.layer.clock + WINDOW_MS, place: self.chain.tip().next };
        for request in requests.into_iter().filter(fits) {
            self.offers.push(request, expiry);
        }
    }

    /// Orders what waits, or hands it to the leader.
    pub(super) fn take_offers(&mut self, out: &mut Vec<Effect>) {
        if self.offers.queue.is_empty() || self.reading.is_some() {
            return;
        }
        while self.role == Role::Leading
            && self.instance.has_room()
            && self.behind().is_none()
            && let Some((request, expiry)) = self.offers.pop()
        {
            self.take(Source::Offer(expiry), request, out);
        }
        if self.role == Role::Following {
            let offers = std::mem::take(&mut self.offers).queue.into_iter();
            let offers = offers.filter(|(request, expiry)| !self.is_expired(request, *expiry));
            let offers: Vec<_> = offers.map(|(request, _)| request).collect();
            let parts = offers.chunks(PART_MAX).map(|part| PeerMessage::Offer(part.to_vec()));
            out.extend(parts.map(Effect::Tell));
        }
    }

    /// Whether an offer gets a position now. One that only has to wait goes back into the queue.
    pub(super) fn admits_offer(&mut self, request: &Request, expiry: Expiry) -> bool {
        if !fits(request) || self.is_expired(request, expiry) {
            return false;
        }
        if self.behind().is_some() {
            self.offers.push(request.clone(), expiry);
            return false;
        }
        self.chain.admits(self.next_time(), request)
    }

    fn is_expired(&self, request: &Request, Expiry { clock, place }: Expiry) -> bool {
        match valid_through_s(request) {
            Some(valid_s) => valid_s < self.next_time().seconds(),
            None => clock < self.layer.clock || !self.chain.keys().reaches(place),
        }
    }
}

/// Whether a gateway could have admitted a request of this size.
fn fits(request: &Request) -> bool {
    request.body.len() <= BODY_BYTES_MAX
        && request.to_wire().len() + FRAME_BYTES <= RECORD_BYTES_MAX
}
