//! The leader orders and executes requests. It answers once every sequencer that signs the receipt
//! has stored the record (rule `durable-before-answer`).

use super::{
    Role, Sequencer,
    instance::{Source, busy, replay::Difference},
    not_leading,
    offers::{Expiry, fits_in_record, is_expired},
    signing::{is_signed_by_peer, sign_piece},
    storage::WalRecord,
    unconfirmed,
};
use crate::{
    answers::{CachedAnswer, SealedRecords},
    execute::{KEY_REUSED, Placement, TOO_MANY_SIGNED},
    layer::{FINALITY_MS, FORCED_MS, NOTICE_MS},
    port::{Effect, PeerMessage, Piece, SoftAnswer, Ticket},
    record::{Record, RecordRequest, RequestId, merkle_root},
    thresholds::{BODY_BYTES_MAX, INLINE_BYTES_MAX},
    units::{LayerTime, Position, SealRange as _},
};
use quorate_proof::{
    Frontier,
    receipt::{Seal, SoftReceipt, Word},
};
use quorate_types::{Digest, Index, Refusal, Request, Response, Signature, UnixMillis};
use std::sync::Arc;

/// The age of the tail at which the leader stops ordering.
const AGE_MS_MAX: u64 = 6_000;

/// The age of the known base layer state at which the leader stops ordering.
const STALENESS_MS_MAX: u64 = 8_000;

/// The most pieces that wait for the standby.
const PENDING_PIECES_MAX: usize = 16;

/// A piece that waits to be written and sealed.
#[derive(Debug)]
pub(super) struct PendingPiece {
    pub(super) sealed: SealedRecords,
    pub(super) piece: Piece,
    /// The number of the write that holds it.
    pub(super) written: u64,
}

impl PendingPiece {
    /// If the standby did not confirm the outcomes, returns the piece that seals only the order.
    pub(super) fn order_only_piece(&self) -> Option<Piece> {
        let (seal, (_, signature)) = (self.sealed.seal, *self.sealed.signatures.first()?);
        let (before, first, records, forced) = (seal.chain, seal.next(), Vec::new(), Vec::new());
        let piece = Piece { before, first, records, forced, seal, signature };
        (seal != self.piece.seal).then_some(piece)
    }
}

impl Sequencer {
    /// Orders a request, or queues it for the instance, if it is admitted.
    pub(super) fn submit(&mut self, source: Source, request: Request) {
        if !self.admit(source, &request) {
            return;
        }
        match source {
            Source::Client(ticket) if request.body.len() > INLINE_BYTES_MAX => {
                self.force(ticket, request)
            }
            Source::Forced(entry)
                if self.tail.chain().executor.deployed_version(&request).is_some() =>
            {
                self.deployments.insert(entry, request);
            }
            _ if self.tail.chain().executor.is_program() => {
                self.instance.enqueue(source, request, &mut self.cx)
            }
            _ => self.order(source, request, self.tail.next_time(&self.base, &self.cx), None),
        }
    }

    /// Whether a request gets a position. If not, its client gets a refusal or the first answer.
    fn admit(&mut self, source: Source, request: &Request) -> bool {
        let ticket = match source {
            Source::Client(ticket) => ticket,
            Source::Offer(expiry) => return self.admits_offer(request, expiry),
            Source::Forced(entry) => return self.admits_forced(entry),
        };
        let difference = self.instance.fatal_difference();
        let refusal = match self.tail.lookup(&RequestId::of(request), &self.base, &self.cx) {
            _ if self.role != Role::Leading => {
                difference.map_or_else(not_leading, Difference::refusal)
            }
            Some((position, fingerprint))
                if fingerprint == self.tail.chain().executor.fingerprint(request) =>
            {
                match request.body.len() > INLINE_BYTES_MAX {
                    true => self.answer_large_retry(ticket, position, RequestId::of(request)),
                    false => self.answer_retry(ticket, position),
                }
                return false;
            }
            Some(_) => Refusal::new(422, "idempotency-key-reused", KEY_REUSED),
            None => match self.overload_refusal(request) {
                Some(refusal) => refusal,
                None => return true,
            },
        };
        self.cx.effects.push(Effect::Answer(ticket, Err(refusal)));
        false
    }

