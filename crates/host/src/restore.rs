//! What the instance holds, and how it gets to hold it again: a reset or a snapshot, then every
//! request that the instances executed since, in order, from the log.

use super::{
    alone::Alone,
    crashing_requests::CrashingRequests,
    figures::{InstanceFigures, InstanceState, Trouble},
    instance::{NoAnswer, REPEATED_TIMEOUTS, ServiceInstance},
    layer2::{TIMEOUTS, Unbatcher, requests_in},
    lost::Lost,
    past::{Past, only_reads},
    program::{Program, ProgramPlan},
    reset::Reset,
    review::{Review, ReviewPlan},
    saves::Saves,
    version_schedule::VersionSchedule,
};
use quorate_ledger::Disk;
use quorate_replica::{
    acceptance,
    answers::slot_bytes_max,
    departure,
    difference::{Difference, Parts},
};
use quorate_types::{Call, Exchange, Index, Response, Slot, UnixMillis};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;
use tracing::{debug, info, warn};

/// How long a process may take to be gone once its connections broke.
const CRASH_MAX: Duration = Duration::from_millis(200);

/// Where the service's requests begin: entry 0 is genesis.
const BEGINNING: Index = Index(1);

/// Tracks a service instance's state and restores it from the log.
pub(super) struct Restorer<D> {
    instance: ServiceInstance,
    /// With it every request changes what is held, whatever its method: it moves the clock.
    layer2: Option<Unbatcher>,
    past: Past<D>,
    reset: Option<Reset>,
    /// The instance, where this replica runs it itself.
    program: Option<Program>,
    /// The versions of that program.
    schedule: Option<VersionSchedule>,
    saves: Option<Saves<D>>,
    sight: Arc<InstanceFigures>,
    /// The instance executed everything before this place, unless it is lost.
    next: Index,
    /// What a replay continues from. After a start on an empty log, the requests that the replica
    /// then fetches are the real restore, and get its checks.
    continues: Start,
    /// Whether the instance was sent anything since its beginning.
    touched: bool,
    lost: bool,
    /// The sockets at which the instance listened when it was last connected to, if they can be
    /// seen.
    listeners: Option<Vec<u64>>,
    /// The last slot whose calls the instance executed, until it is known whether it kept up.
    served: Option<Served>,
    review: Review,
    crashing: CrashingRequests,
    alone: Alone,
    /// Whether the instance was lost by its own doing, and not by a request.
    failed_by_itself: bool,
}

/// Whether a request is executed for the one who waits for its answer, or from the log.
#[derive(Clone, Copy)]
enum Times {
    First,
    Again,
}

/// The state from which an instance executes requests of the log.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Start {
    /// Its own: it only missed them.
    Lagging,
    /// Its saved state.
    Snapshot,
    /// The initial state, or the files that its program had at a checkpoint or a deployment.
    Reset,
}

/// A slot's calls that the instance executed, with its answers.
#[derive(Debug)]
struct Served {
    slot: Slot,
    /// As many as were given.
    answers: Vec<(Index, Response)>,
    calls: usize,
    /// The place after its last call.
    end: Index,
}

impl<D: Disk> Restorer<D> {
    /// Creates a restorer for an instance in its initial state.
    pub(super) fn new(
        (instance, layer2): (ServiceInstance, Option<Unbatcher>),
        past: Past<D>,
        reset: Option<Reset>,
        saves: Option<Saves<D>>,
        review: ReviewPlan,
        sight: Arc<InstanceFigures>,
    ) -> Self {
        let review = Review::new(review, past.end(), Arc::clone(&sight));
        let plan = match &reset {
            Some(Reset::Program(plan)) => Some(ProgramPlan::clone(plan)),
            _ => None,
        };
        Self {
            instance,
            layer2,
            past,
            reset,
            program: plan.clone().map(Program::new),
            schedule: plan.map(VersionSchedule::new),
            saves,
            sight,
            next: BEGINNING,
            continues: Start::Lagging,
            touched: false,
            lost: false,
            listeners: None,
            served: None,
            review,
            crashing: CrashingRequests::default(),
            alone: Alone::default(),
            failed_by_itself: false,
        }
    }

    /// Whether there is a way to a state of the instance that is known.
    pub(super) fn can_restore(&self) -> bool {
        self.reset.is_some() || self.saves.as_ref().is_some_and(Saves::holds_one)
    }

