//! The base layer's side of layer 2 when the service is a program.
//!
//! Layer 2 runs in front of each replica's instance, and the replica treats the two as one
//! instance: it calls them for each entry, agrees on their answer, and restores them from the log.
//! So the replica needs no knowledge of layer 2.
//!
//! A program may be nondeterministic, and one differing answer must not spoil a batch. So each
//! record carries the sequencer's claim, and an instance only confirms it or not. Which records are
//! executed never depends on an answer.

use super::{Layered, Switch, forced::store_answer, stored, switch};
use crate::{
    execute::Executor,
    message::{BaseAnswer, OVERDUE_HEADER, PREFIX},
    record::{RequestId, merkle_root},
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::{
    Coverage, Policy,
    receipt::{LayerMember, Outcome},
};
use quorate_service::{Context, State};
use quorate_types::{Call, Digest, Index, Request, Response, Wire as _};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// The most entries whose results are remembered.
const ENTRIES_MAX: usize = 65_536;

/// Layer 2 in front of a program's instance.
#[derive(Debug)]
pub struct ProgramLayer {
    layered: Layered,
    state: State,
    /// For each entry, whether it executed its batch, and which requests were overdue. The log
    /// lacks this if the instances disagreed; sequencers then request `entry/N`.
    entries: EntryResults,
    /// The results before those. A sequencer needs them to replay a program from the start.
    older: OlderResults,
}

type EntryResults = BTreeMap<Index, (bool, Option<String>)>;
/// The stored form of a [`ProgramLayer`]: the items of its map, and the results.
type SavedLayer = (Vec<(Bytes, Bytes)>, EntryResults, OlderResults);

/// Results in about one bit per entry. They are kept only on chains without checkpoints.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default)]
struct OlderResults {
    /// One bit for each entry that executed its batch.
    executed: Vec<u8>,
    overdue: BTreeMap<Index, String>,
}

impl OlderResults {
    fn add(&mut self, entry: Index, (is_executed, overdue): (bool, Option<String>)) {
        let Ok(byte) = usize::try_from(entry.0 / 8) else { return };
        self.executed.resize(self.executed.len().max(byte + 1), 0);
        self.executed[byte] |= u8::from(is_executed) << (entry.0 % 8);
        self.overdue.extend(overdue.map(|text| (entry, text)));
    }

    fn find(&self, entry: Index) -> Option<(bool, Option<String>)> {
        let byte = self.executed.get(usize::try_from(entry.0 / 8).ok()?)?;
        Some((byte >> (entry.0 % 8) & 1 == 1, self.overdue.get(&entry).cloned()))
    }
}

/// The work that an entry leaves to the instance.
#[derive(Debug, Default)]
pub(super) struct PendingWork {
    /// Whether the instances answered none of several entries before this one.
    pub(super) follows_silence: bool,
    /// The calls in order, each with whether it is a forced request.
    pub(super) calls: VecDeque<(Call, bool)>,
    /// The outcomes of the batch.
    pub(super) outcomes: Vec<Outcome>,
}

/// An entry that waits for the instance's answers. If the instance fails to answer, call
/// [`ProgramLayer::reset`].
#[derive(Debug)]
pub struct PendingEntry<'a> {
    layer: &'a mut ProgramLayer,
    pending: PendingWork,
    response: Response,
    unconfirmed: Vec<u64>,
}

impl ProgramLayer {
    /// Creates the initial state. `sequencers` are the ones that `policy` names.
    pub fn new(coverage: Coverage, sequencers: Vec<LayerMember>, policy: Arc<Policy>) -> Self {
        let executor = Executor::for_program(coverage, &policy.origin().name);
        let layered = Layered::with(executor, sequencers, policy);
        Self {
            layered,
            state: State::new(),
            entries: BTreeMap::new(),
            older: OlderResults::default(),
        }
    }

    /// Announces the policy that applies from the entry `first` on.
    pub fn on_epoch(&mut self, first: Index, policy: &Policy) {
        self.layered.epochs.add(first, policy.text());
    }

    /// Returns to the initial state.
    pub fn reset(&mut self) {
        (self.state, self.layered.keys) = (State::new(), None);
        self.entries.clear();
        self.older = OlderResults::default();
    }

    /// Adds the acceptance that decided a deployment in this entry to the forced queue.
    pub fn add_deployment(&mut self, entry: Index, request: &Request) {
        switch::enqueue_deployment(&mut self.state, entry, request);
    }

    /// Returns the last point at which the program must restart from its files.
    pub fn switch(&self) -> Option<Switch> {
        switch::last(&self.state)
    }

    /// Encodes the state. Equal states have equal bytes.
    pub fn save(&self) -> Vec<u8> {
        let items =
            self.state.iter().map(|(key, value)| (Bytes::copy_from_slice(key), value.clone()));
        let saved: SavedLayer = (items.collect(), self.entries.clone(), self.older.clone());
        saved.to_wire()
    }

