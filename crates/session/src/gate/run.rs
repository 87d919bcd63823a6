//! Runs a batch, after a vote or without one.
//!
//! | file | holds |
//! |---|---|
//! | `route`, `transaction` | where a batch runs; the state of the driver's transaction |
//! | `wait`, `read` | how long a vote waits; where a read without one runs |
//! | `execute`, `owned` | running each operation once, on an owned connection |
//! | `private`, `guard`, `pieces` | statements without a vote, and what keeps them from writing |
//! | `maintenance` | periodic cleanup and lock checks |

pub(super) mod execute;
pub(super) mod guard;
pub(super) mod maintenance;
pub(super) mod owned;
pub(super) mod pieces;
pub(super) mod private;
pub(super) mod read;
pub(super) mod route;
pub(super) mod transaction;
pub(super) mod wait;
