//! Checks that a restart lifts no lock, and revives no token: what a program refuses is data too.
//!
//! The running version gets the repeats twice: after a restart, and as a control without one. No
//! repeat precedes the save, where it could save what would be lost.
//!
//! A restart has lifted a lock if:
//!
//! - the control refuses a repeat, and the restarted instance accepts it;
//! - only the control answers 423 or 429, unless the repeats have used up a quota themselves;
//! - only the control answers a login with 400 or 403 instead of 401;
//! - a probe that was refused, such as a link that works once, gets its data without a new login.

use super::{
    comparison::{LOCKS, STARTING, TOO_MANY_REQUESTS, is_denial},
    credentials::{credentials, identity},
    logins::{Login, NewCredentials},
    marks::is_write,
    observer::{Observer, PROBE_SEED},
    probes::{Derivation, LoggedCalls, Probe, ProbeSource},
    repeats::is_refused,
    routes::{is_login_path, route_of},
    stage::{Origin, Setback, Side, Stage},
    verdict::{Fault, Verdict},
};
use quorate_types::{Exchange, Index, Request, Response};
use std::{cmp::Reverse, collections::BTreeSet, rc::Rc, sync::Arc};

/// How many repeats may be left out for lack of an answer.
const UNANSWERED_MAX: usize = 4;

/// What a response says about its request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Reply {
    status: u16,
    is_denial: bool,
    is_refusal: bool,
}

impl Reply {
    fn of(response: &Response) -> Self {
        let status = response.status;
        Self { status, is_denial: is_denial(response), is_refusal: is_refused(response) }
    }

    fn accepts(self) -> bool {
        self.status < 400 && !self.is_denial
    }

    fn is_lock(self) -> bool {
        LOCKS.contains(&self.status)
    }
}

/// What a repeat has got.
#[derive(Clone, Copy, Debug)]
struct Outcome {
    /// With its logged credentials.
    first: Reply,
    /// After a new login, if it needed one.
    last: Reply,
}

impl Outcome {
    /// Whether a control has refused what the restarted instance has not.
    fn is_lifted_in(self, restarted: Self) -> bool {
        // A login that fails at the control may only have used up a code.
        let is_refused = self.last.is_refusal && !self.last.is_denial;
        let is_accepted = self.first.is_denial && restarted.first.accepts()
            || is_refused && restarted.last.accepts();
        let is_unlocked = !restarted.last.is_lock() && restarted.last.status < 500;
        is_accepted || self.last.is_lock() && is_unlocked
    }

    /// The same for two cases in which the restarted instance's response looks like a denial.
    fn is_lifted_quietly_in(self, restarted: Self, repeat: &Repeat, path: &str) -> bool {
        let [refused, status] = [self, restarted].map(|outcome| outcome.last.status);
        // A form that has worked may lead to the login, as one that resets a password does.
        let works_again = status / 100 == 3 && repeat.logged == Some(restarted.last);
        let checks_password = status == 401 && is_login_path(path);
        works_again && refused / 100 == 4 && !self.last.is_denial
            || checks_password && matches!(refused, 400 | 403)
    }
}

/// A request to repeat. Its body stays in the log until it is sent.
#[derive(Clone, Copy, Debug)]
struct Repeat {
    source: ProbeSource,
    /// `None` for a probe that was refused before the switch.
    logged: Option<Reply>,
}

impl Repeat {
    fn was_refused(&self) -> bool {
        self.logged.is_none_or(|logged| logged.is_refusal)
    }

    /// Whether the control could refuse what has got this after the restart.
    fn may_be_lifted(&self, restarted: Outcome) -> bool {
        match self.logged {
            Some(logged) => logged.is_refusal && logged != restarted.last,
            None => restarted.first.accepts(),
        }
    }

    fn is_refused_again(&self, restarted: Outcome) -> bool {
        self.was_refused() && self.logged == Some(restarted.last)
    }
}

/// What the repeats have shown.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// Those that got an answer.
    pub(super) answered: Vec<ProbeSource>,
    /// The entries of those that got their logged refusal after the restart.
    pub(super) refused_again: BTreeSet<u64>,
}

