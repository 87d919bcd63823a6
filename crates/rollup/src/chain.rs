//! The records that a member has, and the state that they lead to.
//!
//! It can take records back, down to a checkpoint that is final: the state there is kept, and
//! everything behind it is executed again. Where the service runs outside, no state is here, and
//! all records are kept for its instance.

use crate::{
    execute::{Executor, Placement},
    keys::KeyTable,
    layer::Upgrade,
    record::{Asked, ClaimedRecord, Record, RequestId, chain_digest},
    thresholds::Thresholds,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::receipt::Outcome;
use quorate_service::State;
use quorate_types::{Call, Digest, Index, Request, Response, Salt, UnixMillis};
use std::collections::{BTreeMap, VecDeque};

/// How far an order goes.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct ChainPoint {
    /// The next place.
    pub next: u64,
    /// The digest over all records before it.
    pub chain: Digest,
    /// The time of the last of them.
    pub time: UnixMillis,
}

impl ChainPoint {
    /// The beginning.
    pub const START: Self = Self { next: 0, chain: Digest::ZERO, time: UnixMillis(0) };
}

/// A record that the member has, and what came of it.
#[derive(Clone, Debug)]
pub struct ExecutedRecord {
    /// The record's bytes.
    pub bytes: Bytes,
    /// The request, where the record only names a forced one.
    pub forced: Option<(Index, Request)>,
    /// The order through it.
    pub after: ChainPoint,
    /// When it becomes void.
    pub deadline: u64,
    /// The salt of its exchange.
    pub salt: Salt,
    /// What came of it.
    pub leaf: Digest,
    /// Whether it is a record at all, and one whose time counts.
    pub has_valid_time: bool,
    /// Whether instances of a service that runs outside are called for it.
    needs_call: bool,
    /// How many bytes the records before it have, counted from anywhere.
    offset: u64,
}

/// What an execution gave.
#[derive(Clone, Debug)]
pub struct Execution {
    /// The outcome.
    pub outcome: Outcome,
    /// The request's name.
    pub id: RequestId,
    /// The response; none where there was nothing to execute.
    pub response: Option<Response>,
}

/// See the module.
#[derive(Debug)]
pub struct Chain {
    executor: Executor,
    start: (ChainPoint, State),
    /// Becomes the start once it is final.
    next_start: Option<(ChainPoint, State)>,
    state: State,
    keys: KeyTable,
    records: VecDeque<ExecutedRecord>,
    /// The positions of the forced requests among the links, by their entries.
    forced: BTreeMap<Index, u64>,
    upgrade: Option<Upgrade>,
    tip: ChainPoint,
    bytes: usize,
}

impl Chain {
    /// A chain that goes on from a checkpoint.
    #[must_use]
    pub fn new(executor: Executor, point: ChainPoint, state: State, keys: KeyTable) -> Self {
        let start = (point, state.clone());
        let (records, bytes) = (VecDeque::new(), 0);
        let (next_start, forced, upgrade) = (None, BTreeMap::new(), None);
        Self {
            executor,
            start,
            next_start,
            state,
            keys,
            records,
            forced,
            upgrade,
            tip: point,
            bytes,
        }
    }

    /// The upgrade that it knows of.
    #[must_use]
    pub fn upgrade(&self) -> Option<Upgrade> {
        self.upgrade
    }

    /// Executes further records under the version of their position.
    pub fn set_upgrade(&mut self, upgrade: Upgrade) {
        self.upgrade = Some(upgrade);
    }

    /// The version under which the next record is executed.
    fn version(&self) -> u32 {
        self.upgrade
            .filter(|upgrade| upgrade.since <= self.tip.next)
            .map_or(1, |upgrade| upgrade.version)
    }

    /// Whether the service would be asked, were this the next record.
    #[must_use]
    pub fn admits(&self, time: UnixMillis, request: &Request) -> bool {
        let at = Placement { position: self.tip.next, time };
        self.executor.admits(at, self.version(), request, &self.keys)
    }

    /// How far it goes.
    #[must_use]
    pub fn tip(&self) -> ChainPoint {
        self.tip
    }

