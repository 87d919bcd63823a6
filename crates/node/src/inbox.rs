//! The driver's bounded queues: one for each peer, one for the gateway, and one for notices.
//!
//! The queues are separate so that none starves another (rule `cheap-checks-first`): a round takes
//! a few messages of every peer, however many one of them has sent. Each peer has a budget in
//! bytes, and its link is not read while that is used up. The gateway's queue is limited in
//! requests, and refuses further ones. The driver waits on a condition variable, which is
//! signalled only while it sleeps.

use quorate_crypto::counter::{CertifyRequest, CounterCertificate, CounterError};
use quorate_protocol::{Engine, Protocol};
use quorate_replica::{Message, Ticket, epochs::Stance, reads::ReadSubmission};
use quorate_system::locked;
use quorate_types::{Batch, Index, Refusal, ReplicaId, Request, Response, Slot, UnixMillis};
use std::{
    collections::VecDeque,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A message between replicas.
pub(crate) type PeerMessage = Message<<Engine as Protocol>::Message>;

/// How many bytes of one peer may wait.
pub(crate) const PEER_BYTES_MAX: usize = 2 * quorate_config::FRAME_BYTES_MAX;

/// The minimum that a message counts for, because even a small one costs memory and time.
const MESSAGE_BYTES_MIN: usize = 512;

/// How many messages of one peer a round takes.
const ROUND_MESSAGES_MAX: usize = 128;

/// How many requests a round takes.
const ROUND_REQUESTS_MAX: usize = 1024;

/// A request from this replica's gateway.
#[derive(Debug)]
pub(crate) struct Submit {
    pub(crate) ticket: Ticket,
    pub(crate) request: Arc<Request>,
    /// If set, the request is not ordered. It gets its earlier response, or else this refusal.
    pub(crate) refusal: Option<Refusal>,
    /// For a request that an earlier epoch has taken: the first entry that may answer it.
    pub(crate) since: Option<Index>,
}

/// An event that another thread reports to the driver.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Notice {
    /// A link broke or came back.
    Link { peer: ReplicaId, up: bool },
    /// A handshake has measured the round trip to a member.
    RoundTrip { peer: ReplicaId, time: Duration },
    /// The pruner waits for a snapshot.
    WantSnapshot,
    /// A gateway no longer waits.
    Abandon(Ticket),
    /// The responses of this replica's service instance to a slot's calls.
    Answered { slot: Slot, answers: Vec<Option<Response>> },
    /// The instance needs partners for a slot's calls.
    Returned(quorate_replica::instance::Return),
    /// A result of the trusted counter.
    Attested { request: CertifyRequest, answer: Result<CounterCertificate, CounterError> },
    /// A notice of CometBFT.
    CometBft(CometBftNotice),
    /// An answer of the ordering group.
    GroupRecord(Arc<quorate_crypto::ProvenRecord>),
    /// The ordering group has a later policy.
    Ordering(Box<quorate_proof::Policy>),
    /// A sequencer needs the certified state.
    TakeSnapshot,
    /// What to approve, and the peers that can read approvals.
    Approve { stance: Stance, receivers: Vec<ReplicaId> },

    /// The process or the epoch ends.
    Stop,
    /// The read instance has answered a batch.
    ReadAnswered { id: u64, answers: Vec<Option<Response>> },
}

/// An event that CometBFT reports to the driver.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum CometBftNotice {
    /// Whether CometBFT accepts batches now.
    Works(bool),
    /// CometBFT has decided a block.
    Decided(Decided),
}

/// A decided block whose signatures are not checked yet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Decided {
    /// The block's height.
    pub(crate) number: u64,
    /// The proposer's time, or the validators' time before the block if that is later.
    pub(crate) time: UnixMillis,
    /// The batch of each transaction, or `None` for a transaction that does not parse.
    pub(crate) batches: Vec<Option<Batch>>,
}