/// What is repeated, and how.
pub(super) struct RepeatPlan<'a> {
    pub(super) sources: Vec<ProbeSource>,
    /// Reads that had their data. They tell a lock from a quota for all requests.
    pub(super) witnesses: Vec<&'a Probe>,
    /// Otherwise the control is left out if all that was refused is refused again.
    pub(super) needs_control: bool,
    /// Then the running version may be unable to restart, and the deployment may be its repair.
    pub(super) is_new_version: bool,
}

impl<S: Stage, L: LoggedCalls> Observer<'_, S, L> {
    pub(super) async fn check_refusals(
        &mut self,
        plan: RepeatPlan<'_>,
    ) -> Result<Refusals, Verdict> {
        let mut repeats = self.order(&plan.sources);
        let mut unanswered = 0;
        while !repeats.is_empty() {
            match self.stage.start(Origin::Saved(Side::Old)).await {
                Err(Setback::Failure(_)) if plan.is_new_version => break,
                started => started?,
            }
            let (position, setback) = match self.compare(&repeats, &plan).await {
                Ok(result) => return result,
                Err(unanswered) => unanswered,
            };
            unanswered += 1;
            if unanswered > UNANSWERED_MAX || repeats[position].logged.is_some_and(Reply::is_lock) {
                return Err(setback.into());
            }
            repeats.remove(position);
        }
        Ok(Refusals::default())
    }

    /// Refused requests come first, and the newest of them. Older failures would set a lock again
    /// before it is tested, and older writes could lift it.
    fn order(&self, sources: &[ProbeSource]) -> Vec<Repeat> {
        let repeat_of = |source: &ProbeSource| {
            let logged = Reply::of(&self.log.call(Index(source.entry))?.response);
            let is_logged = source.derivation == Derivation::Exact;
            Some(Repeat { source: *source, logged: is_logged.then_some(logged) })
        };
        let mut repeats = Vec::from_iter(sources.iter().filter_map(repeat_of));
        repeats.sort_by_key(|repeat| {
            (!repeat.was_refused(), repeat.logged.is_none(), Reverse(repeat.source.entry))
        });
        repeats.dedup_by_key(|repeat| repeat.source);
        repeats
    }

    /// Fails with the position of a repeat that got no answer.
    async fn compare(
        &mut self,
        repeats: &[Repeat],
        plan: &RepeatPlan<'_>,
    ) -> Result<Result<Refusals, Verdict>, (usize, Setback)> {
        self.stage.let_time_pass();
        let mut refusals = Refusals::default();
        let mut restarted = Vec::new();
        let mut needs_control = plan.needs_control;
        for (position, repeat) in repeats.iter().enumerate() {
            let outcome = self.send(repeat).await.map_err(|setback| (position, setback))?;
            if repeat.is_refused_again(outcome) {
                refusals.refused_again.insert(repeat.source.entry);
            }
            needs_control |= repeat.may_be_lifted(outcome);
            refusals.answered.push(repeat.source);
            restarted.push(outcome);
        }
        if !needs_control {
            return Ok(Ok(refusals));
        }
        if let Err(setback) = self.start_control().await {
            return Ok(Err(setback.into()));
        }
        let lifted = self.find_lifted(repeats, &restarted, &plan.witnesses).await?;
        Ok(if lifted.is_empty() { Ok(refusals) } else { Err(Fault::of_refusals(&lifted).into()) })
    }

    /// Sends the repeats to the control, and returns those that only it refuses.
    async fn find_lifted(
        &mut self,
        repeats: &[Repeat],
        restarted: &[Outcome],
        witnesses: &[&Probe],
    ) -> Result<Vec<Probe>, (usize, Setback)> {
        self.stage.let_time_pass();
        let mut lifted = Vec::new();
        // After a write that only one of them has accepted, they have different data.
        let mut has_equal_data = true;
        let mut routes = BTreeSet::new();
        let is_banned = self.is_limited(witnesses.first().copied()).await;
        let is_banned = is_banned.map_err(|setback| (0, setback))?;
        for (position, (repeat, restarted)) in repeats.iter().zip(restarted).enumerate() {
            let at = |setback| (position, setback);
            let control = self.send(repeat).await.map_err(at)?;
            let (probe, _logged) = self.read(repeat.source).map_err(at)?;
            // Earlier repeats may have used up the quota of its route.
            let is_first = routes.insert(route_of(&probe.request.path));
            let is_own_lock = control.last.is_lock() && !is_first;
            let counts = has_equal_data && !is_own_lock || repeat.was_refused();
            has_equal_data &= control.last.accepts() == restarted.last.accepts();
            let is_lifted = control.is_lifted_in(*restarted)
                || control.is_lifted_quietly_in(*restarted, repeat, &probe.request.path);
            if !counts || !is_lifted || self.is_anonymous(&probe, *restarted).await.map_err(at)? {
                continue;
            }
            let is_quota = control.last.status == TOO_MANY_REQUESTS
                && !is_banned
                && self.is_limited(witness_for(&probe, witnesses)).await.map_err(at)?;
            lifted.extend((!is_quota).then_some(probe));
        }
        Ok(lifted)
    }

    /// Whether the control gives a client without a session what the restarted instance has given.
    /// Some programs send such a client to their start page, or show a form.
    async fn is_anonymous(&mut self, probe: &Probe, restarted: Outcome) -> Result<bool, Setback> {
        if identity(&probe.request).is_empty() {
            return Ok(false);
        }
        let request = NewCredentials::instead_of(&probe.request).apply(&probe.request);
        Ok(Reply::of(&self.stage.ask(request.into(), PROBE_SEED).await?) == restarted.last)
    }

    async fn is_limited(&mut self, witness: Option<&Probe>) -> Result<bool, Setback> {
        let Some(witness) = witness else { return Ok(false) };
        Ok(self.ask(witness.sent()).await?.status == TOO_MANY_REQUESTS)
    }

    fn read(&self, source: ProbeSource) -> Result<(Probe, Exchange), Setback> {
        let logged = self.log.call(Index(source.entry));
        let probe = logged.as_ref().and_then(|logged| Probe::derive(source, logged));
        probe.zip(logged).ok_or_else(|| Setback::Doubt("the log cannot be read".to_owned()))
    }

    async fn send(&mut self, repeat: &Repeat) -> Result<Outcome, Setback> {
        let [first, last] = self.send_again(repeat.source).await?;
        Ok(Outcome { first: Reply::of(&first), last: Reply::of(&last) })
    }

    /// Sends a logged request. If its session or its form has ended, it sends it in a new one too.
    /// Returns the first response and the last.
    pub(super) async fn send_again(
        &mut self,
        source: ProbeSource,
    ) -> Result<[Response; 2], Setback> {
        let (Probe { request, .. }, logged) = self.read(source)?;
        let mut first = self.stage.ask(Arc::clone(&request), PROBE_SEED).await?;
        while STARTING.contains(&first.status) && self.stage.wait_for_start().await {
            first = self.stage.ask(Arc::clone(&request), PROBE_SEED).await?;
        }
        let mut last = first.clone();
        if source.derivation == Derivation::Exact
            && may_lack_session(&request, [&logged.response, &first].map(Reply::of))
            && let Some(login) = self.form_of(source.entry, &request)
            && let Some(credentials) = self.repeat(&login, NewCredentials::default()).await?
        {
            last = self.stage.ask(credentials.apply(&request).into(), PROBE_SEED).await?;
        }
        Ok([first, last])
    }

    fn form_of(&mut self, entry: u64, request: &Request) -> Option<Rc<Login>> {
        let find = || Login::find_with_form(self.log, self.entries.start..entry, request);
        self.forms.entry(entry).or_insert_with(|| find().map(Rc::new)).clone()
    }
}

fn may_lack_session(request: &Request, [logged, new]: [Reply; 2]) -> bool {
    let has_form_token = || credentials(request) != identity(request);
    new != logged && (new.is_denial || new.is_refusal && !new.is_lock() && has_form_token())
}

/// Returns a read on another route, from the same sender if possible.
fn witness_for<'a>(repeat: &Probe, witnesses: &[&'a Probe]) -> Option<&'a Probe> {
    let route = route_of(&repeat.request.path);
    let is_apart = |it: &&Probe| !is_write(&it.request) && route_of(&it.request.path) != route;
    let sender = identity(&repeat.request);
    witnesses.iter().copied().filter(is_apart).min_by_key(|it| identity(&it.request) != sender)
}
