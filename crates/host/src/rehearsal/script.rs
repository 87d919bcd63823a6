//! The order of a rehearsal's instances, and the checks that each serves.
//!
//! An instance replays the log, gets the probes twice, saves, and starts as the new version.
//! Further instances start only to decide a case. If one of them fails, the switch is untested.

use super::{
    comparison::{Expectation, Expectations, Observation, UNAVAILABLE},
    judge::Judge,
    kinds::Covered,
    marks::{Mark, is_write},
    observer::Observer,
    probes::{Evidence, LoggedCalls, ProbeSource, Sample, is_allowed},
    refusals::{Refusals, RepeatPlan},
    routes::DiscardedRoutes,
    stage::{Origin, OutsideFile, Replayed, Setback, Side, Stage},
    survey::{Findings, Survey},
    unsaved::stores_data,
    verdict::{Fault, FaultKind, Pass, Verdict},
    words::Word,
};
use quorate_types::{Exchange, Index};
use std::{collections::BTreeSet, ops::Range, sync::Arc};

/// What is rehearsed.
#[derive(Clone, Debug, Default)]
pub(super) struct Change {
    /// The first entry after the last switch.
    pub(super) since: u64,
    pub(super) is_new_version: bool,
    /// Whether a checkpoint is to be a dump. Every deployment is one.
    pub(super) asks_dump: bool,
    /// Then a token may end because its key has changed.
    pub(super) has_new_variables: bool,
    pub(super) discarded: DiscardedRoutes,
    /// What an earlier rehearsal has found.
    pub(super) earlier: Evidence,
    /// The kinds that need no place in the sample.
    pub(super) covered: Arc<Covered>,
    /// Why the log cannot be replayed, if that is known.
    pub(super) obstacle: Option<String>,
}

/// A passed rehearsal, with what its probes have shown.
pub(super) struct Passage {
    pub(super) pass: Pass,
    /// The probes, and their answers before the restart.
    pub(super) expected: Expectations,
    /// The marks that they have shown after it.
    pub(super) shown: Vec<Mark>,
}

/// Rehearses a switch after these entries.
pub(super) async fn rehearse(
    stage: &mut impl Stage,
    calls: (&impl LoggedCalls, Range<u64>),
    change: &Change,
) -> Verdict {
    let passage = try_to_pass(stage, calls, change).await;
    passage.map_or_else(|verdict| verdict, |passage| Verdict::Passed(passage.pass))
}

/// Like [`rehearse`], but fails with any verdict except a pass.
pub(super) async fn try_to_pass(
    stage: &mut impl Stage,
    (log, entries): (&impl LoggedCalls, Range<u64>),
    change: &Change,
) -> Result<Passage, Verdict> {
    let Change { since, discarded, earlier, covered, .. } = change;
    if let Some(obstacle) = &change.obstacle {
        return Err(without_replay(stage, change, obstacle.clone()).await);
    }
    let mut survey = Survey::read(log, *since..entries.end, discarded, covered);
    let wanted = survey.choose();
    let sample = Sample::take(log, entries.clone(), discarded, [earlier, &wanted]);
    let mut observer = Observer::new(stage, (log, entries), sample.marks, discarded);
    let expected = match observer.expect(sample.probes).await {
        Ok(expected) => expected,
        Err(reason) => return Err(without_replay(observer.stage, change, reason).await),
    };
    Script { observer, change, expected }.switch(survey, wanted.repeats).await
}

/// Without a replay, the data cannot be checked. A new version must still start.
async fn without_replay(stage: &mut impl Stage, change: &Change, reason: String) -> Verdict {
    if !change.is_new_version {
        return Verdict::Untested(reason);
    }
    // The new version may need what the old one creates at its start.
    if stage.has_calls()
        && (stage.start(Origin::LastState).await.is_err() || stage.save().await.is_err())
    {
        return Verdict::Untested(reason);
    }
    match stage.start(Origin::Saved(Side::New)).await {
        Ok(()) => Verdict::Untested(format!("the new version starts, but {reason}")),
        Err(setback) => verdict_of(setback, FaultKind::NotStarting),
    }
}

