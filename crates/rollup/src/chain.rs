//! A sequencer's records, and the state that results from them.
//!
//! The chain can roll back as far as its checkpoint, which is final: it restores that state and
//! executes the remaining records again. If the service is a program, the chain holds no service
//! state, and the program's instance executes the records later.

use crate::{
    execute::{Executor, Placement},
    keys::{KeyEntry, KeyTable},
    layer::Upgrade,
    record::{ClaimedRecord, Record, RecordRequest, RequestId, chain_digest},
    rules::LayerRules,
    taken::TakenRequests,
    thresholds::{INLINE_BYTES_MAX, Thresholds},
    units::{LayerTime, Position},
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::receipt::Outcome;
use quorate_service::State;
use quorate_types::{Call, Digest, Index, Request, Response, Salt, UnixMillis};
use std::collections::{BTreeMap, VecDeque};

/// About the memory that a record takes besides its bytes.
const RECORD_OVERHEAD_BYTES: u64 = 512;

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
    /// The size of the forced request that the record refers to.
    fn forced_bytes(&self) -> u64 {
        self.forced.as_ref().map_or(0, |(_, request)| request.bytes() as u64)
    }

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
    /// The forced requests before the checkpoint.
    pub(crate) taken: TakenRequests,
    /// The total size of the forced requests in `records`.
    forced_bytes: u64,
    /// The versions of the program, by the first position that each executes.
    pub(crate) deployments: BTreeMap<Position, Digest>,
    pub(crate) rules: LayerRules,
    /// The newest known upgrade, which determines the version for later records.
    pub(crate) upgrade: Option<Upgrade>,
    tip: ChainPoint,
}

impl Chain {
    /// Creates a chain that continues from a checkpoint.
    pub fn new(
        executor: Executor,
        rules: LayerRules,
        tip: ChainPoint,
        state: State,
        mut keys: KeyTable,
    ) -> Self {
        keys.allow_rewind_to(tip.next.0);
        Self {
            executor,
            start: tip,
            start_state: state.clone(),
            next_start: None,
            state,
            keys,
            records: VecDeque::new(),
            forced: BTreeMap::new(),
            taken: TakenRequests::default(),
            forced_bytes: 0,
            deployments: BTreeMap::new(),
            rules,
            upgrade: None,
            tip,
        }
    }

    /// Discards all records, and continues from a later final state.
    pub(crate) fn jump_to(&mut self, tip: ChainPoint, state: State, mut keys: KeyTable) {
        keys.allow_rewind_to(tip.next.0);
        (self.start, self.start_state, self.next_start) = (tip, state.clone(), None);
        (self.tip, self.state, self.keys) = (tip, state, keys);
        self.records.clear();
        self.forced.clear();
        self.deployments.clear();
        self.forced_bytes = 0;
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
        let (mut end, mut forced_bytes) = (first, 0);
        for record in self.records_between(first, until) {
            let next = record.after.next;
            // The write-ahead log stores a piece together with its forced requests.
            if forced_bytes > INLINE_BYTES_MAX as u64
                || !thresholds.is_piece(next - first, self.bytes_between(first, next))
            {
                break;
            }
            (end, forced_bytes) = (next, forced_bytes + record.forced_bytes());
        }
        end
    }

    /// Returns the first switch of the program after `position`, if the chain has reached it.
    pub(crate) fn switch_after(&self, position: Position) -> Option<Position> {
        let distance = self.rules.checkpoint_positions.filter(|_| self.executor.is_program());
        let checkpoint = distance.map(|it| Position(position.0 / it * it).saturating_add(it));
        let deployment = self.deployments.range(position + 1..).next().map(|(next, _)| *next);
        checkpoint.into_iter().chain(deployment).min().filter(|next| *next <= self.tip.next)
    }

    /// Returns the version of the program that takes over at this position, if one does.
    pub(crate) fn deployment_at(&self, position: Position) -> Option<Digest> {
        self.deployments.get(&position).copied()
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
        self.forced.contains_key(&entry) || self.taken.contains(entry)
    }

    /// Whether a record before `position` refers to this forced request.
    pub fn has_forced_before(&self, entry: Index, position: Position) -> bool {
        self.forced.get(&entry).is_some_and(|taken| *taken < position) || self.taken.contains(entry)
    }

    /// Appends a record that the replicas skipped because its time was too far ahead.
    pub fn push_skipped(&mut self, bytes: Bytes) {
        self.push_decoded(bytes, None, None);
    }

