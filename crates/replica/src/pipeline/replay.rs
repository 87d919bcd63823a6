//! The replay table: remembers executed requests by client and key, so that each runs at most once
//! (rule `bounded-deduplication`).
//!
//! The table is replicated state, so all replicas decide equally, also after a restart. It
//! remembers a request for a fixed number of entries. It remembers a signed request for at least
//! [`SIGNED_KEPT`], because its signature is accepted for half of that time.
//!
//! # What the root covers
//!
//! Records come and go in the order of the log. So the map holds them in blocks of [`BLOCK`]
//! indices; slots append to the newest block, and old blocks are dropped whole. A request thus
//! costs a share of one block instead of two updates of the tree. Signed and unsigned requests have
//! separate blocks. A block stays until its last record is forgotten. The slot's index and time
//! determine which of its records are already forgotten, so a table that is restored from the map
//! remembers exactly what the original does.
//!
//! | in the map | bytes |
//! |---|---|
//! | key | 0 for unsigned and 1 for signed requests, then the block's number in 8 bytes big-endian |
//! | value | [`ReplayKey`] and [`SeenRequest`] of each record, by ascending index; see `record` |
//!
//! # Rule `bounded-deduplication`
//!
//! Replicas recognise a repeated request by its client and `Idempotency-Key`, or else by its salt,
//! a random value in each request. With hardening, different requests without a key may share a
//! salt. The table is replicated state, and its window is counted in entries.

mod answers;
mod bounds;
mod keys;
mod record;

pub use answers::ANSWERS_KEPT;
pub use bounds::StatedBounds;

use answers::KeptAnswers;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use keys::Keys;
use quorate_proof::idempotency::quoted_form;
use quorate_proof::{ChainRules, Client, client_of, request_check::ANONYMOUS_KEY_LEAST, sha256};
use quorate_service::State;
use quorate_types::{
    Digest, Index, QueueUsage, Request, Response, Salt, Sha256, UnixMillis,
    bug::{Bug, seeded},
};
use record::Remembered;
use std::{collections::VecDeque, time::Duration};

/// The shortest time for which a signed request is remembered, in agreed time.
pub const SIGNED_KEPT: Duration = Duration::from_secs(600);

/// How far a client signature's `created` may differ from the slot's agreed time.
pub const SIGNED_WINDOW: Duration = Duration::from_secs(300);

/// The record of one request.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct SeenRequest {
    /// The index of its entry.
    pub index: Index,
    /// The agreed time of its slot.
    pub time: UnixMillis,
    /// The salt of its first exchange.
    pub salt: Salt,
    /// Its fingerprint, by `quorate_proof::FieldRules::fingerprint`.
    pub fingerprint: Digest,
    /// Its fingerprint with credentials, which the first answer's proof covers. Under rules V1, a
    /// retry always has the same credentials, and this is the salted digest of the exchange.
    pub full_fingerprint: Digest,
    /// Whether the client signed it.
    pub signed: bool,
}

/// The key under which the table remembers a request.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ReplayKey(Digest);

impl ReplayKey {
    /// The request's key under a chain's rules. Under rules V2, an `Idempotency-Key` of 128 bits
    /// identifies an unsigned request by itself, even after its credentials were refreshed. A
    /// client that signs has its own keys.
    #[must_use]
    pub fn under(chain: ChainRules, request: &Request) -> Self {
        match request.field("idempotency-key").map(quoted_form) {
            // The length includes the two quotes.
            Some(key)
                if chain >= ChainRules::V2
                    && request.signature.is_none()
                    && key.len() >= ANONYMOUS_KEY_LEAST + 2 =>
            {
                Self::of_client(Client::Anonymous, &key)
            }
            _ => Self::of(request),
        }
    }

    /// The key from the client and its `Idempotency-Key`, or from the salt if there is none.
    #[must_use]
    pub fn of(request: &Request) -> Self {
        match request.field("idempotency-key") {
            Some(key) => Self::of_client(client_of(request), &quoted_form(key)),
            None => Self::salted(&request.salt),
        }
    }

    fn of_client(client: Client, key: &str) -> Self {
        let mut bytes = Vec::with_capacity(64 + key.len());
        bytes.extend_from_slice(b"quorate-replay-key/1");
        match client {
            Client::Key(key) => {
                bytes.push(1);
                bytes.extend_from_slice(&key.0);
            }
            Client::Authorization(digest) => {
                bytes.push(2);
                bytes.extend_from_slice(&digest.0);
            }
            Client::Anonymous => bytes.push(3),
        }
        bytes.extend_from_slice(key.as_bytes());
        Self(sha256(&bytes))
    }

