//! The records that a member has, and the state that they lead to.
//!
//! It can take records back, down to a checkpoint that is final: the state there is kept, and
//! everything behind it is executed again. Where the service runs outside, no state is here, and
//! all records are kept for its instance.

use crate::{
    execute::{At, Executor},
    keys::Keys,
    layer::Upgrade,
    record::{Asked, Claimed, Record, RequestId, chained},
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
pub struct Point {
    /// The next place.
    pub next: u64,
    /// The digest over all records before it.
    pub chain: Digest,
    /// The time of the last of them.
    pub time: UnixMillis,
}

impl Point {
    /// The beginning.
    pub const START: Self = Self { next: 0, chain: Digest::ZERO, time: UnixMillis(0) };
}

/// A record that the member has, and what came of it.
#[derive(Clone, Debug)]
pub struct Link {
    /// The record's bytes.
    pub bytes: Bytes,
    /// The request, where the record only names a forced one.
    pub forced: Option<(Index, Request)>,
    /// The order through it.
    pub after: Point,
    /// When it becomes void.
    pub end: u64,
    /// The salt of its exchange.
    pub salt: Salt,
    /// What came of it.
    pub leaf: Digest,
    /// Whether it is a record at all, and one whose time counts.
    pub is_timed: bool,
    /// Whether instances of a service that runs outside are called for it.
    is_called: bool,
    /// How many bytes the records before it have, counted from anywhere.
    offset: u64,
}

/// What an execution gave.
#[derive(Clone, Debug)]
pub struct Executed {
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
    start: (Point, State),
    /// Becomes the start once it is final.
    later: Option<(Point, State)>,
    state: State,
    keys: Keys,
    links: VecDeque<Link>,
    /// The positions of the forced requests among the links, by their entries.
    forced: BTreeMap<Index, u64>,
    upgrade: Option<Upgrade>,
    tip: Point,
    bytes: usize,
}

impl Chain {
    /// A chain that goes on from a checkpoint.
    #[must_use]
    pub fn new(executor: Executor, at: Point, state: State, keys: Keys) -> Self {
        let start = (at, state.clone());
        let (links, bytes) = (VecDeque::new(), 0);
        let (later, forced, upgrade) = (None, BTreeMap::new(), None);
        Self { executor, start, later, state, keys, links, forced, upgrade, tip: at, bytes }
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
        self.upgrade.filter(|it| it.since <= self.tip.next).map_or(1, |it| it.version)
    }

    /// Whether the service would be asked, were this the next record.
    #[must_use]
    pub fn admits(&self, time: UnixMillis, request: &Request) -> bool {
        let at = At { place: self.tip.next, time };
        self.executor.admits(at, self.version(), request, &self.keys)
    }

    /// How far it goes.
    #[must_use]
    pub fn tip(&self) -> Point {
        self.tip
    }

    /// Where it can be taken back to.
    #[must_use]
    pub fn start(&self) -> &(Point, State) {
        &self.start
    }

    /// The table of requests.
    #[must_use]
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    /// What executes its records.
    #[must_use]
    pub fn executor(&self) -> &Executor {
        &self.executor
    }

    /// What an instance is called for at a place, if anything.
    #[must_use]
    pub fn call(&self, place: u64) -> Option<Call> {
        let link = self.link(place).filter(|link| link.is_called)?;
        let request = match Record::decode_claimed(&link.bytes)?.0.asked {
            Asked::Here(request) => request,
            Asked::Forced(_) => link.forced.clone()?.1,
        };
        Some(self.executor.call(At { place, time: link.after.time }, request))
    }

    /// What a request asks.
    #[must_use]
    pub fn fingerprint(&self, request: &Request) -> RequestId {
        self.executor.fingerprint(request)
    }

    /// The order before a place, where that is known.
    #[must_use]
    pub fn point(&self, next: u64) -> Option<Point> {
        let behind = next.checked_sub(self.start.0.next)?;
        match usize::try_from(behind).ok()?.checked_sub(1) {
            None => Some(self.start.0),
            Some(last) => self.links.get(last).map(|link| link.after),
        }
    }

    /// Records from a place on.
    pub fn links_from(&self, next: u64) -> impl Iterator<Item = &Link> {
        let behind = next.saturating_sub(self.start.0.next);
        self.links.range(usize::try_from(behind).unwrap_or(usize::MAX).min(self.links.len())..)
    }

    /// Records from one position to before another.
    pub fn links_between(&self, first: u64, next: u64) -> impl Iterator<Item = &Link> {
        self.links_from(first).take_while(move |link| link.after.next <= next)
    }

    /// How many bytes the records have from a place on.
    #[must_use]
    pub fn bytes_from(&self, next: u64) -> u64 {
        self.links_from(next).next().map_or(0, |first| self.offset() - first.offset)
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
        self.links.back().map_or(0, |last| last.offset + last.bytes.len() as u64)
    }

    /// The record at a place.
    #[must_use]
    pub fn link(&self, place: u64) -> Option<&Link> {
        self.links.get(usize::try_from(place.checked_sub(self.start.0.next)?).ok()?)
    }

    /// Whether a record took this forced request already.
    #[must_use]
    pub fn has_forced(&self, entry: Index) -> bool {
        self.forced.contains_key(&entry)
    }

    /// Whether a record before a position took this forced request.
    #[must_use]
    pub fn has_forced_before(&self, entry: Index, place: u64) -> bool {
        self.forced.get(&entry).is_some_and(|taken| *taken < place)
    }

    /// Fills the next place with a record that the replicas did not execute, for its time.
    pub fn pass(&mut self, bytes: Bytes) {
        self.push_decoded(bytes, None, None);
    }

    /// Executes the next record. `forced` is the request that it only names.
    pub fn push(&mut self, bytes: Bytes, forced: Option<(Index, Request)>) -> Executed {
        let record = self.executor.decode(&bytes);
        self.push_decoded(bytes, record.as_ref(), forced)
    }

    /// The same for who has just encoded the record.
    pub fn push_decoded(
        &mut self,
        bytes: Bytes,
        record: Option<&Claimed>,
        forced: Option<(Index, Request)>,
    ) -> Executed {
        let place = self.tip.next;
        let (record, claim) = (record.map(|it| &it.0), record.and_then(|it| it.1));
        let timed = record.filter(|record| record.time >= self.tip.time);
        let time = timed.map_or(self.tip.time, |record| record.time);
        let at = At { place, time };
        let request = match timed.map(|record| &record.asked) {
            Some(Asked::Here(request)) => Some(request),
            Some(Asked::Forced(_)) => forced.as_ref().map(|(_, request)| request),
            None => None,
        };
        let executed = match request {
            Some(request) => {
                let version = self.version();
                let tables = (&mut self.state, &mut self.keys);
                let (outcome, response) =
                    self.executor.execute(at, version, (request, claim), tables);
                Executed { outcome, id: RequestId::of(request), response }
            }
            None => {
                let outcome = Executor::nothing(at, &mut self.keys);
                Executed { outcome, id: RequestId::default(), response: None }
            }
        };
        let is_called = request.is_some() && executed.response.is_none();
        let salt = request.map_or(Salt([0; 16]), |request| request.salt);
        let after = Point { next: place + 1, chain: chained(&self.tip.chain, &bytes), time };
        self.tip = after;
        self.bytes += bytes.len();
        let end = record.map_or(0, |record| record.end);
        let leaf = executed.outcome.leaf();
        let offset = self.offset();
        if let Some((entry, _)) = forced.as_ref().filter(|_| timed.is_some()) {
            self.forced.entry(*entry).or_insert(place);
        }
        self.links.push_back(Link {
            offset,
            bytes,
            forced,
            after,
            end,
            salt,
            leaf,
            is_called,
            is_timed: timed.is_some(),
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
        let mut links = std::mem::take(&mut self.links);
        let keep = usize::try_from(next - self.start.0.next).ok()?;
        let undone = links.split_off(keep.min(links.len()));
        (self.tip, self.state) = self.start.clone();
        self.keys.rewind(self.start.0.next);
        self.later = None;
        self.forced.clear();
        self.bytes = 0;
        for link in links {
            match link.is_timed {
                true => _ = self.push(link.bytes, link.forced),
                false => self.pass(link.bytes),
            }
        }
        let request = |link: Link| match Record::decode_claimed(&link.bytes)?.0.asked {
            Asked::Here(request) => Some((request, link.end)),
            // The base layer still has it.
            Asked::Forced(_) => None,
        };
        Some(undone.into_iter().filter_map(request).collect())
    }

    /// Moves the checkpoint on, as far as records are final. Whether it moved.
    pub fn settle(&mut self, settled: u64, thresholds: &Thresholds) -> bool {
        if self.executor.is_outside() {
            return false;
        }
        if let Some((at, _)) = &self.later {
            if at.next > settled {
                return false;
            }
            let behind = at.next - self.start.0.next;
            for _ in 0..behind {
                if let Some(link) = self.links.pop_front() {
                    self.bytes -= link.bytes.len();
                }
            }
            if let Some(later) = self.later.take() {
                self.start = later;
                let Point { next, time, .. } = self.start.0;
                self.keys.keep_for(next);
                self.keys.signed.forget_expired(time);
                self.forced.retain(|_, place| *place >= next);
            }
            return true;
        }
        let records = self.tip.next - self.start.0.next;
        if self.bytes as u64 >= thresholds.checkpoint_bytes
            || records >= thresholds.checkpoint_records
        {
            self.later = Some((self.tip, self.state.clone()));
        }
        false
    }
}
