//! The base layer's side of layer 2: a service that wraps the user's, and takes batches and steps.
//!
//! Any request has a defined result, at least a skip with a reason (rule `total-derivation`). All
//! state is in the service's replicated map, under keys longer than any that a client can create.
//! Response texts are replicated and logged, so rewording one breaks the replay of old logs.

mod epochs;
mod forced;
mod hosted;
mod stored;
mod switch;

pub use hosted::{PendingEntry, ProgramLayer};
pub(crate) use stored::split;
pub use stored::{next_position, waiting_requests};
pub use switch::Switch;

use crate::{
    accusation::Accusation,
    execute::{Executor, Placement},
    keys::{KeyTable, KeyWindow},
    layer::{AHEAD_MS_MAX, LayerState, SkipReason, Step},
    message::{
        BATCH_BYTES_MAX, BATCH_RECORDS_MAX, BaseAnswer, Batch, Evidence, OVERDUE_HEADER, Overdue,
        PREFIX, SignedStep, signers,
    },
    record::{ClaimedRecord, Record, RecordRequest, RequestId, chain_digest, fold_digest},
};
use epochs::{LayerEpoch, LayerEpochs};
use quorate_proof::{
    Frontier, Policy,
    receipt::{LayerMember, Outcome, Word},
};
use quorate_service::{Context, Service, State};
use quorate_types::{Digest, Index, Request, Response, UnixMillis, Wire as _};
use std::sync::Arc;

type Reply = Result<BaseAnswer, SkipReason>;

/// Runs the user's service behind layer 2.
#[derive(Debug)]
pub struct Layered {
    executor: Executor,
    epochs: LayerEpochs,
    /// The epoch of the entry that is being executed.
    epoch: Arc<LayerEpoch>,
    /// A cache of the key table, with the chain digest that it belongs to. If the state has another
    /// digest, the table is loaded from the state again.
    keys: Option<(Digest, KeyTable)>,
}

/// The working state while one log entry is executed.
struct Transaction<'a> {
    layer: LayerState,
    keys: KeyTable,
    state: &'a mut State,
    now: UnixMillis,
    entry: Index,
    /// The work that remains for a program's instance.
    pending: &'a mut hosted::PendingWork,
}

impl Transaction<'_> {
    /// Whether a record's time may follow the time `before`.
    fn is_timely(&self, record: &Record, before: UnixMillis) -> bool {
        record.time >= before && record.time.0 <= self.now.0.saturating_add(AHEAD_MS_MAX)
    }
}

impl Layered {
    /// Wraps a service. `sequencers` are the ones that the chain's first `policy` names.
    pub fn new(
        service: Box<dyn Service>,
        sequencers: Vec<LayerMember>,
        policy: Arc<Policy>,
    ) -> Self {
        Self::with(Executor::new(service, &policy.origin().name), sequencers, policy)
    }

    fn with(executor: Executor, sequencers: Vec<LayerMember>, policy: Arc<Policy>) -> Self {
        let executor = executor.under(&policy);
        let epochs = LayerEpochs::new(sequencers, policy);
        Self { executor, epoch: epochs.at(Index(0)), epochs, keys: None }
    }

    fn answer(&mut self, tx: &mut Transaction<'_>, request: &Request) -> Response {
        let first = tx.layer.next;
        let overdue = self.execute_overdue(tx);
        let header = overdue.to_header(first);
        let response = self.route(tx, request, overdue);
        match header {
            Some(header) => response.with_field(OVERDUE_HEADER, header),
            None => response,
        }
    }

    fn route(&mut self, tx: &mut Transaction<'_>, request: &Request, overdue: Overdue) -> Response {
        let Some(path) = request.path.strip_prefix(PREFIX) else {
            return tx.enqueue(request);
        };
        let result = match (request.method.as_str(), path.split_once('/')) {
            ("POST", None) if path == "batch" => self.execute_batch(tx, &request.body),
            ("POST", None) if path == "step" => self.handle_step(tx, &request.body),
            ("POST", None) if path == "convict" => self.convict(tx, &request.body),
            ("GET" | "HEAD", Some(("forced", entry))) => {
                let is_shown = tx.layer.version() == 1 || self.is_by_sequencer(tx, request);
                return tx.show_forced(entry.parse().ok().filter(|_| is_shown));
            }
            ("GET" | "HEAD", Some(("answer", id))) => return tx.forced_answer(id),
            _ => {
                let detail = "layer 2 takes POST to batch, step and convict; GET of forced and \
                              answer";
                return Response::problem(404, "not-found", detail);
            }
        };
        let result =
            result.unwrap_or_else(|skip| BaseAnswer { skipped: Some(skip), ..Default::default() });
        let answer = BaseAnswer { overdue, layer: tx.layer.clone(), ..result };
        Response::new(200).with_body("text/plain; charset=utf-8", answer.text())
    }

