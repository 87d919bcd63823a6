//! A sequencer's records, and the state that results from them.
//!
//! The chain can roll back as far as its checkpoint, which is final: it restores that state and
//! executes the remaining records again. If the service is a program, the chain holds no service
//! state, and keeps all records so that the program's instance can replay them.

use crate::{
    execute::{Executor, Placement},
    keys::KeyTable,
    layer::Upgrade,
    record::{ClaimedRecord, Record, RecordRequest, RequestId, chain_digest},
    thresholds::Thresholds,
    units::{LayerTime, Position},
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::receipt::Outcome;
use quorate_service::State;
use quorate_types::{Call, Digest, Index, Request, Response, Salt, UnixMillis};
use std::collections::{BTreeMap, VecDeque};

/// The end of a prefix of the chain.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct ChainPoint {
    /// The next position.
    pub next: Position,
    /// The digest over all records before it.
    pub chain: Digest,
    /// The time of the last record before it.
    pub time: UnixMillis,
}

impl ChainPoint {
    /// The empty chain.
    pub const START: Self = Self { next: Position(0), chain: Digest::ZERO, time: UnixMillis(0) };
}

/// A record with the result of its execution.
#[derive(Clone, Debug)]
pub struct ExecutedRecord {
    /// The record's bytes.
    pub bytes: Bytes,
    /// The forced request that the record refers to, if any.
    pub forced: Option<(Index, Request)>,
    /// The end of the chain after this record.
    pub after: ChainPoint,
    /// The time after which the record is void, unless it is final.
    pub deadline: LayerTime,
    /// The salt of its exchange.
    pub salt: Salt,
    /// The hash of its outcome.
    pub leaf: Digest,
    /// Whether the record is well-formed and its time was accepted.
    pub has_valid_time: bool,
    /// Whether a program's instance must execute it.
    needs_call: bool,
    /// The total size of the records before it. Only differences are meaningful.
    offset: u64,
}

impl ExecutedRecord {
    /// Returns the request that the record itself holds, unless it is forced or malformed.
    fn inline_request(&self) -> Option<Request> {
        match Record::decode_claimed(&self.bytes)?.0.request {
            RecordRequest::Inline(request) => Some(request),
            RecordRequest::Forced(_) => None,
        }
    }
}

/// The result of executing a record.
#[derive(Clone, Debug)]
pub struct Execution {
    /// The outcome.
    pub outcome: Outcome,
    /// The request's id.
    pub id: RequestId,
    /// The salt of the exchange.
    pub salt: Salt,
    /// The response. `None` if the record was skipped, or a program must execute it.
    pub response: Option<Response>,
}

/// The records since the checkpoint, and the state after them.
#[derive(Debug)]
pub struct Chain {
    pub(crate) executor: Executor,
    /// The checkpoint, which is the limit of a rollback.
    pub(crate) start: ChainPoint,
    pub(crate) start_state: State,
    /// The next checkpoint. It replaces `start` once it is final.
    next_start: Option<(ChainPoint, State)>,
    state: State,
    pub(crate) keys: KeyTable,
    records: VecDeque<ExecutedRecord>,
    /// The position of each forced request in `records`, by its log entry.
    forced: BTreeMap<Index, Position>,
    /// The newest known upgrade, which determines the version for later records.
    pub(crate) upgrade: Option<Upgrade>,
    tip: ChainPoint,
}

impl Chain {
    /// Creates a chain that continues from a checkpoint.
    pub fn new(executor: Executor, tip: ChainPoint, state: State, keys: KeyTable) -> Self {
        let (start, start_state) = (tip, state.clone());
        let (next_start, records, forced, upgrade) = Default::default();
        Self {
            executor,
            start,
            start_state,
            next_start,
            state,
            keys,
            records,
            forced,
            upgrade,
            tip,
        }
    }