    fn admits_forced(&mut self, entry: Index) -> bool {
        // The previous leader may have ordered it.
        let waits = self.base.layer().waiting.iter().any(|forced| forced.entry == entry);
        if !waits || self.tail.chain().has_forced(entry) {
            return false;
        }
        let is_behind = self.backpressure().is_some();
        if is_behind {
            self.forced.remove(&entry);
        }
        !is_behind
    }

    /// Returns the refusal for a new request that is too large or finds no room.
    fn overload_refusal(&self, request: &Request) -> Option<Refusal> {
        if request.body.len() > BODY_BYTES_MAX {
            let detail = format!("a sequencer takes bodies of up to {BODY_BYTES_MAX} bytes");
            return Some(Refusal::new(413, "body-too-large", detail));
        }
        let is_full = request.signature.is_some()
            && self.tail.chain().keys.is_full(self.tail.next_time(&self.base, &self.cx));
        let detail = if is_full { TOO_MANY_SIGNED.to_owned() } else { self.backpressure()? };
        Some(Refusal::new(503, "layer2-behind", detail).retry_after(1))
    }

    /// Returns why the leader must not order now, or `None` (rule `bounded-tail`).
    pub(super) fn backpressure(&self) -> Option<String> {
        let (clock, tip) = (self.base.clock(&self.cx), self.tail.next());
        if self.is_upgrading() {
            return Some("the sequencer is raising the version of layer 2".to_owned());
        }
        if self.handover.is_signed_in(self.base.layer().term) {
            return Some("the sequencer is yielding to its standby".to_owned());
        }
        if self.tail.answers().is_overfull() {
            return Some("too many large responses wait for their receipts".to_owned());
        }
        // The replicas would put an overdue forced request before the tail.
        if self.tail.first_due(tip, &self.base) < clock.saturating_add(AGE_MS_MAX) {
            return Some("the replicas are about to execute a forced request themselves".into());
        }
        let (waiting, age) = (tip.since(self.tail.settled()), self.tail.age_ms(&self.cx));
        // A restart resets the age of the tail, but not its deadline.
        let is_young = age < AGE_MS_MAX && self.tail.deadline() >= clock + NOTICE_MS;
        (self.poster.is_tail_full(&self.tail, &self.cx) || !is_young || self.base.staleness_ms(&self.cx) >= STALENESS_MS_MAX).then(|| {
            format!(
                "the replicas are behind: {waiting} requests wait for them, the oldest for {age} ms"
            )
        })
    }

    /// Gives a request the next position, and executes it unless the instance gave a `result`.
    pub(super) fn order(
        &mut self,
        source: Source,
        request: Request,
        time: UnixMillis,
        result: Option<(Response, Digest)>,
    ) {
        let ticket = match source {
            Source::Client(ticket) => Some(ticket),
            Source::Forced(_) => self.large.take_ticket(&request),
            Source::Offer(_) => None,
        };
        let (payload, forced) = match source {
            Source::Forced(entry) => (RecordRequest::Forced(entry), Some((entry, request))),
            Source::Client(_) | Source::Offer(_) => (RecordRequest::Inline(request), None),
        };
        let (response, claim) = result.unzip();
        // A forced request that the leader does not know yet must not overtake a promise.
        let unknown_due = self.base.layer().clock.saturating_add(FORCED_MS);
        let due = self.tail.first_due(self.tail.next(), &self.base);
        let deadline =
            self.base.clock(&self.cx).saturating_add(FINALITY_MS).min(unknown_due).min(due);
        let record = Record { request: payload, time, deadline };
        let position = self.tail.next();
        self.tail.append((record, claim), forced, response, &self.cx);
        self.uncut += 1;
        if let Some(ticket) = ticket {
            self.tickets.entry(position).or_default().push(ticket);
        }
    }

    /// Gives a retry the first answer.
    pub(super) fn answer_retry(&mut self, ticket: Ticket, position: Position) {
        let answer = match self.soft_answer(position) {
            _ if self.tail.answers().is_unconfirmed(position) => Err(unconfirmed()),
            Some(answer) => Ok(Box::new(answer)),
            None if self.instance.is_unexecuted(position, &self.tail) => Err(busy()),
            None => return self.tickets.entry(position).or_default().push(ticket),
        };
        self.cx.effects.push(Effect::Answer(ticket, answer));
    }

