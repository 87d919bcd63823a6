//! The base layer's side: a service around the user's, whose requests are batches and steps.
//!
//! Derivation is total: whatever bytes stand on the base layer have a meaning, at least "skipped,
//! and here is why". All state lies in the service's one replicated map, below names that are
//! longer than any that a client can make.

mod forced;
mod hosted;
mod stored;

pub use hosted::{Begun, Hosted};

use crate::{
    accusation::Accusation,
    execute::{At, Executor, signature_holds},
    keys::{Keys, Window},
    layer::{AHEAD_MS_MAX, Layer, Skip, Step, VERSION},
    message::{
        Answer, BATCH_BYTES_MAX, BATCH_RECORDS_MAX, Batch, Evidence, OVERDUE, Overdue, PREFIX,
        Signed, sealers,
    },
    record::{Asked, Claimed, Record, RequestId, chained},
};
use quorate_proof::{
    Frontier, Policy,
    receipt::{LayerMember, Outcome},
};
use quorate_service::{Context, Service, State};
use quorate_types::{Digest, Request, Response, UnixMillis, Wire as _};
use std::sync::Arc;

/// The user's service as layer 2 has it executed.
#[derive(Debug)]
pub struct Layered {
    executor: Executor,
    members: Vec<LayerMember>,
    policy: Arc<Policy>,
    /// The table as it was after the last request: it lies in the state, too, from where it is read
    /// again whenever that is another state than it was.
    keys: Option<(Digest, Keys)>,
}

/// One request's work.
struct Turn<'a> {
    layer: Layer,
    keys: Keys,
    state: &'a mut State,
    now: UnixMillis,
    entry: quorate_types::Index,
    /// What is left to an instance of a service that runs outside.
    left: &'a mut hosted::Left,
}

impl Layered {
    /// Wraps a service of the chain with this policy, which names these members.
    #[must_use]
    pub fn new(service: Box<dyn Service>, members: Vec<LayerMember>, policy: Arc<Policy>) -> Self {
        let executor = Executor::new(service, &policy.origin().name);
        Self { executor, members, policy, keys: None }
    }

    fn answer(&mut self, turn: &mut Turn<'_>, request: &Request) -> Response {
        let first = turn.layer.next;
        let overdue = self.execute_overdue(turn);
        let told = overdue.field(first);
        let response = self.answer_path(turn, request, overdue);
        match told {
            Some(told) => response.with_field(OVERDUE, told),
            None => response,
        }
    }

    fn answer_path(
        &mut self,
        turn: &mut Turn<'_>,
        request: &Request,
        overdue: Overdue,
    ) -> Response {
        let Some(path) = request.path.strip_prefix(PREFIX) else {
            return turn.queue(request);
        };
        let done = match (request.method.as_str(), path.split_once('/')) {
            ("POST", None) if path == "batch" => self.batch(turn, &request.body),
            ("POST", None) if path == "step" => self.step(turn, &request.body),
            ("POST", None) if path == "convict" => self.convict(turn, &request.body),
            ("GET" | "HEAD", Some(("forced", entry))) => {
                let is_shown = turn.layer.version() == 1 || self.is_by_sequencer(turn, request);
                return turn.forced(entry.parse().ok().filter(|_| is_shown));
            }
            ("GET" | "HEAD", Some(("answer", id))) => return turn.forced_answer(id),
            _ => {
                let detail = "layer 2 takes POST to batch, step and convict; GET of forced and \
                              answer";
                return Response::problem(404, "not-found", detail);
            }
        };
        let answer = Answer { overdue, layer: turn.layer.clone(), ..done };
        Response::new(200).with_body("text/plain; charset=utf-8", answer.text())
    }

    /// Whether a sequencer that is not banned signed a request with its seal key.
    fn is_by_sequencer(&self, turn: &Turn<'_>, request: &Request) -> bool {
        let key = request.signature.as_ref().map(|signature| signature.key);
        let mut members = (0..).zip(&self.members);
        members.any(|(at, member)| Some(member.key) == key && !turn.layer.struck.contains(&at))
            && signature_holds(request, &self.policy.origin().name)
    }