pub(super) fn verdict_of(setback: Setback, kind: FaultKind) -> Verdict {
    match setback {
        Setback::Doubt(reason) => Verdict::Untested(reason),
        Setback::Failure(text) => Verdict::Failed(Fault::of_program(kind, text)),
    }
}

/// A file outside the volumes is a cache if the restarted instance has it again, or if reads alone
/// bring it about. Any other is lost.
pub(super) async fn check_outside(
    observer: &mut Observer<'_, impl Stage, impl LoggedCalls>,
    expected: &[Expectation],
    mut files: Vec<OutsideFile>,
) -> Result<(), Verdict> {
    if !files.is_empty() {
        observer.stage.keep_missing(&mut files)?;
    }
    if files.is_empty() {
        return Ok(());
    }
    observer.stage.start(Origin::LastState).await?;
    observer.stage.replay(Replayed::Reads).await?;
    for _pass in 0..2 {
        let probes = expected.iter().map(|expected| expected.probe.sent());
        for read in probes.filter(|probe| !is_write(probe)) {
            observer.ask(read).await?;
        }
    }
    observer.stage.end().await;
    observer.stage.keep_missing(&mut files)?;
    let folders = BTreeSet::from_iter(files.into_iter().map(|file| (file.image, file.folder)));
    if folders.is_empty() { Ok(()) } else { Err(Fault::of_folders(folders).into()) }
}

struct Script<'a, S, L> {
    observer: Observer<'a, S, L>,
    change: &'a Change,
    expected: Expectations,
}

impl<'a, S: Stage, L: LoggedCalls> Script<'a, S, L> {
    /// `new_repeats` are those of the survey's new kinds.
    async fn switch(
        mut self,
        survey: Survey,
        new_repeats: Vec<ProbeSource>,
    ) -> Result<Passage, Verdict> {
        let saved = self.observer.stage.save().await;
        let changed = saved.map_err(|setback| verdict_of(setback, FaultKind::NotSaved))?;
        let after = self.observer.observe(Origin::Saved(Side::New), &self.expected).await;
        let after = after.map_err(|setback| verdict_of(setback, FaultKind::NotStarting))?;
        self.check_outside(changed.outside).await?;
        if !after.unavailable.is_empty() {
            return Err(self.judge_unavailable(&after).await?.into());
        }
        let notes = self.judge().check(&after).await?;

        let repeats = [survey.repeats.choose(), new_repeats.clone()].concat();
        let writes = self.writes_among(repeats.iter().map(|repeat| repeat.entry));
        let mut unsaved = self.writes_among(self.change.earlier.writes.iter().copied());
        unsaved.extend(writes.iter().filter(|_write| !changed.has_changed));
        self.observer.check_unsaved(&unsaved, &(&after.marks & &self.expected.marks())).await?;
        let refusals = self.check_refusals(repeats, !new_repeats.is_empty(), &after).await?;

        let requests = self.expected.showing(&after.marks).len();
        if let (0, false, Some(probe)) = (requests, writes.is_empty(), &self.expected.unanswered) {
            let name = probe.name();
            let reason = format!("{name} gives no data, and no other request shows any");
            return Err(Verdict::Untested(reason));
        }
        let covers_evidence = self.covers(&refusals);
        let before = self.expected.all.iter().flat_map(|expected| &expected.answer.marks);
        let mut kinds = survey.covered_by(&Findings {
            fields_before: self.fields_of(before),
            fields_after: self.fields_of(&after.marks),
            refused_again: refusals.refused_again,
        });
        kinds.extend(changed.kinds);
        let shown = after.marks.iter().map(|word| self.observer.marks.0[word]).collect();
        let pass = Pass { requests, notes, covers_evidence, kinds };
        Ok(Passage { pass, expected: self.expected, shown })
    }

