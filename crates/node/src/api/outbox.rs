//! Delivers the service's calls to other services. [`CallSender`] decides what and when.

mod proving;
mod receivers;
mod report;

use super::backend::Node;
use crate::{storage::keys::membership, tasks};
use quorate_config::Config;
use quorate_crypto::Cosigner;
use quorate_proof::call::CallName;
use quorate_replica::outbox::{ATTEMPT_TIME, CallProblem, CallSender, OutboxRequest, OutboxRules};
use quorate_system::{clock::wall_clock, locked};
use quorate_types::{Index, LogItem, Tally, Time};
use receivers::Receivers;
use std::{
    collections::VecDeque,
    mem,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::{sync::Notify, time::timeout};

/// The longest time between two steps while something waits, and while only a timer may.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
const IDLE_PAUSE: Duration = Duration::from_millis(200);

/// How many appended slots wait for the sender. It polls again if it has missed some.
const APPENDED_MAX: usize = 256;

pub(crate) fn rules(config: &Config) -> Option<Arc<OutboxRules>> {
    let (destinations, bytes_max) =
        (config.destinations()?.clone(), config.file().limits.body_bytes_max);
    Some(OutboxRules::new(destinations, &membership(config), bytes_max).into())
}

/// A member's deliveries in one epoch.
pub(crate) struct Deliveries {
    sender: Mutex<CallSender>,
    receivers: Receivers,
    appended: Mutex<VecDeque<(Index, Arc<Vec<LogItem>>)>>,
    changed: Notify,
    started: Instant,
}

impl Deliveries {
    pub(crate) fn new(config: &Config, cosigner: Cosigner) -> Option<Arc<Self>> {
        let rules = rules(config).filter(|_| config.joining().is_none())?;
        Some(Arc::new(Self {
            sender: CallSender::new(Time(0), rules, config.me(), cosigner).into(),
            receivers: Receivers::new(config),
            appended: Mutex::default(),
            changed: Notify::new(),
            started: Instant::now(),
        }))
    }

    /// Takes entries as they are appended, which saves reading each request from the disk again.
    pub(crate) fn on_append(&self, from: Index, items: Arc<Vec<LogItem>>) {
        let mut appended = locked(&self.appended);
        if appended.len() == APPENDED_MAX {
            appended.pop_front();
        }
        appended.push_back((from, items));
        self.changed.notify_one();
    }

    pub(crate) async fn run(self: Arc<Self>, node: Node) {
        let mut warnings = report::Warnings::default();
        loop {
            let pause = self.step(&node);
            warnings.log_new(&self);
            let _ = timeout(pause, self.changed.notified()).await;
        }
    }

    fn now(&self) -> Time {
        Time(0).plus(self.started.elapsed())
    }

    /// Returns the time until the next step. A replica that is not ready keeps its turns for later.
    fn step(self: &Arc<Self>, node: &Node) -> Duration {
        let is_ready = node.status.latest().readiness.is_ready();
        let committee = node.config.committee();
        let connected =
            Tally::of(committee, node.links.states().filter(|it| it.up).map(|it| it.peer));
        let appended = mem::take(&mut *locked(&self.appended));
        let (now, mut sender) = (self.now(), locked(&self.sender));
        appended.into_iter().for_each(|(from, items)| sender.on_entries(now, from, &items));
        if is_ready {
            for request in sender.step(now, wall_clock(), &connected) {
                tasks::spawn(self.clone().submit(node.clone(), request));
            }
        }
        if sender.is_idle() { IDLE_PAUSE } else { BUSY_PAUSE }
    }

    async fn submit(self: Arc<Self>, node: Node, request: OutboxRequest) {
        let OutboxRequest::Fetch(name, _) = request.clone() else {
            // The sender learns the outcome from the log, and otherwise submits it again.
            return drop(node.submit_own(|salt| request.into_request(salt)).await);
        };
        if let Err(problem) = self.attempt(&node, &name, request).await {
            locked(&self.sender).on_problem(self.now(), &name, problem);
        }
        self.changed.notify_one();
    }

    async fn attempt(
        &self,
        node: &Node,
        name: &CallName,
        fetch: OutboxRequest,
    ) -> Result<(), CallProblem> {
        let began = Instant::now();
        let proven =
            match timeout(ATTEMPT_TIME, node.submit_own(|salt| fetch.into_request(salt))).await {
                Ok(Ok(Some(fetched))) => fetched.proven,
                Ok(Err(it)) => {
                    return Err(CallProblem::failed(format!("a fetch was refused: {}", it.code)));
                }
                Ok(Ok(None)) | Err(_) => {
                    return Err(CallProblem::failed("a fetch was not ordered in time"));
                }
            };
        let delivery = locked(&self.sender).on_fetched(name, proven, began.elapsed());
        if let Some(delivery) = delivery {
            let options = delivery.options.clone();
            match self.receivers.send(delivery).await {
                Ok(reply) => locked(&self.sender).on_reply(self.now(), name, &options, &reply),
                Err(problem) => locked(&self.sender).on_failure(self.now(), name, problem),
            }
        }
        Ok(())
    }
}
