//! The leader: it gives places, executes, and answers when all have the record who promise it.

use super::{
    Member, Role,
    instance::{Source, busy},
    not_leading, unconfirmed,
};
use crate::{
    answers::{Answered, Sealed},
    execute::TOO_MANY_SIGNED,
    layer::{FORCED_MS, NOTICE_MS, WINDOW_MS},
    port::{Copied, Effect, PeerMessage, SoftAnswer, Ticket},
    record::{Asked, Record, RequestId},
    thresholds::{BODY_BYTES_MAX, Thresholds},
};
use quorate_proof::{
    Frontier,
    receipt::{Seal, SoftReceipt, Word},
};
use quorate_types::{Digest, Index, Refusal, Request, Response, Signature, UnixMillis};
use std::sync::Arc;

/// How old the oldest record that is not final may be when another is ordered.
const AGE_MS_MAX: u64 = 6_000;

/// How long ago the base layer may have answered last when a time is promised.
const LEARNED_MS_MAX: u64 = 8_000;

/// How many groups wait for the standby.
const GROUPS_MAX: usize = 16;

/// Records on their way to the disks.
#[derive(Debug)]
pub(super) struct Group {
    pub(super) sealed: Sealed,
    pub(super) copied: Copied,
    /// The write that holds them.
    pub(super) written: u64,
}

impl Group {
    /// The seal without outcomes that replaced the group's own, if the standby doubted that.
    pub(super) fn order_alone(&self) -> Option<Copied> {
        let (seal, (_, signature)) = (self.sealed.seal, *self.sealed.by.first()?);
        let (before, first, records, forced) = (seal.chain, seal.next, Vec::new(), Vec::new());
        (seal != self.copied.seal).then_some(Copied {
            before,
            first,
            records,
            forced,
            seal,
            signature,
        })
    }
}

impl Member {
    /// Takes a request in.
    pub(super) fn take(&mut self, source: Source, request: Request, out: &mut Vec<Effect>) {
        if !self.is_to_order(source, &request, out) {
            return;
        }
        match self.chain.executor().is_outside() {
            true => self.enqueue(source, request, out),
            false => self.order(source, request, self.next_time(), None),
        }
    }

    /// Whether a request gets a place. A client whose request gets none is answered.
    pub(super) fn is_to_order(
        &mut self,
        source: Source,
        request: &Request,
        out: &mut Vec<Effect>,
    ) -> bool {
        let id = RequestId::of(request);
        let ticket = match source {
            Source::Client(ticket) => ticket,
            Source::Offer(expiry) => return self.admits_offer(request, expiry),
            Source::Forced(entry) => return self.admits_forced(entry),
        };
        let refusal = match self.lookup(&id) {
            _ if self.role != Role::Leading => {
                self.instance.replay.stopped().map_or_else(not_leading, |it| it.refusal())
            }
            Some((place, asked)) if asked == self.chain.fingerprint(request) => {
                self.answer_again(ticket, place, out);
                return false;
            }
            Some(_) => Refusal::new(
                422,
                "idempotency-key-reused",
                "another request was made under this Idempotency-Key",
            ),
            None => match self.overload(request) {
                Some(refusal) => refusal,
                None => return true,
            },
        };
        out.push(Effect::Answer(ticket, Err(refusal)));
        false
    }

    fn admits_forced(&mut self, entry: Index) -> bool {
        // The leader before this one may have taken it.
        let waits = self.layer.waiting.iter().any(|it| it.entry == entry);
        if !waits || self.chain.has_forced(entry) {
            return false;
        }
        let is_behind = self.behind().is_some();
        if is_behind {
            self.forced.remove(&entry);
        }
        !is_behind
    }

    /// Why a client's new request is refused, if it is.
    fn overload(&self, request: &Request) -> Option<Refusal> {
        if request.body.len() > BODY_BYTES_MAX {
            let detail = format!("a sequencer takes bodies of up to {BODY_BYTES_MAX} bytes");
            return Some(Refusal::new(413, "body-too-large", detail));
        }
        let is_full = request.signature.is_some() && self.chain.keys().is_full(self.next_time());
        let detail = if is_full { TOO_MANY_SIGNED.to_owned() } else { self.behind()? };
        Some(Refusal::new(503, "layer2-behind", detail).retry_after(1))
    }

