//! Sends the probes to an instance.

use super::{
    comparison::{Answer, Expectation, Expectations, Observation, STARTING, UNAVAILABLE},
    credentials::{Credential, identity},
    logins::{Login, NewCredentials},
    marks::{Marks, is_write},
    probes::{LoggedCalls, Probe, follow, is_allowed},
    routes::DiscardedRoutes,
    stage::{Origin, Replayed, Setback, Stage},
};
use quorate_types::{Index, Request};
use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    ops::Range,
    rc::Rc,
    sync::Arc,
};

/// All probes have the same seed.
pub(super) const PROBE_SEED: Index = Index(0);

pub(super) struct Observer<'a, S, L> {
    pub(super) stage: &'a mut S,
    pub(super) marks: Marks,
    discarded: &'a DiscardedRoutes,
    pub(super) log: &'a L,
    /// The entries in which logins are looked for.
    pub(super) entries: Range<u64>,
    /// The logins that were repeated before the switch. Each control gets them too.
    pub(super) early_logins: Vec<Rc<Login>>,
    logins: BTreeMap<BTreeSet<Credential>, Option<Rc<Login>>>,
    /// The login and the form that each repeat needs, by its entry.
    pub(super) forms: BTreeMap<u64, Option<Rc<Login>>>,
}

impl<'a, S: Stage, L: LoggedCalls> Observer<'a, S, L> {
    pub(super) fn new(
        stage: &'a mut S,
        (log, entries): (&'a L, Range<u64>),
        marks: Marks,
        discarded: &'a DiscardedRoutes,
    ) -> Self {
        let (early_logins, logins, forms) = Default::default();
        Self { stage, marks, discarded, log, entries, early_logins, logins, forms }
    }

    /// Sends a probe, and follows one redirect.
    pub(super) async fn ask(&mut self, request: &Arc<Request>) -> Result<Answer, Setback> {
        let first = self.stage.ask(Arc::clone(request), PROBE_SEED).await?;
        let location = if first.status / 100 == 3 { first.field("location") } else { None };
        let target = location.and_then(|location| follow(request, location));
        let last = match target {
            Some(target) if is_allowed(&target.path, self.discarded) => {
                self.stage.ask(target.into(), PROBE_SEED).await?
            }
            _ => first.clone(),
        };
        Ok(Answer::of(&self.marks, request, [&first, &last]))
    }

    /// Like [`Self::ask`], but repeats a probe while the instance may still be starting.
    pub(super) async fn ask_after_start(
        &mut self,
        request: &Arc<Request>,
    ) -> Result<Answer, Setback> {
        let mut answer = self.ask(request).await?;
        while STARTING.contains(&answer.status) && self.stage.wait_for_start().await {
            answer = self.ask(request).await?;
        }
        Ok(answer)
    }

    /// Starts a *control*: an instance that has all data, because it has had no restart.
    pub(super) async fn start_control(&mut self) -> Result<(), Setback> {
        self.stage.start(Origin::LastState).await?;
        self.stage.replay(Replayed::All).await?;
        for login in self.early_logins.clone() {
            self.repeat_early(&login).await?;
        }
        Ok(())
    }

    /// Logs in again for probes whose sessions have ended before the switch. Returns them as they
    /// are in the new sessions.
    pub(super) async fn log_in_early(
        &mut self,
        denied: Vec<&Probe>,
    ) -> Result<Vec<Probe>, Setback> {
        let mut by_login = BTreeMap::<Index, (Rc<Login>, Vec<&Probe>)>::new();
        for probe in denied {
            if let Some(login) = self.login_of(probe).filter(|login| login.looks_like_one) {
                by_login.entry(last_entry(&login)).or_insert((login, Vec::new())).1.push(probe);
            }
        }
        let mut renewed = Vec::new();
        for (login, probes) in by_login.into_values() {
            self.early_logins.push(Rc::clone(&login));
            let Some(credentials) = self.repeat_early(&login).await? else { continue };
            for probe in probes {
                let request = credentials.apply(&probe.request).into();
                renewed.push(Probe { renewed: Some(request), ..probe.clone() });
            }
        }
        Ok(renewed)
    }

    /// Starts an instance, and looks what it shows.
    pub(super) async fn observe(
        &mut self,
        origin: Origin,
        expected: &Expectations,
    ) -> Result<Observation, Setback> {
        self.stage.start(origin).await?;
        self.observe_running(expected).await
    }

    pub(super) async fn observe_running(
        &mut self,
        expected: &Expectations,
    ) -> Result<Observation, Setback> {
        let mut seen = Observation::default();
        // Reads come first, because a `POST` may write although it always gets the same response.
        let mut probes = Vec::from_iter(expected.all.iter().map(|it| it.probe.sent()).enumerate());
        probes.sort_by_key(|(_position, probe)| is_write(probe));
        let (reads, writes) = probes.split_at(probes.partition_point(|it| !is_write(it.1)));
        let mut answers = BTreeMap::new();
        for (position, probe) in [reads, reads, writes, writes].into_iter().flatten() {
            let answer = self.ask_after_start(probe).await?;
            seen.marks.extend(&answer.marks);
            answers.insert(position, answer);
        }
        seen.answers = answers.into_values().collect();
        self.log_in_again(expected, &mut seen).await?;
        let is_unavailable = |position: &usize| {
            let answer = &seen.answers[*position];
            let counts = !expected.dropped.contains(position);
            answer.status == UNAVAILABLE || answer.has_failed() && counts
        };
        seen.unavailable = (0..seen.answers.len()).filter(is_unavailable).collect();
        Ok(seen)
    }

    /// Repeats the probes that may have lost their session, with a new one.
    async fn log_in_again(
        &mut self,
        expected: &Expectations,
        seen: &mut Observation,
    ) -> Result<(), Setback> {
        let mut by_login = BTreeMap::<Index, (Rc<Login>, Vec<usize>)>::new();
        for (position, Expectation { probe, answer: before, is_stable }) in expected.counted() {
            let answer = &seen.answers[position];
            let has_changed = *is_stable && answer != before;
            let may_be_anonymous =
                has_changed || answer.has_failed() || !before.marks.is_subset(&answer.marks);
            if !(answer.is_denied || may_be_anonymous) || identity(&probe.request).is_empty() {
                continue;
            }
            match self.login_of(probe) {
                Some(login) if answer.is_denied || login.looks_like_one => {
                    let entry = last_entry(&login);
                    by_login.entry(entry).or_insert((login, Vec::new())).1.push(position);
                }
                None if answer.is_denied => _ = seen.without_login.insert(position),
                _ => {}
            }
        }
        for (login, positions) in by_login.into_values() {
            let credentials = self.repeat(&login, NewCredentials::default()).await?;
            let mut is_known = false;
            for position in positions.iter().copied() {
                let expected = &expected.all[position];
                if let Some(credentials) = &credentials {
                    let answer = self.ask_with(credentials, &expected.probe).await?;
                    seen.marks.extend(&answer.marks);
                    if !answer.is_denied {
                        seen.answers[position] = answer;
                        seen.renewed.insert(position);
                    }
                }
                // A failed login may have the status of a good one.
                if !is_known {
                    let anonymous = self.ask_anonymously(&expected.probe).await?;
                    is_known = expected.is_granted(&seen.answers[position], &anonymous);
                }
            }
            if !is_known {
                seen.failed_logins.push(positions);
            }
        }
        Ok(())
    }

    /// Returns what these probes get from the running instance after a new login.
    pub(super) async fn ask_in_new_sessions(
        &mut self,
        expected: &Expectations,
        positions: &[usize],
    ) -> Result<BTreeMap<usize, Answer>, Setback> {
        let mut sessions = BTreeMap::new();
        let mut answers = BTreeMap::new();
        for position in positions.iter().copied() {
            let probe = &expected.all[position].probe;
            let Some(login) = self.login_of(probe) else { continue };
            let session = match sessions.entry(last_entry(&login)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    new.insert(self.repeat(&login, NewCredentials::default()).await?)
                }
            };
            if let Some(credentials) = session {
                answers.insert(position, self.ask_with(credentials, probe).await?);
            }
        }
        Ok(answers)
    }

