//! The leader orders and executes requests.
//!
//! # Rule `durable-before-answer`
//!
//! An answer with a soft receipt waits until the leader and any standby have stored its record. So
//! the promise survives a crash or a takeover.

pub(super) mod clients;
mod large;
mod pieces;
mod posting;
mod receipts;
pub(super) mod upgrade;

use super::{
    instance::Source,
    offers::{Expiry, fits_in_record, is_expired},
    parts::Parts,
    tail::Tail,
};
use crate::{
    execute::{KEY_REUSED, Placement, TOO_MANY_SIGNED},
    layer::{FINALITY_MS, FORCED_MS, NOTICE_MS},
    port::{Effect, PeerMessage},
    record::{Record, RecordRequest, RequestId},
    thresholds::{BODY_BYTES_MAX, INLINE_BYTES_MAX},
    units::Position,
};
use clients::Clients;
use pieces::Pieces;
use quorate_types::{Digest, Index, Refusal, Request, Response, UnixMillis};
use std::collections::{BTreeMap, BTreeSet};
use upgrade::UpgradeProgress;

/// The age of the tail at which the leader stops ordering.
const AGE_MS_MAX: u64 = 6_000;

/// The age of the known base layer state at which the leader stops ordering.
const STALENESS_MS_MAX: u64 = 8_000;

/// The state that only a leader has.
#[derive(Debug, Default)]
pub(super) struct Leader {
    clients: Clients,
    pieces: Pieces,
    /// The forced requests that the leader is fetching, or has in its tail.
    forced: BTreeSet<Index>,
    upgrade: UpgradeProgress,
    /// The decided deployments that have no position yet, by their log entries.
    deployments: BTreeMap<Index, Request>,
}

impl Leader {
    pub(super) fn new(clients: Clients) -> Self {
        Self { clients, ..Self::default() }
    }

    pub(super) fn clients(&mut self) -> &mut Clients {
        &mut self.clients
    }

    pub(super) fn pieces(&mut self) -> &mut Pieces {
        &mut self.pieces
    }

    pub(super) fn first_unsealed(&self, tail: &Tail) -> Position {
        self.pieces.first_unsealed(tail)
    }

    pub(super) fn has_deployments(&self) -> bool {
        !self.deployments.is_empty()
    }

    /// Returns why the leader must not order now, or `None` (rule `bounded-tail`).
    fn backpressure(&self, parts: &Parts<'_>) -> Option<String> {
        self.obstacle(parts.poster.is_tail_full(parts.tail, parts.cx), parts)
    }

    /// A forced request takes almost no room in a batch, and clients could keep the tail full.
    fn may_order_forced(&self, parts: &Parts<'_>) -> bool {
        self.obstacle(parts.tail.is_at_threshold(parts.cx), parts).is_none()
    }

    fn obstacle(&self, is_full: bool, parts: &Parts<'_>) -> Option<String> {
        let (clock, tip) = (parts.base.clock(parts.cx), parts.tail.next());
        if self.is_upgrading(parts.tail, parts.base) {
            return Some("the sequencer is raising the version of layer 2".to_owned());
        }
        if parts.handover.is_signed_in(parts.base.layer().term) {
            return Some("the sequencer is yielding to its standby".to_owned());
        }
        if parts.tail.answers().is_overfull() {
            return Some("too many large responses wait for their receipts".to_owned());
        }
        // The replicas would put an overdue forced request before the tail.
        if parts.tail.first_due(tip, parts.base) < clock.saturating_add(AGE_MS_MAX) {
            return Some("the replicas are about to execute a forced request themselves".into());
        }
        let (waiting, age) = (tip.since(parts.tail.settled()), parts.tail.age_ms(parts.cx));
        // A restart resets the age of the tail, but not its deadline.
        let is_young = age < AGE_MS_MAX && parts.tail.deadline() >= clock + NOTICE_MS;
        let is_stale = parts.base.staleness_ms(parts.cx) >= STALENESS_MS_MAX;
        (is_full || !is_young || is_stale).then(|| {
            format!(
                "the replicas are behind: {waiting} requests wait for them, the oldest for {age} ms"
            )
        })
    }

