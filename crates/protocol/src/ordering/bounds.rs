//! How much an engine keeps in memory, and how much it may keep.

use super::{OrderingState, SlotVotes, Voting, early, slot::PAYLOADS_MAX};
use crate::wire::Command;
use quorate_types::{Committee, QueueUsage, Slot};

/// How many windows of slots an engine keeps at most: one below the stable slot and four above it.
/// A restart can bring back two more, because the newest certificate becomes durable only when the
/// window has moved by half.
pub(super) const SLOTS_WINDOWS: u64 = 7;

/// How many windows of [`payload_slots`] an engine keeps in addition. This must be at least six:
/// see [`drop_excess_slots`].
const PAYLOAD_SLOTS_WINDOWS: u64 = 7;

/// How many windows above its stable slot a view-change message may reach. A replica votes at most
/// two windows above that slot, and a power loss can take one and a half windows from its log.
pub const VIEW_CHANGE_WINDOWS: u64 = 4;

/// The maximum size of a frame on a link between replicas. It limits the window.
pub const FRAME_BYTES_MAX: usize = 24 << 20;

/// Whether a site has so many replicas that a repeat by each of them would fill their links.
#[must_use]
pub fn is_large(committee: Committee) -> bool {
    committee.site().n() > 16
}

/// Returns the largest window whose new-view message fits into one frame, at most 4,096.
///
/// A new-view message carries a quorum of view-change messages. Each of them has a quorum
/// certificate for every slot that it may cover.
#[must_use]
pub fn window_max(n: u16) -> u64 {
    const BALLOT_BYTES: u64 = 66;
    const SLOT_BYTES: u64 = 128;
    let quorum = (u64::from(n).saturating_mul(2) / 3).saturating_add(1);
    let certificate = quorum.saturating_mul(BALLOT_BYTES).saturating_add(SLOT_BYTES);
    let slot = quorum.saturating_mul(certificate).saturating_mul(VIEW_CHANGE_WINDOWS);
    let frame = u64::try_from(FRAME_BYTES_MAX).unwrap_or(u64::MAX);
    frame.checked_div(slot).unwrap_or(0).clamp(4, 4096)
}

/// The slots outside the window that hold nothing but payloads, in ascending order. A lagging
/// Hybster replica fetches the payloads that a view change names, wherever their slots are.
pub(super) fn payload_slots<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
) -> impl DoubleEndedIterator<Item = Slot> {
    let kept = state.window.lowest_kept()..=state.window.highest_kept();
    let outside = state.slots.iter().filter(move |(number, _)| !kept.contains(number));
    outside.filter(|(_, slot)| !slot.has_votes()).map(|(number, _)| *number)
}

/// Drops the lowest [`payload_slots`] if there are too many. Each view change can add four windows
/// of them, without moving this replica's window.
///
/// The highest one is at most four windows above a certified slot. So a dropped one is more than
/// two windows below that slot, and the window would drop it too if it knew the certificate.
pub(super) fn drop_excess_slots<C: Command, V: Voting>(state: &mut OrderingState<C, V>) {
    let limit = state.window.size().saturating_mul(PAYLOAD_SLOTS_WINDOWS);
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    if state.slots.len() > limit {
        for slot in payload_slots(state).rev().skip(limit).collect::<Vec<_>>() {
            state.slots.remove(&slot);
        }
    }
}

/// The size of each collection in the state, with its bound.
pub(super) fn queue_usage<C: Command, V: Voting>(state: &OrderingState<C, V>) -> Vec<QueueUsage> {
    let wide = |count: usize| u64::try_from(count).unwrap_or(u64::MAX);
    let OrderingState { slots, early, implied, accused, peers, .. } = state;
    let n = wide(state.config.committee.n());
    let others = n.saturating_sub(1);
    let windows = |count| state.window.size().saturating_mul(count);
    let payloads = slots.values().map(|slot| slot.payload_count()).max().unwrap_or(0);
    let votes = slots.values().map(|slot| slot.votes.vote_count()).max().unwrap_or(0);
    let proposals_max = wide(early::PROPOSALS_MAX);
    let outside = payload_slots(state).count();
    let inside = slots.len().saturating_sub(outside);
    vec![
        QueueUsage::new("engine.slots", inside, windows(SLOTS_WINDOWS)),
        QueueUsage::new("engine.payload-slots", outside, windows(PAYLOAD_SLOTS_WINDOWS)),
        QueueUsage::new("engine.payloads-of-a-slot", payloads, wide(PAYLOADS_MAX)),
        // A replica votes at most twice per slot and view.
        QueueUsage::new("engine.votes-of-a-slot", votes, n.saturating_mul(2)),
        QueueUsage::new("engine.implied", implied.len(), windows(VIEW_CHANGE_WINDOWS)),
        QueueUsage::new("engine.early-of-a-peer", early.most_votes(), wide(early.quota())),
        QueueUsage::new("engine.early-proposals-of-a-peer", early.most_proposals(), proposals_max),
        QueueUsage::new("engine.early-peers", early.signers(), others),
        // A replica can be accused once in each of three phases.
        QueueUsage::new("engine.accused", accused.len(), others.saturating_mul(3)),
        QueueUsage::new("engine.peers", peers.len(), others),
    ]
}