    /// Orders a forced request that was fetched, or keeps it for the peer's records.
    pub(super) fn on_fetched(&mut self, entry: Index, request: Option<Request>) {
        if request.as_ref().is_some_and(|it| it.body.len() > INLINE_BYTES_MAX) {
            self.peer.expect_work(&self.cx);
        }
        if self.fetcher.end_fetch(entry) && self.role != Role::Leading {
            return self.store_fetched(entry, request);
        }
        match request.filter(|_| self.role == Role::Leading) {
            Some(request) => self.submit(Source::Forced(entry), request),
            None => _ = self.forced.remove(&entry),
        }
    }

    /// Puts new records into pieces and sends them, as far as there is room.
    pub(super) fn cut_pieces(&mut self) {
        if self.role != Role::Leading {
            return;
        }
        // The peer may have posted records that are in no piece here.
        self.uncut = self.uncut.min(self.tail.next() - self.tail.settled());
        // Records that arrive while the disk is busy share the next piece, sync and seal.
        while self.uncut > 0 && self.pending.len() < PENDING_PIECES_MAX && !self.is_storing() {
            let tip = self.tail.next();
            let first = tip - self.uncut;
            let next = self.tail.chain().piece_end(first, tip, &self.cx.settings.thresholds);
            self.uncut = tip - next;
            self.send_piece(first, next);
        }
    }

    fn is_storing(&self) -> bool {
        self.pending.back().is_some_and(|it| it.written > self.tail.persisted())
    }

    /// Seals the tail again in a new term. Answered records get one seal without outcomes per
    /// piece, so that every batch can be short (rule `seal-in-pieces`).
    pub(super) fn reseal(&mut self) {
        self.discard_pieces();
        let (mut next, answered) = (self.tail.settled(), self.tail.next() - self.uncut);
        while next < answered {
            next = self.tail.chain().piece_end(next, answered, &self.cx.settings.thresholds);
            self.send_piece(next, next);
        }
    }

    fn send_piece(&mut self, first: Position, next: Position) {
        let Some((piece, leaves)) =
            sign_piece(first, next, true, &self.peer, &self.tail, &self.base, &self.cx)
        else {
            return;
        };
        self.tail.persist_as(&WalRecord::Created(Box::new(piece.clone())), true, &mut self.cx);
        self.tail.note_checked(next);
        if self.peer.is_following() {
            self.cx.send(piece.message());
        }
        let signatures = vec![(self.cx.settings.me, piece.signature)];
        let sealed = SealedRecords { seal: piece.seal, leaves, signatures };
        self.pending.push_back(PendingPiece { sealed, piece, written: self.tail.written() });
    }

    /// Adds the standby's signature to its piece.
    pub(super) fn on_ack(&mut self, seal: &Seal, signature: Signature) {
        if !is_signed_by_peer(
            &seal.text(Word::Seal, self.cx.origin()),
            &signature,
            &self.tail,
            &self.cx,
        ) {
            return;
        }
        if let Some(pending) = self.pending.iter_mut().find(|it| it.sealed.seal == *seal)
            && pending.sealed.signatures.len() == 1
        {
            pending.sealed.signatures.push((self.cx.settings.peer(), signature));
        }
    }

    /// Handles a piece whose outcomes the standby did not confirm. The leader seals only the order,
    /// so that the piece can be posted, and its clients wait for the quorum.
    pub(super) fn on_unconfirmed(&mut self, seal: &Seal) {
        if self.role != Role::Leading || seal.first >= seal.next {
            return;
        }
        let is_match = |pending: &&mut PendingPiece| pending.sealed.seal == *seal;
        let order_only = Seal { first: seal.next, outcomes: merkle_root(&[]), ..*seal };
        let signature = self.cx.sign(&order_only, Word::Seal);
        let Some(pending) = self.pending.iter_mut().find(is_match) else { return };
        let signatures = vec![(self.cx.settings.me, signature)];
        pending.sealed = SealedRecords { seal: order_only, leaves: Vec::new(), signatures };
        let message = pending.order_only_piece().map(PeerMessage::Piece);
        self.cx.effects.extend(message.map(Effect::Send));
    }

