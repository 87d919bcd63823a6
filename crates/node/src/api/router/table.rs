//! The gateways of each other group, and the order in which they are tried. It follows splits.

use super::{MARGIN, PASSED_ON};
use crate::other_groups::followed::Followed;
use quorate_client::{Client, Endpoint, SendError};
use quorate_gateway::Limits;
use quorate_proof::{GroupId, PolicyChain};
use quorate_system::locked;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::Semaphore,
    task::JoinSet,
    time::{Instant, sleep},
};
use tracing::{debug, warn};

/// The most requests that wait for one group, so that a dead group cannot fill the gateway.
pub(super) const WAITING_MAX: usize = 512;
const WAITING_MIN: usize = 16;

/// How often a group is asked for its policies, and its preferred gateway whether it is ready
/// again.
const PROBE_PERIOD: Duration = Duration::from_secs(10);

type Groups = BTreeMap<GroupId, Arc<Gateways>>;

pub(super) struct Table {
    pub(super) followed: Arc<Followed>,
    /// How many sockets all groups share.
    sockets: usize,
    groups: Mutex<Groups>,
}

/// The gateways of another group.
pub(super) struct Gateways {
    group: GroupId,
    pub(super) order: Mutex<Vec<Endpoint>>,
    pub(super) waiting: Semaphore,
    /// Why the last attempt failed, until one succeeds.
    pub(super) error: Mutex<Option<String>>,
    pub(super) client: Client,
}

impl Table {
    pub(super) fn start(followed: Arc<Followed>, sockets: usize) -> Arc<Self> {
        let table = Arc::new(Self { followed, sockets, groups: Mutex::default() });
        crate::tasks::spawn(table.clone().follow());
        table
    }

    pub(super) fn get(&self, group: GroupId) -> Option<Arc<Gateways>> {
        let known = locked(&self.groups).get(&group).cloned();
        known.or_else(|| self.updated().remove(&group))
    }

    /// Divides the sockets and the memory again if a group has split.
    fn updated(&self) -> Groups {
        let tree = self.followed.policies();
        let (mut groups, Followed { config, client, .. }) = (locked(&self.groups), &*self.followed);
        let mut others = Vec::from_iter(tree.chains().iter().map(PolicyChain::group));
        others.retain(|it| ![config.policies().group(), GroupId::ORDER].contains(it));
        if groups.keys().eq(&others) {
            return groups.clone();
        }
        // Each group has a budget by its tenants, so that it gains nothing from others by
        // splitting.
        let share = |total: usize, group: GroupId| {
            let others = (1_usize << config.policies().group().bits()) - 1;
            total.saturating_add(total / others.max(1)) >> group.bits()
        };
        let bytes = Limits::forwarded_share(config.file().limits.in_flight_body_bytes_max);
        let waiting = |group| share(self.sockets, group).clamp(WAITING_MIN, WAITING_MAX);
        if let Some(waiting) =
            others.iter().copied().map(waiting).min().filter(|it| *it < WAITING_MAX)
        {
            warn!(
                waiting,
                code = "descriptors-few",
                "few requests can wait for each other \
             group; after a split, a restart reserves more"
            );
        }
        let restart = config
            .program()
            .map(|plan| plan.switch_timeout() + plan.dump_timeout())
            .unwrap_or_default();
        let gateways = |group| {
            let order = self.followed.endpoints(group);
            let client = client
                .clone()
                .allowing_per_mebibyte(MARGIN)
                .holding_at_most(share(bytes, group))
                .waiting_for_restarts(&order, restart);
            Gateways {
                group,
                client,
                order: order.into(),
                waiting: Semaphore::new(waiting(group)),
                error: Mutex::default(),
            }
        };
        *groups = others.into_iter().map(|it| (it, gateways(it).into())).collect();
        groups.clone()
    }

    async fn follow(self: Arc<Self>) {
        let (mut probes, mut running) = (JoinSet::new(), BTreeSet::new());
        for turn in 0_usize.. {
            sleep(PROBE_PERIOD).await;
            while let Some(Ok(group)) = probes.try_join_next() {
                running.remove(&group);
            }
            for (group, gateways) in self.updated().into_iter().filter(|it| running.insert(it.0)) {
                let followed = self.followed.clone();
                probes.spawn(async move {
                    gateways.probe(&followed, turn).await;
                    group
                });
            }
        }
    }
}

impl Gateways {
    fn put_last(&self, endpoint: &Endpoint) {
        locked(&self.order).sort_by_key(|it| it == endpoint);
    }

    pub(super) fn note_failure(&self, gateway: &Endpoint, error: &SendError) {
        self.put_last(gateway);
        let (group, code) = (self.group, error.code());
        let reason = match error {
            // The client has caused these.
            SendError::Refused(it) if it.status < 500 && PASSED_ON.contains(&it.status) => None,
            // The status must not repeat another gateway's text.
            SendError::Refused(it) => Some(format!("status {}", it.status)),
            _ => Some(code.to_owned()),
        };
        if let Some(reason) = reason {
            *locked(&self.error) = Some(format!("{reason} at {gateway}"));
        }
        match error.is_passing() || matches!(error, SendError::Refused(_)) {
            true => debug!(%group, %gateway, %error, "another group's gateway gave no response"),
            false => warn!(%group, %gateway, %error, code, "another group's gateway failed"),
        }
    }

    /// Follows the group's changes of members, and puts its first gateway in front whenever that is
    /// ready again.
    async fn probe(&self, followed: &Followed, turn: usize) {
        let client = &followed.client;
        followed.update(self.group, turn).await;
        followed.store().await;
        let mut current = followed.endpoints(self.group);
        let Some(preferred) = current.first().cloned() else { return };
        {
            let mut order = locked(&self.order);
            current.sort_by_key(|new| order.iter().position(|it| it == new).unwrap_or(usize::MAX));
            *order = current;
        }
        let is_first = locked(&self.order).first() == Some(&preferred);
        if !is_first && client.fetch(&preferred, "readyz").await.is_ok_and(|it| it.status == 200) {
            locked(&self.order).sort_by_key(|it| *it != preferred);
        }
    }
}

/// Puts a gateway last if the client gives up waiting for it. Otherwise a gateway that hangs would
/// stay first for as long as all clients are less patient than the router.
pub(super) struct Attempt<'a> {
    pub(super) gateways: &'a Gateways,
    pub(super) endpoint: &'a Endpoint,
    /// `None` once the attempt has ended.
    pub(super) started: Option<Instant>,
}

impl Drop for Attempt<'_> {
    fn drop(&mut self) {
        if self.started.is_some_and(|it| it.elapsed() >= MARGIN / 2) {
            self.gateways.put_last(self.endpoint);
        }
    }
}