    /// Nothing was ever executed, so that no snapshot can be of this log.
    pub(super) fn begin(&mut self) {
        if self.program.is_some() {
            self.lose(&Lost::NotStarted);
        }
        if let Some(saves) = self.saves.as_mut().filter(|saves| saves.holds_one()) {
            saves.throw_away("the replica is at its beginning");
        }
    }

    /// Waits until the instance's program ends; for ever where it is not this replica's.
    pub(super) async fn watch(&mut self) {
        if self.review.is_stopped() {
            self.review.tick().await;
            let schedule = self.schedule.as_ref().zip(self.sight.blocked_at());
            let is_bypassed =
                schedule.is_some_and(|(schedule, entry)| schedule.has_state_after(entry));
            // An operator may have fixed the instance and restarted it.
            if is_bypassed || self.is_replaced() {
                self.review.try_again();
                self.publish();
            }
            return;
        }
        match &mut self.program {
            Some(program) => {
                let ended = program.wait_for_end().await;
                self.lose(&Lost::Program(ended));
            }
            None => std::future::pending().await,
        }
    }

    /// Ends the instance's program, where it is this replica's.
    pub(super) async fn end(&mut self) {
        if let Some(program) = &mut self.program {
            program.end().await;
        }
    }

    /// Whether the instance was lost by its own doing: it may be so again at once.
    pub(super) fn failed_by_itself(&self) -> bool {
        self.failed_by_itself
    }

    pub(super) fn is_lost(&self) -> bool {
        self.lost
    }

    /// Whether the replay differed too often to be tried again without an operator.
    pub(super) fn is_stopped(&self) -> bool {
        self.review.is_stopped()
    }

    /// Looks for new acceptances of the difference at which the replay stopped.
    pub(super) async fn read_acceptances(&mut self) {
        self.review.refresh(&self.past).await;
        self.publish();
    }

    /// Lost, and nothing can be done about it.
    pub(super) fn is_fenced(&self) -> bool {
        self.lost && !self.can_restore()
    }

    /// Whether the instance misses requests that go before a call at this place. What lies between
    /// the log's end and the first call of a slot, no instance executes.
    pub(super) fn is_before(&self, index: Index) -> bool {
        self.next < index.min(self.past.end())
    }

    /// Whether the log has a request that the instance has not executed. A replica that has lost
    /// its disk gets such requests from the others, without a call.
    pub(super) fn misses_request(&mut self) -> bool {
        // With versions of a program, `look` has passed the entries that are no requests.
        while self.schedule.is_none() && self.next < self.past.end() {
            match self.past.item(self.next).and_then(|item| self.past.call(self.next, &item)) {
                Ok(None) => self.next = self.next.next(),
                _ => return true,
            }
        }
        self.schedule.is_some()
            && self.look().is_ok_and(|is_followed| !is_followed)
            && self.next < self.past.end()
    }

    /// Whether another version of the program goes on here. The log tells it in entries that no
    /// instance executes.
    pub(super) fn is_followed(&mut self) -> bool {
        if self.lost {
            return false;
        }
        let looked = self.look();
        looked.inspect_err(|lost| self.lose(lost)).unwrap_or(false)
    }

    /// Whether a lost instance may go on with another version of its program than the last attempt
    /// had.
    pub(super) fn has_new_version(&mut self) -> bool {
        let Some(schedule) = self.schedule.as_mut().filter(|_| self.lost) else { return false };
        schedule.look_ahead(&self.past).is_ok_and(|()| schedule.is_followed())
    }

    /// Looks at the log up to the next request that the instance is to execute.
    fn look(&mut self) -> Result<bool, Lost> {
        let Some(schedule) = &mut self.schedule else { return Ok(false) };
        while !schedule.is_followed() && schedule.looked() < self.past.end() {
            let item = self.past.item(schedule.looked())?;
            if schedule.looked() >= self.next {
                if self.past.call(schedule.looked(), &item)?.is_some() {
                    break;
                }
                self.next = schedule.looked().next();
            }
            schedule.look_at(self.past.rules.version, &item);
        }
        Ok(schedule.is_followed())
    }

    /// What was agreed on about a slot is known. Where the instance did not keep up, its answers
    /// may have come too late to count, and be the agreed ones all the same: the log tells.
    pub(super) fn agreed(&mut self, slot: Slot, kept_up: bool) {
        if self.served.as_ref().is_some_and(|served| served.slot == slot) {
            if kept_up {
                self.alone.forget();
            } else {
                self.check_served();
            }
            self.served = None;
        }
    }