    fn judge(&mut self) -> Judge<'_, 'a, S, L> {
        Judge {
            observer: &mut self.observer,
            expected: &mut self.expected,
            is_new_version: self.change.is_new_version,
            has_new_variables: self.change.has_new_variables,
        }
    }

    /// Operators may switch a program that waits to be unlocked, unless other probes show a loss.
    async fn judge_unavailable(&mut self, after: &Observation) -> Result<Fault, Verdict> {
        let fault = self.judge().judge_unavailable(after).await?;
        if fault.kind == FaultKind::Unavailable {
            // Any other error may well mean that data is gone.
            let waits = |at: &&usize| after.answers[**at].status == UNAVAILABLE;
            self.expected.dropped.extend(after.unavailable.iter().filter(waits));
            self.judge().check(after).await?;
        }
        Ok(fault)
    }

    fn is_allowed(&self, entry: u64, counts: fn(&Exchange) -> bool) -> bool {
        let is_kept = |it: &Exchange| is_allowed(&it.request.path, &self.change.discarded);
        self.observer.log.call(Index(entry)).is_some_and(|it| is_kept(&it) && counts(&it))
    }

    fn writes_among(&self, entries: impl Iterator<Item = u64>) -> BTreeSet<u64> {
        entries.filter(|entry| self.is_allowed(*entry, stores_data)).collect()
    }

    fn fields_of<'m>(&self, marks: impl IntoIterator<Item = &'m Word>) -> BTreeSet<Word> {
        marks.into_iter().map(|word| self.observer.marks.0[word].field).collect()
    }

    async fn check_outside(&mut self, files: Vec<OutsideFile>) -> Result<(), Verdict> {
        // A probe may be the very upload.
        if !files.is_empty()
            && let Some(reads) = self.expected.without_writes()
        {
            self.observer.observe(Origin::Saved(Side::New), &reads).await?;
        }
        check_outside(&mut self.observer, &self.expected.all, files).await
    }

    /// Besides the repeats, it sends the probes that were refused before the switch.
    async fn check_refusals(
        &mut self,
        mut sources: Vec<ProbeSource>,
        has_new_kinds: bool,
        after: &Observation,
    ) -> Result<Refusals, Verdict> {
        let mut earlier = self.change.earlier.repeats.clone();
        earlier.retain(|repeat| self.is_allowed(repeat.entry, |_exchange| true));
        sources.extend(earlier.iter().chain(&self.expected.refused));
        let mut witnesses = Vec::new();
        for (Expectation { probe, answer, .. }, later) in
            self.expected.all.iter().zip(&after.answers)
        {
            if answer.is_denied && !later.is_denied && later.status < 400 {
                sources.push(probe.source);
            } else if !answer.is_denied && answer.status < 400 && !is_write(&probe.request) {
                witnesses.push(probe);
            }
        }
        let plan = RepeatPlan {
            sources,
            witnesses,
            needs_control: has_new_kinds || !earlier.is_empty(),
            is_new_version: self.change.is_new_version,
        };
        self.observer.check_refusals(plan).await
    }

    /// Whether this rehearsal could have found the earlier fault again.
    fn covers(&self, refusals: &Refusals) -> bool {
        let Evidence { marks, probes, repeats, .. } = &self.change.earlier;
        let is_answered = |repeat: &ProbeSource| {
            refusals.answered.contains(repeat) || !self.is_allowed(repeat.entry, |_exchange| true)
        };
        if !repeats.iter().all(is_answered) {
            return false;
        }
        if !marks.is_empty() {
            let expected = self.expected.marks();
            return marks.iter().any(|(word, _mark)| expected.contains(word));
        }
        let is_earlier = |expected: &Expectation| probes.contains(&expected.probe.source);
        probes.is_empty() || self.expected.counted().any(|(_at, expected)| is_earlier(expected))
    }
}