    /// The key from the salt. It is for requests without an `Idempotency-Key`, and for those
    /// answered with 401 or 422, which must not replace the key's first request.
    #[must_use]
    pub fn salted(salt: &Salt) -> Self {
        Self(Sha256::of(&[b"quorate-replay-salt/1", &salt.0]))
    }

    /// The key of a request without an `Idempotency-Key` whose salt another request has used.
    pub(crate) fn displaced(salt: &Salt, full_fingerprint: &Digest) -> Self {
        Self(Sha256::of(&[b"quorate-replay-displaced/1", &salt.0, &full_fingerprint.0]))
    }
}

/// The number of indices per block.
pub const BLOCK: u64 = 32;

/// Where the map holds the last request that ended an epoch. The other map is the service's.
const DECISION_KEY: [u8; 9] = [3, 0, 0, 0, 0, 0, 0, 0, 0];

/// The replay table.
#[derive(Clone)]
pub struct ReplayTable {
    chain: ChainRules,
    map: State,
    /// The index of each key's record, for lookups.
    keys: Keys,
    plain: Queue,
    signed: Queue,
    answers: KeptAnswers,
    window: u64,
    signed_max: usize,
}

/// The signed or the unsigned records, oldest first. There may be a million, so only the map holds
/// most of them. The queue also holds the oldest block, which is forgotten next, and the newest
/// block, which it writes to the map before the next root.
#[derive(Clone)]
struct Queue {
    chain: ChainRules,
    signed: bool,
    /// The number of remembered records.
    len: usize,
    /// The numbers of their blocks, oldest first.
    blocks: VecDeque<u64>,
    /// The oldest block's records that are still remembered.
    oldest: VecDeque<Remembered>,
    /// The bytes of the newest block.
    newest: Vec<u8>,
    /// Whether the map has an older version of the newest block.
    is_stale: bool,
}

impl ReplayTable {
    /// Creates an empty table that remembers `window` entries and up to `signed_max` signed
    /// requests.
    #[must_use]
    pub fn new(chain: ChainRules, window: u64, signed_max: usize) -> Self {
        let [plain, signed] = [false, true].map(|signed| Queue::new(chain, signed));
        let map = State::new();
        let keys = Keys::new();
        let answers = KeptAnswers::default();
        Self { chain, map, keys, plain, signed, answers, window, signed_max }
    }