    /// Whether the log tells by now what became of the slot that the instance executed last.
    pub(super) fn is_recorded(&self) -> bool {
        self.served.as_ref().is_some_and(|served| served.end <= self.past.end())
    }

    /// Compares what the instance answered last with what the log says of it, unless that was done.
    /// The replica may have taken the slot from others, without a word about this instance.
    pub(super) fn check_served(&mut self) {
        let Some(served) = self.served.take() else { return };
        let judged = |(index, answer): &(Index, Response)| {
            self.past.judge(*index, answer, self.layer2.is_none())
        };
        let checked = match served.answers.len() < served.calls {
            true => Err(Lost::Differs),
            false => served.answers.iter().try_for_each(judged),
        };
        if let Err(lost) = checked {
            if matches!(lost, Lost::Alone) {
                self.alone.note();
            }
            self.lose(&lost);
        }
    }

    /// Whether the instance leaves a request of this time to the others, since it was alone.
    pub(super) fn waits_for_others(&mut self, time: UnixMillis) -> bool {
        self.alone.waits(time) && !self.past.is_answered()
    }

    /// It is no longer known what the instance holds.
    pub(super) fn lose(&mut self, lost: &Lost) {
        self.lost = true;
        self.alone.wait_anew();
        self.failed_by_itself = matches!(lost, Lost::Differs | Lost::Lagged(_) | Lost::Program(_));
        self.served = None;
        self.instance.hang_up();
        let (code, reason) = (lost.code(), lost);
        let first = self.publish();
        if matches!(lost, Lost::NotStarted) {
            return;
        }
        if let Lost::Pruned(entry) = lost {
            self.sight.publish_missing(*entry);
        }
        let trouble = Trouble { code, reason: reason.to_string() };
        let is_known = self.sight.trouble().as_ref() == Some(&trouble);
        self.sight.publish_trouble(trouble, !self.can_restore());
        if self.review.is_stopped() {
            let reason = self.sight.trouble().map(|it| it.reason).unwrap_or_default();
            warn!(reason, code, "the instance of the service is stopped");
        } else if lost.is_early() {
            if !is_known {
                info!(%reason, code, "the service's program is not started yet");
            }
        } else if self.can_restore() {
            warn!(%reason, code, "the instance of the service is to be restored");
        } else if first {
            warn!(%reason, code, "it is not known what the instance of the service holds");
            warn!(
                code = "copy-fenced",
                "the instance of the service is fenced: this replica orders and records, and \
                 reports no answers of its own"
            );
        }
    }

    /// An attempt to bring the instance to the log's end failed.
    pub(super) fn fail(&mut self, lost: &Lost) {
        if self.lost || self.leaves_in_doubt(lost) {
            self.lose(lost);
        } else {
            let code = lost.code();
            warn!(reason = %lost, code, "the instance of the service misses requests");
        }
    }

    /// Whether the instance may have executed what is not known. One that was sent nothing yet and
    /// cannot be reached is still at its beginning.
    fn leaves_in_doubt(&self, lost: &Lost) -> bool {
        match lost {
            Lost::Call { none, .. } => self.touched || none.may_have_arrived(),
            _ => true,
        }
    }

    /// Brings the instance back to a known state if it is lost, and has it execute what it misses
    /// of the log, with each version of its program what that executed.
    pub(super) async fn catch_up(&mut self) -> Result<(), Lost> {
        // The log may have reached a checkpoint since the last answers were checked.
        if self.is_recorded() {
            self.check_served();
        }
        loop {
            self.catch_up_in_version().await?;
            let Some(schedule) = self.schedule.as_mut().filter(|schedule| schedule.is_followed())
            else {
                self.review.caught_up();
                return Ok(());
            };
            self.instance.hang_up();
            if let Some(program) = &mut self.program {
                program.end_after_saving().await;
            }
            // From here on the folder is no longer the instance's, whatever comes of it.
            self.lost = true;
            self.sight.publish(InstanceState::Restoring { next: self.next });
            let before = schedule.version();
            schedule.follow(self.touched).await?;
            if schedule.version() == before {
                info!(next = self.next.0, "a checkpoint: the service's program is started anew");
            } else {
                info!(next = self.next.0, "a new version of the service's program goes on");
            }
        }
    }

