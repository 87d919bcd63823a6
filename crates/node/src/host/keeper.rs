//! What the instance holds, and how it gets to hold it again: a reset or a snapshot, then every
//! request that the instances executed since, in order, from the log.

use super::{
    alone::Alone,
    connection::post,
    course::Course,
    figures::{InstanceFigures, InstanceState, Trouble},
    instance::{NoAnswer, REPEATED_TIMEOUTS, ServiceInstance},
    layer2::{TIMEOUTS, Unbatcher},
    program::{Program, ProgramError, ProgramPlan},
    saves::Saves,
    stumbles::Stumbles,
};
use quorate_client::Url;
use quorate_ledger::{Disk, LogReader};
use quorate_proof::Entry;
use quorate_replica::{
    Rules, answers::slot_bytes_max, departure, entries::lacks_exchange, execute, was_called,
};
use quorate_types::{Call, Digest, Exchange, Index, LogItem, Request, Response, Slot, UnixMillis};
use std::{path::PathBuf, process::Stdio, sync::Arc, time::Duration};
use thiserror::Error;
use tokio::{process::Command, time::timeout};
use tracing::{debug, info, warn};

/// The code of an instance whose version of the program is not here.
pub(crate) const DEPLOY_MISSING: &str = "deploy-missing";

/// How long a reset may take.
const RESET_LIMIT: Duration = Duration::from_secs(30);

/// How long a process may take to be gone once its connections broke.
const CRASH_MAX: Duration = Duration::from_millis(200);

/// Where the service's requests begin: entry 0 is genesis.
const BEGINNING: Index = Index(1);

/// How an instance is put back to its beginning.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Reset {
    /// By a POST that is answered 2xx.
    Url(Url),
    /// By a program that ends with success, and the folder that it runs in.
    Command { argv: Vec<String>, folder: PathBuf },
    /// By a new start in a fresh folder: this replica runs the instance itself.
    Program(Box<ProgramPlan>),
}

/// Why it is not known what the instance holds.
#[derive(Clone, Debug, Error)]
pub(super) enum Lost {
    /// Its program was not started yet.
    #[error("the service's program is to be started")]
    NotStarted,
    /// Its program ended, or does not start.
    #[error(transparent)]
    Program(#[from] ProgramError),
    /// Another version of the program goes on, which is not here.
    #[error(
        "version {0} of the service's program goes on, and is not here: `quorate deploy --config` \
         with its command line and files brings it"
    )]
    Missing(Digest),
    /// This process does not know what went before it.
    #[error("the replica was started again, and the instance may have executed more than is known")]
    Restarted,
    /// Another process listens in its place than the one that executed what went before.
    #[error("the instance was started anew")]
    Replaced,
    /// It answered otherwise, or not at all, where an answer was agreed on.
    #[error("the instance's answers are not those that were agreed on")]
    Differs,
    /// It executed what counts as not executed.
    #[error("it executed a request that too few other instances answered")]
    Alone,
    /// A call failed.
    #[error("entry {}: {none}", .index.0)]
    Call { index: Index, none: NoAnswer },
    /// Its program ended while it executed a request.
    #[error("entry {}: {ended}", .index.0)]
    Crashed { index: Index, ended: ProgramError },
    /// It could not be reset.
    #[error("the instance was not reset: {0}")]
    Reset(String),
    /// Its saved state could not be put back.
    #[error("the instance did not take its saved state back: {0}")]
    Load(String),
    /// After its saved state was put back, it did not answer as was agreed.
    #[error("entry {}: with its saved state the instance answers otherwise than was agreed", .0.0)]
    Departs(Index),
    /// What it executed was pruned from the log.
    #[error(
        "the log lacks the request of entry {}, and no later state of the instance is here yet: \
         the other replicas have one",
        .0.0
    )]
    Pruned(Index),
    /// The log does not show what it executed.
    #[error("the log cannot be read here: {0}")]
    Log(String),
}

