//! What groups need besides their engine.
//!
//! | module | job |
//! |---|---|
//! | `rounds` | implements [`Rounds`], the service of the ordering group |
//! | `roster` | knows the current members of each group, and takes their epoch proofs |
//! | `history` | keeps its last rounds, and derives the leader seed |
//! | `http` | writes and reads the members' requests to it |
//! | `line` | writes and reads the policy lines that name its groups |
//! | [`draw`] | assigns nodes to groups and to halves by a public seed |
//! | [`size`] | computes how large a randomly drawn group must be |

pub mod draw;
mod history;
mod http;
mod line;
mod roster;
mod rounds;
pub mod size;
#[cfg(test)]
mod tests;

pub use history::{Block, EpochStart, Round};
pub use http::{ROUNDS_PATH, epoch_request, parse_request, request};
pub use line::{RingError, RingLine, votes_line};
pub use roster::RingGroup;
pub use rounds::Rounds;