    /// Returns those of one login's probes whose data a new client can get from the running
    /// instance, with that login or without any.
    pub(super) async fn find_reachable(
        &mut self,
        expected: &Expectations,
        positions: &[usize],
    ) -> Result<Vec<usize>, Setback> {
        let mut credentials = None;
        if let Some(first) = positions.first()
            && let Some(login) = self.login_of(&expected.all[*first].probe)
        {
            credentials = self.repeat(&login, NewCredentials::of_new_client()).await?;
        }
        let mut public = Vec::new();
        for position in positions.iter().copied() {
            let expected = &expected.all[position];
            let anonymous = self.ask_anonymously(&expected.probe).await?;
            if let Some(credentials) = &credentials
                && expected
                    .is_granted(&self.ask_with(credentials, &expected.probe).await?, &anonymous)
            {
                return Ok(positions.to_vec());
            }
            if expected.is_public(&anonymous) {
                public.push(position);
            }
        }
        Ok(public)
    }

    fn login_of(&mut self, probe: &Probe) -> Option<Rc<Login>> {
        let find = || Login::find(self.log, self.entries.start..probe.source.entry, &probe.request);
        self.logins.entry(identity(&probe.request)).or_insert_with(|| find().map(Rc::new)).clone()
    }

    /// Returns `None` if the login fails. It may work although a step before it fails, such as the
    /// registration that issued an older cookie.
    pub(super) async fn repeat(
        &mut self,
        login: &Login,
        credentials: NewCredentials,
    ) -> Result<Option<NewCredentials>, Setback> {
        // With the probes' seed, all sessions would get the same id.
        self.repeat_with_seeds(login, credentials, Index::next).await
    }

    /// A login after the switch must not get the id of this session.
    async fn repeat_early(&mut self, login: &Login) -> Result<Option<NewCredentials>, Setback> {
        self.repeat_with_seeds(login, NewCredentials::default(), |entry| Index(!entry.0)).await
    }

    async fn repeat_with_seeds(
        &mut self,
        login: &Login,
        mut credentials: NewCredentials,
        seed_of: fn(Index) -> Index,
    ) -> Result<Option<NewCredentials>, Setback> {
        let mut has_worked = false;
        for step in &login.steps {
            let request = credentials.apply(&step.exchange.request);
            let response = self.stage.ask(request.into(), seed_of(step.entry)).await?;
            has_worked = credentials.learn(step, &response);
        }
        Ok(has_worked.then_some(credentials))
    }

    async fn ask_with(
        &mut self,
        credentials: &NewCredentials,
        probe: &Probe,
    ) -> Result<Answer, Setback> {
        let request = credentials.apply(&probe.request).into();
        // The first answer may greet the user, or fill a cache.
        self.ask(&request).await?;
        self.ask(&request).await
    }

    async fn ask_anonymously(&mut self, probe: &Probe) -> Result<Answer, Setback> {
        self.ask_with(&NewCredentials::instead_of(&probe.request), probe).await
    }
}

fn last_entry(login: &Login) -> Index {
    login.steps.last().map(|step| step.entry).unwrap_or_default()
}
