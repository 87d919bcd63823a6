//! At most once: which requests were executed, by client and key (rule 15).
//!
//! The table is replicated state, so that every replica decides alike, after any restart. Its
//! window is stated in entries: a request is known until that many entries came after it. A signed
//! one is known for [`SIGNED_KEPT`] at least, because its signature stays acceptable for half of
//! that.
//!
//! # What the root is over
//!
//! What is remembered comes and goes in the order of the log. So the map with the root holds it in
//! blocks of [`BLOCK`] indices, which a slot appends to and which are dropped whole: a request
//! costs its share of a block, and not two ways through the tree. Signed and unsigned ones have
//! blocks of their own. A block stays until the last record in it is forgotten. Which of its
//! records are forgotten before follows from the index and the time of the slot, so that a table
//! restored from the map knows exactly what the original knows.
//!
//! | in the map | bytes |
//! |---|---|
//! | key | 0 for unsigned and 1 for signed requests, the block's number in 8 bytes big-endian |
//! | value | [`ReplayKey`] and [`Seen`] of each record, by ascending index; `record` has the form |

mod answers;
mod bounds;
mod keys;
mod record;

pub use bounds::StatedBounds;

use answers::KeptAnswers;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use keys::Keys;
use quorate_proof::idempotency::quoted_form;
use quorate_proof::{ChainRules, Client, client_of, request_check::ANONYMOUS_KEY_LEAST, sha256};
use quorate_service::State;
use quorate_types::{
    Digest, Index, QueueUsage, Request, Response, Salt, UnixMillis,
    bug::{Bug, seeded},
};
use record::Remembered;
use std::{collections::VecDeque, time::Duration};

/// How long a signed request is remembered at least, in agreed time.
pub const SIGNED_KEPT: Duration = Duration::from_secs(600);

/// How far a client signature's `created` may lie from the slot's agreed time.
pub const SIGNED_WINDOW: Duration = Duration::from_secs(300);

/// What is remembered of a request.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Seen {
    /// Where its entry stands.
    pub index: Index,
    /// The agreed time of its slot.
    pub time: UnixMillis,
    /// The salt of its first exchange.
    pub salt: Salt,
    /// What it asked, by `quorate_proof::FieldRules::fingerprint`.
    pub fingerprint: Digest,
    /// The same with its credentials: they stand in the first answer's proof. By the first rules,
    /// where a retry has the same ones, the salted digest of its exchange.
    pub whole: Digest,
    /// Whether the client signed it.
    pub signed: bool,
}

/// Under what a request is remembered.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ReplayKey(Digest);

