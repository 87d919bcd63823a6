//! Requests whose bodies are too large for a record.
//!
//! The leader submits such a request to the replicas, as a client that forces one does. It then
//! orders the request's entry like any forced request, and gives the client the usual answer. So
//! the body has reached the replicas before any promise is made, and batches stay small.

use super::{Role, Sequencer, order::answered_before};
use crate::{
    execute::KEY_REUSED,
    message::PREFIX,
    port::{Effect, Ticket},
    record::RequestId,
    thresholds::BODY_BYTES_MAX,
    units::{LocalTime, Position},
};
use quorate_types::{Index, Refusal, Request, Salt};
use std::collections::BTreeMap;

/// The most requests and bytes on their way. Both are below the forced queue's limits, because the
/// replicas remember a refusal under the request's key.
const REQUESTS_MAX: usize = 12;
const BYTES_MAX: usize = 2 * BODY_BYTES_MAX;
/// How long a client waits for its request to get a position.
const TIMEOUT_MS: u64 = 60_000;

const TIMED_OUT: &str = "the large request is not ordered yet, but may still take effect; try \
    again with the same Idempotency-Key";

/// The clients whose large requests have no position yet.
#[derive(Debug, Default)]
pub(super) struct LargeRequests {
    waiting: BTreeMap<Ticket, LargeRequest>,
}

#[derive(Debug)]
struct LargeRequest {
    id: RequestId,
    fingerprint: RequestId,
    salt: Salt,
    bytes: usize,
    since: LocalTime,
}

impl LargeRequests {
    /// Removes the client that sent this very request, if it waits.
    pub(super) fn take_ticket(&mut self, request: &Request) -> Option<Ticket> {
        let id = RequestId::of(request);
        let (ticket, _) =
            self.waiting.iter().find(|(_, it)| (it.id, it.salt) == (id, request.salt))?;
        let ticket = *ticket;
        self.waiting.remove(&ticket).map(|_| ticket)
    }

    pub(super) fn take_tickets(&mut self) -> impl Iterator<Item = Ticket> + use<> {
        std::mem::take(&mut self.waiting).into_keys()
    }
}

impl Sequencer {
    /// Submits a client's request to the forced queue.
    pub(super) fn force(&mut self, ticket: Ticket, request: Request) {
        let (waiting, bytes) = (&self.large.waiting, request.body.len());
        if waiting.len() >= REQUESTS_MAX
            || waiting.values().map(|it| it.bytes).sum::<usize>() + bytes > BYTES_MAX
        {
            return self.cx.effects.push(Effect::Answer(
                ticket,
                Err(behind("too many large requests are on their way to the replicas")),
            ));
        }
        let (id, fingerprint) =
            (RequestId::of(&request), self.tail.chain().executor.fingerprint(&request));
        let large = LargeRequest { id, fingerprint, salt: request.salt, bytes, since: self.cx.now };
        self.large.waiting.insert(ticket, large);
        self.cx.effects.push(Effect::Force(ticket, request));
    }

    pub(super) fn on_forced(&mut self, ticket: Ticket, result: Result<(), Refusal>) {
        match result {
            // The next answer of the base layer shows the request in the queue.
            Ok(()) => self.base.mark_stale(),
            Err(refusal) => self.cx.effects.extend(
                self.large.waiting.remove(&ticket).map(|_| Effect::Answer(ticket, Err(refusal))),
            ),
        }
    }

    /// Begins to fetch a forced request that the leader is about to order.
    pub(super) fn on_expect(&mut self, entry: Index) {
        if self.role == Role::Following && !self.tail.chain().has_forced(entry) {
            self.peer.expect_work(&self.cx);
            self.fetcher.fetch(entry, &mut self.cx);
        }
    }

    /// Gives a retry the first answer. If the replicas executed the request themselves, or a
    /// restart dropped its answer, it names the response that they keep for every forced request.
    pub(super) fn answer_large_retry(&mut self, ticket: Ticket, position: Position, id: RequestId) {
        let is_gone = position < self.tail.settled() && self.tail.answers().get(position).is_none();
        if !is_gone || self.tail.answers().is_unconfirmed(position) {
            return self.answer_retry(ticket, position);
        }
        let reason = format!("only the replicas have its response, at {PREFIX}answer/{id}");
        self.cx.effects.push(Effect::Answer(ticket, Err(answered_before(&reason))));
    }

    /// Answers the clients whose requests another attempt has executed, or that waited too long.
    pub(super) fn resolve_large(&mut self) {
        for (ticket, large) in std::mem::take(&mut self.large.waiting) {
            let refusal = match self.tail.lookup(&large.id, &self.base, &self.cx) {
                Some((_, first)) if first != large.fingerprint => {
                    Refusal::new(422, "idempotency-key-reused", KEY_REUSED)
                }
                Some((position, _)) if !self.instance.is_unexecuted(position, &self.tail) => {
                    self.answer_large_retry(ticket, position, large.id);
                    continue;
                }
                _ if self.cx.now.since(large.since) > TIMEOUT_MS => behind(TIMED_OUT),
                _ => {
                    self.large.waiting.insert(ticket, large);
                    continue;
                }
            };
            self.cx.effects.push(Effect::Answer(ticket, Err(refusal)));
        }
    }
}

fn behind(detail: &str) -> Refusal {
    Refusal::new(503, "layer2-behind", detail).retry_after(1)
}
