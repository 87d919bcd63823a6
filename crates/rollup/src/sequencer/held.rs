//! Clients' requests that wait for room in the tail.
//!
//! Clients can send faster than the replicas execute. Each final batch makes room again, so a short
//! wait slows the clients down, where a refusal would make them fail or retry.

use super::{Role, Sequencer, instance::Source};
use crate::{port::Ticket, record::RequestId, units::LocalTime};
use quorate_types::Request;
use std::collections::VecDeque;

/// The most requests that wait, and how long each may wait. The gateway limits their bytes.
const HELD_MAX: usize = 4_096;
const HOLD_MS: u64 = 2_000;

/// The waiting requests, each with its arrival time, oldest first.
pub(super) type HeldRequests = VecDeque<(Ticket, Request, LocalTime)>;

impl Sequencer {
    /// Submits a client's request, or holds it. A retry needs no room.
    pub(super) fn on_request(&mut self, ticket: Ticket, request: Request) {
        let must_wait = self.must_hold() && self.held.len() < HELD_MAX;
        if must_wait && self.tail.lookup(&RequestId::of(&request), &self.base, &self.cx).is_none() {
            self.held.push_back((ticket, request, self.cx.now));
        } else {
            self.submit(Source::Client(ticket), request);
        }
    }

    /// Submits the requests that find room, or that must be refused now.
    pub(super) fn release_held(&mut self) {
        while let Some(&(.., since)) = self.held.front()
            && (!self.must_hold() || self.cx.now.since(since) >= HOLD_MS)
            && let Some((ticket, request, _)) = self.held.pop_front()
        {
            self.submit(Source::Client(ticket), request);
        }
    }

    fn must_hold(&self) -> bool {
        self.role == Role::Leading && self.poster.is_tail_full(&self.tail, &self.cx)
    }
}
