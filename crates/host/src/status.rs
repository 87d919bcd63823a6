//! What the threads of a host publish, to operators and to each other.

pub(super) mod checkpoint_status;
pub(super) mod dump_status;
pub(super) mod failed_calls;
pub(super) mod findings;
pub(super) mod first_instance;
pub(super) mod full_disk;
mod full_slots;
pub(super) mod metrics;
pub(crate) mod outvoted;
pub(super) mod pacing;
mod progress;
pub(super) mod state_loss;
pub(super) mod switch_time;
pub(super) mod timer_status;
pub(crate) mod vote_status;
