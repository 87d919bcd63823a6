//! Brings the sequencer up to date: with the log, or with a state and the log after it.
//!
//! 1. A read begins with a tick, whose answer is the state that the read leads to. It then delivers
//!    the entries from the cursor through that tick, one page at a time.
//! 2. It installs a state instead if the sequencer is far behind, if an entry that it needs is
//!    pruned, or if the sequencer asks for one.
//! 3. After an install it begins again with a new tick. Lag then causes no further install, so the
//!    read ends even if a transfer takes longer than the log needs to grow by that lag.
//! 4. A program has a state only at its checkpoints. A read that finds none uses the log. If the
//!    sequencer asked for one, it gets it when it appears, and a read after it.

use super::{
    ClientEffect, ClientSettings,
    check::ProvenExchange,
    context::{Backoff, Context, Heard},
    derivation::{Derivation, DerivedPage},
    order::{Query, base_answer},
    page::Pruned,
    program::ProgramFetch,
    snapshot::SnapshotFetch,
};
use crate::{
    layered::{next_position, waiting_requests},
    message::BaseAnswer,
    port::Input,
    rules::LayerRules,
    units::Position,
};
use bytes::Bytes;
use quorate_replica::checkpoints::{FetchInput, PackedState};
use quorate_service::State;
use quorate_types::{Index, ReplicaId};

/// A sequencer that lags by more positions is far behind.
const POSITION_LAG_MAX: u64 = 262_144;

/// An empty sequencer is far behind if the log has more entries.
const EMPTY_LAG_MAX: u64 = 256;

/// The pause before a pruned page is asked for again grows from the first value to the second.
const PAUSE_MS_FIRST: u64 = 100;
const PAUSE_MS_MAX: u64 = 10_000;

#[derive(Debug)]
pub(super) struct Reader {
    lag_max: Lag,
    states: States,
    /// The position that the state which the sequencer asked for must have reached.
    wanted: Option<Position>,
    read: Option<Read>,
}

#[derive(Clone, Copy, Debug)]
struct Lag {
    entries: u64,
    positions: u64,
}

/// Where states come from.
#[derive(Debug)]
enum States {
    Snapshots(Option<Box<SnapshotFetch>>),
    Checkpoints(Box<ProgramFetch>),
    /// A program without checkpoints has none.
    Unavailable,
}

/// The reason for a read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Cause {
    ReadBase,
    ReadState,
    Install,
}

#[derive(Debug)]
struct Read {
    cause: Cause,
    /// The first entry that was not delivered.
    next: Index,
    query: Query,
    tick: Option<(Box<BaseAnswer>, ProvenExchange)>,
    /// Whether a state is better than the log, because the sequencer is far behind.
    is_far: bool,
    /// The pruned entry that the next page needs.
    pruned: Option<Index>,
    page: Option<Derivation>,
    backoff: Backoff,
    has_warned: bool,
}

impl Reader {
    pub(super) fn new(settings: &ClientSettings) -> Self {
        let distance = LayerRules::of(settings.policies.newest()).checkpoint_positions;
        let (states, positions) = match distance {
            _ if !settings.is_program => (States::Snapshots(None), POSITION_LAG_MAX),
            Some(distance) => (
                States::Checkpoints(Box::new(ProgramFetch::new(settings.committee))),
                POSITION_LAG_MAX.min(distance.saturating_mul(2)),
            ),
            None => (States::Unavailable, POSITION_LAG_MAX),
        };
        let lag_max = Lag { entries: settings.install_lag, positions };
        Self { lag_max, states, wanted: None, read: None }
    }

    pub(super) fn read(&mut self, cx: &mut Context, from: Index) {
        self.begin(cx, Cause::ReadBase, from);
    }

    pub(super) fn read_state(&mut self, cx: &mut Context, position: Position) {
        self.wanted = Some(position);
        self.begin(cx, Cause::ReadState, cx.progress.cursor);
    }

    pub(super) fn restart(&mut self, cx: &mut Context) {
        if let States::Checkpoints(fetch) = &mut self.states {
            **fetch = ProgramFetch::new(cx.committee);
        }
        if let Some(Read { cause, next, .. }) = self.read {
            self.begin(cx, cause, next);
        }
    }

    fn begin(&mut self, cx: &mut Context, cause: Cause, next: Index) {
        if let States::Snapshots(fetch) = &mut self.states {
            *fetch = None;
        }
        self.read = Some(Read {
            cause,
            next,
            query: Query::tick(cx),
            tick: None,
            is_far: false,
            pruned: None,
            page: None,
            backoff: Backoff::new(PAUSE_MS_FIRST, PAUSE_MS_MAX),
            has_warned: false,
        });
    }

    pub(super) fn on_checkpoints(
        &mut self,
        cx: &mut Context,
        from: ReplicaId,
        all: Vec<PackedState>,
    ) {
        if let States::Checkpoints(fetch) = &mut self.states {
            fetch.handle(cx, FetchInput::Announced(from, all));
        }
    }

    pub(super) fn on_part(
        &mut self,
        cx: &mut Context,
        sender: ReplicaId,
        state: PackedState,
        from: u64,
        bytes: Vec<u8>,
    ) {
        if let States::Checkpoints(fetch) = &mut self.states {
            fetch.handle(cx, FetchInput::Part { sender, state, from, bytes });
        }
    }