impl Lost {
    /// A stable code that `quorate explain` knows.
    pub(super) fn code(&self) -> &'static str {
        match self {
            Self::NotStarted => "program-starting",
            Self::Program(error) | Self::Crashed { ended: error, .. } => error.code(),
            Self::Missing(_) => DEPLOY_MISSING,
            Self::Restarted => "copy-unknown",
            Self::Replaced => "copy-replaced",
            Self::Differs => "copy-differs",
            Self::Alone => "copies-silent",
            Self::Call { none, .. } => none.code(),
            Self::Reset(_) => "copy-reset-failed",
            Self::Load(_) => "copy-load-failed",
            Self::Departs(_) => "copy-snapshot-unusable",
            Self::Pruned(_) => "state-missing",
            Self::Log(_) => "log-unreadable",
        }
    }
}

impl Lost {
    /// Whether a program waits for replicas that never ran.
    pub(super) fn is_early(&self) -> bool {
        matches!(self, Self::Program(error) if error.is_early())
    }

    /// Whether it came with a request that the instance may have seen.
    fn is_requests_doing(&self) -> bool {
        match self {
            Self::Call { none, .. } => none.may_have_arrived(),
            Self::Crashed { .. } => true,
            _ => false,
        }
    }
}

/// The log, as requests for an instance.
#[derive(Debug)]
pub(crate) struct Past<D> {
    /// The log.
    pub(crate) reader: LogReader<D>,
    /// By which the replicas make entries of answers.
    pub(crate) rules: Rules,
}

impl<D: Disk> Past<D> {
    pub(super) fn end(&self) -> Index {
        Index(self.reader.size())
    }

    /// What the log holds at a place before its end.
    pub(super) fn item(&self, index: Index) -> Result<LogItem, Lost> {
        let item = self.reader.item(index).map_err(|error| Lost::Log(error.to_string()))?;
        let item = item.ok_or_else(|| Lost::Log("the entry is not there".to_owned()))?;
        if lacks_exchange(&item) { Err(Lost::Pruned(index)) } else { Ok(item) }
    }

    /// What the instances executed at a place of the log, if anything, and what came of it.
    fn call(&self, index: Index, item: &LogItem) -> Result<Option<(Call, Exchange)>, Lost> {
        let was_called = |it: &&Exchange| was_called(self.rules.version, it);
        let Some(exchange) = item.exchange.as_ref().filter(was_called).cloned() else {
            return Ok(None);
        };
        let entry = Entry::parse(&item.entry).map_err(|error| Lost::Log(error.to_string()))?;
        let time = entry.time;
        let seed = execute::seed(&self.rules.chain, index, &exchange.request);
        let request = Arc::clone(&exchange.request);
        Ok(Some((Call { index, time, seed, request }, exchange)))
    }

    /// Whether an instance that gave this answer holds what the log leads to at a place.
    fn judge(&self, index: Index, answer: &Response, has_reads: bool) -> Result<(), Lost> {
        let recorded = self.reader.exchange(index).ok().flatten().flatten();
        let recorded = recorded.ok_or(Lost::Differs)?;
        if departure(&self.rules, answer.clone(), &recorded).is_none() {
            Ok(())
        } else if was_called(self.rules.version, &recorded) {
            Err(Lost::Differs)
        } else if has_reads && only_reads(&recorded.request) {
            Ok(())
        } else {
            Err(Lost::Alone)
        }
    }

    /// Whether the last request was executed by enough instances.
    fn is_answered(&self) -> bool {
        let last = self.end().0.checked_sub(1).map(Index);
        let recorded = last.and_then(|last| self.reader.exchange(last).ok().flatten().flatten());
        recorded.is_some_and(|it| was_called(self.rules.version, &it))
    }
}

