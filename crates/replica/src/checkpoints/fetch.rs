//! Fetches a packed state that f + 1 replicas announce. Replicas and sequencers both use it.
//!
//! One holder sends the file in parts. It earns time with each byte, and the next holder continues
//! when it runs out. Only the hash of the whole file shows whether the parts were right.
//! The [times](super::times) at its end come from all holders.
//!
//! A fetch may outlast several checkpoints. So it stays with its state while f + 1 replicas
//! announce that, and reminds them to keep it: it asks for the empty part at the file's end.

use super::{
    ANNOUNCED_MAX, PART_BYTES, PERIOD_MS, PackedState,
    times::{self, HEAD_BYTES, TIMES_PART_BYTES, times_offset},
    window::Window,
};
use quorate_types::{Committee, Index, ReplicaId};
use std::collections::BTreeMap;

/// How often the time for a part doubles, because the network may be slow.
const DOUBLINGS_MAX: usize = 3;

/// An event that a [`Fetcher`] handles.
#[derive(Debug)]
pub enum FetchInput {
    /// A replica holds these states, and no others.
    Announced(ReplicaId, Vec<PackedState>),
    /// A state is needed. Repeat this as time passes.
    Need {
        /// The lowest `next` that is of use.
        needed: Index,
        /// The replicas whose links are up.
        up: Vec<ReplicaId>,
    },
    /// This state is needed, and no other. Repeat this as time passes.
    NeedExactly {
        /// The state.
        state: PackedState,
        /// The replicas whose links are up.
        up: Vec<ReplicaId>,
    },
    /// No state is needed any more.
    Cancel,
    /// A replica sent a part.
    Part {
        /// The replica.
        sender: ReplicaId,
        /// The state.
        state: PackedState,
        /// The part's offset.
        from: u64,
        /// The part.
        bytes: Vec<u8>,
    },
    /// The result of [`FetchEffect::Adopt`], or a failed [`FetchEffect::Write`].
    Finished {
        /// Whether the file was complete and had the announced hash.
        is_adopted: bool,
    },
}

/// An action for the driver, which performs them in order.
#[derive(Debug, Eq, PartialEq)]
pub enum FetchEffect {
    /// Tell the operator that a fetch has begun.
    Began(PackedState),
    /// Ask a replica for a part.
    Ask {
        /// The replica.
        to: ReplicaId,
        /// The state.
        state: PackedState,
        /// The part's offset.
        from: u64,
    },
    /// Write a part. Offset 0 begins a new file.
    Write {
        /// The part's offset.
        from: u64,
        /// The part.
        bytes: Vec<u8>,
    },
    /// Check the file's hash, keep the state, and report [`FetchInput::Finished`].
    Adopt {
        /// The state.
        state: PackedState,
        /// The replica that sent the whole file, if one did.
        sender: Option<ReplicaId>,
    },
}

/// The states that replicas have announced, and the fetch in progress.
#[derive(Debug)]
pub struct Fetcher {
    committee: Committee,
    part_timeout_ms: u64,
    parts_max: usize,
    announced: BTreeMap<ReplicaId, Vec<PackedState>>,
    fetch: Option<Fetch>,
    /// The next fetch goes to the first holder from this replica on.
    next_source: ReplicaId,
    failures: usize,
}

#[derive(Debug)]
struct Fetch {
    state: PackedState,
    source: ReplicaId,
    received: u64,
    deadline: u64,
    window: Window,
    remind_at: u64,
    /// The number of sources in a row that have brought nothing.
    stalls: usize,
    /// Whether an earlier source sent some of the parts.
    is_mixed: bool,
    is_adopting: bool,
    /// The file's first bytes, which say where its times begin.
    head: Vec<u8>,
    /// The times at the offset `received`, from each holder that has sent them.
    times: BTreeMap<ReplicaId, Vec<u8>>,
}

impl Fetch {
    fn hashed_bytes_left(&self) -> u64 {
        times_offset(&self.head, self.state.bytes).saturating_sub(self.received)
    }
}

impl Fetcher {
    /// Creates a fetcher that at first allows a replica this long for a part.
    #[must_use]
    pub fn new(committee: Committee, part_timeout_ms: u64) -> Self {
        let announced = BTreeMap::new();
        let next_source = ReplicaId(0);
        Self {
            committee,
            part_timeout_ms,
            parts_max: 1,
            announced,
            fetch: None,
            next_source,
            failures: 0,
        }
    }

    /// Keeps up to this many parts in flight. Sources must answer in order.
    pub(super) fn with_window(self, parts_max: usize) -> Self {
        Self { parts_max, ..self }
    }

    /// Whether a fetch is in progress.
    pub(super) fn is_fetching(&self) -> bool {
        self.fetch.is_some()
    }

