//! The queue of the sequencer's thread, and the handle through which other threads reach it.
//!
//! The queue is bounded by its senders. Each link has a budget of bytes, and the clients share one.
//! The disk reports once per sync, and the program's host once per job.

use super::waiters::Awaited;
use crate::link::duplex::{Charge, LinkEvent};
use quorate_rollup::{
    accusation::QuorumOutcome,
    base::wire::{FromReplica, ToReplica},
    node::NodeInput,
    port::{PeerMessage, SoftAnswer},
    record::RequestId,
    sequencer::{RequestStatus, SequencerStatus},
};
use quorate_types::{Refusal, ReplicaId, Request};
use std::sync::{
    Arc,
    mpsc::{Receiver, Sender, channel},
};
use tokio::sync::{Semaphore, oneshot};

/// The bytes of clients' requests that may wait. Further clients wait in their connections.
const CLIENT_BYTES_MAX: u32 = 256 << 20;

/// The minimum that a query counts for, so that at most 65,536 of them wait.
const QUERY_BYTES_MIN: u32 = 4 << 10;

/// The answer to a client's request.
pub(super) type Answer = Result<Box<SoftAnswer>, Refusal>;

/// An event for the sequencer's thread.
pub(super) enum Event {
    Input(NodeInput),
    Replica(ReplicaId, LinkEvent<FromReplica, ToReplica>),
    Peer(LinkEvent<PeerMessage, PeerMessage>),
    Query(Query, Charge),
    Stop,
}

/// A client's request or question, with the channel for its reply.
pub(super) enum Query {
    Request(Box<Request>, oneshot::Sender<Answer>),
    RequestStatus(RequestId, oneshot::Sender<RequestStatus>),
    WaitFinal(Awaited, oneshot::Sender<RequestStatus>),
    QuorumOutcome(u64, oneshot::Sender<Option<QuorumOutcome>>),
    Status(oneshot::Sender<NodeStatus>),
}

/// The status of the sequencer and of its links.
pub(super) struct NodeStatus {
    pub(super) sequencer: SequencerStatus,
    pub(super) replicas_linked: usize,
}

/// A handle to the sequencer's thread. Clones share the thread.
#[derive(Clone)]
pub(super) struct Events {
    queue: Sender<Event>,
    clients: Arc<Semaphore>,
}

impl Events {
    pub(super) fn new() -> (Self, Receiver<Event>) {
        let (queue, receiver) = channel();
        (Self { queue, clients: Arc::new(Semaphore::new(CLIENT_BYTES_MAX as usize)) }, receiver)
    }

    /// Queues an event. It is dropped if the sequencer has stopped.
    pub(super) fn push(&self, event: Event) {
        let _ = self.queue.send(event);
    }

    pub(super) fn send(&self, input: NodeInput) {
        self.push(Event::Input(input));
    }

    pub(super) fn stop(&self) {
        self.push(Event::Stop);
    }

    /// Orders and executes a request, and returns its soft answer.
    pub(super) async fn submit(&self, request: Request) -> Answer {
        let bytes = request.body.len();
        let answer = self.query(bytes, |reply| Query::Request(Box::new(request), reply)).await;
        answer.unwrap_or_else(|| {
            let detail = "the sequencer is stopping; try again with the same Idempotency-Key";
            Err(Refusal::new(503, "layer2-not-leading", detail).retry_after(1))
        })
    }

    /// Returns the progress of a request.
    pub(super) async fn request_status(&self, id: RequestId) -> RequestStatus {
        let status = self.query(0, |reply| Query::RequestStatus(id, reply)).await;
        status.unwrap_or(RequestStatus::Unknown)
    }

    /// Waits until the quorum has executed a request that got a soft answer.
    pub(super) async fn wait_final(&self, awaited: Awaited) -> Option<RequestStatus> {
        self.query(0, |reply| Query::WaitFinal(awaited, reply)).await
    }

    /// Returns the quorum's outcome at a position, if the sequencer has it.
    pub(super) async fn quorum_outcome(&self, position: u64) -> Option<QuorumOutcome> {
        self.query(0, |reply| Query::QuorumOutcome(position, reply)).await.flatten()
    }

    /// Returns the status, or `None` if the sequencer is stopping.
    pub(super) async fn status(&self) -> Option<NodeStatus> {
        self.query(0, Query::Status).await
    }

    async fn query<T>(
        &self,
        bytes: usize,
        query: impl FnOnce(oneshot::Sender<T>) -> Query,
    ) -> Option<T> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let bytes = bytes.clamp(QUERY_BYTES_MIN, CLIENT_BYTES_MAX);
        let charge = Arc::clone(&self.clients).acquire_many_owned(bytes).await.ok()?;
        let (reply, answer) = oneshot::channel();
        self.push(Event::Query(query(reply), charge));
        answer.await.ok()
    }
}