/// A peer's message. Dropping it returns its bytes to the peer's budget.
#[derive(Debug)]
pub(crate) struct PeerInput<M> {
    pub(crate) from: ReplicaId,
    pub(crate) message: M,
    pub(crate) permit: OwnedSemaphorePermit,
}

/// The inputs of one round.
#[derive(Debug)]
pub(crate) struct Round<M> {
    pub(crate) messages: Vec<PeerInput<M>>,
    pub(crate) submits: Vec<Submit>,
    pub(crate) reads: Vec<ReadSubmission>,
    pub(crate) notices: Vec<Notice>,
}

impl<M> Default for Round<M> {
    fn default() -> Self {
        Self { messages: Vec::new(), submits: Vec::new(), reads: Vec::new(), notices: Vec::new() }
    }
}

/// The inputs that wait for the driver.
pub(crate) struct Inbox<M = PeerMessage> {
    waiting: Mutex<Queues<M>>,
    wake: Condvar,
    budgets: Vec<Arc<Semaphore>>,
    submits_max: usize,
}

struct Queues<M> {
    peers: Vec<VecDeque<PeerInput<M>>>,
    submits: VecDeque<Submit>,
    reads: Vec<ReadSubmission>,
    /// Needs no limit: each notice is a link change, an abandoned request or a slot's responses.
    notices: VecDeque<Notice>,
    asleep: bool,
}

impl<M> Inbox<M> {
    /// Creates an inbox for `n` replicas, in which `submits_max` requests may wait.
    pub(crate) fn new(n: usize, submits_max: usize) -> Self {
        let waiting = Queues {
            peers: (0..n).map(|_| VecDeque::new()).collect(),
            submits: VecDeque::new(),
            reads: Vec::new(),
            notices: VecDeque::new(),
            asleep: false,
        };
        let budgets = (0..n).map(|_| Arc::new(Semaphore::new(PEER_BYTES_MAX))).collect();
        Self { waiting: Mutex::new(waiting), wake: Condvar::new(), budgets, submits_max }
    }

    /// Waits until the peer's budget has room for a message of this size. Returns `None` for an
    /// unknown peer, and for a message that is larger than the whole budget.
    pub(crate) async fn reserve(
        &self,
        from: ReplicaId,
        bytes: usize,
    ) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(self.budgets.get(from.position())?);
        let bytes = bytes.max(MESSAGE_BYTES_MIN);
        if bytes > PEER_BYTES_MAX {
            return None;
        }
        permit.acquire_many_owned(u32::try_from(bytes).ok()?).await.ok()
    }

    /// Adds a message whose bytes are reserved.
    pub(crate) fn put(&self, from: ReplicaId, message: M, permit: OwnedSemaphorePermit) {
        let mut waiting = locked(&self.waiting);
        if let Some(queue) = waiting.peers.get_mut(from.position()) {
            queue.push_back(PeerInput { from, message, permit });
            self.wake_driver(waiting);
        }
    }

    /// Adds a request, or returns it if too many wait.
    pub(crate) fn submit(&self, submit: Submit) -> Result<(), Submit> {
        let mut waiting = locked(&self.waiting);
        if waiting.submits.len() >= self.submits_max {
            return Err(submit);
        }
        waiting.submits.push_back(submit);
        self.wake_driver(waiting);
        Ok(())
    }

    /// Queues a read. Returns `false` if too many wait.
    pub(crate) fn read(&self, read: ReadSubmission) -> bool {
        let mut waiting = locked(&self.waiting);
        let has_room = waiting.reads.len() < self.submits_max;
        waiting.reads.extend(has_room.then_some(read));
        self.wake_driver(waiting);
        has_room
    }

    pub(crate) fn notify(&self, notice: Notice) {
        let mut waiting = locked(&self.waiting);
        waiting.notices.push_back(notice);
        self.wake_driver(waiting);
    }

    /// Moves waiting inputs into `round`, up to the limit for each kind. Sleeps until an input
    /// arrives or the deadline passes.
    pub(crate) fn take(&self, deadline: Option<Instant>, round: &mut Round<M>) {
        let mut waiting = locked(&self.waiting);
        while waiting.is_empty() {
            waiting.asleep = true;
            waiting = match deadline {
                None => self.wake.wait(waiting).unwrap_or_else(PoisonError::into_inner),
                Some(deadline) => {
                    let left = deadline.saturating_duration_since(Instant::now());
                    if left == Duration::ZERO {
                        waiting.asleep = false;
                        return;
                    }
                    let woken = self.wake.wait_timeout(waiting, left);
                    woken.unwrap_or_else(PoisonError::into_inner).0
                }
            };
            waiting.asleep = false;
        }
        let waiting = &mut *waiting;
        for queue in &mut waiting.peers {
            let count = queue.len().min(ROUND_MESSAGES_MAX);
            round.messages.extend(queue.drain(..count));
        }
        let count = waiting.submits.len().min(ROUND_REQUESTS_MAX);
        round.submits.extend(waiting.submits.drain(..count));
        round.reads.append(&mut waiting.reads);
        round.notices.extend(waiting.notices.drain(..));
    }

    fn wake_driver(&self, mut waiting: MutexGuard<'_, Queues<M>>) {
        let asleep = std::mem::take(&mut waiting.asleep);
        drop(waiting);
        if asleep {
            self.wake.notify_one();
        }
    }
}