    fn batch(&mut self, turn: &mut Turn<'_>, body: &[u8]) -> Answer {
        match self.admit(turn, body) {
            Ok((batch, records)) => self.run(turn, &batch, records),
            Err(skip) => Answer { skipped: Some(skip), ..Answer::default() },
        }
    }

    /// The first match decides.
    fn admit(&self, turn: &Turn<'_>, body: &[u8]) -> Result<(Batch, Vec<Option<Claimed>>), Skip> {
        let mut batch = Batch::from_wire(body, BATCH_BYTES_MAX).map_err(|_| Skip::Malformed)?;
        let count = batch.records.len();
        if count == 0 || count > BATCH_RECORDS_MAX {
            return Err(Skip::Malformed);
        }
        let chain = batch.records.iter().fold(batch.before, |chain, it| chained(&chain, it));
        let next = batch.first.checked_add(count as u64).ok_or(Skip::Malformed)?;
        if (batch.seal.next, batch.seal.chain) != (next, chain) {
            return Err(Skip::Malformed);
        }
        let by = sealers(&self.members, self.policy.origin_text(), &batch.seal, &batch.signatures);
        if by.is_empty() {
            return Err(Skip::Unsigned);
        }
        turn.layer.admits(&batch.seal, &by)?;
        if turn.layer.version() > 1 {
            // A leader that posts one record at a time must not make the standby's batches stale.
            batch.skip_to(turn.layer.next);
        }
        turn.layer.follows(batch.first, &batch.before)?;
        let records: Vec<_> = batch.records.iter().map(|it| self.executor.decode(it)).collect();
        if records.iter().flatten().any(|(record, _)| record.end < turn.layer.clock) {
            return Err(Skip::Late);
        }
        Ok((batch, records))
    }

    fn run(&mut self, turn: &mut Turn<'_>, batch: &Batch, records: Vec<Option<Claimed>>) -> Answer {
        let mut outcomes = Frontier::new();
        for (place, record) in (batch.first..).zip(&records) {
            let outcome = self.record(turn, place, record.as_ref());
            outcomes.push(outcome.leaf());
            if self.executor.is_outside() {
                turn.left.outcomes.push(outcome);
            }
        }
        turn.layer.executed(batch.seal.next, batch.seal.chain);
        let count = records.len() as u64;
        Answer { first: batch.first, count, outcomes: outcomes.root(), ..Answer::default() }
    }

    /// Executes one record. What cannot be executed fills its place, too.
    fn record(&mut self, turn: &mut Turn<'_>, place: u64, record: Option<&Claimed>) -> Outcome {
        let latest = turn.now.0.saturating_add(AHEAD_MS_MAX);
        let timed = record.filter(|(it, _)| it.time >= turn.layer.time && it.time.0 <= latest);
        let Some((Record { asked, time, .. }, claim)) = timed else {
            let at = At { place, time: turn.layer.time };
            return Executor::nothing(at, &mut turn.keys);
        };
        turn.layer.time = *time;
        let at = At { place, time: *time };
        let forced;
        let request = match asked {
            Asked::Here(request) => request,
            Asked::Forced(entry) => {
                forced = turn.take_forced(*entry);
                let Some(request) = &forced else { return Executor::nothing(at, &mut turn.keys) };
                request
            }
        };
        let tables = (&mut *turn.state, &mut turn.keys);
        let version = turn.layer.version();
        let (outcome, response) = self.executor.execute(at, version, (request, *claim), tables);
        let is_forced = matches!(asked, Asked::Forced(_));
        if response.is_none() {
            turn.left.calls.push_back((self.executor.call(at, request.clone()), is_forced));
        }
        if is_forced {
            turn.keep_answer(RequestId::of(request), response.unwrap_or_else(forced::waits));
        }
        outcome
    }

