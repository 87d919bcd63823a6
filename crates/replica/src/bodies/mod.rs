//! Large bodies travel beside the messages that hold them: by digest, in pieces, once.
//!
//! This stands between a replica and its links, below every engine. A message leaves as an
//! [`Outline`], which has a [`Name`] in the place of each large body. The receiver takes from its
//! store what it has, fetches the rest from the sender, and passes the whole message on. So no
//! engine ever votes for what it does not hold, and all that can go wrong here is a lost message.
//!
//! A gateway offers a body to all before its request is ordered. By the time of the proposal a
//! quorum has it, and the order waits for no transfer.
//!
//! | message | when | answer |
//! |---|---|---|
//! | `Outline` | a message has a large body | `Ask`, for what is missing |
//! | `Offer` | a request with a large body came | `Ask`; `Have` once it is here |
//! | `Ask` | a few pieces ahead of what has come; again after a silence | `Piece`, or `Gone` |
//!
//! # Rules
//!
//! 1. Only bytes with the named digest are stored or passed on.
//! 2. A body is fetched from who named it, one at a time. A peer that stalls or lies holds up its
//!    own messages; those of others wait [`GRACE`] at most for a body that it has begun to send.
//! 3. Each peer has its own share of the store, of the queue and of the work in a tick.
//!
//! | file | holds |
//! |---|---|
//! | this | the transfers |
//! | `outline` | a message without its large bodies, and with them again |
//! | `store` | the bodies that were seen lately |

mod outline;
mod store;
#[cfg(test)]
mod tests;

pub use outline::{Body, Encoded, LARGE_BYTES, Name, Outline, Whole, encode};

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_types::{Digest, ReplicaId, Time};
use sha2::{Digest as _, Sha256};
use std::{collections::VecDeque, time::Duration};
use store::Store;

/// The longest body of a request or an answer.
pub const BODY_BYTES_MAX: usize = 32 << 20;
/// The longest message: a page of the log with the longest request and the longest answer.
pub const MESSAGE_BYTES_MAX: usize = 2 * BODY_BYTES_MAX + (8 << 20);
/// How often [`Input::Tick`] is due.
pub const TICK: Duration = Duration::from_millis(250);
/// How long a body that comes from one peer is not fetched from another, too.
pub const GRACE: Duration = Duration::from_secs(1);

/// How many pieces are asked for at a time. Votes on the same link wait behind no more.
const PIECES_AHEAD: usize = 16;
/// After so long without a piece they are asked for again, so often.
const SILENCE: Duration = Duration::from_secs(2);
const SILENCES_MAX: u32 = 3;
/// How many outlines and offers of one peer may wait, and how many bytes may stand in them.
const WAITING_MAX: usize = 64;
const WAITING_BYTES_MAX: usize = 24 << 20;

/// What replicas say about bodies; see the module.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Message {
    /// A message without its large bodies.
    Outline(Outline),
    /// This body will be needed.
    Offer(Name),
    /// The offered body is here.
    Have(Name),
    /// Send the piece that begins at this offset.
    Ask(Name, u64),
    /// The piece that begins at this offset.
    Piece(Name, u64, Bytes),
    /// The sender no longer has this body.
    Gone(Name),
}

/// What can happen.
#[derive(Clone, Debug)]
pub enum Input {
    /// This replica names a body to others, who may ask for it.
    Keep(Body),
    /// A peer says something.
    Message(ReplicaId, Message),
    /// Another [`TICK`] has passed.
    Tick,
}

/// What is to be done.
#[derive(Clone, Debug)]
pub enum Effect {
    /// Tell a peer.
    Send(ReplicaId, Message),
    /// A peer's message is whole.
    Deliver(ReplicaId, Whole),
    /// A peer says that it has a body.
    Held(ReplicaId, Name),
    /// A peer sent what no correct replica does.
    Malformed(ReplicaId),
}

/// One replica's transfers.
#[derive(Clone, Debug)]
pub struct Bodies {
    me: ReplicaId,
    piece_bytes: usize,
    store: Store,
    peers: Vec<Peer>,
}

