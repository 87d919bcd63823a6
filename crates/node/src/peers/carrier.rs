//! Drives [`quorate_replica::bodies`], which sends large bodies separately from their messages.

use super::{
    offer_window::{Admission, BodyPermit, OfferWindow},
    offers::{Round, Takers},
};
use crate::{
    inbox::{Inbox, PeerMessage},
    tasks::Tasks,
};
use borsh::BorshDeserialize as _;
use bytes::Bytes;
use quorate_replica::bodies::{
    self, BODY_BYTES_MAX, Bodies, Body, Effect, Encoded, Input, LARGE_BYTES, MESSAGE_BYTES_MAX,
    Message, Name, Whole,
};
use quorate_system::locked;
use quorate_system::metrics::Counter;
use quorate_types::{Committee, Refusal, ReplicaId, Tally, Time, Wire};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, Instant},
};
use tokio::{
    sync::{Notify, Semaphore, oneshot, watch},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use tracing::debug;

/// The prefix of frames about bodies. No message of a replica begins with it.
const PREFIX: &[u8] = b"quorate-body/1 ";

/// How often a body is offered until a quorum confirms that it has the body.
const OFFER_INTERVAL: Duration = Duration::from_secs(1);

/// How long a forwarded request waits for a quorum to have its body.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(60);

/// The most that one message takes of its sender's budget in the inbox, so that votes still fit.
const INBOX_BYTES_MAX: usize = 20 << 20;

/// The longest message outside a state transfer. An engine may write it as one record.
const ORDERED_BYTES_MAX: usize = BODY_BYTES_MAX + (1 << 20);
const _: () = assert!(ORDERED_BYTES_MAX < quorate_ledger::wal::RECORD_BYTES_MAX);

/// How often, and how many times, a replica checks for a body before it repeats its request.
const POLL_INTERVAL: Duration = Duration::from_millis(25);
const POLLS_PER_PEER: u32 = 20;

/// Handles a peer's request for a body that is not in memory.
pub(crate) type MissingBodyHandler = Box<dyn Fn(Name) + Send + Sync>;

/// Handles a side message, which is a message that is not for the replica's pipeline.
pub(crate) type SideMessageHandler = Box<dyn Fn(ReplicaId, &[u8]) + Send + Sync>;

/// A side message travels as a piece at this offset, which no body has. Earlier releases ignore
/// such a piece, whereas a frame of a new kind would make them close the link.
const SIDE_MESSAGE_OFFSET: u64 = u64::MAX;

/// Sends a frame to a peer.
pub(crate) type Sender = Box<dyn Fn(ReplicaId, Bytes) + Send + Sync>;

/// The settings of a [`BodyCarrier`]. `M` is the type of the messages between replicas.
pub(crate) struct CarrierParts<M> {
    pub(crate) me: ReplicaId,
    pub(crate) committee: Committee,
    /// Whether all peers read outlines. A chain of the first rules may have older replicas.
    pub(crate) outlines: bool,
    /// No body of this size or less travels separately.
    pub(crate) inline_bytes: usize,
    pub(crate) inbox: Arc<Inbox<M>>,
    pub(crate) malformed: Counter,
    /// Whether a message asks for requests to be ordered.
    pub(crate) is_forward: fn(&M) -> bool,
    /// Whether a message belongs to a state transfer. No other has both a request and its response.
    pub(crate) is_transfer: fn(&M) -> bool,
}

/// Encodes messages without their large bodies, and transfers those bodies separately.
pub(crate) struct BodyCarrier<M = PeerMessage> {
    parts: CarrierParts<M>,
    tasks: Tasks,
    started: Instant,
    bodies: Mutex<Bodies>,
    send: OnceLock<Sender>,
    missing: OnceLock<MissingBodyHandler>,
    side_message: OnceLock<SideMessageHandler>,
    /// The replicas that have each body that is being offered.
    holders: Mutex<BTreeMap<Name, watch::Sender<Takers>>>,
    /// Limits the bytes of this gateway's large bodies in progress, which the peers must store.
    offered_bytes: Semaphore,
    window: Mutex<OfferWindow>,
    offer_ended: Notify,
    /// Limits the bytes of each peer's complete messages on their way into the inbox.
    arriving: Vec<Semaphore>,
}

impl<M: Wire + Send + 'static> BodyCarrier<M> {
    /// Creates a carrier that sends nothing before [`Self::start`].
    pub(crate) fn new(parts: CarrierParts<M>) -> Arc<Self> {
        let n = parts.committee.ids_with_learners();
        Arc::new(Self {
            tasks: Tasks::current(),
            started: Instant::now(),
            bodies: Mutex::new(Bodies::new(parts.me, n)),
            send: OnceLock::new(),
            missing: OnceLock::new(),
            side_message: OnceLock::new(),
            holders: Mutex::default(),
            offered_bytes: Semaphore::new(BODY_BYTES_MAX),
            window: Mutex::default(),
            offer_ended: Notify::new(),
            arriving: (0..n).map(|_| Semaphore::new(2 * MESSAGE_BYTES_MAX)).collect(),
            parts,
        })
    }

    /// Starts sending, once the links exist.
    pub(crate) fn start(self: &Arc<Self>, send: Sender) {
        let _ = self.send.set(send);
        let carrier = Arc::clone(self);
        self.tasks.spawn(async move {
            loop {
                sleep(bodies::TICK).await;
                locked(&carrier.holders).retain(|_, holders| !holders.is_closed());
                carrier.handle(Input::Tick);
            }
        });
    }

    /// Encodes a message as a frame.
    pub(crate) fn encode(self: &Arc<Self>, message: &M) -> Bytes {
        match self.outline(message) {
            Encoded::Plain(bytes) => bytes.into(),
            Encoded::Outline(outline) => frame(&Message::Outline(outline)),
        }
    }

    /// Encodes a value, and keeps its large bodies for peers that request them.
    pub(crate) fn outline(self: &Arc<Self>, value: &impl Wire) -> Encoded {
        if !self.parts.outlines {
            return Encoded::Plain(value.to_wire());
        }
        bodies::encode(value, |bytes| {
            if bytes.len() <= self.parts.inline_bytes {
                return None;
            }
            let candidates = locked(&self.bodies).of_length(bytes.len());
            let known = candidates.into_iter().find(|body| body.bytes() == bytes);
            if known.is_none() && bytes.len() <= LARGE_BYTES {
                return None;
            }
            let body = known.unwrap_or_else(|| Body::new(Bytes::copy_from_slice(bytes)));
            self.keep(body.clone());
            Some(body.name())
        })
    }

    /// Keeps a body for peers that request it.
    pub(crate) fn keep(self: &Arc<Self>, body: Body) {
        self.handle(Input::Keep(body));
    }

    /// Returns a body that is still in memory.
    pub(crate) fn find(&self, name: &Name) -> Option<Body> {
        locked(&self.bodies).find(self.now(), name)
    }

    /// Asks the peers in turn until one sends this body. Each is asked twice, because the first
    /// request may make it load the body from its disk.
    pub(crate) async fn obtain(self: &Arc<Self>, name: Name) -> Body {
        let CarrierParts { me, committee, .. } = self.parts;
        loop {
            let peers = committee.replicas().filter(|peer| *peer != me);
            for peer in peers.flat_map(|peer| [peer; 2]).collect::<Vec<_>>() {
                self.handle(Input::Message(peer, Message::Offer(name)));
                for _ in 0..POLLS_PER_PEER {
                    sleep(POLL_INTERVAL).await;
                    if let Some(body) = self.find(&name) {
                        return body;
                    }
                }
            }
        }
    }

    /// Sets the handler for requests of bodies that are not in memory. It must not block.
    pub(crate) fn on_missing(&self, handler: MissingBodyHandler) {
        let _ = self.missing.set(handler);
    }

    /// Sets the handler for the peers' side messages. It must not block.
    pub(crate) fn on_side_message(&self, handler: SideMessageHandler) {
        let _ = self.side_message.set(handler);
    }

    /// Sends a side message, on a chain whose replicas all read pieces.
    pub(crate) fn send_side_message(&self, to: ReplicaId, bytes: &[u8]) {
        if self.parts.outlines {
            let (name, bytes) = (Body::new(Bytes::new()).name(), Bytes::copy_from_slice(bytes));
            self.send_to(to, &Message::Piece(name, SIDE_MESSAGE_OFFSET, bytes));
        }
    }

    /// Handles a frame about bodies. Returns `false` for any other frame.
    pub(crate) fn receive(self: &Arc<Self>, from: ReplicaId, frame: &[u8]) -> bool {
        let bytes = frame.strip_prefix(PREFIX).filter(|_| self.parts.outlines);
        let message = bytes.and_then(|bytes| Message::from_wire(bytes, bytes.len()).ok());
        // A learner only fetches bodies.
        if !self.parts.committee.contains(from) && !matches!(message, Some(Message::Ask(..))) {
            return message.is_some();
        }
        if let (Some(Message::Piece(_, SIDE_MESSAGE_OFFSET, side_message)), Some(handler)) =
            (&message, self.side_message.get())
        {
            handler(from, side_message);
            return true;
        }
        if let (Some(Message::Ask(name, 0)), Some(handler)) = (&message, self.missing.get())
            && self.find(name).is_none()
        {
            handler(*name);
        }
        message.map(|message| self.handle(Input::Message(from, message))).is_some()
    }

    /// Waits until a request with this body may be ordered, which is at once unless it is large.
    /// The caller must keep the permit until the request is answered, which may take `limit`.
    pub(crate) async fn prepare(
        self: &Arc<Self>,
        bytes: &Bytes,
        limit: Duration,
        round_trip: impl FnOnce() -> Duration,
    ) -> Result<Option<BodyPermit<'_>>, Refusal> {
        if !self.parts.outlines || !self.is_offered(bytes) {
            return Ok(None);
        }
        locked(&self.window).round_trip = round_trip();
        let Some(permit) = self.await_turn(bytes.len(), limit).await else {
            let detail = "the links to the other replicas are busy with large bodies";
            return Err(Refusal::new(503, "overloaded", detail).retry_after(1));
        };
        let BodyPermit::Offered { flight, .. } = permit else { return Ok(Some(permit)) };
        let (carrier, bytes, (running, ended)) =
            (Arc::clone(self), bytes.clone(), oneshot::channel::<()>());
        // The peers go on fetching if the client leaves, so the body keeps its place in the window.
        self.tasks.spawn(async move {
            let (_running, began, length) = (running, Instant::now(), bytes.len());
            let mut sample = None;
            if let Ok(body) = spawn_blocking(|| Body::new(bytes)).await {
                let spreading = carrier.spread(&body, carrier.parts.me);
                let end = timeout(limit.max(FORWARD_TIMEOUT), spreading)
                    .await
                    .unwrap_or_else(|_| Some(Instant::now()));
                sample = end.map(|end| (flight, end.saturating_duration_since(began)));
            }
            locked(&carrier.window).finish(length, sample);
            carrier.offer_ended.notify_waiters();
        });
        let _ = ended.await;
        Ok(Some(permit))
    }

    /// Waits for room for a body.
    async fn await_turn(&self, bytes: usize, limit: Duration) -> Option<BodyPermit<'_>> {
        let (began, window) = (Instant::now(), &self.window);
        // Few medium bodies are offered at a time, and they should not wait for large ones'
        // answers.
        let weight = if bytes > LARGE_BYTES { u32::try_from(bytes).ok()? } else { 0 };
        let room = self.offered_bytes.acquire_many(weight);
        let permit = timeout(limit / 2, room).await.ok()?.ok()?;
        loop {
            let offer_ended = self.offer_ended.notified();
            let admission = locked(&self.window).admit(bytes, began.elapsed(), limit);
            match admission {
                Admission::Begin(flight) => {
                    return Some(BodyPermit::Offered { _room: permit, flight });
                }
                Admission::Skip => return Some(BodyPermit::Skipped { window, began }),
                Admission::Wait(time) => _ = timeout(time, offer_ended).await,
                Admission::Refuse => return None,
            }
        }
    }

    /// Offers a body until a quorum has it. The body counts against the gateway that received it.
    /// Returns when it was spread, unless no peer had to fetch it.
    async fn spread(self: &Arc<Self>, body: &Body, gateway: ReplicaId) -> Option<Instant> {
        let CarrierParts { me, committee, .. } = self.parts;
        let new = || {
            watch::Sender::new(Takers {
                fetching: Tally::new(committee),
                holding: Tally::of(committee, [me]),
                spread_at: None,
            })
        };
        let mut holders = locked(&self.holders).entry(body.name()).or_insert_with(new).subscribe();
        let crossing_bytes = (gateway == me).then(|| body.bytes().len());
        for number in 0.. {
            let (round, takers) =
                (Round { me, committee, number, crossing_bytes }, holders.borrow().clone());
            if gateway == me {
                self.keep(body.clone());
            }
            self.offer(body.name());
            round
                .remote_receivers(&takers)
                .for_each(|it| self.send_to(it, &Message::Offer(body.name())));
            if timeout(OFFER_INTERVAL, holders.wait_for(|it| round.is_enough(it))).await.is_ok() {
                break;
            }
        }
        let Takers { fetching, spread_at, .. } = holders.borrow().clone();
        committee
            .replicas()
            .any(|peer| fetching.contains(peer))
            .then(|| spread_at.unwrap_or_else(Instant::now))
    }

    /// Tells the peers in this site that they will need a body, and that this replica has it.
    pub(crate) fn offer(&self, name: Name) {
        let CarrierParts { me, committee, .. } = self.parts;
        let others = committee.members_of(committee.site_of(me)).filter(|peer| *peer != me);
        others.for_each(|peer| self.send_to(peer, &Message::Offer(name)));
    }

    fn is_offered(&self, body: &[u8]) -> bool {
        (self.parts.inline_bytes + 1..=BODY_BYTES_MAX).contains(&body.len())
    }

    fn now(&self) -> Time {
        Time::default().plus(self.started.elapsed())
    }

    fn send_to(&self, to: ReplicaId, message: &Message) {
        if let Some(send) = self.send.get() {
            send(to, frame(message));
        }
    }

    fn handle(self: &Arc<Self>, input: Input) {
        // The lock is held until everything is sent, because peers accept pieces only in order.
        let (mut bodies, mut out) = (locked(&self.bodies), Vec::new());
        bodies.handle(self.now(), input, &mut out);
        for effect in out {
            match effect {
                Effect::Send(to, message) => {
                    match message {
                        Message::Have(name)
                            if self.parts.committee.are_apart(self.parts.me, to) =>
                        {
                            self.offer(name)
                        }
                        Message::Piece(name, 0, _) => self.note(&name, |it| it.fetching.add(to)),
                        _ => {}
                    }
                    self.send_to(to, &message);
                }
                Effect::Deliver(from, whole) => {
                    self.tasks.spawn(Arc::clone(self).deliver(from, whole));
                }
                Effect::PeerHas(peer, name) => {
                    self.note(&name, |takers| takers.add_holder(self.parts.me, peer))
                }
                Effect::Malformed(peer) => self.count_malformed(peer),
            }
        }
    }

    fn note(&self, name: &Name, change: impl FnOnce(&mut Takers) -> bool) {
        if let Some(takers) = locked(&self.holders).get(name) {
            takers.send_if_modified(change);
        }
    }

    fn count_malformed(&self, peer: ReplicaId) {
        self.parts.malformed.inc();
        debug!(%peer, "a large body or its message differs from the announcement");
    }

    /// Puts a complete message into the inbox. Returns `None` if the message is dropped instead.
    async fn deliver(self: Arc<Self>, from: ReplicaId, whole: Whole) -> Option<()> {
        let (bytes, bodies) = (whole.bytes(), whole.bodies().to_vec());
        let weight = u32::try_from(bytes.max(LARGE_BYTES)).ok()?;
        let _arriving = self.arriving.get(from.position())?.try_acquire_many(weight).ok()?;
        let decoded = spawn_blocking(|| whole.decode::<M>()).await.ok()?;
        let fits = |message: &M| bytes <= ORDERED_BYTES_MAX || (self.parts.is_transfer)(message);
        let Some(message) = decoded.ok().filter(fits) else {
            self.count_malformed(from);
            return None;
        };
        if (self.parts.is_forward)(&message) {
            // A Byzantine gateway may have offered the body to no other peer, to stall ordering.
            for body in bodies.iter().filter(|body| self.is_offered(body.bytes())) {
                timeout(FORWARD_TIMEOUT, self.spread(body, from)).await.ok()?;
            }
        }
        let permit = self.parts.inbox.reserve(from, bytes.min(INBOX_BYTES_MAX)).await?;
        self.parts.inbox.put(from, message, permit);
        Some(())
    }
}

