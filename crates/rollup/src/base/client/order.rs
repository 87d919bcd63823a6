//! Has one request ordered, through whichever replica returns its proven answer first.

use super::{
    check::{Invalid, ProvenExchange},
    context::{Backoff, Context, Heard, Session},
    race::Race,
};
use crate::{
    base::wire::{FromReplica, Refused, ToReplica},
    message::{BaseAnswer, PREFIX},
    ticker::tick,
};
use bytes::Bytes;
use quorate_types::{Proven, ReplicaId, Request, Response};
use std::collections::BTreeMap;

/// A larger request goes to a second replica only after a tick there has succeeded. If the whole
/// base layer is slow, another copy would only add load.
const LARGE_BYTES: usize = 64 << 10;

/// How long one salt is tried. The replicas may have answered it in an entry that they pruned.
pub(super) const SALT_TIMEOUT_MS: u64 = 60_000;

/// The pause before a new salt grows from the first value to the second.
const PAUSE_MS_FIRST: u64 = 100;
const PAUSE_MS_MAX: u64 = 1_000;

/// The most characters of a replica's own text that are kept or logged.
const CODE_CHARS_MAX: usize = 64;
const DETAIL_CHARS_MAX: usize = 300;

/// One request under one salt. The replicas execute it at most once, however many get it.
#[derive(Debug)]
pub(super) struct Order {
    id: u64,
    request: Request,
    race: Race,
    /// The replicas that got the request. Their answers count even after their attempts failed.
    holders: BTreeMap<ReplicaId, Option<Session>>,
    last_holder: Option<ReplicaId>,
    /// The ticks that precede further copies of a large request, with their ids.
    probes: BTreeMap<ReplicaId, (u64, Request)>,
    refusals: BTreeMap<ReplicaId, (u16, String)>,
}

#[derive(Debug)]
pub(super) enum Outcome {
    Answered(ReplicaId, Box<ProvenExchange>),
    /// A correct replica is among those that refused with this status and code.
    Refused(u16, String),
}

impl Order {
    pub(super) fn new(cx: &mut Context, request: Request) -> Self {
        let race = Race::new(cx.links.for_order(cx.now), request.body.len());
        let (holders, probes, refusals) = Default::default();
        Self { id: cx.new_id(), request, race, holders, last_holder: None, probes, refusals }
    }

    /// Forgets all attempts, and keeps the salt.
    pub(super) fn restart(&mut self, cx: &mut Context) {
        *self = Self::new(cx, self.request.clone());
    }

    pub(super) fn request(&self) -> &Request {
        &self.request
    }

    /// Starts the attempts that are due.
    pub(super) fn send(&mut self, cx: &mut Context) {
        while let Some(replica) = self.race.next(cx) {
            let mut holders = self.holders.iter();
            let has_copy = holders.any(|(holder, session)| cx.links.session(*holder) == *session);
            if has_copy && self.request.body.len() > LARGE_BYTES {
                let (id, request) = (cx.new_id(), tick(cx.new_salt()));
                self.probes.insert(replica, (id, request.clone()));
                cx.send(replica, ToReplica::Order { id, request });
            } else {
                self.send_to(cx, replica);
            }
        }
    }

    fn send_to(&mut self, cx: &mut Context, replica: ReplicaId) {
        self.race.begin(cx, replica);
        self.probes.remove(&replica);
        self.holders.insert(replica, cx.links.session(replica));
        self.last_holder = Some(replica);
        cx.send(replica, ToReplica::Order { id: self.id, request: self.request.clone() });
    }

    /// Takes a replica's answer.
    pub(super) fn receive(&mut self, cx: &mut Context, heard: Heard<'_>) -> Option<Outcome> {
        let (replica, FromReplica::Ordered { id, result }) = heard? else { return None };
        if self.probes.get(&replica).is_some_and(|(probe, _)| probe == id) {
            let (_, tick) = self.probes.remove(&replica)?;
            match self.check(cx, replica, &tick, result) {
                Some(_) => self.send_to(cx, replica),
                None => self.race.fail(cx, replica),
            }
            return None;
        }
        if *id != self.id || !self.holders.contains_key(&replica) {
            return None;
        }
        if let Some(answer) = self.check(cx, replica, &self.request, result) {
            self.race.win(cx, replica);
            return Some(Outcome::Answered(replica, Box::new(answer)));
        }
        self.race.fail(cx, replica);
        match result {
            Err(refused) => self.count_refusal(cx, replica, refused),
            Ok(_) => self.holders.remove(&replica).and(None),
        }
    }

    fn check(
        &self,
        cx: &mut Context,
        replica: ReplicaId,
        request: &Request,
        result: &Result<Proven, Refused>,
    ) -> Option<ProvenExchange> {
        let problem = match result.as_ref().map(|proven| cx.checker.answer(request, proven)) {
            Ok(Ok(answer)) => return Some(answer),
            Ok(Err(Invalid)) => "sent an answer that does not verify".to_owned(),
            Err(refused) if is_running(refused) => return None,
            Err(Refused { status, code, detail }) => {
                let (code, detail) =
                    (shorten(code, CODE_CHARS_MAX), shorten(detail, DETAIL_CHARS_MAX));
                format!("refused a request with {status} {code}: {detail}")
            }
        };
        cx.warn(replica, &problem);
        None
    }

