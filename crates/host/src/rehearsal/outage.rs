//! Rehearses the switch of a program that may have used something up, such as a pool or its heap.
//!
//! A replay brings that fault back, so at the log's end no probe gets an answer. Then the whole
//! switch is rehearsed at an earlier entry. At the end, an instance only saves and starts again.
//! It must then show what the earlier one has, and the later writes too.
//!
//! This applies once two requests since the last switch are unanswered. It ends in doubt if a new
//! kind of lock came after the earlier entry, or a new kind of write that no read shows after the
//! restart.

use super::{
    comparison::{Answer, Expectations, Observation},
    marks::{Mark, Marks, is_write},
    observer::Observer,
    probes::{Derivation, LoggedCalls, Probe, Sample},
    script::{Change, Passage, check_outside, try_to_pass, verdict_of},
    stage::{ChangedFiles, Origin, OutsideFile, Replayed, Setback, Side, Stage},
    survey::Survey,
    verdict::{FaultKind, Pass, Verdict},
    words::Word,
};
use quorate_types::{Index, Request, Response};
use std::{collections::BTreeMap, ops::Range, sync::Arc};

/// How many calls the first step back leaves out. Each further one leaves out a multiple.
const FIRST_STEP: usize = 256;
const STEP_FACTOR: usize = 8;

/// How many of the later probes may get no answer after the restart.
const SILENT_PROBES_MAX: usize = 8;

/// Rehearses a switch after entries among which no instance has answered some.
pub(super) async fn rehearse_in_outage(
    stage: &mut impl Stage,
    calls: (&impl LoggedCalls, Range<u64>),
    change: &Change,
) -> Verdict {
    go_back(stage, calls, change).await.map_or_else(|verdict| verdict, Verdict::Passed)
}

async fn go_back(
    stage: &mut impl Stage,
    (log, entries): (&impl LoggedCalls, Range<u64>),
    change: &Change,
) -> Result<Pass, Verdict> {
    if let Some(passage) = pass_unless_worn_out(stage, (log, entries.clone()), change).await? {
        return Ok(passage.pass);
    }
    let is_call = |entry: &u64| log.call(Index(*entry)).is_some();
    let calls = Vec::from_iter((change.since..entries.end).filter(is_call));
    for end in steps_back(calls.len()).map(|kept| calls[kept]) {
        stage.move_switch(end).await?;
        let earlier = entries.start.min(end)..end;
        if let Some(passage) = pass_unless_worn_out(stage, (log, earlier), change).await? {
            stage.move_switch(entries.end).await?;
            return extend_to_end(stage, (log, entries), change, (passage, end)).await;
        }
    }
    Err(Verdict::Untested("the program answers no probe, even after few requests".to_owned()))
}

/// Returns how many of the calls each attempt keeps. No step takes more than half, except the last.
fn steps_back(calls: usize) -> impl Iterator<Item = usize> {
    let next = |&(kept, step): &(usize, usize)| {
        (kept > 0).then(|| (kept - step.min(kept.div_ceil(2)), step.saturating_mul(STEP_FACTOR)))
    };
    std::iter::successors(Some((calls, FIRST_STEP)), next).skip(1).map(|(kept, _step)| kept)
}

/// Returns `None` as soon as a request gets no answer that a new instance would give.
async fn pass_unless_worn_out(
    stage: &mut impl Stage,
    calls: (&impl LoggedCalls, Range<u64>),
    change: &Change,
) -> Result<Option<Passage>, Verdict> {
    let mut impatient = Impatient { stage, silence: None };
    let passage = try_to_pass(&mut impatient, calls, change).await;
    if impatient.silence.is_some() { Ok(None) } else { passage.map(Some) }
}