    /// Continues from the result of [`Self::save`]. Returns `false` if that is malformed.
    pub fn load(&mut self, saved: &[u8]) -> bool {
        let Ok((items, entries, older)) = SavedLayer::from_wire(saved, saved.len()) else {
            return false;
        };
        (self.state, self.entries, self.layered.keys) =
            (items.into_iter().collect(), entries, None);
        self.older = older;
        true
    }

    /// Returns the map in a result of [`Self::save`].
    pub fn saved_state(saved: &[u8]) -> Option<State> {
        Some(SavedLayer::from_wire(saved, saved.len()).ok()?.0.into_iter().collect())
    }

    /// Executes the part of an entry that needs no instance. With `follows_silence`, an overdue
    /// forced request is abandoned, because it would otherwise be retried forever.
    pub fn begin(&mut self, call: &Call, follows_silence: bool) -> PendingEntry<'_> {
        let mut pending = PendingWork { follows_silence, ..PendingWork::default() };
        let queried =
            call.request.path.strip_prefix(PREFIX).and_then(|path| path.strip_prefix("entry/"));
        let response = match queried.and_then(|entry| entry.parse().ok()) {
            Some(entry) => self.describe_entry(Index(entry)),
            None => self.execute(call, &mut pending),
        };
        PendingEntry { layer: self, pending, response, unconfirmed: Vec::new() }
    }

    fn execute(&mut self, call: &Call, pending: &mut PendingWork) -> Response {
        let mut cx = Context::new(call.time, call.index, call.seed, "", &mut self.state);
        let response = self.layered.handle_entry(&mut cx, &call.request, pending);
        let summary =
            (!pending.outcomes.is_empty(), response.field(OVERDUE_HEADER).map(str::to_owned));
        if summary != (false, None) {
            self.entries.insert(call.index, summary);
        }
        if self.entries.len() > ENTRIES_MAX
            && let Some((entry, result)) = self.entries.pop_first()
            && self.layered.epoch.rules.checkpoint_positions.is_none()
        {
            self.older.add(entry, result);
        }
        response
    }

    /// Returns two lines: `executed` or `skipped`, and the overdue requests.
    fn describe_entry(&self, entry: Index) -> Response {
        // Version 1 forgot older results, and its logs must replay equally.
        let older =
            || self.older.find(entry).filter(|_| stored::load_layer(&self.state).version() > 1);
        let (is_executed, overdue) =
            self.entries.get(&entry).cloned().or_else(older).unwrap_or_default();
        let result = if is_executed { "executed" } else { "skipped" };
        let text = format!("{result}\n{}\n", overdue.unwrap_or_default());
        Response::new(200).with_body("text/plain; charset=utf-8", text)
    }
}

impl PendingEntry<'_> {
    /// The next call for the instance.
    pub fn next_call(&self) -> Option<&Call> {
        self.pending.calls.front().map(|(call, _)| call)
    }

    /// Takes the instance's answer to [`Self::next_call`].
    pub fn add_answer(&mut self, answer: Response) {
        let Some((call, is_forced)) = self.pending.calls.pop_front() else { return };
        let (mut response, exchange) =
            self.layer.layered.executor.finish_call(&call.request, answer);
        let outcomes = &mut self.pending.outcomes;
        let index = outcomes.binary_search_by_key(&call.index.0, |outcome| outcome.place);
        if let Some(outcome) = index.ok().and_then(|index| outcomes.get_mut(index))
            && outcome.exchange != exchange
        {
            outcome.exchange = Digest::ZERO;
            self.unconfirmed.push(outcome.place);
        }
        if is_forced {
            // This later becomes an entry's answer, in which sequencers trust this header.
            response.fields.retain(|(name, _)| name != OVERDUE_HEADER);
            store_answer(&mut self.layer.state, RequestId::of(&call.request), response);
        }
    }

    /// Returns the entry's answer. No call may remain.
    #[must_use]
    pub fn finish(self) -> Response {
        let Self { pending, mut response, unconfirmed, .. } = self;
        debug_assert!(pending.calls.is_empty(), "the instance has not checked every claim");
        let answer = BaseAnswer::from_body(&response.body);
        if let Some(answer) = answer.filter(|_| !pending.outcomes.is_empty()) {
            let leaves: Vec<_> = pending.outcomes.iter().map(|outcome| outcome.leaf()).collect();
            let (outcomes, unconfirmed) = (merkle_root(&leaves), Some(unconfirmed));
            response.body = BaseAnswer { outcomes, unconfirmed, ..answer }.text().into();
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_results_keep_each_entry_apart() {
        let mut older = OlderResults::default();
        older.add(Index(7), (true, None));
        older.add(Index(8), (false, Some("overdue".to_owned())));
        let found = [6, 7, 8].map(|entry| older.find(Index(entry)).unwrap());
        assert_eq!(found, [(false, None), (true, None), (false, Some("overdue".to_owned()))]);
        assert_eq!(older.find(Index(16)), None);
    }
}
