//! Carries the requests of the engine `ring` to the ordering group, and its answers back.
//!
//! Every attempt has a new random header, so a gateway can neither replay an old answer nor spend
//! an idempotency key first. Executing a request twice is harmless.

use crate::{
    inbox::{Inbox, Notice},
    other_groups::{addressed, followed::Followed},
    tasks,
};
use quorate_client::{Call, Client, Endpoint};
use quorate_crypto::{Domain, ProvenRecord};
use quorate_gateway::codes;
use quorate_groups::epoch_request;
use quorate_proof::{GroupId, PolicyTree};
use quorate_protocol::wire::{GroupRecord, RingRequest};
use quorate_system::locked;
use quorate_types::{Refusal, Request};
use std::{
    collections::VecDeque,
    mem::discriminant,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};
use tracing::{debug, info, warn};

/// After failures for this many view timeouts, the ordering group counts as down. That leaves it
/// time to replace its own primary.
const OUTAGE_TIMEOUTS: u32 = 3;
/// The longest attempt, in view timeouts.
const ATTEMPT_TIMEOUTS_MAX: u32 = 8;
/// The pause after all gateways have failed.
const PAUSE: Duration = Duration::from_millis(200);

/// How often an idle member asks for the ordering group's policies.
const IDLE_PERIOD: Duration = Duration::from_secs(10);

/// This member's connection to the ordering group.
#[derive(Default)]
pub(crate) struct OrderingGroup {
    /// The newest request of each kind.
    waiting: Mutex<VecDeque<RingRequest>>,
    added: Notify,
    outage: watch::Sender<Option<Refusal>>,
}

impl OrderingGroup {
    pub(crate) fn start(
        self: &Arc<Self>,
        followed: &Arc<Followed>,
        inbox: &Arc<Inbox>,
        on_replaced: impl Fn(&Refusal) + Send + Sync + 'static,
    ) {
        let (Some(client), config) = (followed.client.for_ordering_group(), &followed.config)
        else {
            return;
        };
        let poster = Poster {
            shared: self.clone(),
            client,
            followed: followed.clone(),
            inbox: inbox.clone(),
            on_replaced: Box::new(on_replaced),
            known: None,
            gateways: VecDeque::new(),
            epoch_proof: epoch_request(config.policies()),
            domain: Domain::of(config.policy()),
            group: config.policies().group(),
            authority: config.file().name.clone(),
            view_timeout: config.file().ordering.view_timeout(),
        };
        tasks::spawn(poster.run());
    }

    pub(crate) fn send(&self, request: RingRequest) {
        let mut waiting = locked(&self.waiting);
        match waiting.iter_mut().find(|it| discriminant(*it) == discriminant(&request)) {
            Some(older) => *older = request,
            None => waiting.push_back(request),
        }
        self.added.notify_one();
    }

    /// Returns what clients are told while the ordering group does not answer.
    pub(crate) fn outage(&self) -> Option<Refusal> {
        self.outage.borrow().clone()
    }

    /// Waits until an outage begins.
    pub(crate) async fn outage_begins(&self) -> Option<Refusal> {
        self.outage.subscribe().wait_for(Option::is_some).await.ok()?.clone()
    }

    async fn next(&self) -> RingRequest {
        loop {
            if let Some(request) = locked(&self.waiting).pop_front() {
                return request;
            }
            self.added.notified().await;
        }
    }
}

struct Poster {
    shared: Arc<OrderingGroup>,
    client: Client,
    followed: Arc<Followed>,
    inbox: Arc<Inbox>,
    on_replaced: Box<dyn Fn(&Refusal) + Send + Sync>,
    /// The policies that the driver and `gateways` follow.
    known: Option<Arc<PolicyTree>>,
    /// This goes before each request, until a record names this epoch.
    epoch_proof: Option<Request>,
    domain: Domain,
    /// The order in which they are tried.
    gateways: VecDeque<Endpoint>,
    group: GroupId,
    authority: String,
    view_timeout: Duration,
}

impl Poster {
    async fn run(mut self) {
        let mut limit = self.view_timeout / 4;
        for turn in 0_usize.. {
            self.follow().await;
            // An idle member must not trust removed keys for long.
            let Ok(request) = timeout(IDLE_PERIOD, self.shared.next()).await else {
                let _ =
                    timeout(self.view_timeout, self.followed.update(GroupId::ORDER, turn)).await;
                continue;
            };
            let record = self.post(&request, &mut limit).await;
            self.follow().await;
            self.inbox.notify(Notice::GroupRecord(Arc::new(record)));
            if self.shared.outage.send_if_modified(|it| it.take().is_some()) {
                info!("the ordering group answers again");
            }
        }
    }

