//! The part that all engines with slots and views share.
//!
//! [`SlotEngine`] owns the slots, the window, payloads, `Status` messages, retransmission, catching
//! up and restarts. It counts no votes. A [`Voting`] decides how a proposal becomes a decision and
//! how a view changes; [`crate::pbft`], [`crate::hybster`] and [`crate::steward`] implement one.
//!
//! # Messages
//!
//! | message | from -> to | signed | when | size |
//! |---|---|---|---|---|
//! | `PrePrepare{view, slot, digest, command}` | primary -> all | its header | at once, while the window has room | command |
//! | `Decided{header, command, commits}` | anyone -> a lagging replica | its votes | on request | command + quorum |
//! | `Status{view, stable, committed, stages, suspects}` | each -> all | no | every 200 ms while a slot is open, else every 1 s | 100 B |
//! | `Fetch{slot, digest}`, `Payload` | a replica that lacks a command <-> others | no; the digest identifies it | a digest is known but its command is not | command |
//! | `Stable(certificate)` | anyone -> a lagging replica | its cosignatures | a peer is stuck below it | 1 kB |
//!
//! # Invariants
//!
//! 1. A slot holds at most one proposal. It comes from the primary of the current view, and it
//!    matches what the view's start implies for that slot.
//! 2. A replica votes only inside its window: above the stable slot, above the slot at which the
//!    view began, and only in a view that it has entered.
//! 3. The engine emits decisions (`Effect::Commit`) in slot order, each as soon as it has the
//!    payload, and only after the payload is on this replica's disk.
//! 4. Memory is bounded ([`SlotEngine::queue_usage`]): slots by the window, and early votes,
//!    answers and payloads by quotas per peer.
//!
//! # Leaving a view
//!
//! A replica that suspects the primary first says so in its `Status` and keeps voting. It leaves
//! the view when enough replicas suspect the primary. So one replica with a bad link keeps its vote
//! instead of waiting for a view change that nobody else needs (Hybster's REQ-VIEW-CHANGE). If a
//! replica has left alone anyway, the others follow it after a delay that doubles each time.
//!
//! | file | holds |
//! |---|---|
//! | `voting` | the trait [`Voting`] |
//! | `engine` | [`SlotEngine`]: proposals, decisions, and entering a view |
//! | `config` | [`OrderingConfig`] |
//! | `state` | [`OrderingState`], which the engine shares with its `Voting` |
//! | `slot`, `window` | one slot; the range of slots in use |
//! | `early` | votes for a view that this replica has not entered yet |
//! | `peers` | what peers reported, and their quotas |
//! | `timeout`, `progress` | how long to wait for a primary; when to suspect it |
//! | `status` | sending `Status`, and pulling missing decisions |
//! | `retransmission`, `repeats` | sending a peer what it lacks; when to repeat a vote |
//! | `restart` | reading and rewriting records |
//! | `bounds`, `invariants` | memory in use, with its bounds; the checks of the invariants above |
//! | `ballots`, `view_changes` | for a `Voting`: counting votes and view-change messages |
//! | `three_phase` | for a `Voting`: PBFT's phases, and the choice of what a new view proposes |
//! | `signed_views`, [`evidence`] | for such a `Voting`: its view-change messages; proofs of double votes |
//! | `collector` | for a `Voting`: votes that travel through a collector |

pub(crate) mod ballots;
mod bounds;
pub(crate) mod collector;
mod config;
mod early;
mod engine;
pub mod evidence;
mod invariants;
mod peers;
mod progress;
mod repeats;
mod restart;
mod retransmission;
mod signed_views;
mod slot;
mod state;
pub(crate) mod status;
pub(crate) mod three_phase;
mod timeout;
mod view_changes;
mod voting;
mod window;

pub use bounds::{FRAME_BYTES_MAX, VIEW_CHANGE_WINDOWS, is_large, window_max};
pub use collector::VoteRoute;
pub use config::OrderingConfig;
pub use engine::SlotEngine;
pub use slot::SlotState;
pub use state::OrderingState;
pub use timeout::{distant_timeout, transfer_time};
pub use voting::{Counted, Event, SlotVotes, Step, ViewStart, Voting};
pub use window::padding;

pub(crate) use peers::Peers;
pub(crate) use signed_views::SignedViews;
pub(crate) use timeout::ViewTimeout;
pub(crate) use view_changes::ViewChanges;
pub(crate) use window::{OPEN_MEBIBYTES_MAX, Window};

/// No-ops are proposed at most this far beyond the last decision. The votes on a whole window of
/// them would fill a slow link for longer than a view lasts.
pub(crate) const OPEN_NO_OPS_MAX: u64 = 8;

/// The timers of a [`SlotEngine`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Timer {
    /// A slot or a view change has been open for too long.
    Progress,
    /// The next `Status` is due.
    Status,
    /// A timer of the [`Voting`], which numbers and arms its timers itself.
    Voting(u8),
}