    /// Whether a sequencer that is not banned signed a request with its seal key.
    fn is_by_sequencer(&self, tx: &Transaction<'_>, request: &Request) -> bool {
        let key = request.signature.as_ref().map(|signature| signature.key);
        let mut sequencers = (0..).zip(&self.epoch.seats.all);
        sequencers.any(|(id, known)| Some(known.key) == key && !tx.layer.banned.contains(&id))
            && self.executor.signatures().verify(request)
    }

    /// Checks a batch and decodes its records. The first failed check determines the reason.
    fn admit(
        &self,
        tx: &Transaction<'_>,
        body: &[u8],
    ) -> Result<(Batch, Vec<Option<ClaimedRecord>>), SkipReason> {
        let mut batch =
            Batch::from_wire(body, BATCH_BYTES_MAX).map_err(|_| SkipReason::Malformed)?;
        let count = batch.records.len();
        if count == 0 || count > BATCH_RECORDS_MAX {
            return Err(SkipReason::Malformed);
        }
        let chain = fold_digest(batch.before, &batch.records);
        let next = batch.first.checked_add(count as u64).ok_or(SkipReason::Malformed)?;
        if (batch.seal.next, batch.seal.chain) != (next, chain) {
            return Err(SkipReason::Malformed);
        }
        let text = batch.seal.text(Word::Seal, self.epoch.policy.origin_text());
        let signers = signers(&self.epoch.seats.all, &text, &batch.signatures);
        if signers.is_empty() {
            return Err(SkipReason::Unsigned);
        }
        tx.layer.check_seal(&batch.seal, &signers)?;
        if tx.layer.version() > 1 {
            // A leader that posts one record at a time must not make the standby's batches stale.
            batch.skip_to(tx.layer.next);
        }
        tx.layer.check_continues(batch.first, &batch.before)?;
        let records: Vec<_> =
            batch.records.iter().map(|bytes| self.executor.decode(bytes)).collect();
        if records.iter().flatten().any(|(record, _)| record.deadline < tx.layer.clock) {
            return Err(SkipReason::Late);
        }
        if tx.layer.version() > 1 {
            tx.check_waiting(&records)?;
        }
        if self.executor.is_program() {
            tx.check_switches(&self.epoch.rules, &records)?;
        }
        Ok((batch, records))
    }

    fn execute_batch(&mut self, tx: &mut Transaction<'_>, body: &[u8]) -> Reply {
        let (batch, records) = self.admit(tx, body)?;
        let mut outcomes = Frontier::new();
        for (position, record) in (batch.first..).zip(&records) {
            let outcome = self.execute_record(tx, position, record.as_ref());
            outcomes.push(outcome.leaf());
            if self.executor.is_program() {
                tx.pending.outcomes.push(outcome);
            }
        }
        tx.layer.record_batch(batch.seal.next, batch.seal.chain);
        let count = records.len() as u64;
        let (first, outcomes) = (batch.first, outcomes.root());
        Ok(BaseAnswer { first, count, outcomes, ..BaseAnswer::default() })
    }

    /// Executes one record, and notes a checkpoint that follows it.
    fn execute_record(
        &mut self,
        tx: &mut Transaction<'_>,
        position: u64,
        record: Option<&ClaimedRecord>,
    ) -> Outcome {
        let outcome = self.fill_position(tx, position, record);
        if self.executor.is_program() && self.epoch.rules.is_checkpoint(position + 1) {
            tx.note_switch(position + 1, None);
        }
        outcome
    }

    /// A record that cannot be executed still fills its position.
    fn fill_position(
        &mut self,
        tx: &mut Transaction<'_>,
        position: u64,
        record: Option<&ClaimedRecord>,
    ) -> Outcome {
        let timed = record.filter(|(record, _)| tx.is_timely(record, tx.layer.time));
        let Some((Record { request: source, time, .. }, claim)) = timed else {
            return Executor::skip(Placement { position, time: tx.layer.time }, &mut tx.keys);
        };
        tx.layer.time = *time;
        let at = Placement { position, time: *time };
        let forced;
        let request = match source {
            RecordRequest::Inline(request) => request,
            RecordRequest::Forced(entry) => {
                forced = tx.take_forced(*entry);
                let Some(request) = &forced else { return Executor::skip(at, &mut tx.keys) };
                if let Some(version) = self.executor.deployed_version(request) {
                    tx.note_switch(position + 1, Some(version));
                    return Executor::skip(at, &mut tx.keys);
                }
                request
            }
        };
        let version = tx.layer.version();
        let (outcome, response) =
            self.executor.execute(at, version, request, *claim, tx.state, &mut tx.keys);
        let is_forced = matches!(source, RecordRequest::Forced(_));
        if response.is_none() {
            tx.pending.calls.push_back((self.executor.call(at, request.clone()), is_forced));
        }
        if is_forced {
            let response = response.unwrap_or_else(forced::pending_response);
            tx.save_answer(RequestId::of(request), response);
        }
        outcome
    }