    /// The bytes that the current fetch has received.
    pub(super) fn received(&self) -> u64 {
        self.fetch.as_ref().map_or(0, |fetch| fetch.received)
    }

    /// Handles one input. `now` is in milliseconds and never decreases.
    pub fn handle(&mut self, now: u64, input: FetchInput, out: &mut Vec<FetchEffect>) {
        match input {
            FetchInput::Announced(replica, mut states) if self.committee.contains(replica) => {
                states.truncate(ANNOUNCED_MAX);
                states.shrink_to_fit();
                self.announced.insert(replica, states);
            }
            FetchInput::Announced(..) => {}
            FetchInput::Need { needed, up } => {
                self.on_need(now, &Vec::from_iter(self.vouched(needed)), &up, out)
            }
            FetchInput::NeedExactly { state, up } => self.on_need(now, &[state], &up, out),
            FetchInput::Cancel => {
                self.fetch.take_if(|fetch| !fetch.is_adopting);
                self.failures = 0;
            }
            FetchInput::Part { sender, state, from, bytes } => {
                let is_next =
                    |it: &&Fetch| (it.state, it.received) == (state, from) && !it.is_adopting;
                match self.fetch.as_ref().filter(is_next) {
                    Some(it) if it.hashed_bytes_left() == 0 => {
                        self.on_times(now, sender, bytes, out)
                    }
                    Some(it) if it.source == sender => self.on_part(now, bytes, out),
                    _ => {}
                }
            }
            FetchInput::Finished { is_adopted } => {
                let Some(fetch) = self.fetch.take() else { return };
                self.failures = if is_adopted { 0 } else { self.failures + 1 };
                if fetch.is_mixed {
                    // Otherwise a Byzantine replica could spoil the beginning of every file.
                    self.next_source = fetch.source;
                }
            }
        }
    }

    /// The replicas that have announced their states.
    pub fn announcers(&self) -> impl Iterator<Item = ReplicaId> {
        self.announced.keys().copied()
    }

    /// The number of replicas that announce a state.
    #[must_use]
    pub fn holders(&self, state: &PackedState) -> usize {
        self.announced.values().filter(|held| held.contains(state)).count()
    }

    pub(super) fn holds(&self, replica: ReplicaId, state: &PackedState) -> bool {
        self.announced.get(&replica).is_some_and(|held| held.contains(state))
    }

    /// The replicas that announce only other states for this one's entry.
    pub(super) fn dissenters(&self, state: &PackedState) -> impl Iterator<Item = ReplicaId> {
        let differs = |held: &[PackedState]| {
            !held.contains(state) && held.iter().any(|other| other.next == state.next)
        };
        self.announced.iter().filter(move |(_, held)| differs(held)).map(|(replica, _)| *replica)
    }

    /// The newest state that f + 1 replicas announce, if its `next` is at least `needed`.
    #[must_use]
    pub fn newest_vouched(&self, needed: Index) -> Option<PackedState> {
        self.vouched(needed).max()
    }

    /// All such states, with repetitions.
    pub(super) fn vouched(&self, needed: Index) -> impl Iterator<Item = PackedState> {
        let announced = self.announced.values().flatten().copied();
        announced.filter(move |state| {
            state.next >= needed && self.holders(state) >= self.committee.one_correct()
        })
    }

    /// Whether the driver is checking a complete file.
    #[must_use]
    pub fn is_adopting(&self) -> bool {
        self.fetch.as_ref().is_some_and(|fetch| fetch.is_adopting)
    }

    /// The number of sources and files that have failed since the last success.
    #[must_use]
    pub fn failures(&self) -> usize {
        self.failures
    }

    fn timeout_ms(&self) -> u64 {
        self.part_timeout_ms << DOUBLINGS_MAX.min(self.failures / self.committee.one_correct())
    }

    fn on_need(
        &mut self,
        now: u64,
        useful: &[PackedState],
        up: &[ReplicaId],
        out: &mut Vec<FetchEffect>,
    ) {
        let is_running =
            |it: &Fetch| it.is_adopting || now < it.deadline && up.contains(&it.source);
        if self.fetch.as_ref().is_some_and(is_running) {
            return self.remind(now, up, out);
        }
        // What has arrived outlasts an outage of this replica's links.
        if up.is_empty() {
            return;
        }
        let previous = self.fetch.take();
        self.failures += usize::from(previous.is_some());
        // The last holders may never agree on the times, so a fetch must be able to move on.
        let is_worth_keeping = |fetch: &&Fetch| {
            fetch.received > 0 && fetch.stalls < self.committee.n() && useful.contains(&fetch.state)
        };
        let begun = previous.as_ref().filter(is_worth_keeping).map(|fetch| fetch.state);
        let Some(state) = begun.or_else(|| useful.iter().copied().max()) else { return };
        let sources = up.iter().copied().filter(|peer| self.holds(*peer, &state));
        let Some(source) = sources.min_by_key(|it| (*it < self.next_source, *it)) else { return };
        let previous = previous.filter(|it| it.state == state);
        let stalls = previous.as_ref().map_or(0, |fetch| fetch.stalls + 1);
        let (received, head, times) =
            previous.map(|it| (it.received, it.head, it.times)).unwrap_or_default();
        if received == 0 {
            out.push(FetchEffect::Began(state));
        }
        let deadline = now.saturating_add(self.timeout_ms());
        let is_mixed = received > 0;
        self.fetch = Some(Fetch {
            state,
            source,
            received,
            deadline,
            window: Window::new(self.parts_max),
            remind_at: now,
            stalls,
            is_mixed,
            is_adopting: false,
            head,
            times,
        });
        self.next_source = source.next();
        self.remind(now, up, out);
        self.ask(now, out);
    }