    /// The version under which the next record is executed.
    fn version(&self) -> u32 {
        let upgrade = self.upgrade.filter(|upgrade| upgrade.since <= self.tip.next.0);
        upgrade.map_or(1, |upgrade| upgrade.version)
    }

    /// Whether the request would reach the service if it were the next record.
    #[must_use]
    pub fn admits(&self, time: UnixMillis, request: &Request) -> bool {
        let at = Placement { position: self.tip.next.0, time };
        self.executor.admits(at, self.version(), request, &self.keys)
    }

    /// The end of the chain.
    pub fn tip(&self) -> ChainPoint {
        self.tip
    }

    /// Returns the call that a program's instance must execute for a position, if any.
    pub fn call(&self, position: Position) -> Option<Call> {
        let record = self.record(position).filter(|record| record.needs_call)?;
        let request = record.inline_request().or_else(|| Some(record.forced.clone()?.1))?;
        let at = Placement { position: position.0, time: record.after.time };
        Some(self.executor.call(at, request))
    }

    /// Whether the records before position `next` have this digest.
    pub fn has(&self, next: Position, digest: &Digest) -> bool {
        self.point(next).is_some_and(|point| point.chain == *digest)
    }

    /// Returns the point before position `next`, if the chain has it.
    pub fn point(&self, next: Position) -> Option<ChainPoint> {
        let offset = next.0.checked_sub(self.start.next.0)?;
        match usize::try_from(offset).ok()?.checked_sub(1) {
            None => Some(self.start),
            Some(last) => self.records.get(last).map(|record| record.after),
        }
    }

    /// Returns the records at `next` and later.
    pub fn records_from(&self, next: Position) -> impl Iterator<Item = &ExecutedRecord> {
        let offset = next.since(self.start.next);
        self.records.range(usize::try_from(offset).unwrap_or(usize::MAX).min(self.records.len())..)
    }

    /// Returns the records in `first..next`.
    pub fn records_between(
        &self,
        first: Position,
        next: Position,
    ) -> impl Iterator<Item = &ExecutedRecord> {
        self.records_from(first).take_while(move |record| record.after.next <= next)
    }

    /// Returns the total size of the records at `next` and later.
    pub fn bytes_from(&self, next: Position) -> u64 {
        self.records_from(next).next().map_or(0, |first| self.offset() - first.offset)
    }

    /// Returns the total size of the records in `first..next`.
    pub fn bytes_between(&self, first: Position, next: Position) -> u64 {
        self.bytes_from(first).saturating_sub(self.bytes_from(next))
    }

    /// Returns the end of the longest piece that begins at `first` and ends by `until`.
    pub fn piece_end(&self, first: Position, until: Position, thresholds: &Thresholds) -> Position {
        let fits =
            |next: &Position| thresholds.is_piece(*next - first, self.bytes_between(first, *next));
        (first + 1).until(until + 1).take_while(fits).last().unwrap_or(first)
    }

    fn offset(&self) -> u64 {
        self.records.back().map_or(0, |last| last.offset + last.bytes.len() as u64)
    }

    /// Returns the record at a position.
    pub fn record(&self, position: Position) -> Option<&ExecutedRecord> {
        self.records.get(usize::try_from(position.0.checked_sub(self.start.next.0)?).ok()?)
    }

    /// Whether a record refers to this forced request.
    pub fn has_forced(&self, entry: Index) -> bool {
        self.forced.contains_key(&entry)
    }

    /// Whether a record before `position` refers to this forced request.
    pub fn has_forced_before(&self, entry: Index, position: Position) -> bool {
        self.forced.get(&entry).is_some_and(|taken| *taken < position)
    }

    /// Appends a record that the replicas skipped because its time was too far ahead.
    pub fn push_skipped(&mut self, bytes: Bytes) {
        self.push_decoded(bytes, None, None);
    }

    /// Appends and executes a record. `forced` is the request that it refers to, if any.
    pub fn push(&mut self, bytes: Bytes, forced: Option<(Index, Request)>) -> Execution {
        let record = self.executor.decode(&bytes);
        self.push_decoded(bytes, record.as_ref(), forced)
    }