/// Whether a frame holds a piece of a body.
pub(crate) fn is_piece(frame: &[u8]) -> bool {
    let Some([4, fields @ ..]) = frame.strip_prefix(PREFIX) else { return false };
    <(Name, u64)>::deserialize(&mut &*fields).is_ok_and(|(_, offset)| offset != SIDE_MESSAGE_OFFSET)
}

fn frame(message: &Message) -> Bytes {
    let mut frame = PREFIX.to_vec();
    // Appending to a Vec cannot fail; see `Wire::to_wire`.
    let _ = borsh::to_writer(&mut frame, message);
    frame.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::inbox::Round;
    use quorate_types::FaultModel;

    #[tokio::test]
    async fn only_a_state_transfer_may_be_longer_than_one_request() {
        let (inbox, malformed) = (Arc::new(Inbox::new(4, 1)), Counter::default());
        let carrier = BodyCarrier::<(bool, Vec<Bytes>)>::new(CarrierParts {
            me: ReplicaId(0),
            committee: Committee::new(4, FaultModel::Bft).unwrap(),
            outlines: true,
            inline_bytes: LARGE_BYTES,
            inbox: Arc::clone(&inbox),
            malformed: malformed.clone(),
            is_forward: |_| false,
            is_transfer: |message| message.0,
        });
        for is_transfer in [false, true] {
            let frame = carrier.encode(&(is_transfer, vec![Bytes::from(vec![7; 2 << 20]); 17]));
            assert!(frame.len() < 1_000 && carrier.receive(ReplicaId(1), &frame));
        }
        let mut round = Round::default();
        let both = async {
            while round.messages.len() as u64 + malformed.get() < 2 {
                sleep(Duration::from_millis(10)).await;
                inbox.take(Some(Instant::now()), &mut round);
            }
        };
        timeout(Duration::from_secs(60), both).await.unwrap();
        assert_eq!(round.messages.iter().map(|it| it.message.0).collect::<Vec<_>>(), [true]);
    }

    #[test]
    fn a_side_message_and_a_request_are_no_pieces() {
        let name = Body::new(Bytes::new()).name();
        let piece = |offset| Message::Piece(name, offset, Bytes::new());
        let messages = [piece(0), piece(SIDE_MESSAGE_OFFSET), Message::Ask(name, 0)];
        assert_eq!(messages.map(|message| is_piece(&frame(&message))), [true, false, false]);
    }
}