    /// Answers the clients of the pieces that are stored and fully signed.
    pub(super) fn answer_ready(&mut self) {
        if self.role != Role::Leading {
            return;
        }
        while self.pending.front().is_some_and(|it| self.is_ready(it)) {
            let Some(pending) = self.pending.pop_front() else { break };
            let sealed = Arc::new(pending.sealed);
            self.tail.add_leader_seal(sealed.clone(), &mut self.cx);
            let promise = self.cx.sign(&sealed.seal, Word::Promise);
            let paths = Frontier::new().append(&sealed.leaves);
            for (position, path) in (sealed.seal.first..).map(Position).zip(paths) {
                for ticket in self.tickets.remove(&position).unwrap_or_default() {
                    let answer = self.build_answer(position, &sealed, promise, path.clone());
                    let answer = answer.map(Box::new).ok_or_else(not_leading);
                    self.cx.effects.push(Effect::Answer(ticket, answer));
                }
            }
            self.unsealed_since = None;
        }
        let waits = self.pending.front().is_some_and(|it| it.written <= self.tail.persisted());
        if waits && self.base.is_paired() {
            self.unsealed_since.get_or_insert(self.cx.now);
        } else if self.pending.is_empty() {
            self.unsealed_since = None;
        }
    }

    pub(super) fn is_ready(&self, pending: &PendingPiece) -> bool {
        let (end, next) = (LayerTime(pending.sealed.seal.end), pending.sealed.seal.next());
        // A seal by the leader alone is accepted only after the notice period.
        let earliest = self.base.layer().clock.max(self.base.layer().notice_end);
        let in_time = end.min(self.tail.deadline()) >= earliest || next <= self.tail.settled();
        let is_signed = !self.base.is_paired() || pending.sealed.signatures.len() > 1;
        pending.written <= self.tail.persisted() && in_time && is_signed
    }

    /// Answers the clients that still wait at a final position, which needs no second seal.
    pub(super) fn answer_final(&mut self) {
        while self.role == Role::Leading
            && let Some(entry) =
                self.tickets.first_entry().filter(|entry| *entry.key() < self.tail.settled())
        {
            let (position, tickets) = entry.remove_entry();
            let answer = match self.tail.answers().is_unconfirmed(position) {
                true => Err(unconfirmed()),
                false => self
                    .soft_answer(position)
                    .or_else(|| self.final_answer(position))
                    .map(Box::new)
                    .ok_or_else(|| answered_before("this sequencer no longer has its answer")),
            };
            self.cx
                .effects
                .extend(tickets.into_iter().map(|ticket| Effect::Answer(ticket, answer.clone())));
        }
    }

    /// Promises a final answer that no seal covers. A checkpoint may have dropped its record.
    fn final_answer(&self, position: Position) -> Option<SoftAnswer> {
        let CachedAnswer { leaf, chain, .. } = *self.tail.answers().get(position)?;
        let deadline =
            self.tail.chain().record(position).map_or(self.base.layer().clock, |it| it.deadline);
        let seal = Seal {
            epoch: self.base.layer().term,
            first: position.0,
            next: (position + 1).0,
            chain,
            outcomes: leaf,
            clock: self.base.layer().clock.min(deadline).0,
            end: deadline.0,
            hold: deadline.0,
            synced: self.cx.settings.synced,
        };
        let sealed = SealedRecords { seal, leaves: vec![leaf], signatures: Vec::new() };
        self.build_answer(position, &sealed, self.cx.sign(&seal, Word::Promise), Vec::new())
    }

    /// Rebuilds an earlier answer, with this sequencer's promise.
    fn soft_answer(&self, position: Position) -> Option<SoftAnswer> {
        let sealed = self.tail.answers().get(position)?.sealed.clone()?;
        // A leader seals before it syncs. So its seal in an inherited piece shows no second disk.
        let is_inherited =
            sealed.signatures.first().is_some_and(|(it, _)| *it != self.cx.settings.me);
        if is_inherited && position >= self.tail.settled() {
            return None;
        }
        let promise = self.cx.sign(&sealed.seal, Word::Promise);
        let path = crate::answers::path(&sealed.leaves, position.since(sealed.seal.first()));
        self.build_answer(position, &sealed, promise, path)
    }