    /// The same up to the log's end, or to where another version goes on. It succeeds only if
    /// every answer is the one in the log, or differs as a quorum of operators has accepted.
    async fn catch_up_in_version(&mut self) -> Result<(), Lost> {
        let was_lost = self.lost;
        let start = match was_lost {
            false => self.continues,
            true if self.start_again().await? => Start::Snapshot,
            true => Start::Reset,
        };
        self.served = None;
        let from = self.next.0;
        if let Some((difference, logged)) = self.next_difference(start).await? {
            return Err(self.reject(difference, &logged, start).await);
        }
        if was_lost {
            self.continues = if self.touched { Start::Lagging } else { start };
        }
        self.review.matched();
        if let Some(saves) = &mut self.saves {
            saves.forget_attempts();
        }
        self.publish();
        let next = self.next.0;
        if start == Start::Lagging {
            debug!(from, next, "the instance of the service executed what it had missed");
        } else {
            info!(from, next, "the instance of the service was restored");
        }
        Ok(())
    }

    /// Replays the log up to and including the next entry with a difference that is not accepted.
    async fn next_difference(
        &mut self,
        start: Start,
    ) -> Result<Option<(Difference, Exchange)>, Lost> {
        self.sight.publish(InstanceState::Restoring { next: self.next });
        while !self.look()? && self.next < self.past.end() {
            let item = self.past.item(self.next)?;
            let mut found = None;
            if let Some((call, logged)) = self.past.call(self.next, &item)? {
                self.review.wait_before(&logged, &self.past).await;
                found = self.repeat(&call, &logged, start).await?.map(|it| (it, logged));
            }
            self.next = self.next.next();
            if let Some(schedule) = &mut self.schedule {
                schedule.look_at(self.past.rules.version, &item);
            }
            if found.is_some() {
                return Ok(found);
            }
            self.sight.publish(InstanceState::Restoring { next: self.next });
        }
        Ok(None)
    }

    /// Has the instance execute a request of the log. Returns the difference, unless there is none
    /// or it is accepted. A request that the instance does not survive is left out if it only
    /// reads, or if operators have accepted that.
    async fn repeat(
        &mut self,
        call: &Call,
        logged: &Exchange,
        start: Start,
    ) -> Result<Option<Difference>, Lost> {
        let (index, reads) = (call.index, only_reads(&call.request));
        if self.crashing.leaves_out(index) {
            if reads {
                return self.pass_over(index, start).map(|()| None);
            }
            if self.review.is_accepted(index, logged, Parts::NO_ANSWER, &self.past).await {
                return Ok(None);
            }
        }
        let mut difference = match self.execute(call, Times::Again).await {
            Ok(answer) => match departure(&self.past.rules, answer, logged) {
                Some(answer) => Difference::between(index, logged, &answer),
                None => return Ok(None),
            },
            // An instance that only lagged has kept its state, so it may be late like any other.
            Err(late) if self.is_harmless(call, &late) && start == Start::Lagging => {
                return Ok(None);
            }
            // After a restore, this read may be the only request that shows a lost write.
            Err(late) if self.is_harmless(call, &late) => {
                Difference::unanswered(index, logged, &late.to_string())
            }
            // No batch can be left out: all later ones build on it.
            Err(lost) if !lost.is_requests_doing() || self.layer2.is_some() => return Err(lost),
            Err(lost) => return self.count_crash(call, logged, lost).await.map(Some),
        };
        if self.layer2.is_some() {
            difference.detail += &requests_in(logged);
        }
        if !self.review.is_accepted(index, logged, difference.parts, &self.past).await {
            return Ok(Some(difference));
        }
        // A write that an unready program drops may differ in the accepted parts alone, and so may
        // the only read that shows the loss.
        if !(reads && self.layer2.is_none() && self.review.is_named(index, logged)) {
            self.pass_over(index, start)?;
        }
        Ok(None)
    }

    /// Lets a restore pass over an entry only if the program had the longest time to get ready.
    fn pass_over(&mut self, index: Index, start: Start) -> Result<(), Lost> {
        let is_safe = start == Start::Lagging || self.review.require_longest_wait();
        if is_safe { Ok(()) } else { Err(Lost::MaybeEarly(index)) }
    }