    /// Restores a table from its map. `next` is the next index, and `now` the last slot's agreed
    /// time.
    ///
    /// # Errors
    /// The reason, if the map is not a valid table. The map was certified, so its signers have
    /// broken an invariant.
    pub fn restore(
        chain: ChainRules,
        map: State,
        next: Index,
        now: UnixMillis,
        window: u64,
        signed_max: usize,
    ) -> Result<Self, &'static str> {
        let mut table = Self::new(chain, window, signed_max);
        let mut blocks = Vec::with_capacity(map.len());
        let mut answers = Vec::new();
        for (key, bytes) in map.iter() {
            let (kind, number) = key.split_first().ok_or("a replay block has no kind")?;
            let number = number.try_into().map_err(|_| "a replay block has no number")?;
            let signed = match *kind {
                0 => false,
                1 => true,
                answers::KIND if chain >= ChainRules::V2 => {
                    answers.push((Index(u64::from_be_bytes(number)), bytes.len()));
                    continue;
                }
                _ if key[..] == DECISION_KEY || key[..] == answers::PERIOD_KEY => continue,
                _ => return Err("a replay block has an unknown kind"),
            };
            blocks.push((u64::from_be_bytes(number), signed, bytes));
        }
        blocks.sort_unstable_by_key(|(number, ..)| *number);
        for (number, signed, bytes) in blocks {
            let queue = if signed { &mut table.signed } else { &mut table.plain };
            for Remembered { key, seen } in queue.restore_block(number, bytes)? {
                // A key may be in the map twice if its first record is forgotten.
                let before = table.keys.get(&key).unwrap_or_default();
                table.keys.insert(key, seen.index.max(before));
            }
        }
        answers.sort_unstable();
        answers.into_iter().for_each(|(index, bytes)| table.answers.note(index, bytes));
        if seeded(Bug::RestoredTableNeverForgets) {
            table.window = u64::MAX;
        }
        table.map = map;
        table.evict(next, now);
        Ok(table)
    }

    /// The record under a key.
    #[must_use]
    pub fn lookup(&self, key: &ReplayKey) -> Option<SeenRequest> {
        let index = self.keys.get(&self.short_key(key))?;
        self.plain.at(index, &self.map).or_else(|| self.signed.at(index, &self.map))
    }

    /// The key as the table stores it.
    fn short_key(&self, key: &ReplayKey) -> ReplayKey {
        ReplayKey(record::short(self.chain, &key.0))
    }

    /// Whether a record matches a request's fingerprints, without and with credentials.
    pub(crate) fn matches(&self, seen: &SeenRequest, plain: &Digest, full: &Digest) -> [bool; 2] {
        let same = seen.fingerprint == record::short(self.chain, plain);
        let same_full = seen.full_fingerprint == record::short_full_fingerprint(self.chain, full);
        [same, same && (same_full || self.chain == ChainRules::V1)]
    }

    /// Keeps an answer for retries with other credentials.
    pub(crate) fn keep_answer(&mut self, index: Index, answer: &Response) {
        self.answers.keep(index, answer, &mut self.map);
    }

    /// The answer of an entry, if the table still has it.
    pub(crate) fn answer(&self, index: Index) -> Option<Response> {
        self.answers.get(index, &self.map)
    }

    pub(crate) fn decision(&self) -> Option<&[u8]> {
        self.map.get(DECISION_KEY).map(|it| &it[..])
    }

    pub(crate) fn set_decision(&mut self, body: &[u8]) {
        self.map.put(DECISION_KEY, Bytes::copy_from_slice(body));
    }

    /// Whether the table has no room for another signed request. The caller then answers 503.
    #[must_use]
    pub fn is_full(&self, now: UnixMillis) -> bool {
        self.signed.len >= self.signed_max
            && self.signed.oldest.front().is_some_and(|oldest| is_young(oldest.seen.time, now))
    }

    /// Makes further changes cheaper, if they are few and will be rolled back.
    pub(crate) fn expect_rollback(&mut self) {
        self.keys.begin_overlay();
    }

    /// Remembers a request under a free key. Its index must be above all earlier ones.
    pub fn insert(&mut self, key: ReplayKey, seen: &SeenRequest) {
        let key = self.short_key(&key);
        self.keys.insert(key, seen.index);
        let queue = if seen.signed { &mut self.signed } else { &mut self.plain };
        queue.push(Remembered { key, seen: *seen }, &mut self.map);
    }

    /// Forgets the records before the window. `next` is the next index.
    pub fn evict(&mut self, next: Index, now: UnixMillis) {
        let window = self.window.saturating_sub(u64::from(seeded(Bug::ReplayForgetsEarly)));
        let oldest = Index(next.0.saturating_sub(window));
        let Self { map, keys, plain, signed, answers, .. } = self;
        answers.evict(oldest, map);
        // A later entry may have the same key.
        let mut forget = |Remembered { key, seen }: &Remembered| keys.remove(key, seen.index);
        plain.pop_while(map, |seen| seen.index < oldest, &mut forget);
        let is_old = |seen: &SeenRequest| {
            let young = is_young(seen.time, now) && !seeded(Bug::SignedForgottenEarly);
            seen.index < oldest && !young
        };
        signed.pop_while(map, is_old, &mut forget);
    }

    /// Drops the answers that may be too old. The slot that begins at the entry `first` has moved
    /// the agreed time between these `times`.
    pub(crate) fn expire_answers(&mut self, first: Index, times: [UnixMillis; 2]) {
        self.answers.expire(first, times, &mut self.map);
    }

    /// The table's root.
    pub fn root(&mut self) -> Digest {
        self.plain.save(&mut self.map);
        self.signed.save(&mut self.map);
        self.map.root()
    }

    /// The map that snapshots hold. It is up to date only after [`Self::root`].
    #[must_use]
    pub fn map(&self) -> &State {
        &self.map
    }

    pub(crate) fn check_invariants(&self) {
        for queue in [&self.plain, &self.signed] {
            let has_block = !queue.blocks.is_empty();
            assert!(has_block || queue.oldest.is_empty(), "a remembered record is in a block");
            assert!(has_block || !queue.is_stale, "only an existing block waits to be saved");
        }
    }

    /// The size and the bound of each collection. A slot adds at most `items_max` records, and old
    /// records are forgotten at its end.
    pub(crate) fn queue_usage(&self, items_max: u64) -> [QueueUsage; 4] {
        let plain = self.window.saturating_add(items_max);
        // Old records stay within the window. New ones are refused when there are too many.
        let signed = (self.signed_max as u64).max(self.window).saturating_add(items_max);
        [
            QueueUsage::new("replay.unsigned", self.plain.len, plain),
            QueueUsage::new("replay.signed", self.signed.len, signed),
            QueueUsage::new("replay.keys", self.keys.len(), plain.saturating_add(signed)),
            QueueUsage::new("replay.answers", self.answers.len(), answers::ANSWERS_MAX as u64),
        ]
    }
}

