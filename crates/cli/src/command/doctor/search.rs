//! Adds settings until all responses are equal or none helps. A further setting repeats only the
//! checks up to the one that has failed.

use super::{
    conclusion,
    guess::Guess,
    instances::Service,
    progress::say,
    settings::Settings,
    stages::{Attempt, Stage, Stages},
    start_secret,
};
use crate::Failure;

/// How often the check is repeated with further settings.
const ATTEMPTS_MAX: usize = 10;

/// How often a guess that removed all findings has to do so again.
const CONFIRMATIONS: usize = 2;

/// What is known so far. It outlives a search that a signal ends.
#[derive(Default)]
pub(super) struct Found {
    /// The attempt with the user's settings, and then each better one.
    pub(super) attempts: Vec<Attempt>,
    /// The options that did not help.
    pub(super) useless: Vec<String>,
    /// Whether the first attempt's findings have been printed.
    pub(super) has_printed: bool,
}

impl Found {
    pub(super) fn first_and_last(&self) -> Option<(&Attempt, &Attempt)> {
        self.attempts.first().zip(self.attempts.last())
    }
}

pub(super) struct Search<'a>(pub(super) Stages<'a>);

impl Search<'_> {
    pub(super) async fn run(&self, settings: Settings, found: &mut Found) -> Result<(), Failure> {
        let (stages, console) = (&self.0, self.0.console);
        found.attempts.push(stages.compare(settings, true).await?);
        let first = &mut found.attempts[0];
        stages.time(first).await?;
        if !first.report.is_clean() && !console.is_json() {
            console.line(first.report.text().trim_end());
            found.has_printed = true;
        }
        if let Err(failure) = self.amend(found).await {
            console.warning(&failure.code, &format!("with further settings, {}", failure.message));
        }
        let Some(last) = found.attempts.last_mut() else { return Ok(()) };
        stages.time(last).await?;
        stages.restart(last).await?;
        let saved = self.save_with_timers(last).await;
        found.attempts.extend(saved);
        let Some(last) = found.attempts.last_mut() else { return Ok(()) };
        start_secret::check(stages, last).await;
        conclusion::draw(stages, last);
        Ok(())
    }

    async fn amend(&self, found: &mut Found) -> Result<(), Failure> {
        let mut untried = Guess::ALL.to_vec();
        let mut failed = Vec::new();
        for _ in 0..ATTEMPTS_MAX {
            let Some(last) = found.attempts.last().filter(|last| !last.report.is_clean()) else {
                break;
            };
            let next = if let Some(settings) = called_for(last) {
                Some(self.try_settings(last, settings, &[]).await?)
            } else if let Some((guess, settings)) = next_guess(last, &mut untried) {
                let options = settings.options_beyond(&last.settings);
                let next = self.try_settings(last, settings, &[guess]).await?;
                let next = self.if_it_helps(next, last).await?;
                if next.is_none() {
                    failed.push(guess);
                    found.useless.push(options);
                }
                next
            } else if failed.len() > 1 {
                self.try_together(last, std::mem::take(&mut failed)).await?
            } else {
                break;
            };
            if let Some(next) = next {
                found.attempts.push(next);
                let at = found.attempts.len() - 1;
                self.0.time(&mut found.attempts[at]).await?;
            }
        }
        Ok(())
    }

    /// Repeats the checks that `last` has got through, and the one that it has failed.
    async fn try_settings(
        &self,
        last: &Attempt,
        settings: Settings,
        guesses: &[Guess],
    ) -> Result<Attempt, Failure> {
        let options = settings.options_beyond(&last.settings);
        let words = if options.is_empty() { "the measured ports and times" } else { &options };
        say(self.0.console, format!("trying {words}"));
        let mut next = self.0.compare(settings, false).await?;
        if last.stage == Stage::Timed {
            self.0.time(&mut next).await?;
        }
        let result = next.report.failure_reason().unwrap_or("all responses are equal".to_owned());
        say(self.0.console, format!("with that, {result}"));
        next.reasons.clone_from(&last.reasons);
        if !options.is_empty() {
            let cause = last.report.first_beyond(&next.report).unwrap_or("a checkpoint".to_owned());
            let prices = String::from_iter(guesses.iter().map(|it| format!("; {}", it.price())));
            next.reasons.push(format!("added {options} for {cause}{prices}"));
        }
        Ok(next)
    }

    /// Keeps a guess that has fewer findings at the same check.
    async fn if_it_helps(&self, next: Attempt, last: &Attempt) -> Result<Option<Attempt>, Failure> {
        let has_fewer = next.stage == last.stage && next.report.has_fewer(&last.report);
        Ok((has_fewer && !self.was_luck(&next).await?).then_some(next))
    }

    /// Whether an attempt without findings may only have won a race. The later checks would blame
    /// that on a pause or a checkpoint.
    async fn was_luck(&self, attempt: &Attempt) -> Result<bool, Failure> {
        for _ in (0..CONFIRMATIONS).filter(|_| attempt.report.is_clean()) {
            let agrees = match attempt.stage {
                Stage::Compared => self.0.compare_again(attempt).await?,
                _ => self.0.time_again(attempt).await?.is_clean(),
            };
            if !agrees {
                let reason = "only some runs differ, so threads or processes race";
                self.0.console.warning("answers-differ", reason);
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Tries the guesses that did not help alone, and then leaves out each that is not needed.
    async fn try_together(
        &self,
        last: &Attempt,
        mut guesses: Vec<Guess>,
    ) -> Result<Option<Attempt>, Failure> {
        let Some(mut best) = self.try_for_all(last, &guesses).await? else { return Ok(None) };
        for guess in guesses.clone().into_iter().rev() {
            let rest = Vec::from_iter(guesses.iter().copied().filter(|it| *it != guess));
            if rest.len() > 1
                && let Some(smaller) = self.try_for_all(last, &rest).await?
            {
                (best, guesses) = (smaller, rest);
            }
        }
        Ok(Some(best))
    }

    /// Returns an attempt with these guesses, if they remove all findings.
    async fn try_for_all(
        &self,
        last: &Attempt,
        guesses: &[Guess],
    ) -> Result<Option<Attempt>, Failure> {
        let mut settings = last.settings.clone();
        guesses.iter().for_each(|guess| _ = guess.apply(&mut settings, &last.seen));
        let next = self.try_settings(last, settings, guesses).await?;
        if next.report.is_clean() { self.if_it_helps(next, last).await } else { Ok(None) }
    }

    /// Returns an attempt with `timers`, if only they keep a checkpoint from losing data.
    async fn save_with_timers(&self, last: &Attempt) -> Option<Attempt> {
        let mut settings = last.settings.clone();
        if !last.loses_data() || !Guess::Timers.apply(&mut settings, &last.seen) {
            return None;
        }
        say(self.0.console, "a checkpoint has lost data, which a timer may have saved later");
        // Most such programs keep their state in memory, which shows without the pause.
        let mut next = self.try_settings(last, settings, &[Guess::Timers]).await.ok()?;
        self.0.restart(&mut next).await.ok()?;
        next.checkpoints.clone()?.ok()?;
        let is_timed = self.0.pause.is_zero() || self.0.time_again(&next).await.ok()?.is_clean();
        is_timed.then_some(next)
    }
}

/// Returns the settings that an attempt's findings and measurements call for, if any are new.
fn called_for(last: &Attempt) -> Option<Settings> {
    let mut next = last.settings.clone();
    let Service::Managed(spec) = &mut next.service else { return None };
    let is_amended = last.report.amend(spec, &mut next.rules);
    let has_runtime = last.report.has_unexplained() && next.add_mechanisms(&last.seen.runtimes);
    (last.has_changed || is_amended || has_runtime).then_some(next)
}

/// Takes the first guess that may help.
fn next_guess(last: &Attempt, untried: &mut Vec<Guess>) -> Option<(Guess, Settings)> {
    let mut next = last.settings.clone();
    let is_made = |it: &Guess| it.may_help(&last.report) && it.apply(&mut next, &last.seen);
    let position = untried.iter().position(is_made)?;
    Some((untried.remove(position), next))
}