    /// Returns the refusal for a new request that is too large or finds no room.
    fn overload_refusal(&self, request: &Request, parts: &Parts<'_>) -> Option<Refusal> {
        if request.body.len() > BODY_BYTES_MAX {
            let detail = format!("a sequencer takes bodies of up to {BODY_BYTES_MAX} bytes");
            return Some(Refusal::new(413, "body-too-large", detail));
        }
        let is_full = request.signature.is_some()
            && parts.tail.chain().keys.is_full(parts.tail.next_time(parts.base, parts.cx));
        let detail = if is_full { TOO_MANY_SIGNED.to_owned() } else { self.backpressure(parts)? };
        Some(Refusal::new(503, "layer2-behind", detail).retry_after(1))
    }

    fn admits_forced(&mut self, entry: Index, parts: &Parts<'_>) -> bool {
        // The previous leader may have ordered it.
        let waits = parts.base.layer().waiting.iter().any(|forced| forced.entry == entry);
        if !waits || parts.tail.chain().has_forced(entry) {
            return false;
        }
        let is_behind = !self.may_order_forced(parts);
        if is_behind {
            self.forced.remove(&entry);
        }
        !is_behind
    }

    /// Whether an offer gets a position now. One that only has to wait returns to the queue.
    fn admits_offer(&mut self, request: &Request, expiry: Expiry, parts: &mut Parts<'_>) -> bool {
        if !fits_in_record(request) || is_expired(request, expiry, parts.tail, parts.base, parts.cx)
        {
            return false;
        }
        if self.backpressure(parts).is_some() {
            parts.offers.push(request.clone(), expiry);
            return false;
        }
        parts.tail.chain().admits(parts.tail.next_time(parts.base, parts.cx), request)
    }

    /// Whether a request gets a position. If not, its client gets a refusal or the first answer.
    fn admit(&mut self, source: Source, request: &Request, parts: &mut Parts<'_>) -> bool {
        let ticket = match source {
            Source::Client(ticket) => ticket,
            Source::Offer(expiry) => return self.admits_offer(request, expiry, parts),
            Source::Forced(entry) => return self.admits_forced(entry, parts),
        };
        let refusal = match parts.tail.lookup(&RequestId::of(request), parts.base, parts.cx) {
            Some((position, fingerprint))
                if fingerprint == parts.tail.chain().executor.fingerprint(request) =>
            {
                match request.body.len() > INLINE_BYTES_MAX {
                    true => self.clients.answer_large_retry(
                        ticket,
                        position,
                        RequestId::of(request),
                        parts.instance,
                        parts.tail,
                        parts.cx,
                    ),
                    false => self.clients.answer_retry(
                        ticket,
                        position,
                        parts.instance,
                        parts.tail,
                        parts.cx,
                    ),
                }
                return false;
            }
            Some(_) => Refusal::new(422, "idempotency-key-reused", KEY_REUSED),
            None => match self.overload_refusal(request, parts) {
                Some(refusal) => refusal,
                None => return true,
            },
        };
        parts.cx.effects.push(Effect::Answer(ticket, Err(refusal)));
        false
    }

    /// Gives a request the next position, and executes it unless the instance gave a `result`.
    pub(super) fn order(
        &mut self,
        source: Source,
        request: Request,
        time: UnixMillis,
        result: Option<(Response, Digest)>,
        parts: &mut Parts<'_>,
    ) {
        let ticket = match source {
            Source::Client(ticket) => Some(ticket),
            Source::Forced(_) => self.clients.take_large(&request),
            Source::Offer(_) => None,
        };
        let (payload, forced) = match source {
            Source::Forced(entry) => (RecordRequest::Forced(entry), Some((entry, request))),
            Source::Client(_) | Source::Offer(_) => (RecordRequest::Inline(request), None),
        };
        let (response, claim) = result.unzip();
        // A forced request that the leader does not know yet must not overtake a promise.
        let unknown_due = parts.base.layer().clock.saturating_add(FORCED_MS);
        let due = parts.tail.first_due(parts.tail.next(), parts.base);
        let deadline =
            parts.base.clock(parts.cx).saturating_add(FINALITY_MS).min(unknown_due).min(due);
        let record = Record { request: payload, time, deadline };
        let position = parts.tail.next();
        parts.tail.append((record, claim), forced, response, parts.cx);
        self.pieces.add_record();
        if let Some(ticket) = ticket {
            self.clients.wait_at(position, ticket);
        }
    }