impl Queue {
    fn new(chain: ChainRules, signed: bool) -> Self {
        let blocks = VecDeque::new();
        let oldest = VecDeque::new();
        let newest = Vec::new();
        Self { chain, signed, len: 0, blocks, oldest, newest, is_stale: false }
    }

    /// The record at an index.
    fn at(&self, index: Index, map: &State) -> Option<SeenRequest> {
        let found = self.read(block_of(index), map).find(|it| it.seen.index == index);
        found.map(|it| it.seen)
    }

    /// The records of a block.
    fn read<'a>(&'a self, number: u64, map: &'a State) -> impl Iterator<Item = Remembered> + 'a {
        let mut rest = match self.blocks.back() {
            Some(newest) if *newest == number => &self.newest[..],
            _ => map.get(self.key(number)).map_or(&[][..], |bytes| bytes),
        };
        // A block holds only valid records: `push` wrote them, or `restore_block` checked them.
        std::iter::from_fn(move || Remembered::read(self.chain, number, self.signed, &mut rest))
    }

    /// The key of a block in the map.
    fn key(&self, number: u64) -> [u8; 9] {
        let mut key = [u8::from(self.signed); 9];
        key[1..].copy_from_slice(&number.to_be_bytes());
        key
    }

    /// Restores the records of a block that is newer than all earlier ones.
    fn restore_block(
        &mut self,
        number: u64,
        bytes: &Bytes,
    ) -> Result<Vec<Remembered>, &'static str> {
        let mut records: Vec<Remembered> = Vec::with_capacity(BLOCK as usize);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let it = Remembered::read(self.chain, number, self.signed, &mut rest);
            let it = it.ok_or("a record is malformed")?;
            let follows = records.last().is_none_or(|last| last.seen.index < it.seen.index);
            if !follows || block_of(it.seen.index) != number || it.seen.signed != self.signed {
                return Err("a record is in a block where it does not belong");
            }
            records.push(it);
        }
        if records.is_empty() {
            return Err("a replay block is empty");
        }
        if self.blocks.is_empty() {
            self.oldest.extend(&records);
        }
        self.len += records.len();
        self.blocks.push_back(number);
        self.newest = bytes.to_vec();
        Ok(records)
    }

    fn push(&mut self, remembered: Remembered, map: &mut State) {
        let number = block_of(remembered.seen.index);
        if self.blocks.back() != Some(&number) {
            self.save(map);
            self.blocks.push_back(number);
            self.newest.clear();
        }
        remembered.write(self.chain, &mut self.newest);
        self.is_stale = true;
        self.len += 1;
        if self.blocks.len() == 1 {
            self.oldest.push_back(remembered);
        }
    }

    /// Forgets the oldest records while `is_old` holds, and drops blocks that become empty.
    fn pop_while(
        &mut self,
        map: &mut State,
        is_old: impl Fn(&SeenRequest) -> bool,
        forget: &mut impl FnMut(&Remembered),
    ) {
        while let Some(oldest) = self.oldest.front().copied().filter(|it| is_old(&it.seen)) {
            self.oldest.pop_front();
            self.len -= 1;
            forget(&oldest);
            if self.oldest.is_empty() {
                self.drop_block(map);
            }
        }
    }

    /// Drops the oldest block, and reads the next one.
    fn drop_block(&mut self, map: &mut State) {
        if let Some(number) = self.blocks.pop_front() {
            map.delete(self.key(number));
        }
        match self.blocks.front() {
            Some(next) => self.oldest = self.read(*next, map).collect(),
            None => self.is_stale = false,
        }
    }

    /// Writes the newest block to the map.
    fn save(&mut self, map: &mut State) {
        if std::mem::take(&mut self.is_stale)
            && let Some(newest) = self.blocks.back()
        {
            map.put(self.key(*newest), Bytes::copy_from_slice(&self.newest));
        }
    }
}

fn block_of(index: Index) -> u64 {
    index.0 / BLOCK
}

