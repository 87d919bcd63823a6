//! What the first instance tells the read instance and rehearsals, which copy its starts.

use super::{
    failed_calls::FailedCalls,
    pacing::{PAUSE_MAX, Pacing},
};
use crate::program::ProgramPlan;
use quorate_replica::{
    ExecutionRules,
    difference::{Difference, Parts},
    differing_answer,
    shed::{ShedRequests, Treatment},
};
use quorate_store::states::StartPoint;
use quorate_system::locked;
use quorate_types::{Call, Exchange, Index, Response};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU8},
    },
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// One start of the first instance.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Start {
    pub(crate) plan: ProgramPlan,
    pub(crate) point: StartPoint,
    /// How often the files that a plan names had been replaced by then.
    replacements: u64,
}

/// What the first instance publishes: its start, and the size of the log up to which that holds.
#[derive(Debug, Default)]
pub(crate) struct FirstInstance {
    pub(crate) state: watch::Sender<(Option<Arc<Start>>, u64)>,
    /// How often the read instance has answered a logged request differently after a read.
    pub(crate) differences: AtomicU8,
    /// Whether the read instance is ready.
    pub(crate) takes_reads: AtomicBool,
    pub(crate) lessons: Mutex<ReplayLessons>,
    pub(crate) failed_calls: Mutex<FailedCalls>,
}

/// What replays from the current start have needed.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplayLessons {
    pub(crate) pacing: Pacing,
    /// The longest pause after every write.
    pub(crate) pause_limit: Duration,
    /// How often the read instance has differed before its first read.
    failures: u32,
    /// The entries whose differences operators have accepted.
    pub(crate) accepted: BTreeMap<Index, Parts>,
    /// The entries that the first instance did not execute, because they crash it.
    pub(crate) skipped: BTreeSet<Index>,
    /// The requests that the program has turned away. Any instance may be the first to meet one.
    pub(crate) shed: ShedRequests,
    /// How long it waited after its start. All these entries could hide that it was not ready.
    pub(crate) wait: Duration,
}

impl ReplayLessons {
    pub(crate) fn pause_before(&mut self, call: &Call) -> Option<Duration> {
        self.pacing.pause_before(call, self.pause_limit, Instant::now())
    }

    /// Returns whether a replay does not execute an entry.
    pub(crate) fn leaves_out(&self, entry: Index, logged: &Exchange) -> bool {
        self.skipped.contains(&entry) || self.shed.treatment(entry, logged) == Treatment::LeftOut
    }

    /// Returns how an answer of a replay differs from the logged one, unless operators have
    /// accepted that, or the request was turned away.
    pub(crate) fn difference(
        &self,
        rules: &ExecutionRules,
        (entry, logged): (Index, &Exchange),
        answer: Response,
    ) -> Option<Difference> {
        if self.shed.treatment(entry, logged) == Treatment::Tolerated {
            return None;
        }
        let answer = differing_answer(rules, answer, logged)?;
        let difference = Difference::between(entry, logged, &answer);
        let is_accepted = |accepted: &Parts| accepted.contains(difference.parts);
        (!self.accepted.get(&entry).is_some_and(is_accepted)).then_some(difference)
    }

    /// Each attempt of the read instance finds only one difference, so it soon paces all writes.
    pub(crate) fn note_difference(&mut self, entry: Index) {
        self.pacing.note_difference(entry);
        self.failures = self.failures.saturating_add(1);
        self.pause_limit = self.pause_limit.max(match self.failures {
            ..3 => Duration::ZERO,
            3 => PAUSE_MAX / 10,
            4 => PAUSE_MAX,
            _ => Duration::MAX,
        });
    }
}

impl FirstInstance {
    pub(crate) fn publish_start(&self, plan: &ProgramPlan, point: &StartPoint, replacements: u64) {
        let start =
            Some(Arc::new(Start { plan: plan.clone(), point: point.clone(), replacements }));
        if self.state.borrow().0 != start {
            *locked(&self.lessons) = ReplayLessons::default();
            *locked(&self.failed_calls) = FailedCalls::default();
            self.state.send_replace((start, point.next.0));
        }
    }

    pub(crate) fn publish_reach(&self, size: Index) {
        self.state
            .send_if_modified(|(_, reach)| std::mem::replace(reach, size.0.max(*reach)) < size.0);
    }
}