    /// Where it can be taken back to.
    #[must_use]
    pub fn start(&self) -> &(ChainPoint, State) {
        &self.start
    }

    /// The table of requests.
    #[must_use]
    pub fn keys(&self) -> &KeyTable {
        &self.keys
    }

    /// What executes its records.
    #[must_use]
    pub fn executor(&self) -> &Executor {
        &self.executor
    }

    /// What an instance is called for at a place, if anything.
    #[must_use]
    pub fn call(&self, position: u64) -> Option<Call> {
        let record = self.record(position).filter(|record| record.needs_call)?;
        let request = match Record::decode_claimed(&record.bytes)?.0.asked {
            Asked::Here(request) => request,
            Asked::Forced(_) => record.forced.clone()?.1,
        };
        Some(self.executor.call(Placement { position, time: record.after.time }, request))
    }

    /// What a request asks.
    #[must_use]
    pub fn fingerprint(&self, request: &Request) -> RequestId {
        self.executor.fingerprint(request)
    }

    /// The order before a place, where that is known.
    #[must_use]
    pub fn point(&self, next: u64) -> Option<ChainPoint> {
        let offset = next.checked_sub(self.start.0.next)?;
        match usize::try_from(offset).ok()?.checked_sub(1) {
            None => Some(self.start.0),
            Some(last) => self.records.get(last).map(|record| record.after),
        }
    }

    /// Records from a place on.
    pub fn records_from(&self, next: u64) -> impl Iterator<Item = &ExecutedRecord> {
        let offset = next.saturating_sub(self.start.0.next);
        self.records.range(usize::try_from(offset).unwrap_or(usize::MAX).min(self.records.len())..)
    }

    /// Records from one position to before another.
    pub fn records_between(&self, first: u64, next: u64) -> impl Iterator<Item = &ExecutedRecord> {
        self.records_from(first).take_while(move |record| record.after.next <= next)
    }

    /// How many bytes the records have from a place on.
    #[must_use]
    pub fn bytes_from(&self, next: u64) -> u64 {
        self.records_from(next).next().map_or(0, |first| self.offset() - first.offset)
    }

    /// How many bytes the records have from one position to before another.
    #[must_use]
    pub fn bytes_between(&self, first: u64, next: u64) -> u64 {
        self.bytes_from(first).saturating_sub(self.bytes_from(next))
    }

    /// Where the piece ends that begins at `first`, at `until` at the latest.
    #[must_use]
    pub fn piece_end(&self, first: u64, until: u64, thresholds: &Thresholds) -> u64 {
        let fits = |next: &u64| thresholds.is_piece(next - first, self.bytes_between(first, *next));
        (first + 1..=until).take_while(fits).last().unwrap_or(first)
    }

    fn offset(&self) -> u64 {
        self.records.back().map_or(0, |last| last.offset + last.bytes.len() as u64)
    }

    /// The record at a place.
    #[must_use]
    pub fn record(&self, position: u64) -> Option<&ExecutedRecord> {
        self.records.get(usize::try_from(position.checked_sub(self.start.0.next)?).ok()?)
    }

    /// Whether a record took this forced request already.
    #[must_use]
    pub fn has_forced(&self, entry: Index) -> bool {
        self.forced.contains_key(&entry)
    }

    /// Whether a record before a position took this forced request.
    #[must_use]
    pub fn has_forced_before(&self, entry: Index, position: u64) -> bool {
        self.forced.get(&entry).is_some_and(|taken| *taken < position)
    }

    /// Fills the next place with a record that the replicas did not execute, for its time.
    pub fn push_skipped(&mut self, bytes: Bytes) {
        self.push_decoded(bytes, None, None);
    }

    /// Executes the next record. `forced` is the request that it only names.
    pub fn push(&mut self, bytes: Bytes, forced: Option<(Index, Request)>) -> Execution {
        let record = self.executor.decode(&bytes);
        self.push_decoded(bytes, record.as_ref(), forced)
    }