fn is_young(time: UnixMillis, now: UnixMillis) -> bool {
    time.distance(now) < SIGNED_KEPT
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    const WINDOW: u64 = 40;
    const BOTH: [ChainRules; 2] = [ChainRules::V1, ChainRules::V2];

    fn key(number: u64) -> ReplayKey {
        let mut bytes = [0; 32];
        bytes[..16].fill(number as u8);
        ReplayKey(Digest(bytes))
    }

    fn seen(index: Index, time: UnixMillis, signed: bool) -> SeenRequest {
        let salt = Salt([1; 16]);
        let fingerprint = Digest([0; 32]);
        let full_fingerprint = Digest([0; 32]);
        SeenRequest { index, time, salt, fingerprint, full_fingerprint, signed }
    }

    fn restored(table: &ReplayTable, at: (Index, UnixMillis)) -> ReplayTable {
        ReplayTable::restore(table.chain, table.map().clone(), at.0, at.1, WINDOW, 100).unwrap()
    }

    /// Compares a table that never stops with a model, and with a table that is restored every few
    /// entries. Keys are reused as soon as they are forgotten.
    #[test]
    fn a_table_restored_at_any_time_knows_and_forgets_what_the_original_does() {
        BOTH.into_iter().for_each(compare_with_restored);
    }

    fn compare_with_restored(chain: ChainRules) {
        let mut original = ReplayTable::new(chain, WINDOW, 100);
        let mut stopped = original.clone();
        let mut known: BTreeMap<ReplayKey, SeenRequest> = BTreeMap::new();
        let mut random = 1_u64;
        let mut time = UnixMillis(1);
        for n in 1..2_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(n);
            let key = key(random >> 33 & 0x7f);
            let signed = random >> 41 & 3 == 0;
            if original.lookup(&key).is_none() {
                let seen = seen(Index(n), time, signed);
                original.insert(key, &seen);
                stopped.insert(key, &seen);
                known.insert(key, seen);
            }
            time.0 += random >> 50 & 0x3fff;
            let next = Index(n + 1);
            original.evict(next, time);
            stopped.evict(next, time);
            known.retain(|_, seen| {
                seen.index.0 + WINDOW >= next.0 || seen.signed && is_young(seen.time, time)
            });
            assert_eq!(original.root(), stopped.root(), "after entry {n}");
            if random >> 45 & 7 == 0 {
                stopped = restored(&original, (next, time));
            }
            for table in [&original, &stopped] {
                let known_keys: Vec<_> = known.keys().collect();
                assert_eq!(table.keys.keys().collect::<Vec<_>>(), known_keys, "after entry {n}");
                let remembered = table.lookup(&key).map(|it| (it.index, it.signed, it.salt));
                let known = known.get(&key).map(|it| (it.index, it.signed, it.salt));
                assert_eq!(remembered, known);
            }
        }
        assert!(known.values().any(|seen| seen.signed && seen.index.0 + WINDOW < 2_000));
        // Empty blocks are gone.
        let plain = original.map().iter().filter(|(key, _)| key[0] == 0).count();
        assert_eq!(plain, original.plain.blocks.len());
        assert!(plain <= WINDOW.div_ceil(BLOCK) as usize + 1, "{plain} blocks");
    }

    #[test]
    fn a_map_that_is_not_a_valid_table_is_refused() {
        let at = (Index(5), UnixMillis(1));
        let mut table = ReplayTable::new(ChainRules::V1, WINDOW, 100);
        for index in 1..5 {
            table.insert(key(index), &seen(Index(index), UnixMillis(1), false));
        }
        table.root();
        let (block, bytes) = table.map().iter().next().map(|(k, c)| (k.to_vec(), c)).unwrap();
        let bytes = bytes.clone();
        let restore = |key: &[u8], bytes: Bytes| {
            let mut map = State::new();
            map.put(key, bytes);
            let restored = ReplayTable::restore(ChainRules::V1, map, at.0, at.1, WINDOW, 100);
            restored.map(|table| table.keys.len())
        };
        assert_eq!(restore(&block, bytes.clone()), Ok(4));
        let short = bytes.slice(1..);
        let half = bytes.slice(..bytes.len() / 2 + 1);
        let twice = [&bytes[..], &bytes].concat();
        let signed = [1; 9];
        let other = [0, 0, 0, 0, 0, 0, 0, 0, 7];
        let unknown = [2; 9];
        for (key, bytes) in [
            (&block[..], short),
            (&block[..], half),
            (&block[..], twice.into()),
            (&block[..], Bytes::new()),
            (&signed[..], bytes.clone()),
            (&other[..], bytes.clone()),
            (&unknown[..], bytes.clone()),
            (&block[..5], bytes.clone()),
            (&[], bytes),
        ] {
            assert!(restore(key, bytes).is_err(), "{key:?}");
        }
    }
}