    /// Takes on the ordering group's newest policy, and stores it before any record counts under
    /// it.
    async fn follow(&mut self) {
        let tree = self.followed.policies();
        if self.known.replace(tree.clone()).is_some_and(|it| Arc::ptr_eq(&it, &tree)) {
            return;
        }
        self.followed.store().await;
        if self.followed.is_replaced() {
            let refusal =
                codes::RETIRED.refusal("the ordering group has given this group to other members");
            warn!(code = refusal.code, "{}", refusal.detail);
            (self.on_replaced)(&refusal);
            return std::future::pending().await;
        }
        self.gateways = self.followed.endpoints(GroupId::ORDER).into();
        if let Some(chain) = tree.for_group(Some(GroupId::ORDER)) {
            self.inbox.notify(Notice::Ordering(chain.newest().clone().into()));
        }
    }

    async fn attempt(&self, request: &Request, limit: Duration) -> Result<ProvenRecord, String> {
        let gateway = self.gateways.front().ok_or("it has no valid gateway")?;
        let urls = self.followed.config.public_urls();
        let send = |request: &Request| {
            let call = Call::from_request(request.clone(), &self.authority);
            self.client.forward(gateway, addressed(&call, gateway, urls), 1, limit)
        };
        if let Some(proof) = &self.epoch_proof {
            // This is refused if another member was first.
            let _ = send(proof).await;
        }
        let answer = send(request).await.map_err(|error| format!("{gateway}: {error}"))?;
        let proven = ProvenRecord { request: request.clone(), answer };
        match (GroupRecord::of(&proven, self.domain.scope()), proven.answer.response.status) {
            (Some(_), _) => Ok(proven),
            (None, 200) => Err("it knows this group with another policy".to_owned()),
            (None, status) => Err(format!("{gateway}: status {status}")),
        }
    }

    /// Tries the gateways in turn until one proves a record. `limit` is the time for one attempt.
    /// It follows the ordering group's latency, and doubles when an attempt runs out of it.
    async fn post(&mut self, request: &RingRequest, limit: &mut Duration) -> ProvenRecord {
        let request = quorate_groups::request(self.group, request);
        let (began, mut failures) = (Instant::now(), 0_usize);
        let (least, most) = (self.view_timeout / 4, self.view_timeout * ATTEMPT_TIMEOUTS_MAX);
        loop {
            let started = Instant::now();
            let reason = match self.attempt(&request, *limit).await {
                Ok(record) => {
                    self.epoch_proof = None;
                    *limit = (started.elapsed() * 2).clamp(least, most);
                    // Otherwise one gateway could slow this group down by answering just in time.
                    self.gateways.rotate_left(usize::from(started.elapsed() > least));
                    return record;
                }
                Err(reason) => reason,
            };
            debug!(reason, "a gateway of the ordering group failed");
            *limit = (started.elapsed() * 2).clamp(*limit, most);
            self.gateways.rotate_left(self.gateways.len().min(1));
            failures += 1;
            if failures >= self.gateways.len()
                && began.elapsed() >= self.view_timeout * OUTAGE_TIMEOUTS
            {
                self.report_outage(&reason);
            }
            if failures.is_multiple_of(self.gateways.len().max(1)) {
                // The ordering group logs each read, also while it waits for another policy.
                sleep(if began.elapsed() < IDLE_PERIOD { PAUSE } else { PAUSE * 10 }).await;
                let _ = timeout(
                    self.view_timeout,
                    self.followed.update(GroupId::ORDER, failures / self.gateways.len().max(1)),
                )
                .await;
                self.follow().await;
            }
        }
    }

    fn report_outage(&self, reason: &str) {
        let is_closed = self.followed.policies().lost_groups().is_closed(self.group);
        let reason = if is_closed { "its operators have closed this group" } else { reason };
        let urls = self.followed.config.public_urls();
        let is_listed =
            |gateway: &Endpoint| urls.iter().any(|url| url.is_host(gateway.authority()));
        let advice = if is_closed || self.gateways.iter().all(is_listed) {
            ""
        } else {
            "; if a front end selects its gateways by host, `public_urls` must list them"
        };
        let refusal = codes::ORDER_DOWN
            .refusal(format!("the ordering group does not answer ({reason:.200}){advice}"));
        if self.shared.outage.send_replace(Some(refusal)).is_none() {
            warn!(reason, code = "order-down", "the ordering group does not answer");
        }
    }
}