    /// Appends a record that the replicas executed, unless its time is after `latest_ms`.
    pub(crate) fn push_final(
        &mut self,
        bytes: Bytes,
        forced: Option<(Index, Request)>,
        latest_ms: u64,
    ) {
        let record = self.executor.decode(&bytes).filter(|(record, _)| record.time.0 <= latest_ms);
        let forced = forced.filter(|(entry, _)| record.is_some() && !self.has_forced(*entry));
        self.push_decoded(bytes, record.as_ref(), forced);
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
        let is_forced = timed.is_some_and(|it| matches!(it.request, RecordRequest::Forced(_)));
        let deployed =
            request.filter(|_| is_forced).and_then(|it| self.executor.deployed_version(it));
        self.deployments.extend(deployed.map(|version| (position + 1, version)));
        let request = request.filter(|_| deployed.is_none());
        let (version, state, keys) = (self.version(), &mut self.state, &mut self.keys);
        let (outcome, response) = match request {
            Some(request) => self.executor.execute(at, version, request, claim, state, keys),
            None => (Executor::skip(at, keys), None),
        };
        // The key table has the id already, unless the request was refused.
        let known = self.keys.get(position.0).filter(|entry| **entry != KeyEntry::default());
        let id = known.map(|entry| entry.id).or_else(|| request.map(RequestId::of));
        let needs_call = request.is_some() && response.is_none();
        let salt = request.map_or(Salt([0; 16]), |request| request.salt);
        let after =
            ChainPoint { next: position + 1, chain: chain_digest(&self.tip.chain, &bytes), time };
        self.tip = after;
        if let Some((entry, _)) = forced.as_ref().filter(|_| timed.is_some()) {
            self.forced.entry(*entry).or_insert(position);
        }
        let record = ExecutedRecord {
            offset: self.offset(),
            bytes,
            forced,
            after,
            deadline: record.map_or(LayerTime(0), |record| record.deadline),
            salt,
            leaf: outcome.leaf(),
            needs_call,
            has_valid_time: timed.is_some(),
        };
        self.forced_bytes += record.forced_bytes();
        self.records.push_back(record);
        Execution { outcome, id: id.unwrap_or_default(), salt, response }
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
        self.forced_bytes = 0;
        self.deployments.retain(|position, _| *position <= self.start.next);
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

    /// The number of records since the checkpoint.
    pub(crate) fn record_count(&self) -> u64 {
        self.records.len() as u64
    }

    /// Whether the records since the checkpoint exceed a multiple of the thresholds. A large state
    /// is saved less often, so that checkpoints stay a fraction of all writes.
    pub(crate) fn exceeds(&self, factor: u64, thresholds: &Thresholds) -> bool {
        let bytes = self.bytes_from(self.start.next) + self.forced_bytes;
        let is_large = self.state.bytes() > Thresholds::MAX.checkpoint_bytes;
        match is_large {
            true => {
                bytes + self.record_count() * RECORD_OVERHEAD_BYTES
                    >= factor * self.state.bytes() / 2
            }
            false => {
                bytes >= factor * thresholds.checkpoint_bytes
                    || self.record_count() >= factor * thresholds.checkpoint_records
            }
        }
    }

    /// Sets the state aside when a checkpoint is due, and makes it the checkpoint once `limit` has
    /// reached it. No record before `limit` may be rolled back. Returns whether it advanced.
    pub fn settle(&mut self, limit: Position, thresholds: &Thresholds) -> bool {
        if let Some((point, state)) = self.next_start.take_if(|(point, _)| point.next <= limit) {
            self.start_state = state;
            self.drop_before(point);
            return true;
        }
        if self.next_start.is_none() && self.exceeds(1, thresholds) {
            self.next_start = Some((self.tip, self.state.clone()));
        }
        false
    }

    /// Moves the checkpoint to a final point. The caller sets the service's state, if there is one.
    pub(crate) fn drop_before(&mut self, point: ChainPoint) {
        while let Some(record) = self.records.pop_front() {
            if record.after.next > point.next {
                self.records.push_front(record);
                break;
            }
            self.forced_bytes -= record.forced_bytes();
        }
        self.start = point;
        self.keys.allow_rewind_to(point.next.0);
        self.keys.signed.forget_expired(point.time);
        let dropped = self.forced.iter().filter(|(_, position)| **position < point.next);
        dropped.for_each(|(entry, _)| self.taken.add(*entry));
        self.forced.retain(|_, position| *position >= point.next);
        self.deployments.retain(|position, _| *position >= point.next);
    }
}