    /// Why nothing is ordered now, if so. Intake stops well before a promise is at risk.
    pub(super) fn behind(&self) -> Option<String> {
        let (clock, tip) = (self.clock(), self.chain.tip().next);
        if self.is_upgrading() {
            return Some("the sequencer is raising the version of layer 2".to_owned());
        }
        // The replicas will put a forced request that is not taken in time before the tail.
        if self.first_due(tip) < clock.saturating_add(AGE_MS_MAX) {
            return Some(
                "the replicas are about to execute a forced request themselves".to_owned(),
            );
        }
        let waiting = tip.saturating_sub(self.settled);
        let Thresholds { tail_records, tail_bytes, .. } = self.settings.thresholds;
        let has_room = waiting < tail_records && self.chain.bytes_from(self.settled) < tail_bytes;
        // A restart resets the age of the tail, but not its deadline.
        let is_young = self.age_ms() < AGE_MS_MAX && self.tail_deadline() >= clock + NOTICE_MS;
        (!has_room || !is_young || self.unheard_ms() >= LEARNED_MS_MAX).then(|| {
            format!(
                "the replicas are behind: {waiting} requests wait for them, the oldest for {} ms",
                self.age_ms()
            )
        })
    }

    /// The deadline of the first record that is not final.
    pub(super) fn tail_deadline(&self) -> u64 {
        self.chain.link(self.settled).map_or(u64::MAX, |link| link.end)
    }

    /// When the first known forced request is due that no record before a position took.
    pub(super) fn first_due(&self, place: u64) -> u64 {
        let waiting = self.layer.waiting.iter();
        let left = waiting.filter(|it| !self.chain.has_forced_before(it.entry, place));
        left.map(|it| it.due).min().unwrap_or(u64::MAX)
    }

    /// The time of the next record.
    pub(super) fn next_time(&self) -> UnixMillis {
        self.agreed_time().max(self.chain.tip().time)
    }

    /// Gives the next place to a request, and executes it unless an instance has answered it.
    pub(super) fn order(
        &mut self,
        source: Source,
        request: Request,
        time: UnixMillis,
        answered: Option<(Response, Digest)>,
    ) {
        let (asked, forced) = match source {
            Source::Forced(entry) => (Asked::Forced(entry), Some((entry, request))),
            Source::Client(_) | Source::Offer(_) => (Asked::Here(request), None),
        };
        let (response, claim) = answered.unzip();
        // Forced requests that are not known here must not overtake a promise.
        let known = self.layer.clock.saturating_add(FORCED_MS);
        let due = self.first_due(self.chain.tip().next);
        let end = self.clock().saturating_add(WINDOW_MS).min(known).min(due);
        let record = Record { asked, time, end };
        let (place, bytes) = (self.chain.tip().next, record.encoded_with(claim));
        let executed = self.chain.push_decoded(bytes, Some(&(record, claim)), forced);
        let salt = self.chain.link(place).map(|link| link.salt);
        if let (Some(response), Some(salt)) = (executed.response.or(response), salt) {
            let answered = Answered { id: executed.id, time, salt, response, sealed: None };
            self.answers.keep(place, answered);
        }
        self.open += 1;
        self.ages.push_back((place + 1, self.now));
        if let Source::Client(ticket) = source {
            self.tickets.entry(place).or_default().push(ticket);
        }
    }

    /// The same request again: it gets the first answer.
    fn answer_again(&mut self, ticket: Ticket, place: u64, out: &mut Vec<Effect>) {
        match self.soft_answer(place) {
            _ if self.answers.is_unconfirmed(place) => {
                out.push(Effect::Answer(ticket, Err(unconfirmed())))
            }
            Some(answer) => out.push(Effect::Answer(ticket, Ok(Box::new(answer)))),
            None if self.is_unexecuted(place) => out.push(Effect::Answer(ticket, Err(busy()))),
            None => self.tickets.entry(place).or_default().push(ticket),
        }
    }

    /// A forced request is here: it takes the next place.
    pub(super) fn fetched(
        &mut self,
        entry: Index,
        request: Option<Request>,
        out: &mut Vec<Effect>,
    ) {
        match request.filter(|_| self.role == Role::Leading) {
            Some(request) => self.take(Source::Forced(entry), request, out),
            None => _ = self.forced.remove(&entry),
        }
    }

    /// Sends off what was ordered, once there is room for another group.
    pub(super) fn cut(&mut self, out: &mut Vec<Effect>) {
        if self.role != Role::Leading {
            return;
        }
        // The other sequencer may have posted records that are in no group here.
        self.open = self.open.min(self.chain.tip().next - self.settled);
        // What comes while the disk is busy shares the next group, and so one sync and one seal.
        while self.open > 0 && self.groups.len() < GROUPS_MAX && !self.is_storing() {
            self.cut_group(out);
        }
    }