    /// Executes forced requests that no sequencer took in time.
    fn execute_overdue(&mut self, turn: &mut Turn<'_>) -> Overdue {
        let clock = turn.layer.clock;
        let time = turn.now.max(turn.layer.time);
        let mut overdue = Overdue { time, clock, entries: Vec::new() };
        while let Some(waiting) = turn.layer.waiting.first().copied() {
            if waiting.due > clock {
                break;
            }
            if turn.left.follows_silence {
                turn.give_up(waiting.entry);
                break;
            }
            let record = Record { asked: Asked::Forced(waiting.entry), time, end: clock };
            let place = turn.layer.next;
            self.record(turn, place, Some(&(record.clone(), None)));
            turn.layer.chain = chained(&turn.layer.chain, &record.encoded());
            turn.layer.next = place.saturating_add(1);
            overdue.entries.push(waiting.entry);
            if self.executor.is_outside() {
                // One at a time, so that it is known which one the instances do not survive.
                break;
            }
        }
        overdue
    }

    fn step(&mut self, turn: &mut Turn<'_>, body: &[u8]) -> Answer {
        let skipped = |skip| Answer { skipped: Some(skip), ..Answer::default() };
        let Ok(signed) = Signed::from_wire(body, 4096) else { return skipped(Skip::Malformed) };
        let holds = signed.holds(&self.members, self.policy.origin_text());
        let by = match signed.step {
            // Builds without this step could not read it, and their logs must replay.
            Step::Upgrade(version) if !holds || version > VERSION => {
                return skipped(Skip::Malformed);
            }
            // Anybody who waits may move the clock. A tick that names an entry still to come would
            // keep later ticks from renewing the lease.
            Step::Tick if !holds || turn.layer.version() > 1 && signed.next >= turn.entry.0 => {
                u8::MAX
            }
            _ if !holds => return skipped(Skip::Unsigned),
            _ => signed.member,
        };
        let at = (signed.epoch, signed.next, &signed.chain);
        let skipped = turn.layer.step(signed.step, by, at).err();
        Answer { skipped, ..Answer::default() }
    }

    fn convict(&mut self, turn: &mut Turn<'_>, body: &[u8]) -> Answer {
        if let Ok(accusation) = Accusation::from_wire(body, BATCH_BYTES_MAX)
            && accusation.check(&self.policy).is_ok()
        {
            turn.layer.strike(accusation.member);
            return Answer::default();
        }
        match Evidence::from_wire(body, 4096) {
            Ok(evidence) if evidence.holds(&self.members, self.policy.origin_text()) => {
                turn.layer.strike(evidence.member);
                Answer::default()
            }
            Ok(_) => Answer { skipped: Some(Skip::Unsigned), ..Answer::default() },
            Err(_) => Answer { skipped: Some(Skip::Malformed), ..Answer::default() },
        }
    }

    fn turn(
        &mut self,
        cx: &mut Context<'_>,
        request: &Request,
        left: &mut hosted::Left,
    ) -> Response {
        let (now, entry) = (cx.now(), cx.index());
        let state = cx.state();
        let mut layer = stored::layer(state);
        let known = self
            .keys
            .take()
            .filter(|(chain, keys)| *chain == layer.chain && keys.next() == layer.next);
        let load = || stored::keys(state, Window::of(&self.policy), &layer);
        let keys = known.map_or_else(load, |(_, keys)| keys);
        let before = layer.next;
        layer.advance(now);
        let mut turn = Turn { layer, keys, state, now, entry, left };
        let response = self.answer(&mut turn, request);
        let Turn { mut layer, mut keys, state, .. } = turn;
        stored::save(state, &mut layer, (before, &mut keys));
        self.keys = Some((layer.chain, keys));
        response
    }
}

impl Service for Layered {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        self.turn(cx, request, &mut hosted::Left::default())
    }

    fn coverage(&self) -> (Vec<String>, Vec<String>) {
        let coverage = self.executor.coverage();
        (coverage.request.clone(), coverage.response.clone())
    }
}