impl<M> Queues<M> {
    fn is_empty(&self) -> bool {
        self.submits.is_empty()
            && self.reads.is_empty()
            && self.notices.is_empty()
            && self.peers.iter().all(VecDeque::is_empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn put(inbox: &Inbox<u32>, from: u16, message: u32) {
        let permit = inbox.reserve(ReplicaId(from), 1).await.unwrap();
        inbox.put(ReplicaId(from), message, permit);
    }

    #[tokio::test]
    async fn a_round_takes_a_few_messages_of_every_peer() {
        let inbox = Inbox::new(3, 1);
        for message in 0..1000 {
            put(&inbox, 1, message).await;
        }
        put(&inbox, 2, 7).await;
        let mut round = Round::default();
        inbox.take(None, &mut round);
        let of = |peer| round.messages.iter().filter(|m| m.from == ReplicaId(peer)).count();
        assert_eq!((of(1), of(2)), (ROUND_MESSAGES_MAX, 1));
        let order: Vec<_> = round.messages.iter().take(3).map(|m| m.message).collect();
        assert_eq!(order, [0, 1, 2]);
    }

    #[tokio::test]
    async fn a_used_up_budget_stops_only_its_own_peer() {
        let inbox: Inbox<u32> = Inbox::new(2, 1);
        let permit = inbox.reserve(ReplicaId(0), PEER_BYTES_MAX).await.unwrap();
        let more = inbox.reserve(ReplicaId(0), 1);
        assert!(tokio::time::timeout(Duration::from_millis(20), more).await.is_err());
        put(&inbox, 1, 1).await;
        inbox.put(ReplicaId(0), 0, permit);
        let mut round = Round::default();
        inbox.take(None, &mut round);
        drop(round);
        put(&inbox, 0, 2).await;
        assert!(inbox.reserve(ReplicaId(2), 1).await.is_none(), "an unknown peer has no budget");
        assert!(inbox.reserve(ReplicaId(0), PEER_BYTES_MAX + 1).await.is_none());
    }

    #[test]
    fn a_notice_and_the_deadline_both_wake_the_driver() {
        let inbox: Arc<Inbox<u32>> = Arc::new(Inbox::new(1, 1));
        let waker = Arc::clone(&inbox);
        let thread = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(20));
            waker.notify(Notice::Stop);
        });
        let mut round = Round::default();
        inbox.take(None, &mut round);
        assert_eq!(round.notices, [Notice::Stop]);
        thread.join().unwrap();
        let before = Instant::now();
        inbox.take(Some(before + Duration::from_millis(20)), &mut Round::default());
        assert!(before.elapsed() >= Duration::from_millis(20));
    }
}
