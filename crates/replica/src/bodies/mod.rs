//! Transfers large bodies separately from their messages: by digest, in pieces, and only once.
//!
//! This layer sits between a replica and its links, below every engine. A message leaves as an
//! [`Outline`], in which a [`Name`] replaces each large body. The receiver takes the bodies that it
//! has from its store, fetches the rest from the sender, and delivers the whole message. So an
//! engine never votes for a body that it lacks, and the only possible failure is a lost message.
//!
//! A gateway offers a body to all replicas before its request is ordered. A quorum then has it when
//! the proposal comes, so ordering waits for no transfer.
//!
//! | message | when | answer |
//! |---|---|---|
//! | `Outline` | a message has a large body | `Ask`, for each missing body |
//! | `Offer` | a request with a large body came | `Ask`; `Have` once the body is complete |
//! | `Ask` | a few pieces ahead of the received ones; again after a silence | `Piece`, or `Gone` |
//!
//! # Rules
//!
//! 1. A replica stores and delivers only bytes that have the named digest.
//! 2. It fetches a body from the peer that named it, one body per peer at a time. A slow or
//!    Byzantine peer delays only its own messages. Other peers' messages wait at most [`GRACE`] for
//!    a body that this peer has begun to send.
//! 3. Each peer has its own share of the store, of the queue and of the work per tick.
//!
//! | file | holds |
//! |---|---|
//! | this one | the transfers |
//! | `outline` | how large bodies are removed from a message and put back |
//! | `store` | the recently seen bodies |
//!
//! # Time and memory
//!
//! Pieces use a second connection, so other requests are ordered meanwhile. A gateway times its
//! transfers, and has at most 32 MiB in progress, or what its links carry in a quarter of the
//! timeout. It treats a body above [`MEDIUM_BYTES`] as large too, unless that is known to take less
//! than a second on an idle connection, or the engine is CometBFT. Responses and values of a state
//! transfer are not offered: the receiver fetches them when a message names them.
//!
//! Bodies are held in memory: 72 MiB per peer, and 144 MiB of this replica's own. The window holds
//! 96 MiB of undecided proposals, plus two per lane. For lagging replicas it keeps about 1 MiB per
//! slot and lane, or 32 MiB under a Byzantine proposer.
//!
//! A large request gets extra time to be ordered. So a Byzantine primary can backdate one of 32 MiB
//! by 6 s, or by 34 s after three failed views.

mod outline;
mod store;
#[cfg(test)]
mod tests;

pub use outline::{Body, Encoded, LARGE_BYTES, MEDIUM_BYTES, Name, Outline, Whole, encode};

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
/// While one peer sends a body, the replica waits this long before it also asks another peer.
pub const GRACE: Duration = Duration::from_secs(1);

/// The most pieces that are requested at once.
const PIECES_AHEAD: usize = 16;
/// After this long without a piece, the replica repeats its requests, at most `TIMEOUTS_MAX` times.
const PIECE_TIMEOUT: Duration = Duration::from_secs(2);
const TIMEOUTS_MAX: u32 = 3;
/// On a slow link, the timeout is three times the last wait for a piece, up to this.
const PIECE_TIMEOUT_MAX: Duration = Duration::from_secs(8);
/// The most outlines and offers of one peer that may wait, and the most bytes in them.
const WAITING_MAX: usize = 64;
const WAITING_BYTES_MAX: usize = 24 << 20;

/// A message of the body transfer.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Message {
    /// A message without its large bodies.
    Outline(Outline),
    /// The receiver will need this body.
    Offer(Name),
    /// The sender has the offered body.
    Have(Name),
    /// Send the piece that begins at this offset.
    Ask(Name, u64),
    /// The piece that begins at this offset.
    Piece(Name, u64, Bytes),
    /// The sender no longer has this body.
    Gone(Name),
}

/// An input to [`Bodies`].
#[derive(Clone, Debug)]
pub enum Input {
    /// This replica has named a body to peers, which may request it.
    Keep(Body),
    /// A message from a peer.
    Message(ReplicaId, Message),
    /// Another [`TICK`] has passed.
    Tick,
}

/// An effect of [`Bodies`].
#[derive(Clone, Debug)]
pub enum Effect {
    /// Send a message to a peer.
    Send(ReplicaId, Message),
    /// Deliver a peer's message, which now has all its bodies.
    Deliver(ReplicaId, Whole),
    /// A peer says that it has a body.
    PeerHas(ReplicaId, Name),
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
    /// The bodies found so far for the first waiting message.
    found: Vec<Body>,
    transfer: Option<Transfer>,
    /// How long this replica last waited for one of the peer's pieces.
    piece_time: Duration,
    /// The bytes since the last tick. They are limited because a short message can cause a large
    /// copy.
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
    last_piece_at: Time,
    timeouts: u32,
}