/// Replays the whole log without a probe, saves, and starts again. Checks that against the pass
/// before the entry `later`.
async fn extend_to_end(
    stage: &mut impl Stage,
    (log, entries): (&impl LoggedCalls, Range<u64>),
    change: &Change,
    (Passage { mut pass, mut expected, shown: shown_earlier }, later): (Passage, u64),
) -> Result<Pass, Verdict> {
    let Change { since, discarded, covered, earlier, .. } = change;
    let survey = || Survey::read(log, *since..entries.end, discarded, covered);
    let sample = Sample::take(log, entries.clone(), discarded, [earlier, &survey().choose()]);
    let mut observer = Observer::new(stage, (log, entries.clone()), sample.marks, discarded);
    observer.replay(&mut 0).await?;
    let saved = observer.stage.save().await;
    let changed = saved.map_err(|setback| verdict_of(setback, FaultKind::NotSaved))?;
    let started = observer.stage.start(Origin::Saved(Side::New)).await;
    started.map_err(|setback| verdict_of(setback, FaultKind::NotStarting))?;

    // Nothing has shown that a later probe that may write does not bring back what was lost.
    let is_later_read = |probe: &Probe| probe.source.entry >= later && !is_write(&probe.request);
    let reads = Vec::from_iter(sample.probes.into_iter().filter(is_later_read));
    let reads = keep_answered(&mut observer, reads).await?;
    let logged = Vec::from_iter(reads.iter().map(|it| logged_answer(log, &observer.marks, it)));
    let earlier_probes = expected.all.len();
    expected.all.extend(Expectations::of_passes(&reads, [logged.clone(), logged]).all);
    let after = observer.observe_running(&expected).await?;
    check_statuses(&expected, &after, earlier_probes)?;
    if !changed.outside.is_empty() {
        // A probe may be the very upload.
        if let Some(reads) = expected.without_writes() {
            observer.observe(Origin::Saved(Side::New), &reads).await?;
        }
        check_outside(&mut observer, &[], changed.outside).await?;
    }

    let shown = Vec::from_iter(after.marks.iter().map(|word| observer.marks.0[word]));
    if let Some(entry) = find_unshown(&observer.marks, [&shown_earlier, &shown], *since..later) {
        return Err(doubt(&format!("what entry {entry} has written")));
    }
    if let Some(kind) = survey().unshown_kind_from(later, &shown) {
        return Err(doubt(&format!("the effect of {kind}")));
    }
    let is_shown = |(word, _mark): &(Word, Mark)| after.marks.contains(word);
    pass.covers_evidence &= *earlier == Default::default() || earlier.marks.iter().any(is_shown);
    Ok(pass)
}

fn doubt(unshown: &str) -> Verdict {
    Verdict::Untested(format!(
        "the program answers nothing at the log's end, and after a restart no probe shows {unshown}"
    ))
}

/// Leaves out the probes that the restarted instance does not answer, such as long polls.
async fn keep_answered(
    observer: &mut Observer<'_, impl Stage, impl LoggedCalls>,
    probes: Vec<Probe>,
) -> Result<Vec<Probe>, Setback> {
    let mut answered = Vec::new();
    for (asked, probe) in probes.into_iter().enumerate() {
        match observer.ask_after_start(&probe.request).await {
            Ok(_answer) => answered.push(probe),
            Err(setback) if asked - answered.len() == SILENT_PROBES_MAX => return Err(setback),
            Err(_setback) => observer.stage.start(Origin::Saved(Side::New)).await?,
        }
    }
    Ok(answered)
}

/// Returns what a client has got for a probe, or an empty answer if none has sent it.
fn logged_answer(log: &impl LoggedCalls, marks: &Marks, probe: &Probe) -> Answer {
    let is_logged = matches!(probe.source.derivation, Derivation::Same | Derivation::Exact);
    let logged = if is_logged { log.call(Index(probe.source.entry)) } else { None };
    let response = logged.map_or_else(|| Response::new(200), |exchange| exchange.response);
    Answer::of(marks, &probe.request, [&response; 2])
}