    /// Reminds the other holders of the fetch, once per period. The source gets requests anyway.
    fn remind(&mut self, now: u64, up: &[ReplicaId], out: &mut Vec<FetchEffect>) {
        let Some(fetch) = &mut self.fetch else { return };
        if now < fetch.remind_at || fetch.is_adopting || fetch.state.bytes <= PART_BYTES {
            return;
        }
        fetch.remind_at = now.saturating_add(PERIOD_MS);
        let Fetch { state, source, .. } = *fetch;
        let others = up.iter().filter(|peer| **peer != source && self.holds(**peer, &state));
        out.extend(others.map(|&to| FetchEffect::Ask { to, state, from: state.bytes }));
    }

    /// Asks the source for the next parts, or all holders for the next times.
    fn ask(&mut self, now: u64, out: &mut Vec<FetchEffect>) {
        let Some(fetch) = &mut self.fetch else { return };
        let Fetch { state, source, received: from, .. } = *fetch;
        if fetch.hashed_bytes_left() > 0 {
            let end = from + fetch.hashed_bytes_left();
            while let Some(from) = fetch.window.next(now, from, end) {
                out.push(FetchEffect::Ask { to: source, state, from });
            }
            return;
        }
        let holders = self.announced.iter().filter(|(_, held)| held.contains(&state));
        out.extend(holders.map(|(&to, _)| FetchEffect::Ask { to, state, from }));
    }

    fn on_part(&mut self, now: u64, mut bytes: Vec<u8>, out: &mut Vec<FetchEffect>) {
        let Some(fetch) = &mut self.fetch else { return };
        let length = bytes.len() as u64;
        if length == 0 || length > PART_BYTES.min(fetch.state.bytes - fetch.received) {
            return;
        }
        fetch.window.on_part(now);
        fetch.head.extend(bytes.iter().take(HEAD_BYTES - fetch.head.len()));
        bytes.truncate(usize::try_from(fetch.hashed_bytes_left()).unwrap_or(usize::MAX));
        self.write(now, bytes, out);
    }

    fn on_times(
        &mut self,
        now: u64,
        sender: ReplicaId,
        bytes: Vec<u8>,
        out: &mut Vec<FetchEffect>,
    ) {
        let Some(fetch) = &mut self.fetch else { return };
        let length = TIMES_PART_BYTES.min(fetch.state.bytes - fetch.received);
        let part = usize::try_from(length).ok().and_then(|length| bytes.get(..length));
        if !self.committee.contains(sender) {
            return;
        }
        let Some(part) = part else { return };
        // Each replica counts once, so that it cannot make the fetcher merge again and again.
        if fetch.times.insert(sender, part.to_vec()).is_some() {
            return;
        }
        let parts: Vec<_> = fetch.times.values().map(Vec::as_slice).collect();
        if let Some(agreed) = times::agree(&parts, self.committee.f()) {
            fetch.times.clear();
            self.write(now, agreed, out);
        }
    }

    fn write(&mut self, now: u64, bytes: Vec<u8>, out: &mut Vec<FetchEffect>) {
        let timeout_ms = self.timeout_ms();
        let Some(fetch) = &mut self.fetch else { return };
        let Fetch { state, source, received: from, .. } = *fetch;
        let length = bytes.len() as u64;
        let earned_ms = timeout_ms.saturating_mul(length) / PART_BYTES;
        fetch.deadline =
            fetch.deadline.saturating_add(earned_ms).min(now.saturating_add(timeout_ms));
        fetch.received += length;
        fetch.stalls = 0;
        fetch.is_adopting = fetch.received == state.bytes;
        out.push(FetchEffect::Write { from, bytes });
        match fetch.is_adopting {
            true => {
                out.push(FetchEffect::Adopt { state, sender: (!fetch.is_mixed).then_some(source) })
            }
            false => self.ask(now, out),
        }
    }
}