#[derive(Clone, Debug, Default)]
struct Peer {
    waiting: VecDeque<Waiting>,
    /// The bodies of the first that waits, as far as they are here.
    found: Vec<Body>,
    transfer: Option<Transfer>,
    /// Bytes since the last tick: a few of the peer's make this replica copy many.
    delivered: usize,
    served: usize,
}

#[derive(Clone, Debug)]
struct Waiting {
    names: Vec<Name>,
    /// `None` for an offer.
    outline: Option<Outline>,
    since: Time,
}

#[derive(Clone, Debug)]
struct Transfer {
    name: Name,
    bytes: Vec<u8>,
    hash: Sha256,
    asked: usize,
    heard: Time,
    silences: u32,
}

impl Bodies {
    /// Nothing is stored or under way at one of `n` replicas.
    #[must_use]
    pub fn new(me: ReplicaId, n: usize) -> Self {
        Self { me, piece_bytes: 256 << 10, store: Store::new(me), peers: vec![Peer::default(); n] }
    }

    /// The stored bodies of a length: to compare with them is cheaper than to hash.
    #[must_use]
    pub fn of_length(&self, length: usize) -> Vec<Body> {
        self.store.bodies().filter(|body| body.bytes().len() == length).cloned().collect()
    }

    /// A stored body, which then counts as used.
    pub fn find(&mut self, now: Time, name: &Name) -> Option<Body> {
        self.store.find(now, name)
    }

    /// Advances by one input.
    pub fn handle(&mut self, now: Time, input: Input, out: &mut Vec<Effect>) {
        match input {
            Input::Keep(body) => self.store.keep(now, self.me, body),
            Input::Message(from, message) => self.on_message(now, from, message, out),
            Input::Tick => {
                self.store.expire(now);
                self.peers.iter_mut().for_each(|peer| peer.tick(now));
            }
        }
        for peer in (0..).map(ReplicaId).take(self.peers.len()) {
            while self.advance(now, peer, out).is_some() {}
        }
    }

    fn on_message(&mut self, now: Time, from: ReplicaId, message: Message, out: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(from.position()) else { return };
        match message {
            Message::Outline(outline) if outline.is_bounded() => {
                let names = outline.names().collect();
                self.admit(from, Waiting { names, outline: Some(outline), since: now }, out);
            }
            Message::Offer(name) if (1..=BODY_BYTES_MAX).contains(&name.length()) => {
                self.admit(from, Waiting { names: vec![name], outline: None, since: now }, out);
            }
            Message::Outline(_) | Message::Offer(_) => out.push(Effect::Malformed(from)),
            Message::Have(name) => out.push(Effect::Held(from, name)),
            Message::Ask(..) if peer.served >= MESSAGE_BYTES_MAX => {}
            Message::Ask(name, offset) => {
                peer.served += self.piece_bytes;
                let body = self.store.find(now, &name);
                let answer = match body.and_then(|body| body.piece(offset, self.piece_bytes)) {
                    Some(bytes) => Message::Piece(name, offset, bytes),
                    None => Message::Gone(name),
                };
                out.push(Effect::Send(from, answer));
            }
            Message::Piece(name, offset, bytes) => {
                let is_next =
                    |it: &&mut Transfer| (it.name, it.bytes.len() as u64) == (name, offset);
                let Some(transfer) = peer.transfer.as_mut().filter(is_next) else { return };
                if !transfer.add(now, &bytes, self.piece_bytes) {
                    peer.give_up();
                    out.push(Effect::Malformed(from));
                } else if let Some(done) = peer.transfer.take_if(|it| it.is_complete()) {
                    self.store.keep(now, from, Body::checked(name, done.bytes.into()));
                }
            }
            Message::Gone(name) => {
                if peer.transfer.as_ref().is_some_and(|transfer| transfer.name == name) {
                    peer.give_up();
                }
            }
        }
    }