    /// The same for who has just encoded the record.
    pub fn push_decoded(
        &mut self,
        bytes: Bytes,
        record: Option<&ClaimedRecord>,
        forced: Option<(Index, Request)>,
    ) -> Execution {
        let position = self.tip.next;
        let (record, claim) =
            (record.map(|claimed| &claimed.0), record.and_then(|claimed| claimed.1));
        let timed = record.filter(|record| record.time >= self.tip.time);
        let time = timed.map_or(self.tip.time, |record| record.time);
        let at = Placement { position, time };
        let request = match timed.map(|record| &record.asked) {
            Some(Asked::Here(request)) => Some(request),
            Some(Asked::Forced(_)) => forced.as_ref().map(|(_, request)| request),
            None => None,
        };
        let executed = match request {
            Some(request) => {
                let version = self.version();
                let (state, keys) = (&mut self.state, &mut self.keys);
                let (outcome, response) =
                    self.executor.execute(at, version, request, claim, state, keys);
                Execution { outcome, id: RequestId::of(request), response }
            }
            None => {
                let outcome = Executor::skip(at, &mut self.keys);
                Execution { outcome, id: RequestId::default(), response: None }
            }
        };
        let needs_call = request.is_some() && executed.response.is_none();
        let salt = request.map_or(Salt([0; 16]), |request| request.salt);
        let after =
            ChainPoint { next: position + 1, chain: chain_digest(&self.tip.chain, &bytes), time };
        self.tip = after;
        self.bytes += bytes.len();
        let deadline = record.map_or(0, |record| record.deadline);
        let leaf = executed.outcome.leaf();
        let offset = self.offset();
        if let Some((entry, _)) = forced.as_ref().filter(|_| timed.is_some()) {
            self.forced.entry(*entry).or_insert(position);
        }
        self.records.push_back(ExecutedRecord {
            offset,
            bytes,
            forced,
            after,
            deadline,
            salt,
            leaf,
            needs_call,
            has_valid_time: timed.is_some(),
        });
        executed
    }

    /// Takes back everything from a place on, and gives the requests that this undoes, with their
    /// deadlines. `None` where the place is not known any more.
    pub fn rewind(&mut self, next: u64) -> Option<Vec<(Request, u64)>> {
        self.point(next)?;
        if next == self.tip.next {
            return Some(Vec::new());
        }
        let mut records = std::mem::take(&mut self.records);
        let keep = usize::try_from(next - self.start.0.next).ok()?;
        let undone = records.split_off(keep.min(records.len()));
        (self.tip, self.state) = self.start.clone();
        self.keys.rewind(self.start.0.next);
        self.next_start = None;
        self.forced.clear();
        self.bytes = 0;
        for record in records {
            match record.has_valid_time {
                true => _ = self.push(record.bytes, record.forced),
                false => self.push_skipped(record.bytes),
            }
        }
        let request = |record: ExecutedRecord| match Record::decode_claimed(&record.bytes)?.0.asked
        {
            Asked::Here(request) => Some((request, record.deadline)),
            // The base layer still has it.
            Asked::Forced(_) => None,
        };
        Some(undone.into_iter().filter_map(request).collect())
    }

    /// Moves the checkpoint on, as far as records are final. Whether it moved.
    pub fn settle(&mut self, settled: u64, thresholds: &Thresholds) -> bool {
        if self.executor.is_program() {
            return false;
        }
        if let Some((point, _)) = &self.next_start {
            if point.next > settled {
                return false;
            }
            let count = point.next - self.start.0.next;
            for _ in 0..count {
                if let Some(record) = self.records.pop_front() {
                    self.bytes -= record.bytes.len();
                }
            }
            if let Some(next_start) = self.next_start.take() {
                self.start = next_start;
                let ChainPoint { next, time, .. } = self.start.0;
                self.keys.allow_rewind_to(next);
                self.keys.signed.forget_expired(time);
                self.forced.retain(|_, position| *position >= next);
            }
            return true;
        }
        let records = self.tip.next - self.start.0.next;
        if self.bytes as u64 >= thresholds.checkpoint_bytes
            || records >= thresholds.checkpoint_records
        {
            self.next_start = Some((self.tip, self.state.clone()));
        }
        false
    }
}
