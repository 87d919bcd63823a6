//! What groups need besides their engine.
//!
//! | module | job |
//! |---|---|
//! | `rounds` | implements [`Rounds`], the service of the ordering group |
//! | `history` | keeps its last rounds, and derives the leader seed |
//! | `http` | writes and reads the members' requests to it |
//! | `line` | writes and reads the policy lines that name its groups |
//! | [`draw`] | assigns nodes to groups and to halves by a public seed |
//! | [`size`] | computes how large a randomly drawn group must be |

pub mod draw;
mod history;
mod http;
mod line;
mod rounds;
pub mod size;
#[cfg(test)]
mod tests;

pub use history::{Block, Round};
pub use http::{ROUNDS_PATH, parse_request, request};
pub use line::{RingError, RingLine};
pub use rounds::{RingGroup, Rounds};