    fn build_answer(
        &self,
        position: Position,
        sealed: &SealedRecords,
        promise: Signature,
        path: Vec<Digest>,
    ) -> Option<SoftAnswer> {
        let answer = self.tail.answers().get(position)?;
        let name = |sequencer: u8| {
            let sequencer = self.cx.settings.sequencers.get(usize::from(sequencer));
            sequencer.map(|sequencer| sequencer.name.clone()).unwrap_or_default()
        };
        let second =
            sealed.signatures.iter().find(|(sequencer, _)| *sequencer != self.cx.settings.me);
        let receipt = SoftReceipt {
            id: answer.id.to_string(),
            place: position.0,
            time: answer.time,
            salt: answer.salt,
            path,
            seal: sealed.seal,
            promise: (name(self.cx.settings.me), promise),
            second: second.map(|(sequencer, signature)| (name(*sequencer), *signature)),
        };
        Some(SoftAnswer { id: answer.id, response: answer.response.clone(), receipt })
    }

    pub(super) fn refuse(&mut self, source: Source, request: Request, refusal: Refusal) {
        match source {
            Source::Client(ticket) => self.cx.effects.push(Effect::Answer(ticket, Err(refusal))),
            Source::Offer(expiry) => self.offers.push(request, expiry),
            Source::Forced(entry) => _ = self.forced.remove(&entry),
        }
    }

    pub(super) fn call_ahead(&mut self, source: Source, request: Request) {
        // The same request may have been ordered while this one waited.
        if !self.admit(source, &request) {
            return;
        }
        let at = Placement {
            position: self.tail.next().0,
            time: self.tail.next_time(&self.base, &self.cx),
        };
        if !self.tail.chain().admits(at.time, &request) {
            return self.order(source, request, at.time, None);
        }
        self.instance.start_ahead(source, request, at, &self.tail, &mut self.cx);
    }

    /// Orders the oldest forced request if it is a deployment. That needs no instance, so a version
    /// that does not start can be replaced.
    pub(super) fn order_deployment(&mut self) {
        let (leads, waiting) = (self.role == Role::Leading, &self.base.layer().waiting);
        self.deployments.retain(|entry, _| leads && waiting.iter().any(|it| it.entry == *entry));
        if self.deployments.is_empty()
            || self.instance.is_ahead()
            || self.tail.chain().switch_after(self.tail.settled()).is_some()
        {
            return;
        }
        let oldest =
            waiting.iter().map(|it| it.entry).find(|entry| !self.tail.chain().has_forced(*entry));
        if let Some((entry, request)) = oldest.and_then(|it| self.deployments.remove_entry(&it))
            && self.admits_forced(entry)
        {
            self.order(
                Source::Forced(entry),
                request,
                self.tail.next_time(&self.base, &self.cx),
                None,
            );
        }
    }

    /// Orders the queued offers, or sends them to the leader.
    pub(super) fn drain_offers(&mut self) {
        if self.offers.is_empty() || self.base.is_reading() {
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
            self.offers.send(&self.tail, &self.base, &mut self.cx);
        }
    }

    /// Whether an offer gets a position now. One that only has to wait returns to the queue.
    fn admits_offer(&mut self, request: &Request, expiry: Expiry) -> bool {
        if !fits_in_record(request) || is_expired(request, expiry, &self.tail, &self.base, &self.cx)
        {
            return false;
        }
        if self.backpressure().is_some() {
            self.offers.push(request.clone(), expiry);
            return false;
        }
        self.tail.chain().admits(self.tail.next_time(&self.base, &self.cx), request)
    }
}

/// Refuses a request that took effect, but whose response has no receipt here.
pub(super) fn answered_before(reason: &str) -> Refusal {
    Refusal::new(410, "layer2-answered-before", format!("the request took effect, but {reason}"))
}