impl Bodies {
    /// Creates the empty state for one of `n` replicas.
    #[must_use]
    pub fn new(me: ReplicaId, n: usize) -> Self {
        Self { me, piece_bytes: 256 << 10, store: Store::new(me), peers: vec![Peer::default(); n] }
    }

    /// The stored bodies of a given length. Comparing with them is cheaper than hashing.
    #[must_use]
    pub fn of_length(&self, length: usize) -> Vec<Body> {
        self.store.bodies().filter(|body| body.bytes().len() == length).cloned().collect()
    }

    /// Finds a stored body, and marks it as used.
    pub fn find(&mut self, now: Time, name: &Name) -> Option<Body> {
        self.store.find(now, name)
    }

    /// Handles one input.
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
        if cfg!(debug_assertions) {
            self.check_invariants();
        }
    }

    /// Checks each peer's queue and transfer, in constant time per peer.
    fn check_invariants(&self) {
        for Peer { waiting, found, transfer, .. } in &self.peers {
            assert!(waiting.len() <= WAITING_MAX, "waiting messages are bounded");
            let names = waiting.front().map_or(&[][..], |first| &first.names);
            assert!(found.len() <= names.len(), "found bodies belong to the first message");
            let is_next = |it: &Transfer| names.get(found.len()) == Some(&it.name);
            assert!(transfer.iter().all(is_next), "a transfer fetches the next missing body");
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
            Message::Have(name) => out.push(Effect::PeerHas(from, name)),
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
                peer.piece_time = now.since(transfer.last_piece_at);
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

    /// Delivers a message at once if all its bodies are stored. Otherwise queues it, if there is
    /// room.
    fn admit(&mut self, from: ReplicaId, new: Waiting, out: &mut Vec<Effect>) {
        let Some(peer) = self.peers.get_mut(from.position()) else { return };
        let found: Option<_> = new.names.iter().map(|it| self.store.find(new.since, it)).collect();
        if let Some(bodies) = found
            && peer.delivered < MESSAGE_BYTES_MAX
        {
            return peer.complete(from, new, bodies, out);
        }
        let is_repeated = |it: &Waiting| (&it.names, &it.outline) == (&new.names, &new.outline);
        let outlines = peer.waiting.iter().chain([&new]).flat_map(|it| &it.outline);
        let fits = outlines.map(Outline::inline_bytes).sum::<usize>() <= WAITING_BYTES_MAX;
        if fits && peer.waiting.len() < WAITING_MAX && !peer.waiting.iter().any(is_repeated) {
            peer.waiting.push_back(new);
        }
    }

    /// Advances a peer's first waiting message by one step. Returns `None` if it can only wait.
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
            let first = peer.waiting.pop_front()?;
            let bodies = std::mem::take(&mut peer.found);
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
        self.delivered = 0;
        self.served = 0;
        let timeout = (self.piece_time * 3).clamp(PIECE_TIMEOUT, PIECE_TIMEOUT_MAX);
        if let Some(silent) = &mut self.transfer
            && now.since(silent.last_piece_at) >= timeout * (silent.timeouts + 1)
        {
            silent.asked = silent.bytes.len();
            silent.timeouts += 1;
            if silent.timeouts > TIMEOUTS_MAX {
                self.piece_time = now.since(silent.last_piece_at);
                self.give_up();
            }
        }
    }

    /// Drops the first waiting message. Its sender retransmits it if it is still needed.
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
        let bytes = Vec::new();
        let hash = Sha256::new();
        Self { name, bytes, hash, asked: 0, last_piece_at: now, timeouts: 0 }
    }

    fn is_complete(&self) -> bool {
        self.bytes.len() == self.name.length()
    }

    /// Adds the next piece. Returns `false` if the bytes cannot be the named body.
    fn add(&mut self, now: Time, piece: &[u8], piece_bytes: usize) -> bool {
        let missing = self.name.length() - self.bytes.len();
        if piece.len() != missing.min(piece_bytes) {
            return false;
        }
        self.bytes.reserve_exact(missing);
        self.bytes.extend_from_slice(piece);
        self.hash.update(piece);
        self.last_piece_at = now;
        self.timeouts = 0;
        !self.is_complete() || Digest(self.hash.finalize_reset().into()) == self.name.digest
    }
}