impl ReplayKey {
    /// The same by the chain's rules. By the second ones a key of 128 bits says by itself which
    /// request it is, also once its credentials were refreshed. Who signs has keys of its own.
    #[must_use]
    pub fn under(chain: ChainRules, request: &Request) -> Self {
        match request.field("idempotency-key").map(quoted_form) {
            // Its quotes count.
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

    /// The client and its `Idempotency-Key`, or the salt where there is no key.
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

    /// The salt alone: for requests without a key, and for those answered 401 or 422, which must
    /// not take the place of the key's first request.
    #[must_use]
    pub fn salted(salt: &Salt) -> Self {
        let mut bytes = b"quorate-replay-salt/1".to_vec();
        bytes.extend_from_slice(&salt.0);
        Self(sha256(&bytes))
    }
}

/// Indices of a block.
pub const BLOCK: u64 = 32;

/// The bounded table.
#[derive(Clone)]
pub struct ReplayTable {
    chain: ChainRules,
    map: State,
    /// Where the record of a key is; the same as in the queues, for looking up.
    keys: Keys,
    plain: Queue,
    signed: Queue,
    answers: KeptAnswers,
    window: u64,
    signed_max: usize,
}

/// The signed or the unsigned records, oldest first. They lie in the map alone, but for the oldest
/// block's, which go next, and the newest block's, which the map has from the next root on: there
/// may be a million of them.
#[derive(Clone)]
struct Queue {
    chain: ChainRules,
    signed: bool,
    /// How many records are known.
    len: usize,
    /// The numbers of the blocks that they are in, oldest first.
    blocks: VecDeque<u64>,
    /// What is known of the oldest block's records.
    oldest: VecDeque<Remembered>,
    /// The content of the newest block.
    newest: Vec<u8>,
    /// Whether the map has an earlier content of it.
    is_stale: bool,
}

impl ReplayTable {
    /// An empty table that reaches back `window` entries and holds `signed_max` signed requests.
    #[must_use]
    pub fn new(chain: ChainRules, window: u64, signed_max: usize) -> Self {
        let [plain, signed] = [false, true].map(|signed| Queue::new(chain, signed));
        let (map, keys, answers) = (State::new(), Keys::new(), KeptAnswers::default());
        Self { chain, map, keys, plain, signed, answers, window, signed_max }
    }

    /// The table whose content was transferred or saved, after the slot before index `next`, with
    /// its agreed time.
    ///
    /// # Errors
    /// A reason when the content is no table; the content was certified, so this is a broken
    /// invariant of those who certified it.
    pub fn restore(
        chain: ChainRules,
        map: State,
        (next, now): (Index, UnixMillis),
        window: u64,
        signed_max: usize,
    ) -> Result<Self, &'static str> {
        let mut table = Self::new(chain, window, signed_max);
        let mut blocks = Vec::with_capacity(map.len());
        let mut answers = Vec::new();
        for (key, bytes) in map.iter() {
            let (kind, number) = key.split_first().ok_or("a replay block has a kind")?;
            let number = number.try_into().map_err(|_| "a replay block has a number")?;
            let signed = match *kind {
                0 => false,
                1 => true,
                answers::KIND if chain >= ChainRules::V2 => {
                    answers.push((Index(u64::from_be_bytes(number)), bytes.len()));
                    continue;
                }
                _ => return Err("a replay block is of signed requests or of others"),
            };
            blocks.push((u64::from_be_bytes(number), signed, bytes));
        }
        blocks.sort_unstable_by_key(|(number, ..)| *number);
        for (number, signed, bytes) in blocks {
            let queue = if signed { &mut table.signed } else { &mut table.plain };
            for Remembered { key, seen } in queue.restore_block(number, bytes)? {
                // The later one is known, where another one under the same key was forgotten.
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

    /// What is remembered under a key.
    #[must_use]
    pub fn lookup(&self, key: &ReplayKey) -> Option<Seen> {
        let index = self.keys.get(&self.short_key(key))?;
        self.plain.at(index, &self.map).or_else(|| self.signed.at(index, &self.map))
    }

    /// A key as it is remembered.
    fn short_key(&self, key: &ReplayKey) -> ReplayKey {
        ReplayKey(record::short(self.chain, &key.0))
    }

    /// Whether a remembered request is that of these fingerprints, without and with credentials.
    pub(crate) fn matches(&self, seen: &Seen, asked: &Digest, whole: &Digest) -> [bool; 2] {
        let same = seen.fingerprint == record::short(self.chain, asked);
        let whole = seen.whole == record::short_whole(self.chain, whole);
        [same, same && (whole || self.chain == ChainRules::V1)]
    }

    /// Keeps an answer for retries under other credentials.
    pub(crate) fn keep_answer(&mut self, index: Index, answer: &Response) {
        self.answers.keep(index, answer, &mut self.map);
    }

    /// The answer of an entry, if it was kept and not dropped since.
    pub(crate) fn answer(&self, index: Index) -> Option<Response> {
        self.answers.get(index, &self.map)
    }

    /// Whether there is no room for one more signed request (its caller answers 503).
    #[must_use]
    pub fn is_full(&self, now: UnixMillis) -> bool {
        self.signed.len >= self.signed_max
            && self.signed.oldest.front().is_some_and(|oldest| is_young(oldest.seen.time, now))
    }

    /// Remembers a request under a key that is free. Its index is above that of all before.
    pub fn insert(&mut self, key: ReplayKey, seen: &Seen) {
        let key = self.short_key(&key);
        self.keys.insert(key, seen.index);
        let queue = if seen.signed { &mut self.signed } else { &mut self.plain };
        queue.push(Remembered { key, seen: *seen }, &mut self.map);
    }

    /// Forgets what lies before the window, given the index that comes next.
    pub fn evict(&mut self, next: Index, now: UnixMillis) {
        let window = self.window.saturating_sub(u64::from(seeded(Bug::ReplayForgetsEarly)));
        let oldest = Index(next.0.saturating_sub(window));
        let Self { map, keys, plain, signed, answers, .. } = self;
        answers.evict(oldest, map);
        // A later entry may stand under the same key.
        let mut forget = |Remembered { key, seen }: &Remembered| keys.remove(key, seen.index);
        plain.pop_while(map, |seen| seen.index < oldest, &mut forget);
        let is_old = |seen: &Seen| {
            let young = is_young(seen.time, now) && !seeded(Bug::SignedForgottenEarly);
            seen.index < oldest && !young
        };
        signed.pop_while(map, is_old, &mut forget);
    }

    /// The table's root.
    pub fn root(&mut self) -> Digest {
        self.plain.save(&mut self.map);
        self.signed.save(&mut self.map);
        self.map.root()
    }

    /// The table as the map that snapshots hold; right only after [`Self::root`].
    #[must_use]
    pub fn map(&self) -> &State {
        &self.map
    }

    /// What is kept here, with its bounds; a slot has at most so many items, and what lies before
    /// the window goes at its end.
    pub(crate) fn held(&self, items_max: u64) -> [QueueUsage; 4] {
        let plain = self.window.saturating_add(items_max);
        // Old ones stay within the window; young ones are refused where there are too many.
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
        let (blocks, oldest, newest) = (VecDeque::new(), VecDeque::new(), Vec::new());
        Self { chain, signed, len: 0, blocks, oldest, newest, is_stale: false }
    }

    /// What is in a block at an index.
    fn at(&self, index: Index, map: &State) -> Option<Seen> {
        let found = self.read(block_of(index), map).find(|it| it.seen.index == index);
        found.map(|it| it.seen)
    }

    /// The records of a block.
    fn read<'a>(&'a self, number: u64, map: &'a State) -> impl Iterator<Item = Remembered> + 'a {
        let mut rest = match self.blocks.back() {
            Some(newest) if *newest == number => &self.newest[..],
            _ => map.get(self.key(number)).map_or(&[][..], |bytes| bytes),
        };
        let block = (number, self.signed);
        // Nothing else than records was put there, or taken in.
        std::iter::from_fn(move || Remembered::read(self.chain, block, &mut rest))
    }

    /// The key of a block in the map.
    fn key(&self, number: u64) -> [u8; 9] {
        let mut key = [u8::from(self.signed); 9];
        key[1..].copy_from_slice(&number.to_be_bytes());
        key
    }

    /// Takes in the records of a block in the map, which is newer than all before.
    fn restore_block(
        &mut self,
        number: u64,
        bytes: &Bytes,
    ) -> Result<Vec<Remembered>, &'static str> {
        let mut records: Vec<Remembered> = Vec::with_capacity(BLOCK as usize);
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let it = Remembered::read(self.chain, (number, self.signed), &mut rest);
            let it = it.ok_or("a record is malformed")?;
            let follows = records.last().is_none_or(|last| last.seen.index < it.seen.index);
            if !follows || block_of(it.seen.index) != number || it.seen.signed != self.signed {
                return Err("a record is in a block where it does not belong");
            }
            records.push(it);
        }
        if records.is_empty() {
            return Err("a replay block holds a record");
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

    /// Forgets the oldest records as long as that holds of them, and drops the blocks of which
    /// nothing is left.
    fn pop_while(
        &mut self,
        map: &mut State,
        is_old: impl Fn(&Seen) -> bool,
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

    /// Drops the oldest block, and begins with the next one.
    fn drop_block(&mut self, map: &mut State) {
        if let Some(number) = self.blocks.pop_front() {
            map.delete(self.key(number));
        }
        match self.blocks.front() {
            Some(next) => self.oldest = self.read(*next, map).collect(),
            None => self.is_stale = false,
        }
    }

    /// Brings the newest block in the map up to date.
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

    fn seen(index: Index, time: UnixMillis, signed: bool) -> Seen {
        let (salt, fingerprint, whole) = (Salt([1; 16]), Digest([0; 32]), Digest([0; 32]));
        Seen { index, time, salt, fingerprint, whole, signed }
    }

    fn restored(table: &ReplayTable, at: (Index, UnixMillis)) -> ReplayTable {
        ReplayTable::restore(table.chain, table.map().clone(), at, WINDOW, 100).unwrap()
    }

    /// Beside a table that never stops: what should be known, and a table that is restored anew
    /// every few entries. Keys come again as soon as they are forgotten.
    #[test]
    fn a_table_restored_at_any_time_knows_and_forgets_what_the_original_does() {
        BOTH.into_iter().for_each(compare_with_restored);
    }

    fn compare_with_restored(chain: ChainRules) {
        let mut original = ReplayTable::new(chain, WINDOW, 100);
        let mut stopped = original.clone();
        let mut known: BTreeMap<ReplayKey, Seen> = BTreeMap::new();
        let (mut random, mut time) = (1_u64, UnixMillis(1));
        for n in 1..2_000 {
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(n);
            let (key, signed) = (key(random >> 33 & 0x7f), random >> 41 & 3 == 0);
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
        // Blocks that hold nothing any more are gone.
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
            let restored = ReplayTable::restore(ChainRules::V1, map, at, WINDOW, 100);
            restored.map(|table| table.keys.len())
        };
        assert_eq!(restore(&block, bytes.clone()), Ok(4));
        let (short, half) = (bytes.slice(1..), bytes.slice(..bytes.len() / 2 + 1));
        let twice = [&bytes[..], &bytes].concat();
        let (signed, other, unknown) = ([1; 9], [0, 0, 0, 0, 0, 0, 0, 0, 7], [2; 9]);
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