/// See the module.
pub(super) struct Keeper<D> {
    instance: ServiceInstance,
    /// With it every request changes what is held, whatever its method: it moves the clock.
    layer2: Option<Unbatcher>,
    past: Past<D>,
    reset: Option<Reset>,
    /// The instance, where this replica runs it itself.
    program: Option<Program>,
    /// The versions of that program.
    course: Option<Course>,
    saves: Option<Saves<D>>,
    sight: Arc<InstanceFigures>,
    /// The instance executed everything before this place, unless it is lost.
    next: Index,
    /// Whether the instance was sent anything since its beginning.
    touched: bool,
    lost: bool,
    /// The sockets at which the instance listened when it was last connected to, if they can be
    /// seen.
    listeners: Option<Vec<u64>>,
    /// The last slot whose calls the instance executed, until it is known whether it kept up.
    served: Option<Served>,
    stumbles: Stumbles,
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

impl<D: Disk> Keeper<D> {
    /// A keeper of an instance that is at its beginning.
    pub(super) fn new(
        (instance, layer2): (ServiceInstance, Option<Unbatcher>),
        past: Past<D>,
        reset: Option<Reset>,
        saves: Option<Saves<D>>,
        sight: Arc<InstanceFigures>,
    ) -> Self {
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
            course: plan.map(Course::new),
            saves,
            sight,
            next: BEGINNING,
            touched: false,
            lost: false,
            listeners: None,
            served: None,
            stumbles: Stumbles::default(),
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

    /// Lost, and nothing can be done about it.
    pub(super) fn is_fenced(&self) -> bool {
        self.lost && !self.can_restore()
    }

    /// Whether the instance misses requests that go before a call at this place. What lies between
    /// the log's end and the first call of a slot, no instance executes.
    pub(super) fn is_before(&self, index: Index) -> bool {
        self.next < index.min(self.past.end())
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
        let Some(course) = self.course.as_mut().filter(|_| self.lost) else { return false };
        course.look_ahead(&self.past).is_ok_and(|()| course.is_followed())
    }

    /// Looks at the log up to the next request that the instance is to execute.
    fn look(&mut self) -> Result<bool, Lost> {
        let Some(course) = &mut self.course else { return Ok(false) };
        while !course.is_followed() && course.looked() < self.past.end() {
            let item = self.past.item(course.looked())?;
            if course.looked() >= self.next {
                if self.past.call(course.looked(), &item)?.is_some() {
                    break;
                }
                self.next = course.looked().next();
            }
            course.look_at(self.past.rules.version, &item);
        }
        Ok(course.is_followed())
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
        self.failed_by_itself = matches!(lost, Lost::Differs | Lost::Program(_));
        self.served = None;
        self.instance.hang_up();
        let (code, reason) = (lost.code(), lost);
        let first = self.publish();
        if matches!(lost, Lost::NotStarted) {
            return;
        }
        let trouble = Trouble { code, reason: reason.to_string() };
        let is_known = self.sight.trouble().as_ref() == Some(&trouble);
        self.sight.publish_trouble(trouble, !self.can_restore());
        if lost.is_early() {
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
        loop {
            self.catch_up_in_version().await?;
            let Some(course) = self.course.as_mut().filter(|course| course.is_followed()) else {
                return Ok(());
            };
            self.instance.hang_up();
            if let Some(program) = &mut self.program {
                program.end().await;
            }
            // From here on the folder is no longer the instance's, whatever comes of it.
            self.lost = true;
            self.sight.publish(InstanceState::Restoring { next: self.next });
            let before = course.version();
            course.follow(self.touched).await?;
            if course.version() == before {
                info!(next = self.next.0, "a checkpoint: the service's program is started anew");
            } else {
                info!(next = self.next.0, "a new version of the service's program goes on");
            }
        }
    }

    /// The same up to the log's end, or to where another version goes on.
    async fn catch_up_in_version(&mut self) -> Result<(), Lost> {
        let was_lost = self.lost;
        let from_snapshot = was_lost && self.start_again().await?;
        self.served = None;
        let (from, mut differing) = (self.next, 0_u64);
        self.sight.publish(InstanceState::Restoring { next: from });
        while !self.look()? && self.next < self.past.end() {
            let item = self.past.item(self.next)?;
            if let Some((call, recorded)) = self.past.call(self.next, &item)? {
                let differs = match self.repeat(&call, from_snapshot).await? {
                    Some(answer) => departure(&self.past.rules, answer, &recorded).is_some(),
                    // The instance holds the same with and without a read.
                    None => !only_reads(&call.request),
                };
                if differs {
                    differing += 1;
                    if from_snapshot {
                        return Err(self.distrust(call.index));
                    }
                    if !was_lost {
                        return Err(Lost::Differs);
                    }
                }
            }
            self.next = self.next.next();
            if let Some(course) = &mut self.course {
                course.look_at(self.past.rules.version, &item);
            }
            self.sight.publish(InstanceState::Restoring { next: self.next });
        }
        self.publish();
        if let Some(saves) = &mut self.saves {
            saves.brought_in_step();
        }
        let (from, next) = (from.0, self.next.0);
        if differing > 0 {
            warn!(
                differing,
                code = "copy-differs",
                "the restored instance of the service did not answer all requests as before"
            );
        }
        if was_lost {
            info!(from, next, "the instance of the service was restored");
        } else {
            debug!(from, next, "the instance of the service executed what it had missed");
        }
        Ok(())
    }

    /// Has the instance execute a request of the log. `None` for one that is left out, since the
    /// instance does not survive it or has no time for it: else it would never get past it.
    async fn repeat(&mut self, call: &Call, from_snapshot: bool) -> Result<Option<Response>, Lost> {
        if self.stumbles.leaves_out(call.index) {
            return Ok(None);
        }
        match self.execute(call, Times::Again).await {
            Ok(answer) => Ok(Some(answer)),
            Err(lost) if self.is_harmless(call, &lost) => Ok(None),
            Err(lost) => {
                // No batch can be left out: all later ones build on it.
                if lost.is_requests_doing() && self.layer2.is_none() {
                    // A read that fails each time may be the only sign of a bad snapshot.
                    let can_skip = only_reads(&call.request) && !from_snapshot;
                    self.stumbles.count(call.index, can_skip);
                }
                Err(lost)
            }
        }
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
        if let (Some(program), Some(course)) = (&mut self.program, &mut self.course) {
            program.end().await;
            let version = course.start(&self.past).await;
            self.sight.publish_version(course.version());
            *program = version?;
            let at = program.start_anew().await?;
            self.sight.publish_address(&at);
            self.instance.move_to(at);
            next = course.looked();
        } else {
            timeout(RESET_LIMIT, run(reset))
                .await
                .unwrap_or_else(|_| Err(format!("not within {} s", RESET_LIMIT.as_secs())))
                .map_err(Lost::Reset)?;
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
            if let Some(course) = &mut self.course {
                course.pass(call.index);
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
            (true, true) => InstanceState::Restoring { next: BEGINNING },
            (true, false) => InstanceState::Fenced,
        })
    }
}

/// Whether a request changes nothing, by what its method means (RFC 9110, 9.2.1).
fn only_reads(request: &Request) -> bool {
    matches!(request.method.as_str(), "GET" | "HEAD")
}

async fn run(reset: &Reset) -> Result<(), String> {
    match reset {
        // Its start is the reset.
        Reset::Program(_) => Ok(()),
        Reset::Url(url) => {
            let status = post(url).await.map_err(|none| none.to_string())?;
            if status.is_success() { Ok(()) } else { Err(format!("{url} answered {status}")) }
        }
        Reset::Command { argv, folder } => {
            let (program, arguments) = argv.split_first().ok_or("the command is empty")?;
            let status = Command::new(program)
                .args(arguments)
                .current_dir(folder)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .kill_on_drop(true)
                .status()
                .await
                .map_err(|error| format!("{program} cannot be run: {error}"))?;
            if status.success() { Ok(()) } else { Err(format!("{program} ended with {status}")) }
        }
    }
}