    /// Executes the forced requests that no sequencer ordered in time.
    fn execute_overdue(&mut self, tx: &mut Transaction<'_>) -> Overdue {
        let clock = tx.layer.clock;
        let time = tx.now.max(tx.layer.time);
        let mut overdue = Overdue { time, clock, entries: Vec::new() };
        while let Some(&waiting) = tx.layer.waiting.first().filter(|first| first.due <= clock) {
            if self.executor.is_program() && tx.is_switching() {
                break;
            }
            if tx.pending.follows_silence && !switch::is_deployment(&waiting) {
                tx.abandon(waiting.entry);
                break;
            }
            let record =
                Record { request: RecordRequest::Forced(waiting.entry), time, deadline: clock };
            let position = tx.layer.next;
            self.execute_record(tx, position, Some(&(record.clone(), None)));
            tx.layer.chain = chain_digest(&tx.layer.chain, &record.encode());
            tx.layer.next = position.saturating_add(1);
            overdue.entries.push(waiting.entry);
            if self.executor.is_program() {
                // One per entry, so that a request which crashes the instances can be identified.
                break;
            }
        }
        overdue
    }

    fn handle_step(&mut self, tx: &mut Transaction<'_>, body: &[u8]) -> Reply {
        let signed = SignedStep::from_wire(body, 4096).map_err(|_| SkipReason::Malformed)?;
        let is_valid = signed.is_valid(&self.epoch.seats.all, self.epoch.policy.origin_text());
        let signer = match signed.step {
            // Older builds cannot decode these steps, and their logs must replay equally.
            Step::Upgrade(version) if !is_valid || version > self.epoch.rules.version() => {
                return Err(SkipReason::Malformed);
            }
            Step::Yield(_) if !is_valid || tx.layer.version() == 1 => {
                return Err(SkipReason::Malformed);
            }
            // Anybody may advance the clock. A tick that names a future entry counts as anonymous,
            // because it would keep later ticks from renewing the lease.
            Step::Tick if !is_valid || tx.layer.version() > 1 && signed.next >= tx.entry.0 => {
                u8::MAX
            }
            _ if !is_valid => return Err(SkipReason::Unsigned),
            step if !self.epoch.allows(step, signed.sequencer) => return Err(SkipReason::Ended),
            _ => signed.sequencer,
        };
        tx.layer.step(signed.step, signer, signed.term, signed.next, &signed.chain)?;
        Ok(BaseAnswer::default())
    }

    fn convict(&mut self, tx: &mut Transaction<'_>, body: &[u8]) -> Reply {
        if let Ok(accusation) = Accusation::from_wire(body, BATCH_BYTES_MAX)
            && accusation.check(&self.epoch.policy).is_ok()
        {
            tx.layer.ban(accusation.sequencer);
            return Ok(BaseAnswer::default());
        }
        let evidence = Evidence::from_wire(body, 4096).map_err(|_| SkipReason::Malformed)?;
        if !evidence.is_valid(&self.epoch.seats.all, self.epoch.policy.origin_text()) {
            return Err(SkipReason::Unsigned);
        }
        tx.layer.ban(evidence.sequencer);
        Ok(BaseAnswer::default())
    }

    fn handle_entry(
        &mut self,
        cx: &mut Context<'_>,
        request: &Request,
        pending: &mut hosted::PendingWork,
    ) -> Response {
        let (now, entry) = (cx.now(), cx.index());
        let state = cx.state();
        let mut layer = stored::load_layer(state);
        let keys = match self.keys.take() {
            Some((chain, keys)) if chain == layer.chain && keys.next() == layer.next => keys,
            _ => stored::load_keys(state, KeyWindow::of(&self.epoch.policy), &layer),
        };
        let before = layer.next;
        layer.advance(now);
        self.epoch = self.epochs.at(entry);
        self.epoch.seats.removed.iter().for_each(|it| layer.retire(*it));
        let mut tx = Transaction { layer, keys, state, now, entry, pending };
        let response = self.answer(&mut tx, request);
        let Transaction { mut layer, mut keys, state, .. } = tx;
        stored::save(state, &mut layer, before, &mut keys);
        self.keys = Some((layer.chain, keys));
        response
    }
}

impl Service for Layered {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        self.handle_entry(cx, request, &mut hosted::PendingWork::default())
    }

    fn on_epoch(&mut self, first: Index, policy: &str) {
        self.epochs.add(first, policy);
    }

    fn coverage(&self) -> (Vec<String>, Vec<String>) {
        let coverage = self.executor.coverage();
        (coverage.request.clone(), coverage.response.clone())
    }
}