    fn is_storing(&self) -> bool {
        self.groups.back().is_some_and(|group| group.written > self.persisted)
    }

    /// Seals the tail again, since old seals are of a term that is over. The records that were
    /// answered get one seal without outcomes for each piece, so that every batch can be short.
    pub(super) fn seal_again(&mut self, out: &mut Vec<Effect>) {
        self.reopen();
        let (mut next, answered) = (self.settled, self.chain.tip().next - self.open);
        while next < answered {
            next = self.chain.piece_end(next, answered, &self.settings.thresholds);
            self.send_group(next, next, out);
        }
    }

    fn cut_group(&mut self, out: &mut Vec<Effect>) {
        let (tip, first) = (self.chain.tip().next, self.chain.tip().next - self.open);
        let next = self.chain.piece_end(first, tip, &self.settings.thresholds);
        self.open = tip - next;
        self.send_group(first, next, out);
    }

    fn send_group(&mut self, first: u64, next: u64, out: &mut Vec<Effect>) {
        let Some((copied, leaves)) = self.piece(first, next) else { return };
        self.persist_as(&super::Kept::Group(Box::new(copied.clone())), true, out);
        self.sealing.checked = self.sealing.checked.max(next);
        if self.peer.follows {
            out.push(Effect::Tell(PeerMessage::Copy(copied.clone())));
        }
        let by = vec![(self.settings.me, copied.signature)];
        let sealed = Sealed { seal: copied.seal, leaves, by };
        self.groups.push_back(Group { sealed, copied, written: self.written });
    }

    /// The records from one position to before another under this sequencer's signature, and their
    /// outcomes.
    pub(super) fn piece(&self, first: u64, next: u64) -> Option<(Copied, Vec<Digest>)> {
        let (before, after) = (self.chain.point(first)?, self.chain.point(next)?);
        let links = || self.chain.links_between(first, next);
        let leaves: Vec<_> = links().map(|link| link.leaf).collect();
        let hold = self.chain.link(self.settled.min(first))?.end;
        let end = links().map(|link| link.end).min().unwrap_or(hold);
        let seal = Seal {
            epoch: self.layer.epoch,
            first,
            next,
            chain: after.chain,
            outcomes: root(&leaves),
            // The estimate is an upper bound, and a receipt must leave time to post its record.
            clock: self.clock().clamp(end.saturating_sub(FORCED_MS), end.saturating_sub(NOTICE_MS)),
            end,
            hold,
            synced: self.settings.synced && !(self.peer.is_unsynced && self.is_paired()),
        };
        let signature = match self.role {
            Role::Leading => self.sign(&seal, Word::Seal),
            _ => self.settings.key.sign(self.tail_text(&seal).as_bytes()),
        };
        let records = links().map(|link| link.bytes.clone()).collect();
        let forced = links().filter_map(|link| link.forced.clone()).collect();
        Some((Copied { before: before.chain, first, records, forced, seal, signature }, leaves))
    }

    /// The standby has a group.
    pub(super) fn acked(&mut self, seal: &Seal, signature: Signature) {
        let other = self.other();
        let key = self.settings.members.get(usize::from(other)).map(|member| member.key);
        let text = seal.text(Word::Seal, self.origin());
        let check = quorate_proof::SignatureCheck::check;
        let holds = |key| check(&quorate_proof::Strict, &key, text.as_bytes(), &signature);
        if !key.is_some_and(holds) {
            return;
        }
        if let Some(group) = self.groups.iter_mut().find(|group| group.sealed.seal == *seal)
            && group.sealed.by.len() == 1
        {
            group.sealed.by.push((other, signature));
        }
    }

    /// The standby does not stand for a group's outcomes. The order is sealed without them, so that
    /// it can be posted, and the group's clients wait for the quorum.
    pub(super) fn doubted(&mut self, seal: &Seal, out: &mut Vec<Effect>) {
        let is_it = |group: &&mut Group| group.sealed.seal == *seal && seal.first < seal.next;
        let bare = Seal { first: seal.next, outcomes: root(&[]), ..*seal };
        if self.role != Role::Leading {
            return;
        }
        let signature = self.sign(&bare, Word::Seal);
        let Some(group) = self.groups.iter_mut().find(is_it) else { return };
        group.sealed =
            Sealed { seal: bare, leaves: Vec::new(), by: vec![(self.settings.me, signature)] };
        out.extend(group.order_alone().map(|it| Effect::Tell(PeerMessage::Copy(it))));
    }