    /// Orders a request, or queues it for the instance, if it is admitted.
    pub(super) fn submit(&mut self, source: Source, request: Request, parts: &mut Parts<'_>) {
        if !self.admit(source, &request, parts) {
            return;
        }
        match source {
            Source::Client(ticket) if request.body.len() > INLINE_BYTES_MAX => {
                self.clients.add_large(ticket, request, parts.tail, parts.cx)
            }
            Source::Forced(entry)
                if parts.tail.chain().executor.deployed_version(&request).is_some() =>
            {
                self.deployments.insert(entry, request);
            }
            _ if parts.tail.chain().executor.is_program() => {
                parts.instance.enqueue(source, request, parts.cx)
            }
            _ => {
                self.order(source, request, parts.tail.next_time(parts.base, parts.cx), None, parts)
            }
        }
    }

    pub(super) fn call_ahead(&mut self, source: Source, request: Request, parts: &mut Parts<'_>) {
        // The same request may have been ordered while this one waited.
        if !self.admit(source, &request, parts) {
            return;
        }
        let at = Placement {
            position: parts.tail.next().0,
            time: parts.tail.next_time(parts.base, parts.cx),
        };
        if !parts.tail.chain().admits(at.time, &request) {
            return self.order(source, request, at.time, None, parts);
        }
        parts.instance.start_ahead(source, request, at, parts.tail, parts.cx);
    }

    pub(super) fn order_offers(&mut self, parts: &mut Parts<'_>) {
        while parts.instance.has_room()
            && self.backpressure(parts).is_none()
            && let Some((request, expiry)) = parts.offers.pop()
        {
            self.submit(Source::Offer(expiry), request, parts);
        }
    }

    /// Orders the oldest forced request if it is a deployment. That needs no instance, so a version
    /// that does not start can be replaced.
    pub(super) fn order_deployment(&mut self, parts: &mut Parts<'_>) {
        let waiting = &parts.base.layer().waiting;
        self.deployments.retain(|entry, _| waiting.iter().any(|it| it.entry == *entry));
        if self.deployments.is_empty()
            || parts.instance.is_ahead()
            || parts.tail.chain().switch_after(parts.tail.settled()).is_some()
        {
            return;
        }
        let oldest =
            waiting.iter().map(|it| it.entry).find(|entry| !parts.tail.chain().has_forced(*entry));
        if let Some((entry, request)) = oldest.and_then(|it| self.deployments.remove_entry(&it))
            && self.admits_forced(entry, parts)
        {
            self.order(
                Source::Forced(entry),
                request,
                parts.tail.next_time(parts.base, parts.cx),
                None,
                parts,
            );
        }
    }

    /// Fetches the forced requests that the leader does not have yet.
    pub(super) fn fetch_forced(&mut self, parts: &mut Parts<'_>) {
        let waiting: Vec<_> =
            parts.base.layer().waiting.iter().map(|waiting| waiting.entry).collect();
        self.forced.retain(|entry| waiting.contains(entry));
        if !self.may_order_forced(parts) {
            return;
        }
        for entry in waiting {
            if self.forced.insert(entry) {
                parts.cx.effects.push(Effect::FetchForced(entry));
                if parts.peer.is_following() {
                    parts.cx.send(PeerMessage::Expect(entry));
                }
            }
        }
    }

    /// Lets a forced request be fetched again.
    pub(super) fn forget_forced(&mut self, entry: Index) {
        self.forced.remove(&entry);
    }

    /// Seals new records, and answers the clients whose records are sealed or final.
    pub(super) fn advance(&mut self, parts: &mut Parts<'_>) {
        self.pieces.cut(parts);
        self.pieces.answer_ready(&mut self.clients, parts);
        self.clients.answer_final(parts.tail, parts.base, parts.cx);
    }
}
