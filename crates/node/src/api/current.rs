//! The backend of both listeners. They outlast epochs, and so do the requests that wait in them.

use super::backend::Node;
use crate::driver::thread::MAY_TAKE_EFFECT;
use bytes::Bytes;
use quorate_gateway::{
    Audience, Backend, Fault, LogQuery, NewAcceptance, NewVersion, OperationsBackend,
    RecordedAcceptance, Resource, ResourceBody, StagedVersion, Status, TimedResponse,
    codes::EPOCH_CHANGE,
};
use quorate_proof::{GroupId, Policy, ReadKind};
use quorate_types::{Index, Proven, Refusal, Request};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::watch, time::sleep};

/// A client that waits for a distant size must not cost a wake-up in every slot.
const HEAD_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub(crate) struct CurrentNode(pub(crate) watch::Receiver<Node>);

impl CurrentNode {
    fn get(&self) -> Node {
        self.0.borrow().clone()
    }

    /// Waits until an epoch runs and has a certificate.
    async fn running(&self) -> Result<Node, Refusal> {
        let mut nodes = self.0.clone();
        loop {
            let node = nodes.borrow_and_update().clone();
            let (epoch, reachability) = (&node.status.epoch, &node.status.reachability);
            let mut refusal = tokio::select! {
                biased;
                _ = epoch.ended() => match nodes.changed().await {
                    Ok(()) => continue,
                    Err(_) => EPOCH_CHANGE.refusal("the replica is stopping"),
                },
                _ = epoch.begun.wait() => return Ok(node.clone()),
                () = reachability.outage_begins() => reachability.refusal(),
            };
            refusal.detail.push_str(MAY_TAKE_EFFECT);
            return Err(refusal);
        }
    }

    /// Repeats a call for as long as changes of members interrupt it.
    async fn across_epochs<T, F: Future<Output = Result<T, Refusal>>>(
        &self,
        mut node: Node,
        mut call: impl FnMut(Node) -> F,
    ) -> Result<T, Refusal> {
        loop {
            match call(node).await {
                Err(refusal) if refusal.code == EPOCH_CHANGE.name => {}
                result => return result,
            }
            node = Box::pin(self.running()).await?;
        }
    }
}

impl Backend for CurrentNode {
    async fn submit(&self, request: Request) -> Result<TimedResponse, Refusal> {
        let (request, node, mut since) = (Arc::new(request), self.get(), None);
        if !node.config.layer2().is_empty() {
            super::repeated::check_may_be_forced(&request)?;
        }
        node.status.work.check_backlog(node.switch_end())?;
        let certified = Index(node.status.certified_size());
        let attempt = |node: Node| {
            let (request, since) = (request.clone(), since.replace(certified));
            async move {
                let response = node.order(Arc::clone(&request), since).await?;
                node.check_is_for(&request, &response.proven).await.map(|()| response)
            }
        };
        self.across_epochs(node, attempt).await
    }

    async fn read(&self, request: &Request, kind: ReadKind) -> Option<Proven> {
        self.get().read(request, kind).await
    }

    async fn fetch(&self, resource: Resource) -> Result<ResourceBody, Refusal> {
        self.across_epochs(self.get(), |node| async move { node.fetch(resource).await }).await
    }

    async fn wait_for_head(&self, size: u64) {
        let mut nodes = self.0.clone();
        loop {
            let mut stored = nodes.borrow_and_update().status.stored_size.subscribe();
            if *stored.borrow_and_update() > size {
                return;
            }
            tokio::select! {
                Ok(()) = stored.changed() => {}
                Ok(()) = nodes.changed() => continue,
                else => return,
            }
            if *stored.borrow() <= size {
                sleep(HEAD_PAUSE).await;
            }
        }
    }

    async fn aggregate(&self, proof: &str) -> Option<String> {
        let node = self.get();
        let shorter = node.aggregates.shorten(&node.policy, proof).await;
        node.status.metrics.aggregates_missed.inc_by(shorter.is_none().into());
        shorter
    }

    fn busy_until(&self) -> Option<Instant> {
        self.0.borrow().busy_until()
    }

    fn was_withheld(&self, proven: &Proven) -> bool {
        self.0.borrow().status.instance().is_some_and(|instance| instance.was_withheld(proven))
    }

    async fn status(&self) -> Status {
        let node = self.get();
        node.status_for(Audience::of_gateway(node.config.file().publishes_requests()))
    }

    fn policy(&self) -> Option<Arc<Policy>> {
        Some(self.0.borrow().policy.clone())
    }

    fn route(&self, request: &Request) -> Result<Option<GroupId>, Refusal> {
        self.get().route(request)
    }

    async fn forward(
        &self,
        group: GroupId,
        request: Request,
        hops: u8,
        read: Option<ReadKind>,
    ) -> Result<Proven, Refusal> {
        self.get().forward(group, request, hops, read).await
    }
}

impl OperationsBackend for CurrentNode {
    async fn ready(&self, audience: Audience) -> Result<(), Refusal> {
        let node = self.get();
        node.not_ready_reason(&node.status.latest(), audience).map_or(Ok(()), Err)
    }

    fn metrics_text(&self) -> String {
        self.get().metrics_text()
    }

    async fn status(&self, audience: Audience) -> Status {
        self.get().status_for(audience)
    }

    async fn published(&self, resource: Resource) -> Result<ResourceBody, Refusal> {
        self.get().fetch(resource).await
    }

    async fn search(&self, query: LogQuery) -> Result<Bytes, Refusal> {
        self.get().search(query).await
    }

    async fn set_fault(&self, fault: Option<Fault>) -> Result<(), Refusal> {
        self.get().set_fault(fault).await
    }

    async fn deploy(
        &self,
        version: NewVersion,
        sender: Audience,
    ) -> Result<StagedVersion, Refusal> {
        let version = &version;
        self.across_epochs(self.get(), |node| async move {
            node.add_version(version.clone(), sender).await
        })
        .await
    }

    async fn accept(
        &self,
        new: NewAcceptance,
        sender: Audience,
    ) -> Result<RecordedAcceptance, Refusal> {
        let new = &new;
        self.across_epochs(self.get(), |node| async move {
            node.order_acceptance(new.clone(), sender).await
        })
        .await
    }
}