    /// Counts a request that the instance did not survive. A write that keeps crashing it becomes a
    /// difference; otherwise the attempt just fails.
    async fn count_crash(
        &mut self,
        call: &Call,
        logged: &Exchange,
        lost: Lost,
    ) -> Result<Difference, Lost> {
        self.crashing.count(call.index);
        if only_reads(&call.request) {
            // A read may write all the same, so an unready program gets time before it is left out.
            self.review.wait_longer();
            return Err(lost);
        }
        if !self.crashing.leaves_out(call.index)
            || self.review.is_accepted(call.index, logged, Parts::NO_ANSWER, &self.past).await
        {
            return Err(lost);
        }
        Ok(Difference::unanswered(call.index, logged, &lost.to_string()))
    }

    /// Decides what follows from a difference that is not accepted.
    async fn reject(&mut self, first: Difference, logged: &Exchange, start: Start) -> Lost {
        match (start, &mut self.saves) {
            (Start::Lagging, _) => return Lost::Lagged(Box::new(first)),
            (Start::Snapshot, _) if self.reset.is_some() => return self.distrust(first.entry),
            // The snapshot is the only way back, and operators may yet accept the difference.
            (Start::Snapshot, Some(saves)) => saves.forget_attempts(),
            _ => {}
        }
        let lost = Lost::Replay(Box::new(first.clone()));
        let surveys = self.review.surveys() && first.parts != Parts::NO_ANSWER;
        self.review.found(first, logged, surveys);
        if surveys {
            // Operators learn of all differences at once. The state is thrown away afterwards.
            while let Ok(Some((later, _))) = self.next_difference(start).await {
                let is_over = later.parts == Parts::NO_ANSWER;
                self.review.found_later(later);
                if is_over {
                    break;
                }
            }
        }
        self.review.attempt_failed(&self.past).await;
        if self.review.is_stopped() {
            self.end().await;
        }
        lost
    }

    /// What the snapshot holds is not what the log leads to.
    fn distrust(&mut self, index: Index) -> Lost {
        let lost = Lost::Departs(index);
        if let Some(saves) = &mut self.saves {
            saves.throw_away(&lost.to_string());
        }
        lost
    }

    /// Puts the instance's snapshot back, or resets it; tells whether it was the snapshot.
    async fn start_again(&mut self) -> Result<bool, Lost> {
        self.instance.hang_up();
        self.review.begin_attempt(&self.past).await;
        // Another process that listens by the first call does not hold what this one is given.
        let listeners = if self.program.is_none() { self.instance.listeners() } else { None };
        if let Some(saves) = &mut self.saves
            && let Some(next) = saves.put_back(self.past.end()).await?
        {
            (self.lost, self.touched, self.next) = (false, true, next);
            self.listeners = listeners;
            return Ok(true);
        }
        let Some(reset) = &self.reset else {
            return Err(Lost::Reset("the configuration says no way".to_owned()));
        };
        let mut next = BEGINNING;
        self.layer2.iter_mut().for_each(Unbatcher::reset);
        if let (Some(program), Some(schedule)) = (&mut self.program, &mut self.schedule) {
            program.end().await;
            let version = schedule.start(&self.past).await;
            self.sight.publish_version(schedule.version());
            *program = version?;
            let at = program.start_anew().await?;
            self.sight.publish_address(&at);
            self.instance.move_to(at);
            next = schedule.looked();
        } else {
            reset.run().await?;
        }
        (self.lost, self.touched, self.next) = (false, false, next);
        self.listeners = None;
        Ok(false)
    }

    /// Whether the instance is to be saved now: it is in step by what was agreed on, and that is in
    /// the log.
    pub(super) fn is_save_due(&self) -> bool {
        let is_settled = !self.lost && self.served.is_none() && self.next <= self.past.end();
        is_settled && self.saves.as_ref().is_some_and(|saves| saves.is_due(self.next))
    }

    /// Saves what the instance holds. It must be the process that executed what went before, at the
    /// beginning and at the end.
    pub(super) async fn save(&mut self) {
        // The next call then connects anew, so that the listening sockets are looked at.
        self.instance.hang_up();
        if self.is_replaced() {
            return self.lose(&Lost::Replaced);
        }
        let Some(saves) = &mut self.saves else { return };
        let fetched = saves.fetch(self.next).await;
        if self.is_replaced() {
            return self.lose(&Lost::Replaced);
        }
        if let (Some(saves), Some(stored)) = (&mut self.saves, fetched) {
            saves.keep(&stored);
        }
    }