    fn count_refusal(&mut self, cx: &Context, from: ReplicaId, new: &Refused) -> Option<Outcome> {
        if is_running(new) {
            return None;
        }
        let refusal = (new.status, shorten(&new.code, CODE_CHARS_MAX));
        self.refusals.insert(from, refusal.clone());
        let equal = self.refusals.values().filter(|other| **other == refusal).count();
        (equal >= cx.committee.one_correct()).then_some(Outcome::Refused(refusal.0, refusal.1))
    }
}

/// Whether a replica refused only because it already has the request, such as from another replica.
fn is_running(refused: &Refused) -> bool {
    refused.code == "request-running"
}

fn shorten(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).filter(|char| !char.is_control()).collect()
}

/// A sequencer's own request, which may be executed more than once. It is repeated under new salts
/// until it gets a usable answer.
#[derive(Debug)]
pub(super) struct Query {
    order: Order,
    renew_at: u64,
    backoff: Backoff,
}

impl Query {
    /// Creates a request for a path below [`PREFIX`].
    pub(super) fn new(cx: &mut Context, method: &str, path: &str, body: Bytes) -> Self {
        let (method, path) = (method.to_owned(), format!("{PREFIX}{path}"));
        let request = Request { method, path, body, ..tick(cx.new_salt()) };
        Self::of(cx, request)
    }

    /// Creates an anonymous tick, whose answer shows the layer's state at some moment after now.
    pub(super) fn tick(cx: &mut Context) -> Self {
        let request = tick(cx.new_salt());
        Self::of(cx, request)
    }

    fn of(cx: &mut Context, request: Request) -> Self {
        let backoff = Backoff::new(PAUSE_MS_FIRST, PAUSE_MS_MAX);
        Self { order: Order::new(cx, request), renew_at: cx.now + SALT_TIMEOUT_MS, backoff }
    }

    pub(super) fn restart(&mut self, cx: &mut Context) {
        self.order.restart(cx);
    }

    pub(super) fn body(&self) -> &Bytes {
        &self.order.request.body
    }

    /// The replica that got the request last.
    pub(super) fn last_holder(&self) -> Option<ReplicaId> {
        self.order.last_holder
    }

    /// Returns the first proven answer that `parse` accepts.
    pub(super) fn poll<T>(
        &mut self,
        cx: &mut Context,
        heard: Heard<'_>,
        parse: impl Fn(&Response) -> Option<T>,
    ) -> Option<(T, ProvenExchange)> {
        let answer = self.receive(cx, heard, parse);
        if answer.is_none() {
            self.send(cx);
        }
        answer
    }

    /// Like [`Self::poll`], but starts no attempt.
    pub(super) fn receive<T>(
        &mut self,
        cx: &mut Context,
        heard: Heard<'_>,
        parse: impl Fn(&Response) -> Option<T>,
    ) -> Option<(T, ProvenExchange)> {
        match self.order.receive(cx, heard)? {
            Outcome::Answered(replica, answer) => {
                if let Some(parsed) = parse(&answer.exchange.response) {
                    cx.links.set_fastest(replica);
                    return Some((parsed, *answer));
                }
                let status = answer.exchange.response.status;
                cx.warn(replica, &format!("passed on a proven answer with status {status}"));
                // It may have caused that answer itself, by ordering other bytes with the salt.
                cx.links.avoid(replica, cx.now);
                cx.links.set_fastest(replica.next());
            }
            // These replicas may still hold the request, and a new salt would add a copy.
            Outcome::Refused(503, _) => return None,
            Outcome::Refused(..) => {}
        }
        self.backoff.pause(cx.now);
        self.renew(cx);
        None
    }

    pub(super) fn send(&mut self, cx: &mut Context) {
        if cx.now >= self.renew_at {
            self.renew(cx);
        }
        if self.backoff.is_over(cx.now) {
            self.order.send(cx);
        }
    }

    /// Sends the request only to the replica that an earlier request has just gone to.
    pub(super) fn follow(&mut self, cx: &mut Context, replica: ReplicaId) {
        let is_new =
            self.order.last_holder != Some(replica) && !self.order.race.is_open(cx, replica);
        if is_new && self.backoff.is_over(cx.now) && cx.links.session(replica).is_some() {
            self.order.send_to(cx, replica);
        }
    }

    /// Gives the replica that answered the earlier request a head start for this one.
    pub(super) fn stop_following(&mut self, cx: &Context) {
        let fastest = cx.links.fastest();
        if self.order.race.is_open(cx, fastest) {
            self.order.race.begin(cx, fastest);
        }
    }

    fn renew(&mut self, cx: &mut Context) {
        let request = Request { salt: cx.new_salt(), ..self.order.request.clone() };
        (self.order, self.renew_at) = (Order::new(cx, request), cx.now + SALT_TIMEOUT_MS);
    }
}

/// Parses the answer to a batch, a step or evidence.
pub(super) fn base_answer(response: &Response) -> Option<Box<BaseAnswer>> {
    BaseAnswer::from_body(&response.body).filter(|_| response.status == 200).map(Box::new)
}
