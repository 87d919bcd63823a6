//! Fetches a version of the program that a replica needs and lacks (rule `fetched-versions`).
//!
//! A version has *pieces*: its folder, and each root, script and file of variables that the
//! folder's command line names by a hash. A replica fetches one piece at a time, the folder first.
//!
//! 1. It asks all members for the piece. A holder answers with the SHA-256 and the length.
//! 2. It fetches only a file that f + 1 members name, with a [`Fetcher`]. So a Byzantine supplier
//!    chooses no size, and its bytes reach no parser.
//! 3. No hash covers a version's readiness. The replica takes an output that f + 1 members name,
//!    and the (f + 1)-th longest wait. So it hears all linked members, or waits for one period.
//! 4. No entry names the first version. The replica takes the name that f + 1 members give, and
//!    with it the readiness that they have configured.
//! 5. A holder supplies only versions that are in use. It also stores those that operators have
//!    merely proposed, and their variables are secret.
//!
//! Fetching is no vote. These messages have their own kind of frame, which 0.7.0 does not know.

mod message;
#[cfg(test)]
mod tests;

pub use message::{NoOffer, Offer, Piece, PieceName, Readiness, VersionMessage, Wanted};

use super::{
    FetchEffect, FetchInput, Fetcher, PERIOD_MS, PackedState,
    sync::{PART_TIMEOUT_MS, PARTS_MAX},
};
use quorate_types::{Committee, Digest, Index, ReplicaId};
use std::collections::BTreeMap;

/// A fetched root needs room for itself, for its unpacked files, and for what those may grow by.
const ROOM_FACTOR: u64 = 3;

/// An event that a [`VersionFetch`] handles.
#[derive(Debug)]
pub enum VersionInput {
    /// Time has passed, or the last piece was stored.
    Tick {
        /// What the replica needs next, if anything.
        wanted: Option<Wanted>,
        /// The linked members that know these messages.
        up: Vec<ReplicaId>,
        /// The bytes that the disk can spare.
        room: u64,
    },
    /// A peer sent a message.
    Message(ReplicaId, VersionMessage),
    /// The result of [`VersionEffect::Adopt`], or a failed [`VersionEffect::Write`].
    Finished {
        /// Whether the piece was stored.
        is_adopted: bool,
    },
}

/// An action for the driver, which performs them in order.
#[derive(Debug, Eq, PartialEq)]
pub enum VersionEffect {
    /// Send a message.
    Send(ReplicaId, VersionMessage),
    /// Store the first version's name, and the readiness of versions that have none of their own.
    NameFirst(Digest, Readiness),
    /// Append a part. Offset 0 begins a new file.
    Write {
        /// The part's offset.
        from: u64,
        /// The part.
        bytes: Vec<u8>,
    },
    /// Compare the file's hash, store the piece, and report [`VersionInput::Finished`].
    Adopt {
        /// The piece.
        name: PieceName,
        /// Its hash and length, and the version's readiness.
        offer: Offer,
        /// The member that sent the whole file, if one did.
        sender: Option<ReplicaId>,
    },
}

/// How far a fetch has come, or what keeps it from beginning.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FetchProgress {
    /// Not all linked members have answered.
    Asking,
    /// A member is sending the piece.
    Receiving {
        /// That member.
        source: ReplicaId,
        /// The bytes that have arrived.
        received: u64,
        /// The piece's length.
        bytes: u64,
    },
    /// The disk cannot spare this many bytes.
    NoRoom(u64),
    /// Fewer than f + 1 members offer anything. This is the most common reason.
    Refused(NoOffer),
    /// Enough members offer something, but not the same.
    Differing,
}

/// One replica's side as the fetcher of versions.
#[derive(Debug)]
pub struct VersionFetch {
    committee: Committee,
    search: Option<Search>,
}

/// The search for one piece, or for the name of the first version.
#[derive(Debug)]
struct Search {
    wanted: Wanted,
    began: u64,
    ask_at: u64,
    up: Vec<ReplicaId>,
    room: u64,
    /// Each member's last answer. The name of the first version counts as an empty file's hash.
    answers: BTreeMap<ReplicaId, Result<Offer, NoOffer>>,
    fetcher: Fetcher,
    /// The member that was last asked for a part, and the piece's length.
    source: Option<(ReplicaId, u64)>,
}