/// The first probes have had no server error at the earlier entry.
fn check_statuses(
    expected: &Expectations,
    after: &Observation,
    earlier_probes: usize,
) -> Result<(), Setback> {
    let mut answers = expected.all.iter().zip(&after.answers).take(earlier_probes);
    match answers.find(|(_expected, answer)| answer.status >= 500) {
        Some((expected, answer)) => Err(Setback::Doubt(format!(
            "{} gets {} after a restart at the log's end",
            expected.probe.name(),
            answer.status
        ))),
        None => Ok(()),
    }
}

/// A worn-out program may exit cleanly without saving. So each field that has shown at the earlier
/// entry must show marks that are as recent at the end. Returns a write of a field that does not.
fn find_unshown(all: &Marks, [earlier, shown]: [&[Mark]; 2], passed: Range<u64>) -> Option<u64> {
    let newest = |marks: &mut dyn Iterator<Item = &Mark>| {
        let mut entries = BTreeMap::<Word, u64>::new();
        for Mark { entry, field } in marks {
            entries.entry(*field).and_modify(|it| *it = *entry.max(it)).or_insert(*entry);
        }
        entries
    };
    let written = newest(&mut all.0.values());
    let written_earlier = newest(&mut all.0.values().filter(|mark| mark.entry < passed.end));
    let shown = newest(&mut shown.iter());
    newest(&mut earlier.iter()).into_iter().find_map(|(field, entry)| {
        // A page that lists only the oldest rows shows no later ones either.
        let shows_newest = written_earlier.get(&field).is_none_or(|written| *written <= entry);
        let expected = if shows_newest { *written.get(&field)? } else { entry };
        let oldest = [passed.end, passed.start].into_iter().find(|first| *first <= expected);
        (shown.get(&field) < Some(&oldest.unwrap_or(0))).then_some(expected)
    })
}

/// A stage that runs nothing more once the program has proved to be worn out.
struct Impatient<'a, S> {
    stage: &'a mut S,
    silence: Option<Setback>,
}

impl<S> Impatient<'_, S> {
    fn check(&self) -> Result<(), Setback> {
        self.silence.clone().map_or(Ok(()), Err)
    }
}

impl<S: Stage> Stage for Impatient<'_, S> {
    fn has_calls(&self) -> bool {
        self.stage.has_calls()
    }

    async fn move_switch(&mut self, end: u64) -> Result<(), Setback> {
        self.stage.move_switch(end).await
    }

    async fn start(&mut self, origin: Origin) -> Result<(), Setback> {
        self.check()?;
        self.stage.start(origin).await
    }

    async fn replay(&mut self, replayed: Replayed) -> Result<(), Setback> {
        self.stage.replay(replayed).await
    }

    async fn save(&mut self) -> Result<ChangedFiles, Setback> {
        self.check()?;
        self.stage.save().await
    }

    async fn end(&mut self) {
        self.stage.end().await;
    }

    fn keep_missing(&self, files: &mut Vec<OutsideFile>) -> Result<(), Setback> {
        self.stage.keep_missing(files)
    }

    fn let_time_pass(&mut self) {
        self.stage.let_time_pass();
    }

    async fn ask(&mut self, request: Arc<Request>, seed: Index) -> Result<Response, Setback> {
        self.check()?;
        let result = self.stage.ask(Arc::clone(&request), seed).await;
        if let Err(setback) = &result {
            // If a new instance gives no answer either, the caller leaves the request out as usual.
            self.stage.start(Origin::LastState).await?;
            if self.stage.ask(request, seed).await.is_ok() {
                self.silence = Some(setback.clone());
            }
        }
        result
    }

    async fn wait_for_start(&mut self) -> bool {
        self.stage.wait_for_start().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_steps_grow_until_they_halve_the_calls() {
        assert_eq!(Vec::from_iter(steps_back(10_000).take(4)), [9_744, 7_696, 3_848, 1_924]);
        assert_eq!(Vec::from_iter(steps_back(7)), [3, 1, 0]);
        assert_eq!(steps_back(0).count(), 0);
    }
}