    /// The instance's answers to a slot's calls. After one without an answer the others have none.
    pub(super) async fn serve(&mut self, slot: Slot, calls: &[Call]) -> Vec<Option<Response>> {
        let mut answers = Vec::with_capacity(calls.len());
        let end = calls.last().map_or(self.next, |call| call.index.next());
        let mut served = Served { slot, answers: Vec::new(), calls: calls.len(), end };
        let mut bytes = 0_usize;
        for call in calls {
            // Behind: it executed the request already, from the log.
            if call.index < self.next {
                break;
            }
            if let Some(schedule) = &mut self.schedule {
                schedule.pass(call.index);
            }
            if let Some(answer) = acceptance::recorded(&call.request) {
                served.answers.push((call.index, answer.clone()));
                answers.push(Some(answer));
                self.next = call.index.next();
                continue;
            }
            match self.execute(call, Times::First).await {
                // It only read, so the instance holds the same with and without it.
                Err(late) if self.is_harmless(call, &late) => {
                    debug!(reason = %late, code = late.code(), "the instance may finish late");
                    self.sight.publish_late(slot);
                    served.calls -= 1;
                    answers.push(None);
                    self.next = call.index.next();
                }
                Ok(mut answer) => {
                    bytes = bytes.saturating_add(answer.body.len());
                    if bytes > slot_bytes_max(self.past.rules.version) && !answer.body.is_empty() {
                        answer.body = self.instance.too_long();
                    }
                    served.answers.push((call.index, answer.clone()));
                    answers.push(Some(answer));
                    self.next = call.index.next();
                }
                Err(lost) => {
                    self.fail(&lost);
                    break;
                }
            }
        }
        if !self.lost && !served.answers.is_empty() {
            self.continues = Start::Lagging;
            self.served = Some(served);
        }
        answers.resize(calls.len(), None);
        self.publish();
        answers
    }

    /// Whether the process that executed what went before is there no longer.
    fn is_replaced(&mut self) -> bool {
        // Its own program's end is seen at once.
        if self.program.is_some() {
            return false;
        }
        let Some(listeners) = self.instance.listeners() else { return false };
        let known = self.listeners.replace(listeners.clone());
        self.touched && known.is_some_and(|known| known != listeners)
    }

    async fn execute(&mut self, call: &Call, times: Times) -> Result<Response, Lost> {
        if let Some(ended) = self.program.as_mut().and_then(Program::ended) {
            return Err(Lost::Program(ended));
        }
        if self.is_replaced() {
            return Err(Lost::Replaced);
        }
        self.sight.calls.inc();
        if let Some(program) = self.program.as_mut().filter(|_| self.layer2.is_none()) {
            program.begin(call.time);
        }
        let answered = match (&mut self.layer2, times) {
            (None, Times::First) => self.instance.call(call).await,
            (None, Times::Again) => self.instance.repeat(call).await,
            (Some(layer2), _) => {
                self.touched = true;
                for index in layer2.missed(call.index.min(self.past.end())) {
                    self.past.item(index)?.exchange.iter().for_each(|it| layer2.pass(it));
                }
                let timeouts =
                    if matches!(times, Times::First) { TIMEOUTS } else { REPEATED_TIMEOUTS };
                layer2.call(call, (&mut self.instance, self.program.as_mut()), timeouts).await
            }
        };
        match answered {
            Ok(answer) => {
                self.touched = true;
                Ok(answer)
            }
            Err(none) => {
                self.sight.failures.inc();
                let index = call.index;
                // Connections break a moment before the process is gone.
                if matches!(none, NoAnswer::Broken(_))
                    && let Some(program) = &mut self.program
                    && let Ok(ended) = timeout(CRASH_MAX, program.wait_for_end()).await
                {
                    return Err(Lost::Crashed { index, ended });
                }
                Err(Lost::Call { index, none })
            }
        }
    }

    /// Whether a call that has no answer leaves the instance as it was, and at work.
    fn is_harmless(&self, call: &Call, lost: &Lost) -> bool {
        let is_late = matches!(lost, Lost::Call { none: NoAnswer::TimedOut(_), .. });
        is_late && self.layer2.is_none() && only_reads(&call.request) && !self.instance.is_stuck()
    }

    fn publish(&self) -> bool {
        let next = self.next;
        self.sight.publish(match (self.lost, self.can_restore()) {
            (false, _) => InstanceState::InStep { next },
            (true, true) if self.review.is_stopped() => InstanceState::Stopped,
            (true, true) => InstanceState::Restoring { next: BEGINNING },
            (true, false) => InstanceState::Fenced,
        })
    }
}