impl VersionFetch {
    /// Creates a replica that wants nothing yet.
    #[must_use]
    pub fn new(committee: Committee) -> Self {
        Self { committee, search: None }
    }

    /// Handles one input. `now` is in milliseconds and never decreases.
    pub fn handle(&mut self, now: u64, input: VersionInput, out: &mut Vec<VersionEffect>) {
        match input {
            VersionInput::Tick { wanted, mut up, room } => {
                up.retain(|peer| self.committee.contains(*peer));
                self.search.take_if(|search| Some(search.wanted) != wanted);
                let Some(wanted) = wanted else { return };
                let begin = || Search::new(now, wanted, self.committee);
                self.search.get_or_insert_with(begin).on_tick(now, up, room, out);
            }
            // A learner vouches for nothing.
            VersionInput::Message(peer, _) if !self.committee.contains(peer) => return,
            VersionInput::Message(peer, message) => {
                let Some(search) = &mut self.search else { return };
                search.on_message(now, peer, message, self.committee, out);
            }
            VersionInput::Finished { is_adopted: true } => self.search = None,
            VersionInput::Finished { is_adopted } => {
                let Some(search) = &mut self.search else { return };
                search.fetcher.handle(now, FetchInput::Finished { is_adopted }, &mut Vec::new());
                // The next tick begins again.
                return;
            }
        }
        if let Some(search) = &mut self.search {
            search.advance(now, self.committee, out);
        }
    }

    /// Returns `None` while nothing is wanted.
    #[must_use]
    pub fn progress(&self, now: u64) -> Option<FetchProgress> {
        Some(self.search.as_ref()?.progress(now, self.committee))
    }
}

impl Search {
    fn new(now: u64, wanted: Wanted, committee: Committee) -> Self {
        Self {
            wanted,
            began: now,
            ask_at: now,
            up: Vec::new(),
            room: 0,
            answers: BTreeMap::new(),
            fetcher: Fetcher::new(committee, PART_TIMEOUT_MS).with_window(PARTS_MAX),
            source: None,
        }
    }

    fn on_tick(&mut self, now: u64, up: Vec<ReplicaId>, room: u64, out: &mut Vec<VersionEffect>) {
        let is_due = now >= self.ask_at;
        if is_due {
            self.ask_at = now.saturating_add(PERIOD_MS);
        }
        for peer in up.iter().filter(|peer| is_due || !self.up.contains(peer)) {
            out.push(VersionEffect::Send(*peer, VersionMessage::Want(self.wanted)));
        }
        self.up = up;
        self.room = room;
    }

    fn on_message(
        &mut self,
        now: u64,
        peer: ReplicaId,
        message: VersionMessage,
        committee: Committee,
        out: &mut Vec<VersionEffect>,
    ) {
        let input = match message {
            VersionMessage::Have(wanted, answer) if wanted == self.wanted => {
                let files = Vec::from_iter(answer.iter().map(as_state));
                self.answers.insert(peer, answer);
                FetchInput::Announced(peer, files)
            }
            VersionMessage::Part { hash, length, from, bytes } => {
                let state = PackedState { next: Index(0), digest: hash, bytes: length };
                FetchInput::Part { sender: peer, state, from, bytes }
            }
            _ => return,
        };
        self.drive(now, input, committee, out);
    }

    fn has_heard_all(&self, now: u64) -> bool {
        now >= self.began.saturating_add(PERIOD_MS)
            || self.up.iter().all(|peer| self.answers.contains_key(peer))
    }

