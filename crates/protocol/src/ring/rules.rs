//! How the ordering group changes a group's record. The caller checks the signatures.
//!
//! # Rule `majority-poll`
//!
//! The ordering group takes a poll only with the votes of a majority of distinct members. So a
//! correct member holds every ordered block.
//!
//! # Rule `next-height`
//!
//! The ordering group takes a poll only for the group's next block height. So a repeated post has
//! no effect.
//!
//! # Rule `current-term`
//!
//! The ordering group takes only polls of the current term and leader. So members may drop the
//! unordered blocks of older terms, and submit their own requests again.
//!
//! # Rule `leader-cycle`
//!
//! A term ends after 64 blocks, or when a majority of the group complains. Shared randomness picks
//! the next leader among those who have not led since all last had their turn. So Byzantine members
//! lead at most 2f terms in a row: f at the end of one such cycle, and f at the start of the next.

use crate::wire::{GroupRecord, Prepared, RingRequest};
use quorate_types::{
    Committee, Digest, ReplicaId, Slot, Tally, View, Wire as _,
    bug::{Bug, seeded},
};
use sha2::{Digest as _, Sha256};

/// What the ordering group knows of a group besides its keys.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RingSettings {
    /// The members.
    pub committee: Committee,
    /// The members' window, and so the number of digests in a record.
    pub window: u64,
    /// The number of blocks in a term.
    pub term_blocks: u64,
}

impl RingSettings {
    /// The default window.
    pub const WINDOW: u64 = 32;
    /// The default length of a term.
    pub const TERM_BLOCKS: u64 = 64;

    /// Returns a group's record before the first block of an epoch that follows `height`.
    #[must_use]
    pub fn first_record(&self, origin: &str, height: Slot) -> GroupRecord {
        GroupRecord {
            origin: origin.to_owned(),
            term: View(0),
            leader: ReplicaId(0),
            led: [ReplicaId(0)].into(),
            term_end: Slot(height.0.saturating_add(self.term_blocks)),
            height,
            digests: Vec::new(),
            complaints: [].into(),
        }
    }

    /// Whether a request is small enough to come from a correct member.
    #[must_use]
    pub fn allows(&self, request: &RingRequest) -> bool {
        let RingRequest::Polls(polls) = request else { return true };
        polls.len() as u64 <= self.window
            && polls.iter().all(|it| it.prepares.len() < self.committee.n())
    }
}

/// Applies a request. A stale one changes nothing. `seed` picks the leader if the term ends.
pub fn apply(
    record: &mut GroupRecord,
    request: &RingRequest,
    settings: &RingSettings,
    seed: &Digest,
) {
    match request {
        RingRequest::Polls(polls) => polls.iter().for_each(|it| order(record, it, settings, seed)),
        RingRequest::Complaint(complaint) if complaint.term == record.term => {
            record.complaints.insert(complaint.signer);
            if Tally::of(settings.committee, record.complaints.iter().copied()).is_quorum() {
                end_term(record, settings, seed);
            }
        }
        RingRequest::Complaint(_) | RingRequest::Read => {}
    }
}

/// Rules `majority-poll`, `next-height` and `current-term`.
fn order(record: &mut GroupRecord, poll: &Prepared, settings: &RingSettings, seed: &Digest) {
    let voters = poll.prepares.iter().chain([&poll.proposal]).map(|it| it.signer);
    let has_majority = match seeded(Bug::PollCountsRepeats) {
        true => voters.count() >= settings.committee.quorum(),
        false => Tally::of(settings.committee, voters).is_quorum(),
    };
    let is_next = poll.header.slot == record.height.next() || seeded(Bug::AnyHeightOrdered);
    let is_current = (poll.header.view, poll.proposal.signer) == (record.term, record.leader)
        || seeded(Bug::OldTermOrdered);
    if !(has_majority && is_next && is_current) {
        return;
    }
    record.height = record.height.next();
    record.digests.push(poll.header.digest);
    if record.digests.len() as u64 > settings.window {
        record.digests.remove(0);
    }
    if record.height == record.term_end {
        end_term(record, settings, seed);
    }
}

/// Rule `leader-cycle`. No member follows itself, because its term may just have failed.
fn end_term(record: &mut GroupRecord, settings: &RingSettings, seed: &Digest) {
    if record.led.len() >= settings.committee.n() || seeded(Bug::LeaderRepeats) {
        record.led.clear();
    }
    record.term = record.term.next();
    let draw = Sha256::new_with_prefix((*seed, record.origin.clone(), record.term).to_wire());
    let lot = |member: &ReplicaId| draw.clone().chain_update(member.to_wire()).finalize();
    let members = settings.committee.replicas();
    let candidates = members.filter(|it| *it != record.leader && !record.led.contains(it));
    record.leader = candidates.min_by_key(lot).unwrap_or_default();
    record.led.insert(record.leader);
    record.term_end = Slot(record.height.0.saturating_add(settings.term_blocks));
    record.complaints.clear();
}
