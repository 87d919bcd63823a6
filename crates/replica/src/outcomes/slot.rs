//! The outcome reports and answers of one slot.

use super::{answers, outcome::Agreed};
use crate::{
    pipeline::execute::ExecutionRules,
    port::{Comparison, Effect, Effects, Timer},
};
use quorate_protocol::Protocol;
use quorate_types::{
    Call, Committee, Digest, Outcome, ReplicaId, Report, Response, Slot, Tally, Time, View,
    bug::{Bug, seeded},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// What a replica knows about one slot's answers.
#[derive(Debug, Default)]
pub(super) struct SlotReports {
    pub(super) reports: BTreeMap<ReplicaId, Report>,
    /// The answers of this replica's instance, as it reported them.
    own: Option<Vec<Option<OwnAnswer>>>,
    /// The result of each call. It is empty until this process settles the slot.
    pub(super) agreed: Vec<Agreed>,
    /// The agreed answers.
    pub(super) answers: Vec<Response>,
    /// Whether the answers come from the write-ahead log.
    pub(super) is_restored: bool,
}

/// An answer with its digest, which is kept because hashing a large body is slow.
#[derive(Debug)]
struct OwnAnswer {
    digest: Digest,
    response: Response,
}

impl SlotReports {
    pub(super) fn has_own(&self) -> bool {
        self.own.is_some()
    }

    /// Keeps the answers of this replica's instance. Returns their digests.
    pub(super) fn set_own(&mut self, answers: &[Option<Response>]) -> Vec<Option<Digest>> {
        let hashed =
            |it: &Response| OwnAnswer { digest: answers::digest(it), response: it.clone() };
        let own = self.own.insert(answers.iter().map(|it| it.as_ref().map(hashed)).collect());
        own.iter().map(|it| it.as_ref().map(|own| own.digest)).collect()
    }

    /// Restores agreed answers. `None` means that this replica's instance gave the agreed one.
    pub(super) fn restore(&mut self, answers: Vec<Option<Response>>, reports: Vec<Report>) {
        self.reports.extend(reports.into_iter().map(|it| (it.reporter, it)));
        let own = |call| self.own_answer(call).map(|own| own.response.clone());
        let all = answers.into_iter().enumerate().map(|(call, it)| it.or_else(|| own(call)));
        if let Some(answers) = all.collect() {
            self.answers = answers;
            self.is_restored = true;
        }
    }

    /// The agreed answers, with `None` for each that this replica's instance gave.
    pub(super) fn answers_of_others(&self) -> Vec<Option<Response>> {
        let unless_own = |(call, answer): (usize, &Response)| {
            let is_own = self.own_answer(call).is_some_and(|own| own.response == *answer);
            (!is_own).then(|| answer.clone())
        };
        self.answers.iter().enumerate().map(unless_own).collect()
    }

    /// For each call, whether this replica's instance did what the replicas agreed on.
    pub(super) fn own_matches(&self) -> Vec<bool> {
        let matches = |(call, agreed): (usize, &Agreed)| match (agreed, self.own_answer(call)) {
            (Agreed::Answer(digest), own) => own.is_some_and(|own| own.digest == *digest),
            (Agreed::Disagree, own) => own.is_some(),
            // The instance may yet execute the request. Only its tracker can tell.
            (Agreed::Silent, own) => own.is_none() && seeded(Bug::SlowCountsAsSilent),
        };
        self.agreed.iter().enumerate().map(matches).collect()
    }

    /// Tells the driver how a report on this slot compares with the agreed results.
    pub(super) fn compare<P: Protocol>(&self, slot: Slot, report: &Report) -> Effect<P> {
        let mut pairs = self.agreed.iter().zip(&report.answers);
        let differs = |(agreed, answer): (&Agreed, &Option<Digest>)| {
            agreed.digest().zip(*answer).is_some_and(|(agreed, answer)| agreed != answer)
        };
        let comparison = if report.answers.len() != self.agreed.len() || pairs.any(differs) {
            Comparison::Differs
        } else if report.answers.contains(&None) {
            // This also names the silent instances when too few answered for any agreement.
            Comparison::Silent
        } else {
            Comparison::Agrees
        };
        Effect::Compared { slot, replica: report.reporter, comparison }
    }

    pub(super) fn find_answer(&self, digest: Digest) -> Option<&Response> {
        let own = self.own_answers().find(|own| own.digest == digest).map(|own| &own.response);
        own.or_else(|| self.answers.iter().find(|it| answers::digest(it) == digest))
    }

    /// The replicas that reported an answer with this digest.
    pub(super) fn reporters_of(&self, digest: Digest) -> impl Iterator<Item = ReplicaId> {
        let reports = self.reports.values().filter(move |it| it.answers.contains(&Some(digest)));
        reports.map(|report| report.reporter)
    }

    fn own_answer(&self, call: usize) -> Option<&OwnAnswer> {
        self.own.as_ref()?.get(call)?.as_ref()
    }

    fn own_answers(&self) -> impl Iterator<Item = &OwnAnswer> {
        self.own.iter().flatten().flatten()
    }
}

/// The slot whose answers execution waits for.
#[derive(Debug, Default)]
pub(super) struct Awaited {
    pub(super) slot: Slot,
    pub(super) calls: Arc<Vec<Call>>,
    /// No slot up to this one has the next calls. It is `None` once they were found.
    pub(super) searched_through: Option<Slot>,
    /// The result of each call, once the replicas have agreed.
    pub(super) agreed: Option<Vec<Agreed>>,
    /// The agreed answers that came from peers.
    pub(super) fetched: BTreeMap<Digest, Response>,
    /// How often this replica has requested each missing answer.
    pub(super) requests: BTreeMap<Digest, usize>,
    /// Since when this replica has had a quorum's reports that are inconclusive.
    inconclusive_since: Option<Time>,
    /// Whether it has waited long enough to vote for an inconclusive outcome.
    pub(super) has_waited: bool,
    /// Since when the primary could have ordered an outcome.
    pub(super) owed_since: Option<Time>,
    /// The view in which this replica has proposed one.
    pub(super) proposed_in: Option<View>,
}

impl Awaited {
    pub(super) fn new(slot: Slot, calls: Arc<Vec<Call>>) -> Self {
        Self { slot, calls, searched_through: Some(slot), ..Self::default() }
    }

    pub(super) fn check_invariants(&self) {
        assert!(!self.calls.is_empty(), "a slot without calls awaits nothing");
        let results = self.agreed.as_ref().map_or(self.calls.len(), Vec::len);
        assert_eq!(results, self.calls.len(), "every call has one result");
        assert!(self.proposed_in.is_none() || self.owed_since.is_some(), "a proposal was due");
        assert!(!self.has_waited || self.inconclusive_since.is_some(), "a wait has a beginning");
    }

    /// The agreed answers, if this replica has all of them.
    pub(super) fn answers(
        &self,
        known: Option<&SlotReports>,
        rules: &ExecutionRules,
    ) -> Option<Vec<Response>> {
        let agreed = self.agreed.as_ref()?.iter().enumerate();
        let kept = |call| if seeded(Bug::OwnAnswerKept) { known?.own_answer(call) } else { None };
        // The instance may have given the agreed answer to another call. That saves fetching it.
        let own = known.into_iter().flat_map(SlotReports::own_answers);
        let own: BTreeMap<Digest, &OwnAnswer> = own.map(|it| (it.digest, it)).collect();
        agreed
            .map(|(call, agreed)| match agreed {
                Agreed::Answer(digest) => {
                    let own = kept(call).or_else(|| own.get(digest).copied());
                    own.map(|it| &it.response).or_else(|| self.fetched.get(digest)).cloned()
                }
                error => answers::no_agreement_error(rules, &self.calls.get(call)?.request, *error),
            })
            .collect()
    }

    /// The digests of the agreed answers that this replica lacks.
    pub(super) fn missing(&self, known: &SlotReports) -> BTreeSet<Digest> {
        let own: BTreeSet<Digest> = known.own_answers().map(|own| own.digest).collect();
        let agreed = self.agreed.iter().flatten().filter_map(Agreed::digest);
        agreed.filter(|it| !own.contains(it) && !self.fetched.contains_key(it)).collect()
    }

    /// The outcome to order, once a quorum has reported on the right number of calls.
    pub(super) fn outcome(&self, known: &SlotReports, committee: Committee) -> Option<Outcome> {
        let reports = || known.reports.values().filter(|it| it.answers.len() == self.calls.len());
        let mut reporters = Tally::new(committee);
        reporters.extend(reports().map(|report| report.reporter));
        let outcome = || Outcome { slot: self.slot, reports: reports().cloned().collect() };
        reporters.is_quorum().then(outcome)
    }

    /// Whether the primary still waits for a missing report. Backups vote without it after half of
    /// the time, because they may have begun to wait later.
    pub(super) fn waits_for_reports<P: Protocol>(
        &mut self,
        now: Time,
        timeout: Duration,
        out: &mut Effects<P>,
    ) -> bool {
        let since = *self.inconclusive_since.get_or_insert_with(|| {
            if !timeout.is_zero() {
                out.push(Effect::Timer { timer: Timer::Reports, after: Some(timeout) });
            }
            now
        });
        self.has_waited |= now.since(since) >= timeout / 2;
        now.since(since) < timeout
    }
}
