//! Judges what the probes show after a switch.
//!
//! | | same version | new version |
//! |---|---|---|
//! | marks | lost if any is in no answer | lost if all of one field are, and it has three |
//! | a stable answer has changed | lost if the last state gives it without the replay | lost if the new version gives it without data, and the old one needed data for its own |
//!
//! What the old version loses in a restart too is judged by the left column. If the program itself
//! fails in a start that should decide such a case, that counts as no loss.

use super::{
    comparison::{Expectations, Observation, TOO_MANY_REQUESTS},
    observer::Observer,
    probes::LoggedCalls,
    stage::{Origin, Replayed, Setback, Side, Stage},
    verdict::{Fault, FaultKind, Verdict},
};

const UNWRITTEN: &str = "answers as if clients had not written to it";

pub(super) struct Judge<'a, 'o, S, L> {
    pub(super) observer: &'a mut Observer<'o, S, L>,
    pub(super) expected: &'a mut Expectations,
    pub(super) is_new_version: bool,
    /// Then a token may end because its key has changed.
    pub(super) has_new_variables: bool,
}

impl<S: Stage, L: LoggedCalls> Judge<'_, '_, S, L> {
    /// Returns notes on what was not checked, or has changed without counting as a loss.
    pub(super) async fn check(&mut self, after: &Observation) -> Result<Vec<String>, Verdict> {
        self.check_access(after).await?;
        let mut notes = Vec::new();
        if self.is_new_version {
            notes.extend(self.check_new_version(after).await?);
        } else {
            self.check_same_version(after).await?;
        }
        let is_unchecked = |position: &&usize| {
            let before = &self.expected.all[**position].answer;
            !before.marks.is_subset(&after.marks) || before.is_denied && after.marks.is_empty()
        };
        if let count @ 1.. = self.expected.dropped.iter().filter(is_unchecked).count() {
            notes
                .push(format!("untested, for lack of a login or a quota: {count} of the requests"));
        }
        Ok(notes)
    }

    /// Returns `None` if the program fails there, which says nothing about its data.
    async fn observe(&mut self, origin: Origin) -> Result<Option<Observation>, Verdict> {
        match self.observer.observe(origin, self.expected).await {
            Ok(seen) => Ok(Some(seen)),
            Err(Setback::Failure(_)) if origin != Origin::LastState => Ok(None),
            Err(setback) => Err(setback.into()),
        }
    }

    /// Blames a new version for each server error that a restart of the old one does not bring.
    pub(super) async fn judge_unavailable(
        &mut self,
        after: &Observation,
    ) -> Result<Fault, Verdict> {
        let mut kind = FaultKind::Unavailable;
        let mut failing = after.unavailable.clone();
        if self.is_new_version
            && let Some(restarted) = self.observe(Origin::Saved(Side::Old)).await?
            && !failing.is_subset(&restarted.unavailable)
        {
            kind = FaultKind::NotStarting;
            failing = &failing - &restarted.unavailable;
        }
        let position = failing.first().copied().unwrap_or_default();
        let what = format!("keeps answering {}", after.answers[position].status);
        Ok(Fault::of_program(kind, Fault::of_probes(self.expected, &[position], &what).text))
    }

    /// Fails if users are locked out. Drops the probes that lack access for another reason.
    async fn check_access(&mut self, after: &Observation) -> Result<(), Verdict> {
        let mut locked_out = Vec::new();
        if self.has_new_variables {
            self.expected.dropped.extend(&after.without_login);
        } else {
            locked_out.extend(&after.without_login);
        }
        let is_limited = |position: &usize| after.answers[*position].status == TOO_MANY_REQUESTS;
        for position in (0..after.answers.len()).filter(is_limited) {
            self.expected.dropped.insert(position);
            self.expected.unanswered = Some(self.expected.all[position].probe.clone());
        }
        locked_out.extend(self.check_logins(after).await?);
        if locked_out.is_empty() {
            return Ok(());
        }
        let what = "refuses a user who had access, and who cannot log in again";
        Err(Fault::of_probes(self.expected, &locked_out, what).into())
    }

    /// A challenge, a registration or a one-time code cannot be repeated even without a switch.
    /// Drops the probes that need such a login. Returns those that only the switch has denied.
    async fn check_logins(&mut self, after: &Observation) -> Result<Vec<usize>, Setback> {
        let matters = |position: &usize| {
            let before = &self.expected.all[*position].answer;
            let answer = &after.answers[*position];
            !self.is_new_version || answer.is_denied || !before.marks.is_subset(&answer.marks)
        };
        let failed = after.failed_logins.iter().filter(|positions| positions.iter().any(matters));
        let failed = Vec::from_iter(failed);
        if !failed.is_empty() {
            self.observer.start_control().await?;
        }
        let mut locked_out = Vec::new();
        for positions in failed {
            let reachable = self.observer.find_reachable(self.expected, positions).await?;
            for position in positions {
                if !reachable.contains(position) {
                    self.expected.dropped.insert(*position);
                } else if after.answers[*position].is_denied {
                    locked_out.push(*position);
                }
            }
        }
        Ok(locked_out)
    }

    async fn check_same_version(&mut self, after: &Observation) -> Result<(), Verdict> {
        let missing = self.expected.missing(after);
        if !missing.is_empty() {
            return Err(Fault::of_marks(self.expected, &self.observer.marks, &missing).into());
        }
        let reverted = self.find_reverted(after).await?;
        Ok(self.check_none(&reverted)?)
    }

