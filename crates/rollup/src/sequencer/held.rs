//! Clients' requests that wait for room in the tail.
//!
//! Clients can send faster than the replicas execute. Each final batch makes room again, so a short
//! wait slows the clients down, where a refusal would make them fail or retry.
//!
//! Only a leader holds requests. A change of role must not drop them, because each needs an answer.

use crate::{port::Ticket, units::LocalTime};
use quorate_types::Request;
use std::collections::VecDeque;

/// The most requests that wait, and how long each may wait. The gateway limits their bytes.
const HELD_MAX: usize = 4_096;
const HOLD_MS: u64 = 2_000;

/// The waiting requests, each with its arrival time, oldest first.
#[derive(Debug, Default)]
pub(super) struct HeldRequests {
    queue: VecDeque<(Ticket, Request, LocalTime)>,
}

impl HeldRequests {
    pub(super) fn has_room(&self) -> bool {
        self.queue.len() < HELD_MAX
    }

    pub(super) fn push(&mut self, ticket: Ticket, request: Request, now: LocalTime) {
        self.queue.push_back((ticket, request, now));
    }

    /// Removes the oldest request, unless it must wait and still may.
    pub(super) fn pop(&mut self, must_wait: bool, now: LocalTime) -> Option<(Ticket, Request)> {
        self.queue.front().filter(|(.., since)| !must_wait || now.since(*since) >= HOLD_MS)?;
        self.queue.pop_front().map(|(ticket, request, _)| (ticket, request))
    }

    pub(super) fn check_invariants(&self, leads: bool) {
        assert!(leads || self.queue.is_empty(), "a former leader has refused what it held");
        assert!(self.queue.len() <= HELD_MAX, "the queue is bounded");
    }
}