    pub(super) fn on_adopted(&mut self, cx: &mut Context, result: Option<(Index, Bytes)>) {
        if let States::Checkpoints(fetch) = &mut self.states
            && let Some((state, next)) = fetch.on_adopted(cx, result)
        {
            self.on_state(cx, state, next);
        }
    }

    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) {
        if let States::Snapshots(slot) = &mut self.states
            && let Some((state, next)) = slot.as_mut().and_then(|fetch| fetch.poll(cx, heard))
        {
            *slot = None;
            self.on_state(cx, state, next);
        }
        if let Some(read) = &mut self.read
            && read.poll_tick(cx, heard, self.lag_max)
            && let Some((answer, _)) = &read.tick
        {
            // The state of a Rust service is that of the tick, or a later one.
            let is_reached = |wanted| Position(answer.layer.next) >= wanted;
            read.is_far |= !cx.is_program && self.wanted.is_some_and(is_reached);
        }
        let may_install = !matches!(self.states, States::Unavailable);
        if !self.fetch_state(cx)
            && let Some(read) = &mut self.read
            && read.poll_log(cx, heard, may_install)
        {
            self.read = None;
        }
    }

    /// Starts or stops the fetch of a state. Returns whether the read waits for it.
    fn fetch_state(&mut self, cx: &mut Context) -> bool {
        let read = self.read.as_ref();
        // The entry that a state would take the read past.
        let obstacle = read.and_then(|read| read.pruned.or(read.is_far.then_some(read.next)));
        match &mut self.states {
            States::Snapshots(slot) => {
                let tick = read.and_then(|read| read.tick.as_ref()).filter(|_| obstacle.is_some());
                if let (None, Some((_, tick))) = (&slot, tick) {
                    cx.emit(ClientEffect::Log("fetching the replicas' state".to_owned()));
                    let fetch = slot.insert(Box::new(SnapshotFetch::new(cx, tick.entry())));
                    fetch.poll(cx, None);
                }
                slot.is_some()
            }
            States::Checkpoints(fetch) => {
                let for_read =
                    obstacle.zip(read).map(|(it, read)| fetch.needed_for_entry(it, read.next));
                let for_wanted = self.wanted.map(|position| fetch.needed_for_position(position));
                fetch.poll(cx, for_read.into_iter().chain(for_wanted).min());
                let is_asked = read.is_some_and(|read| read.cause == Cause::ReadState);
                let mut awaited = for_read.into_iter().chain(for_wanted.filter(|_| is_asked));
                awaited.any(|needed| fetch.is_promising(cx, needed))
            }
            States::Unavailable => false,
        }
    }

    /// Installs a fetched state if it is of use, and continues after it.
    fn on_state(&mut self, cx: &mut Context, state: State, next: Index) {
        for (entry, request) in waiting_requests(&state) {
            cx.cache.insert_confirmed(entry, request);
        }
        let cursor = cx.progress.cursor;
        let is_wanted = self.wanted.is_some_and(|wanted| next_position(&state) >= wanted)
            && (cx.is_program || next >= cursor);
        if is_wanted {
            self.wanted = None;
        }
        if is_wanted || self.read.as_ref().is_some_and(|read| next > read.next.max(cursor)) {
            cx.install_count += 1;
            cx.deliver(Input::Install(state, next));
            return self.begin(cx, Cause::Install, next.max(cursor));
        }
        if let Some(read) = &mut self.read {
            // The sequencer has passed the state meanwhile, or lacked only a forced request.
            (read.next, read.page) = (read.next.max(cursor), None);
            (read.is_far, read.pruned) = (false, None);
            read.backoff = Backoff::new(PAUSE_MS_FIRST, PAUSE_MS_MAX);
        }
    }
}

impl Read {
    /// Returns whether the tick has just been answered.
    fn poll_tick(&mut self, cx: &mut Context, heard: Heard<'_>, lag_max: Lag) -> bool {
        if self.tick.is_some() {
            return false;
        }
        let Some((answer, tick)) = self.query.poll(cx, heard, base_answer) else { return false };
        let entries = tick.entry().0.saturating_sub(self.next.0);
        self.is_far = self.cause != Cause::Install
            && (entries > lag_max.entries
                || Position(answer.layer.next).since(cx.progress.settled) > lag_max.positions
                || self.next == Index(1) && tick.entry().next().0 > EMPTY_LAG_MAX);
        cx.deliver(Input::ReadBegan(answer.clone()));
        self.tick = Some((answer, tick));
        true
    }

    /// Delivers the pages that have arrived. Returns whether the read has ended.
    fn poll_log(&mut self, cx: &mut Context, heard: Heard<'_>, may_install: bool) -> bool {
        let Some((answer, tick)) = &self.tick else { return false };
        while self.next <= tick.entry() {
            if !self.backoff.is_over(cx.now) {
                return false;
            }
            let page = self.page.get_or_insert_with(|| match self.next == tick.entry() {
                true => Derivation::of(tick.clone()),
                false => Derivation::fetch(cx, self.next, tick.entry().0, may_install),
            });
            let Some(result) = page.poll(cx, heard) else { return false };
            self.page = None;
            match result {
                Ok(DerivedPage { records, next }) => {
                    (self.next, self.pruned) = (next, None);
                    self.backoff = Backoff::new(PAUSE_MS_FIRST, PAUSE_MS_MAX);
                    cx.deliver(Input::Derived(records, next));
                }
                Err(Pruned(entry)) => {
                    self.on_pruned(cx, entry);
                    return false;
                }
            }
        }
        cx.deliver(Input::BaseRead(Vec::new(), answer.clone()));
        true
    }

    /// Other replicas may keep more, so the page is asked for again while no state is on its way.
    fn on_pruned(&mut self, cx: &mut Context, entry: Index) {
        self.backoff.pause(cx.now);
        let is_repeated = self.pruned.replace(entry).is_some();
        if is_repeated && !std::mem::replace(&mut self.has_warned, true) {
            cx.emit(ClientEffect::Warn(format!(
                "replicas have pruned entry {entry}, and too few of them offer a checkpoint after \
                 it; the sequencer waits for one"
            )));
        }
    }
}
