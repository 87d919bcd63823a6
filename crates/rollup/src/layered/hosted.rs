//! The base layer's side where the service runs outside.
//!
//! Layer 2 stands before each replica's instance, and to the replica the two are one instance: it
//! is called for each entry, its answer is agreed on, and it is restored from the log. So nothing
//! in a replica knows of this.
//!
//! A program need not be deterministic, and one such answer must not spoil a batch. So each record
//! has the sequencer's claim, and an instance only says whether it gave that answer. Which records
//! are executed never depends on an answer.

use super::{Layered, forced::store_answer};
use crate::{
    execute::Executor,
    message::{BaseAnswer, OVERDUE_HEADER, PREFIX},
    record::RequestId,
};
use quorate_proof::{
    Coverage, Frontier, Policy,
    receipt::{LayerMember, Outcome},
};
use quorate_service::{Context, State};
use quorate_types::{Call, Digest, Index, Response};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// Of how many entries it is remembered what they executed.
const ENTRIES_MAX: usize = 65_536;

/// See the module.
#[derive(Debug)]
pub struct Hosted {
    layered: Layered,
    state: State,
    /// Whether an entry executed its batch, and what was overdue. The log does not tell it where
    /// the instances disagreed; members then ask for `entry/N`.
    entries: BTreeMap<Index, (bool, Option<String>)>,
}

/// What an entry leaves to the instance.
#[derive(Debug, Default)]
pub(super) struct PendingWork {
    /// Whether the instances answered none of several entries before this one.
    pub(super) follows_silence: bool,
    /// The calls in their order, and whether each is a forced request.
    pub(super) calls: VecDeque<(Call, bool)>,
    /// The outcomes of the batch.
    pub(super) outcomes: Vec<Outcome>,
}

/// An entry that waits for the instance's answers. If one fails to come, start from
/// [`Hosted::reset`].
#[derive(Debug)]
pub struct PendingEntry<'a> {
    layer: &'a mut Hosted,
    pending: PendingWork,
    response: Response,
    unconfirmed: Vec<u64>,
}

impl Hosted {
    /// Layer 2 at its beginning, for a policy that names these members.
    #[must_use]
    pub fn new(coverage: Coverage, sequencers: Vec<LayerMember>, policy: Arc<Policy>) -> Self {
        let executor = Executor::outside(coverage, &policy.origin().name);
        let layered = Layered { executor, sequencers, policy, keys: None };
        Self { layered, state: State::new(), entries: BTreeMap::new() }
    }

    /// Goes back to the beginning.
    pub fn reset(&mut self) {
        (self.state, self.layered.keys) = (State::new(), None);
        self.entries.clear();
    }

    /// Executes an entry as far as that needs no instance. After entries that the instances left
    /// unanswered, a forced request that is overdue is given up: it would be tried for ever.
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
        if self.entries.len() > ENTRIES_MAX {
            self.entries.pop_first();
        }
        response
    }

    /// Two lines: `executed` or `skipped`, and what was overdue.
    fn describe_entry(&self, entry: Index) -> Response {
        let (is_executed, overdue) = self.entries.get(&entry).cloned().unwrap_or_default();
        let result = if is_executed { "executed" } else { "skipped" };
        let text = format!("{result}\n{}\n", overdue.unwrap_or_default());
        Response::new(200).with_body("text/plain; charset=utf-8", text)
    }
}

impl PendingEntry<'_> {
    /// What the instance is to execute next.
    #[must_use]
    pub fn next_call(&self) -> Option<&Call> {
        self.pending.calls.front().map(|(call, _)| call)
    }

    /// Takes the instance's answer to that.
    pub fn take(&mut self, answer: Response) {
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
            // It becomes the answer to an entry, where members would believe this field.
            response.fields.retain(|(name, _)| name != OVERDUE_HEADER);
            store_answer(&mut self.layer.state, RequestId::of(&call.request), response);
        }
    }

    /// The entry's answer, once there is no next call.
    #[must_use]
    pub fn finish(self) -> Response {
        let Self { pending, mut response, unconfirmed, .. } = self;
        debug_assert!(
            pending.calls.is_empty(),
            "no claim counts that the instance did not confirm"
        );
        let answer = std::str::from_utf8(&response.body).ok().and_then(BaseAnswer::parse);
        if let Some(answer) = answer.filter(|_| !pending.outcomes.is_empty()) {
            let mut outcomes = Frontier::new();
            pending.outcomes.iter().for_each(|outcome| outcomes.push(outcome.leaf()));
            let answer =
                BaseAnswer { outcomes: outcomes.root(), unconfirmed: Some(unconfirmed), ..answer };
            response.body = answer.text().into();
        }
        response
    }
}