    /// Returns a note if a few marks are missing.
    async fn check_new_version(&mut self, after: &Observation) -> Result<Option<String>, Verdict> {
        let missing = self.expected.missing(after);
        let mut lost = self.expected.of_lost_fields(&self.observer.marks, &missing);
        let mut changed = self.expected.changed(after);
        let mut without_access = Vec::from_iter(self.expected.dropped.iter().copied());
        // A page that asks for a login is rarely stable. It is compared only between equal starts.
        without_access
            .retain(|position| self.expected.all[*position].answer != after.answers[*position]);
        let mut restarted = None;
        if lost.is_empty()
            && !(missing.is_empty() && changed.is_empty() && without_access.is_empty())
        {
            restarted = self.observe(Origin::Saved(Side::Old)).await?;
            restarted.take_if(|restarted| !restarted.unavailable.is_empty());
        }
        if let Some(restarted) = &restarted {
            lost = &missing - &restarted.marks;
        }
        if !lost.is_empty() {
            return Err(Fault::of_marks(self.expected, &self.observer.marks, &lost).into());
        }
        let mut reverted = Vec::new();
        if let Some(restarted) = &restarted {
            reverted = self.find_reverted(restarted).await?;
            let mut by_both = reverted.clone();
            by_both.retain(|position| after.answers[*position] == restarted.answers[*position]);
            self.check_none(&by_both)?;
            // Even the page that asks for a login may have become an installer.
            without_access
                .retain(|position| after.answers[*position] != restarted.answers[*position]);
            changed.extend(without_access);
        }
        self.keep_given_by(Origin::Empty(Side::New), after, &mut changed).await?;
        if !changed.is_empty()
            && let Some(empty) = self.observe(Origin::Empty(Side::Old)).await?
        {
            // Only these two starts have the same time and seed.
            let needs_data = |position: &usize| match &restarted {
                Some(restarted) if !reverted.contains(position) => {
                    restarted.answers[*position] != empty.answers[*position]
                }
                _ => self.expected.all[*position].answer != empty.answers[*position],
            };
            changed.retain(needs_data);
            let may_need_session = |position: &usize| !reverted.contains(position);
            let (mut doubtful, mut changed): (Vec<usize>, Vec<usize>) =
                changed.into_iter().partition(may_need_session);
            self.drop_given_after_login(Origin::Saved(Side::Old), &empty, &mut doubtful).await?;
            changed.extend(doubtful);
            self.check_none(&changed)?;
        }
        let note = || Fault::of_marks(self.expected, &self.observer.marks, &missing).text;
        Ok((!missing.is_empty()).then(note))
    }

    /// Returns the probes that the same version answers as its last state does.
    async fn find_reverted(&mut self, restarted: &Observation) -> Result<Vec<usize>, Verdict> {
        let mut changed = self.expected.changed(restarted);
        changed.retain(|position| !self.expected.all[*position].only_reports(restarted));
        self.keep_given_by(Origin::LastState, restarted, &mut changed).await?;
        if changed.is_empty() {
            return Ok(changed);
        }
        // An answer that reads alone bring about comes from a cache, and holds no client's data.
        self.observer.stage.start(Origin::LastState).await?;
        self.observer.stage.replay(Replayed::Reads).await?;
        let after_reads = self.observer.observe_running(self.expected).await?;
        changed.retain(|position| {
            after_reads.answers[*position] != self.expected.all[*position].answer
        });
        self.drop_given_after_login(Origin::LastState, restarted, &mut changed).await?;
        Ok(changed)
    }

    /// An answer in a new session may differ only by that session's token. Drops the positions at
    /// which an instance with all data answers as `seen` did, once the user logs in there too.
    async fn drop_given_after_login(
        &mut self,
        origin: Origin,
        seen: &Observation,
        kept: &mut Vec<usize>,
    ) -> Result<(), Setback> {
        let mut renewed = kept.clone();
        renewed.retain(|position| seen.renewed.contains(position));
        if renewed.is_empty() {
            return Ok(());
        }
        let started = match origin {
            Origin::LastState => self.observer.start_control().await,
            _ => self.observer.stage.start(origin).await,
        };
        if matches!(started, Err(Setback::Failure(_))) && origin != Origin::LastState {
            kept.retain(|position| !renewed.contains(position));
            return Ok(());
        }
        started?;
        let answers = self.observer.ask_in_new_sessions(self.expected, &renewed).await?;
        kept.retain(|position| answers.get(position) != Some(&seen.answers[*position]));
        Ok(())
    }

    /// Keeps the positions at which an instance from this origin answers as `seen` did.
    async fn keep_given_by(
        &mut self,
        origin: Origin,
        seen: &Observation,
        kept: &mut Vec<usize>,
    ) -> Result<(), Verdict> {
        if !kept.is_empty() {
            let other = self.observe(origin).await?;
            let is_given = |at: usize, other: &Observation| other.answers[at] == seen.answers[at];
            kept.retain(|at| other.as_ref().is_some_and(|other| is_given(*at, other)));
        }
        Ok(())
    }

    fn check_none(&self, unwritten: &[usize]) -> Result<(), Box<Fault>> {
        if unwritten.is_empty() {
            return Ok(());
        }
        Err(Fault::of_probes(self.expected, unwritten, UNWRITTEN).into())
    }
}
