//! Requests whose bodies are too large for a record.
//!
//! The leader submits such a request to the replicas, as a client that forces one does. It then
//! orders the request's entry like any forced request, and gives the client the usual answer. So
//! the body has reached the replicas before any promise is made, and batches stay small.

use crate::{
    execute::KEY_REUSED,
    port::{Effect, Ticket},
    record::RequestId,
    sequencer::{context::Context, instance::Instance, reader::Reader, tail::Tail},
    thresholds::BODY_BYTES_MAX,
    units::{LocalTime, Position},
};
use quorate_types::{Refusal, Request, Salt};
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

    /// Submits a client's request to the forced queue.
    pub(super) fn force(
        &mut self,
        ticket: Ticket,
        request: Request,
        tail: &Tail,
        cx: &mut Context,
    ) {
        let (waiting, bytes) = (&self.waiting, request.body.len());
        if waiting.len() >= REQUESTS_MAX
            || waiting.values().map(|it| it.bytes).sum::<usize>() + bytes > BYTES_MAX
        {
            return cx.effects.push(Effect::Answer(
                ticket,
                Err(behind("too many large requests are on their way to the replicas")),
            ));
        }
        let (id, fingerprint) =
            (RequestId::of(&request), tail.chain().executor.fingerprint(&request));
        let large = LargeRequest { id, fingerprint, salt: request.salt, bytes, since: cx.now };
        self.waiting.insert(ticket, large);
        cx.effects.push(Effect::Force(ticket, request));
    }

    pub(crate) fn remove(&mut self, ticket: Ticket) -> bool {
        self.waiting.remove(&ticket).is_some()
    }

    /// Removes the requests that have a position by now, or that must be refused.
    pub(super) fn take_resolved(
        &mut self,
        instance: &Instance,
        tail: &Tail,
        base: &Reader,
        cx: &Context,
    ) -> Vec<(Ticket, RequestId, Result<Position, Refusal>)> {
        let mut resolved = Vec::new();
        self.waiting.retain(|ticket, large| {
            let result = match tail.lookup(&large.id, base, cx) {
                Some((_, first)) if first != large.fingerprint => {
                    Err(Refusal::new(422, "idempotency-key-reused", KEY_REUSED))
                }
                Some((position, _)) if !instance.is_unexecuted(position, tail) => Ok(position),
                _ if cx.now.since(large.since) > TIMEOUT_MS => Err(behind(TIMED_OUT)),
                _ => return true,
            };
            resolved.push((*ticket, large.id, result));
            false
        });
        resolved
    }
}

fn behind(detail: &str) -> Refusal {
    Refusal::new(503, "layer2-behind", detail).retry_after(1)
}
