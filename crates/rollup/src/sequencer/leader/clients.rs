//! The clients that wait for an answer. They outlast a rollback, but not a step down.

use super::{
    large::LargeRequests,
    receipts::{build_answer, final_answer, soft_answer},
};
use crate::{
    answers::SealedRecords,
    message::PREFIX,
    port::{Effect, Ticket},
    record::RequestId,
    sequencer::{
        context::Context,
        instance::Instance,
        reader::Reader,
        refusals::{busy, not_leading, unconfirmed},
        tail::Tail,
    },
    units::{LocalTime, Position},
};
use quorate_proof::{Frontier, receipt::Word};
use quorate_types::{Refusal, Request};
use std::collections::BTreeMap;

/// How long answers wait for the seal of a standby that is not silent.
pub(crate) const SEAL_TIMEOUT_MS: u64 = 2_000;

#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// The clients that wait for the answer at each position.
    tickets: BTreeMap<Position, Vec<Ticket>>,
    /// When answers began to wait only for the standby's seal.
    unsealed_since: Option<LocalTime>,
    large: LargeRequests,
}

impl Clients {
    pub(super) fn wait_at(&mut self, position: Position, ticket: Ticket) {
        self.tickets.entry(position).or_default().push(ticket);
    }

    pub(crate) fn first_awaited(&self) -> Option<Position> {
        self.tickets.keys().next().copied()
    }

    pub(super) fn await_seal(&mut self, cx: &Context) {
        self.unsealed_since.get_or_insert(cx.now);
    }

    pub(crate) fn end_seal_wait(&mut self) {
        self.unsealed_since = None;
    }

    pub(super) fn is_seal_overdue(&self, cx: &Context) -> bool {
        self.unsealed_since.is_some_and(|since| cx.now.since(since) > SEAL_TIMEOUT_MS)
    }

    /// Answers the clients of a piece that is stored and fully signed.
    pub(super) fn answer_sealed(&mut self, sealed: &SealedRecords, tail: &Tail, cx: &mut Context) {
        let promise = cx.sign(&sealed.seal, Word::Promise);
        let paths = Frontier::new().append(&sealed.leaves);
        for (position, path) in (sealed.seal.first..).map(Position).zip(paths) {
            for ticket in self.tickets.remove(&position).unwrap_or_default() {
                let answer = build_answer(position, sealed, promise, path.clone(), tail, cx);
                let answer = answer.map(Box::new).ok_or_else(not_leading);
                cx.effects.push(Effect::Answer(ticket, answer));
            }
        }
        self.end_seal_wait();
    }

    /// Answers the clients that still wait at a final position, which needs no second seal.
    pub(super) fn answer_final(&mut self, tail: &Tail, base: &Reader, cx: &mut Context) {
        while let Some(entry) =
            self.tickets.first_entry().filter(|entry| *entry.key() < tail.settled())
        {
            let (position, tickets) = entry.remove_entry();
            let answer = match tail.answers().is_unconfirmed(position) {
                true => Err(unconfirmed()),
                false => soft_answer(position, tail, cx)
                    .or_else(|| final_answer(position, tail, base, cx))
                    .map(Box::new)
                    .ok_or_else(|| answered_before("this sequencer no longer has its answer")),
            };
            cx.effects
                .extend(tickets.into_iter().map(|ticket| Effect::Answer(ticket, answer.clone())));
        }
    }

    /// Gives a retry the first answer.
    pub(super) fn answer_retry(
        &mut self,
        ticket: Ticket,
        position: Position,
        instance: &Instance,
        tail: &Tail,
        cx: &mut Context,
    ) {
        let answer = match soft_answer(position, tail, cx) {
            _ if tail.answers().is_unconfirmed(position) => Err(unconfirmed()),
            Some(answer) => Ok(Box::new(answer)),
            None if instance.is_unexecuted(position, tail) => Err(busy()),
            None => return self.wait_at(position, ticket),
        };
        cx.effects.push(Effect::Answer(ticket, answer));
    }

    pub(super) fn add_large(
        &mut self,
        ticket: Ticket,
        request: Request,
        tail: &Tail,
        cx: &mut Context,
    ) {
        self.large.force(ticket, request, tail, cx);
    }

    pub(super) fn take_large(&mut self, request: &Request) -> Option<Ticket> {
        self.large.take_ticket(request)
    }

    pub(crate) fn refuse_large(&mut self, ticket: Ticket, refusal: Refusal, cx: &mut Context) {
        if self.large.remove(ticket) {
            cx.effects.push(Effect::Answer(ticket, Err(refusal)));
        }
    }

    /// Gives a retry the first answer. If the replicas executed the request themselves, or a
    /// restart dropped its answer, it names the response that they keep for every forced request.
    pub(super) fn answer_large_retry(
        &mut self,
        ticket: Ticket,
        position: Position,
        id: RequestId,
        instance: &Instance,
        tail: &Tail,
        cx: &mut Context,
    ) {
        let is_gone = position < tail.settled() && tail.answers().get(position).is_none();
        if !is_gone || tail.answers().is_unconfirmed(position) {
            return self.answer_retry(ticket, position, instance, tail, cx);
        }
        let reason = format!("only the replicas have its response, at {PREFIX}answer/{id}");
        cx.effects.push(Effect::Answer(ticket, Err(answered_before(&reason))));
    }

    /// Answers the clients whose requests another attempt has executed, or that waited too long.
    pub(crate) fn resolve_large(
        &mut self,
        instance: &Instance,
        tail: &Tail,
        base: &Reader,
        cx: &mut Context,
    ) {
        for (ticket, id, result) in self.large.take_resolved(instance, tail, base, cx) {
            match result {
                Ok(position) => self.answer_large_retry(ticket, position, id, instance, tail, cx),
                Err(refusal) => cx.effects.push(Effect::Answer(ticket, Err(refusal))),
            }
        }
    }

    pub(crate) fn refuse_from(&mut self, next: Position, cx: &mut Context) {
        // Other records will take these positions, so the waiting clients must retry.
        for ticket in self.tickets.split_off(&next).into_values().flatten() {
            cx.effects.push(Effect::Answer(ticket, Err(not_leading())));
        }
    }

    pub(crate) fn refuse_all(&mut self, cx: &mut Context) {
        let tickets = std::mem::take(&mut self.tickets).into_values().flatten();
        for ticket in tickets.chain(self.large.take_tickets()) {
            cx.effects.push(Effect::Answer(ticket, Err(not_leading())));
        }
    }
}

/// Refuses a request that took effect, but whose response has no receipt here.
fn answered_before(reason: &str) -> Refusal {
    Refusal::new(410, "layer2-answered-before", format!("the request took effect, but {reason}"))
}
