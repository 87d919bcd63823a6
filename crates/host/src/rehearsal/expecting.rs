//! Brings an instance to the log's end, and finds out what the probes show there.
//!
//! A probe that disturbs the instance is left out, and the replay then begins again.

use super::{
    comparison::{Answer, Expectations, has_shrunk},
    marks::is_write,
    observer::Observer,
    probes::{LoggedCalls, Probe},
    routes::route_of,
    stage::{Origin, Replayed, Setback, Stage},
};
use std::collections::BTreeMap;

/// How often a replay may differ. The next one goes on after a difference.
const EXACT_REPLAYS_MAX: usize = 2;

/// How often probes are left out.
const DISTURBANCES_MAX: usize = 8;

/// Why the probes must be sent to a new instance.
enum Disturbance {
    /// The probe at this position got no answer.
    Unanswered(usize, Setback),
    /// The probes at these positions write, or delete marks.
    Writing(Vec<usize>),
    /// A new login has ended another session, or hidden data in another way.
    Login,
}

impl<S: Stage, L: LoggedCalls> Observer<'_, S, L> {
    /// Leaves the instance running. Fails with the reason why nothing can be expected.
    pub(super) async fn expect(&mut self, mut probes: Vec<Probe>) -> Result<Expectations, String> {
        let mut differences = 0;
        let mut unanswered = None;
        let mut may_log_in = true;
        let mut reason = String::new();
        for _attempt in 0..=DISTURBANCES_MAX {
            self.replay(&mut differences).await.map_err(Setback::into_reason)?;
            match self.find_expectations(&probes, may_log_in).await {
                Ok(mut expected) => {
                    expected.unanswered = unanswered.or(expected.unanswered);
                    return Ok(expected);
                }
                Err(Disturbance::Unanswered(position, setback)) => {
                    let route = |probe: &Probe| route_of(&probe.request.path);
                    let silent = probes.remove(position);
                    probes.retain(|probe| route(probe) != route(&silent));
                    unanswered.get_or_insert(silent);
                    reason = setback.into_reason();
                }
                Err(Disturbance::Writing(positions)) => {
                    positions.iter().rev().for_each(|position| _ = probes.remove(*position));
                    "the probes themselves change data".clone_into(&mut reason);
                }
                Err(Disturbance::Login) => {
                    self.early_logins.clear();
                    may_log_in = false;
                }
            }
        }
        Err(reason)
    }

    /// Each difference teaches the stage to pace the next replay.
    pub(super) async fn replay(&mut self, differences: &mut usize) -> Result<(), Setback> {
        while *differences < EXACT_REPLAYS_MAX {
            self.stage.start(Origin::LastState).await?;
            if self.stage.replay(Replayed::Exactly).await.is_ok() {
                return Ok(());
            }
            *differences += 1;
        }
        self.stage.start(Origin::LastState).await?;
        self.stage.replay(Replayed::All).await
    }

    /// Tokens expire. So a probe that is denied is also sent in a new session, and both count.
    async fn find_expectations(
        &mut self,
        probes: &[Probe],
        may_log_in: bool,
    ) -> Result<Expectations, Disturbance> {
        let passes = self.find_steady_passes(probes).await?;
        let [_first, before] = &passes;
        let is_denied = |(_probe, answer): &(&Probe, &Answer)| may_log_in && answer.is_denied;
        let denied = probes.iter().zip(before).filter(is_denied).map(|(probe, _answer)| probe);
        let renewed = self.log_in_early(denied.collect()).await.or(Err(Disturbance::Login))?;
        if self.early_logins.is_empty() {
            return Ok(Expectations::of_passes(probes, passes));
        }
        let all = [probes, &renewed].concat();
        let later = self.find_steady_passes(&all).await.or(Err(Disturbance::Login))?;
        let [_first, after] = &later;
        let has_ended = |(old, new): (&Answer, &Answer)| !old.is_denied && new.is_denied;
        if has_shrunk(before, after) || before.iter().zip(after).any(has_ended) {
            return Err(Disturbance::Login);
        }
        Ok(Expectations::of_passes(&all, later))
    }

    /// Returns two passes between which no mark has vanished. A message that is shown once costs
    /// only a pass.
    async fn find_steady_passes(
        &mut self,
        probes: &[Probe],
    ) -> Result<[Vec<Answer>; 2], Disturbance> {
        let mut first = self.pass(probes).await?;
        let mut second = self.pass(probes).await?;
        if has_shrunk(&first, &second) {
            first = std::mem::replace(&mut second, self.pass(probes).await?);
        }
        let is_unsteady = |at: &usize| is_write(&probes[*at].request) && first[*at] != second[*at];
        let unsteady = Vec::from_iter((0..probes.len()).filter(is_unsteady));
        if !unsteady.is_empty() {
            let writing = self.find_writing(probes, unsteady).await?;
            return Err(Disturbance::Writing(with_displaced(probes, &writing, &second)));
        }
        if !has_shrunk(&first, &second) {
            return Ok([first, second]);
        }
        let has_lost =
            |position: &usize| !first[*position].marks.is_subset(&second[*position].marks);
        let witnesses = Vec::from_iter((0..probes.len()).filter(has_lost));
        Err(Disturbance::Writing(self.find_deleting(probes, witnesses).await?))
    }

    /// A query may differ only because another probe writes. So it blames those that differ twice
    /// in a row, if there are any.
    async fn find_writing(
        &mut self,
        probes: &[Probe],
        unsteady: Vec<usize>,
    ) -> Result<Vec<usize>, Disturbance> {
        let mut writing = Vec::new();
        for position in unsteady.iter().copied() {
            if self.ask_at(probes, position).await? != self.ask_at(probes, position).await? {
                writing.push(position);
            }
        }
        Ok(if writing.is_empty() { unsteady } else { writing })
    }

    /// Returns the probes after which a witness shows less, in the order of their positions. If
    /// the data has run out, it blames the witnesses and all writes.
    async fn find_deleting(
        &mut self,
        probes: &[Probe],
        witnesses: Vec<usize>,
    ) -> Result<Vec<usize>, Disturbance> {
        let mut deleting = Vec::new();
        for witness in witnesses.iter().copied() {
            if self.deletes(probes, None, witness).await? {
                deleting.push(witness);
            }
        }
        if let (Some(witness), []) = (witnesses.first(), &deleting[..]) {
            for suspect in 0..probes.len() {
                if self.deletes(probes, Some(suspect), *witness).await? {
                    deleting.push(suspect);
                }
            }
        }
        if deleting.is_empty() {
            let is_blamed = |at: &usize| witnesses.contains(at) || is_write(&probes[*at].request);
            deleting.extend((0..probes.len()).filter(is_blamed));
        }
        Ok(deleting)
    }

    /// Whether a witness shows less the second time, with a suspect in between or without.
    async fn deletes(
        &mut self,
        probes: &[Probe],
        suspect: Option<usize>,
        witness: usize,
    ) -> Result<bool, Disturbance> {
        let before = self.ask_at(probes, witness).await?;
        if let Some(suspect) = suspect {
            self.ask_at(probes, suspect).await?;
        }
        Ok(!before.marks.is_subset(&self.ask_at(probes, witness).await?.marks))
    }

    /// Reads come last, so that they see what is saved.
    async fn pass(&mut self, probes: &[Probe]) -> Result<Vec<Answer>, Disturbance> {
        let mut positions = Vec::from_iter(0..probes.len());
        positions.sort_by_key(|position| !is_write(&probes[*position].request));
        let mut answers = BTreeMap::new();
        for position in positions {
            answers.insert(position, self.ask_at(probes, position).await?);
        }
        Ok(answers.into_values().collect())
    }

    async fn ask_at(&mut self, probes: &[Probe], position: usize) -> Result<Answer, Disturbance> {
        let answer = self.ask(probes[position].sent()).await;
        answer.map_err(|setback| Disturbance::Unanswered(position, setback))
    }
}

/// Adds the refused writes on the routes of those that are `writing`. All probes have one seed, so
/// these have drawn an id that is taken. Each would write in turn, once the one before it is gone.
fn with_displaced(probes: &[Probe], writing: &[usize], answers: &[Answer]) -> Vec<usize> {
    let route_at = |at: &usize| route_of(&probes[*at].request.path);
    let routes = Vec::from_iter(writing.iter().map(route_at));
    let is_displaced = |at: &usize| {
        let is_refused = answers[*at].status >= 400 && !answers[*at].is_denied;
        is_refused && is_write(&probes[*at].request) && routes.contains(&route_at(at))
    };
    (0..probes.len()).filter(|at| writing.contains(at) || is_displaced(at)).collect()
}
