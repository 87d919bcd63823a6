//! Carries the requests of the engine `ring` to the ordering group, and its answers back.
//!
//! Every attempt has a new random header, so a gateway can neither replay an old answer nor spend
//! an idempotency key first. Executing a request twice is harmless.

use crate::{
    error::RunError,
    inbox::{Inbox, Notice},
    other_groups, tasks,
};
use quorate_client::{Call, Client, Endpoint};
use quorate_config::Config;
use quorate_crypto::ProvenRecord;
use quorate_gateway::codes;
use quorate_proof::GroupId;
use quorate_protocol::wire::RingRequest;
use quorate_system::locked;
use quorate_types::Refusal;
use std::{
    collections::VecDeque,
    mem::discriminant,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep},
};
use tracing::{debug, info, warn};

/// After failures for this many view timeouts, the ordering group counts as down. That leaves it
/// time to replace its own primary.
const OUTAGE_TIMEOUTS: u32 = 3;
/// The longest attempt, in view timeouts.
const ATTEMPT_TIMEOUTS_MAX: u32 = 8;
/// The pause after all gateways have failed.
const PAUSE: Duration = Duration::from_millis(200);

/// This member's connection to the ordering group.
#[derive(Default)]
pub(crate) struct OrderingGroup {
    /// The newest request of each kind.
    waiting: Mutex<VecDeque<RingRequest>>,
    added: Notify,
    outage: watch::Sender<Option<Refusal>>,
}

impl OrderingGroup {
    /// Returns `None` unless the engine is `ring`.
    pub(crate) fn start(
        config: &Config,
        inbox: &Arc<Inbox>,
    ) -> Result<Option<Arc<Self>>, RunError> {
        let Some((policy, table)) = config.ordering_policy().zip(config.file().groups.as_ref())
        else {
            return Ok(None);
        };
        let poster = Poster {
            shared: Arc::default(),
            client: other_groups::client(config, table, policy)?,
            gateways: other_groups::endpoints(table, GroupId::ORDER)?.into(),
            group: config.policy().group().unwrap_or(GroupId::ROOT),
            authority: config.file().name.clone(),
            view_timeout: config.file().ordering.view_timeout(),
        };
        let shared = Arc::clone(&poster.shared);
        tasks::spawn(poster.run(Arc::clone(inbox)));
        Ok(Some(shared))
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
    /// The order in which they are tried.
    gateways: VecDeque<Endpoint>,
    group: GroupId,
    authority: String,
    view_timeout: Duration,
}

impl Poster {
    async fn run(mut self, inbox: Arc<Inbox>) {
        let mut limit = self.view_timeout / 4;
        loop {
            let request = self.shared.next().await;
            let record = self.post(&request, &mut limit).await;
            inbox.notify(Notice::GroupRecord(Arc::new(record)));
            if self.shared.outage.send_if_modified(|it| it.take().is_some()) {
                info!("the ordering group answers again");
            }
        }
    }

    /// Tries the gateways in turn until one proves a record. `limit` is the time for one attempt.
    /// It follows the ordering group's latency, and doubles when an attempt runs out of it.
    async fn post(&mut self, request: &RingRequest, limit: &mut Duration) -> ProvenRecord {
        let request = quorate_groups::request(self.group, request);
        let (began, mut failures) = (Instant::now(), 0_usize);
        let (least, most) = (self.view_timeout / 4, self.view_timeout * ATTEMPT_TIMEOUTS_MAX);
        loop {
            let (gateway, started) = (&self.gateways[0], Instant::now());
            let call = Call::from_request(request.clone(), &self.authority);
            let reason = match self.client.forward(gateway, call, 1, *limit).await {
                Ok(answer) if answer.response.status == 200 => {
                    *limit = (started.elapsed() * 2).clamp(least, most);
                    // Otherwise one gateway could slow this group down by answering just in time.
                    self.gateways.rotate_left(usize::from(started.elapsed() > least));
                    return ProvenRecord { request, answer };
                }
                Ok(answer) => format!("{gateway}: status {}", answer.response.status),
                Err(error) => format!("{gateway}: {error}"),
            };
            debug!(reason, "a gateway of the ordering group failed");
            *limit = (started.elapsed() * 2).clamp(*limit, most);
            self.gateways.rotate_left(1);
            failures += 1;
            if failures >= self.gateways.len()
                && began.elapsed() >= self.view_timeout * OUTAGE_TIMEOUTS
            {
                self.report_outage(&reason);
            }
            if failures.is_multiple_of(self.gateways.len()) {
                sleep(PAUSE).await;
            }
        }
    }

    fn report_outage(&self, reason: &str) {
        let refusal = codes::ORDER_DOWN
            .refusal(format!("the ordering group does not answer ({reason:.200})"));
        if self.shared.outage.send_replace(Some(refusal)).is_none() {
            warn!(reason, code = "order-down", "the ordering group does not answer");
        }
    }
}