    /// Passes on at once what lacks nothing; queues the rest, where there is room.
    fn admit(&mut self, from: ReplicaId, new: Waiting, out: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(from.position()) else { return };
        let found: Option<_> = new.names.iter().map(|it| self.store.find(new.since, it)).collect();
        if let Some(bodies) = found.filter(|_| peer.delivered < MESSAGE_BYTES_MAX) {
            return peer.complete(from, new, bodies, out);
        }
        let is_repeated = |it: &Waiting| (&it.names, &it.outline) == (&new.names, &new.outline);
        let outlines = peer.waiting.iter().chain([&new]).flat_map(|it| &it.outline);
        let fits = outlines.map(Outline::inline_bytes).sum::<usize>() <= WAITING_BYTES_MAX;
        if fits && peer.waiting.len() < WAITING_MAX && !peer.waiting.iter().any(is_repeated) {
            peer.waiting.push_back(new);
        }
    }

    /// One step for the first that waits of a peer; `None` when there is nothing to do but wait.
    fn advance(&mut self, now: Time, from: ReplicaId, out: &mut Vec<Effect>) -> Option<()> {
        let peer = self.peers.get(from.position())?;
        let first = peer.waiting.front()?;
        let next = first.names.get(peer.found.len()).copied();
        let mut transfers = self.peers.iter().flat_map(|peer| &peer.transfer);
        let is_coming = now.since(first.since) < GRACE && transfers.any(|it| Some(it.name) == next);
        let peer = self.peers.get_mut(from.position())?;
        let Some(name) = next else {
            if peer.delivered >= MESSAGE_BYTES_MAX {
                return None;
            }
            let (first, bodies) = (peer.waiting.pop_front()?, std::mem::take(&mut peer.found));
            peer.complete(from, first, bodies, out);
            return Some(());
        };
        if let Some(body) = self.store.find(now, &name) {
            peer.transfer = None;
            peer.found.push(body);
            return Some(());
        }
        if peer.transfer.is_some() || !is_coming {
            let transfer = peer.transfer.get_or_insert_with(|| Transfer::new(now, name));
            debug_assert_eq!(transfer.name, name);
            let end = name.length().min(transfer.bytes.len() + PIECES_AHEAD * self.piece_bytes);
            while transfer.asked < end {
                out.push(Effect::Send(from, Message::Ask(name, transfer.asked as u64)));
                transfer.asked += self.piece_bytes;
            }
        }
        None
    }
}

impl Peer {
    fn tick(&mut self, now: Time) {
        (self.delivered, self.served) = (0, 0);
        if let Some(silent) = self.transfer.as_mut().filter(|it| now.since(it.heard) >= SILENCE) {
            (silent.asked, silent.heard) = (silent.bytes.len(), now);
            silent.silences += 1;
            if silent.silences > SILENCES_MAX {
                self.give_up();
            }
        }
    }

    /// The first that waits is lost; its sender repeats what is still needed.
    fn give_up(&mut self) {
        self.waiting.pop_front();
        self.found.clear();
        self.transfer = None;
    }

    fn complete(&mut self, from: ReplicaId, it: Waiting, bodies: Vec<Body>, out: &mut Vec<Effect>) {
        let Some(outline) = it.outline else {
            return out.extend(it.names.iter().map(|it| Effect::Send(from, Message::Have(*it))));
        };
        let whole = Whole::new(outline, bodies);
        self.delivered += whole.bytes();
        out.push(Effect::Deliver(from, whole));
    }
}

impl Transfer {
    fn new(now: Time, name: Name) -> Self {
        Self { name, bytes: Vec::new(), hash: Sha256::new(), asked: 0, heard: now, silences: 0 }
    }

    fn is_complete(&self) -> bool {
        self.bytes.len() == self.name.length()
    }

    /// Takes the next piece; `false` if it shows that these are not the named bytes (rule 1).
    fn add(&mut self, now: Time, piece: &[u8], piece_bytes: usize) -> bool {
        let missing = self.name.length() - self.bytes.len();
        if piece.len() != missing.min(piece_bytes) {
            return false;
        }
        self.bytes.reserve_exact(missing);
        self.bytes.extend_from_slice(piece);
        self.hash.update(piece);
        (self.heard, self.silences) = (now, 0);
        !self.is_complete() || Digest(self.hash.finalize_reset().into()) == self.name.digest
    }
}
