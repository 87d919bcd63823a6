//! The replica as its gateway and its operations listener see it.
//!
//! | module | job |
//! |---|---|
//! | `backend` | submits requests, and answers questions about status and metrics |
//! | `published` | reads proofs, exchanges, checkpoints and tiles from the log |
//! | `deploy` | takes in a new version of the service's program |
//! | `accepting` | has an operator's acceptance of a replay difference ordered |
//! | `sequencers` | polls the sequencers of layer 2 for their status |
//! | `ticks` | orders ticks while forced requests of layer 2 wait |

pub(crate) mod acceptance;
pub(crate) mod backend;
pub(crate) mod deploy;
pub(crate) mod published;
mod sequencers;
pub(crate) mod ticks;