    /// Like [`Self::push`], for a caller that already has the decoded record.
    pub fn push_decoded(
        &mut self,
        bytes: Bytes,
        record: Option<&ClaimedRecord>,
        forced: Option<(Index, Request)>,
    ) -> Execution {
        let position = self.tip.next;
        let claim = record.and_then(|(_, claim)| *claim);
        let record = record.map(|(record, _)| record);
        let timed = record.filter(|record| record.time >= self.tip.time);
        let time = timed.map_or(self.tip.time, |record| record.time);
        let at = Placement { position: position.0, time };
        let request = match timed.map(|record| &record.request) {
            Some(RecordRequest::Inline(request)) => Some(request),
            Some(RecordRequest::Forced(_)) => forced.as_ref().map(|(_, request)| request),
            None => None,
        };
        let (version, state, keys) = (self.version(), &mut self.state, &mut self.keys);
        let (outcome, response) = match request {
            Some(request) => self.executor.execute(at, version, request, claim, state, keys),
            None => (Executor::skip(at, keys), None),
        };
        let id = request.map(RequestId::of).unwrap_or_default();
        let needs_call = request.is_some() && response.is_none();
        let salt = request.map_or(Salt([0; 16]), |request| request.salt);
        let after =
            ChainPoint { next: position + 1, chain: chain_digest(&self.tip.chain, &bytes), time };
        self.tip = after;
        if let Some((entry, _)) = forced.as_ref().filter(|_| timed.is_some()) {
            self.forced.entry(*entry).or_insert(position);
        }
        self.records.push_back(ExecutedRecord {
            offset: self.offset(),
            bytes,
            forced,
            after,
            deadline: record.map_or(LayerTime(0), |record| record.deadline),
            salt,
            leaf: outcome.leaf(),
            needs_call,
            has_valid_time: timed.is_some(),
        });
        Execution { outcome, id, salt, response }
    }

    /// Removes the records at `next` and later, and returns their requests and deadlines. Returns
    /// `None` if the chain does not have that position.
    pub fn rewind(&mut self, next: Position) -> Option<Vec<(Request, LayerTime)>> {
        self.point(next)?;
        if next == self.tip.next {
            return Some(Vec::new());
        }
        let mut records = std::mem::take(&mut self.records);
        let keep = usize::try_from(next - self.start.next).ok()?;
        let undone = records.split_off(keep.min(records.len()));
        (self.tip, self.state) = (self.start, self.start_state.clone());
        self.keys.rewind(self.start.next.0);
        self.next_start = None;
        self.forced.clear();
        for record in records {
            match record.has_valid_time {
                true => _ = self.push(record.bytes, record.forced),
                false => self.push_skipped(record.bytes),
            }
        }
        // The base layer still has the forced requests.
        let request = |record: ExecutedRecord| Some((record.inline_request()?, record.deadline));
        Some(undone.into_iter().filter_map(request).collect())
    }

    /// Advances the checkpoint once enough records are final. Returns whether it advanced.
    pub fn settle(&mut self, settled: Position, thresholds: &Thresholds) -> bool {
        if self.executor.is_program() {
            return false;
        }
        if let Some(start) = self.next_start.take_if(|(point, _)| point.next <= settled) {
            let ChainPoint { next, time, .. } = start.0;
            self.records.retain(|record| record.after.next > next);
            (self.start, self.start_state) = start;
            self.keys.allow_rewind_to(next.0);
            self.keys.signed.forget_expired(time);
            self.forced.retain(|_, position| *position >= next);
            return true;
        }
        let is_due = self.bytes_from(self.start.next) >= thresholds.checkpoint_bytes
            || self.records.len() as u64 >= thresholds.checkpoint_records;
        if is_due && self.next_start.is_none() {
            self.next_start = Some((self.tip, self.state.clone()));
        }
        false
    }
}