    fn advance(&mut self, now: u64, committee: Committee, out: &mut Vec<VersionEffect>) {
        let Some(file) = self.fetcher.newest_vouched(Index(0)) else {
            // A holder may have lost the piece, and the fetcher must notice its silence.
            return self.need(now, committee, out);
        };
        match self.wanted {
            Wanted::FirstName if !self.has_heard_all(now) => {}
            Wanted::FirstName => {
                out.push(VersionEffect::NameFirst(file.digest, self.agreed_readiness(committee)));
            }
            Wanted::Piece(_) if self.fetcher.is_fetching() => self.need(now, committee, out),
            Wanted::Piece(_) if file.bytes.saturating_mul(ROOM_FACTOR) > self.room => {}
            Wanted::Piece(name) if name.piece == Piece::Folder && !self.has_heard_all(now) => {}
            Wanted::Piece(_) => self.need(now, committee, out),
        }
    }

    fn need(&mut self, now: u64, committee: Committee, out: &mut Vec<VersionEffect>) {
        let need = FetchInput::Need { needed: Index(0), up: self.up.clone() };
        self.drive(now, need, committee, out);
    }

    fn drive(
        &mut self,
        now: u64,
        input: FetchInput,
        committee: Committee,
        out: &mut Vec<VersionEffect>,
    ) {
        let mut effects = Vec::new();
        self.fetcher.handle(now, input, &mut effects);
        let Wanted::Piece(name) = self.wanted else { return };
        for effect in effects {
            match effect {
                FetchEffect::Began(_) => {}
                // No holder needs a reminder to keep a version that is in use.
                FetchEffect::Ask { state, from, .. } if from > 0 && from >= state.bytes => {}
                FetchEffect::Ask { to, state, from } => {
                    self.source = Some((to, state.bytes));
                    out.push(VersionEffect::Send(to, VersionMessage::Ask { name, from }));
                }
                FetchEffect::Write { from, bytes } => {
                    out.push(VersionEffect::Write { from, bytes });
                }
                FetchEffect::Adopt { state, sender } => {
                    let readiness = self.agreed_readiness(committee);
                    let offer = Offer { hash: state.digest, bytes: state.bytes, readiness };
                    out.push(VersionEffect::Adopt { name, offer, sender });
                }
            }
        }
    }

    fn agreed_readiness(&self, committee: Committee) -> Readiness {
        let named = Vec::from_iter(self.answers.values().flatten().map(|offer| &offer.readiness));
        let is_vouched = |output: &&String| {
            let voters = named.iter().filter(|other| other.output.as_ref() == Some(output));
            voters.count() >= committee.one_correct()
        };
        let output = named.iter().filter_map(|one| one.output.as_ref()).find(is_vouched).cloned();
        let mut waits = Vec::from_iter(named.iter().map(|one| one.wait_ms));
        waits.sort_unstable();
        let wait_ms = waits.into_iter().nth_back(committee.one_correct() - 1).unwrap_or(0);
        Readiness { output, wait_ms }
    }

    fn progress(&self, now: u64, committee: Committee) -> FetchProgress {
        if let Some((source, bytes)) = self.source
            && self.fetcher.is_fetching()
        {
            return FetchProgress::Receiving { source, received: self.fetcher.received(), bytes };
        }
        if let Some(file) = self.fetcher.newest_vouched(Index(0)) {
            let needed = file.bytes.saturating_mul(ROOM_FACTOR);
            let lacks_room = needed > self.room;
            return if lacks_room { FetchProgress::NoRoom(needed) } else { FetchProgress::Asking };
        }
        // A holder hashes a large piece before it answers.
        let silent = self.up.iter().filter(|peer| !self.answers.contains_key(peer)).count();
        let offers = self.answers.values().flatten().count();
        if now < self.began.saturating_add(PERIOD_MS) && self.answers.is_empty()
            || silent > 0 && offers + silent >= committee.one_correct()
        {
            return FetchProgress::Asking;
        }
        if offers >= committee.one_correct() {
            return FetchProgress::Differing;
        }
        let refusals = || self.answers.values().filter_map(|answer| answer.as_ref().err());
        let count = |reason: &&NoOffer| refusals().filter(|other| other == reason).count();
        FetchProgress::Refused(refusals().max_by_key(count).copied().unwrap_or(NoOffer::Lacks))
    }
}

fn as_state(offer: &Offer) -> PackedState {
    PackedState { next: Index(0), digest: offer.hash, bytes: offer.bytes }
}