    /// Answers the groups that are where they must be.
    pub(super) fn answer_ready(&mut self, out: &mut Vec<Effect>) {
        if self.role != Role::Leading {
            return;
        }
        let is_ready = |member: &Self, group: &Group| {
            let stored = group.written <= member.persisted;
            let Seal { end, next, .. } = group.sealed.seal;
            // What the leader alone sealed counts only after the notice period.
            let earliest = member.layer.clock.max(member.layer.notice);
            let in_time = end.min(member.tail_deadline()) >= earliest || next <= member.settled;
            stored && in_time && (!member.is_paired() || group.sealed.by.len() > 1)
        };
        while self.groups.front().is_some_and(|group| is_ready(self, group)) {
            let Some(group) = self.groups.pop_front() else { break };
            let sealed = Arc::new(group.sealed);
            self.answers.seal(&sealed);
            self.persist(&super::Kept::Seal(sealed.seal, sealed.by.clone()), out);
            let promise = self.sign(&sealed.seal, Word::Promise);
            let paths = Frontier::new().append(&sealed.leaves);
            for (place, path) in (sealed.seal.first..).zip(paths) {
                let Some(tickets) = self.tickets.remove(&place) else { continue };
                for ticket in tickets {
                    let answer = self.promised(place, &sealed, (promise, path.clone()));
                    let answer = answer.map(Box::new).ok_or_else(not_leading);
                    out.push(Effect::Answer(ticket, answer));
                }
            }
            self.seals.push_back(sealed);
            self.unsealed = None;
        }
        let waits = self.groups.front().is_some_and(|group| group.written <= self.persisted);
        if waits && self.is_paired() {
            self.unsealed.get_or_insert(self.now);
        } else if self.groups.is_empty() {
            self.unsealed = None;
        }
    }

    /// Answers who still waits at a place that is final: it needs nobody else's seal any more.
    pub(super) fn answer_final(&mut self, out: &mut Vec<Effect>) {
        while self.role == Role::Leading
            && let Some(entry) = self.tickets.first_entry().filter(|it| *it.key() < self.settled)
        {
            let (place, tickets) = entry.remove_entry();
            let answer = match self.answers.is_unconfirmed(place) {
                true => Err(unconfirmed()),
                false => self.final_answer(place).map(Box::new).ok_or_else(answered_before),
            };
            out.extend(tickets.into_iter().map(|ticket| Effect::Answer(ticket, answer.clone())));
        }
    }

    fn final_answer(&self, place: u64) -> Option<SoftAnswer> {
        let link = self.chain.link(place)?;
        let seal = Seal {
            epoch: self.layer.epoch,
            first: place,
            next: link.after.next,
            chain: link.after.chain,
            outcomes: link.leaf,
            clock: self.layer.clock.min(link.end),
            end: link.end,
            hold: link.end,
            synced: self.settings.synced,
        };
        let sealed = Sealed { seal, leaves: vec![link.leaf], by: Vec::new() };
        self.promised(place, &sealed, (self.sign(&seal, Word::Promise), Vec::new()))
    }

    /// An answer that was given before, with a promise of this member.
    fn soft_answer(&self, place: u64) -> Option<SoftAnswer> {
        let sealed = self.answers.at(place)?.sealed.clone()?;
        let promise = self.sign(&sealed.seal, Word::Promise);
        self.promised(place, &sealed, (promise, sealed.path(place)))
    }

    fn promised(
        &self,
        place: u64,
        sealed: &Sealed,
        (promise, path): (Signature, Vec<Digest>),
    ) -> Option<SoftAnswer> {
        let answered = self.answers.at(place)?;
        let name = |member: u8| {
            let member = self.settings.members.get(usize::from(member));
            member.map(|member| member.name.clone()).unwrap_or_default()
        };
        let second = sealed.by.iter().find(|(member, _)| *member != self.settings.me);
        let receipt = SoftReceipt {
            id: answered.id.to_string(),
            place,
            time: answered.time,
            salt: answered.salt,
            path,
            seal: sealed.seal,
            promise: (name(self.settings.me), promise),
            second: second.map(|(member, signature)| (name(*member), *signature)),
        };
        Some(SoftAnswer { id: answered.id, response: answered.response.clone(), receipt })
    }
}

fn answered_before() -> Refusal {
    let detail = "the request took effect, and its answer is no longer kept here";
    Refusal::new(410, "layer2-answered-before", detail)
}

/// The root over outcomes.
pub(super) fn root(leaves: &[Digest]) -> Digest {
    let mut frontier = Frontier::new();
    leaves.iter().for_each(|leaf| frontier.push(*leaf));
    frontier.root()
}
