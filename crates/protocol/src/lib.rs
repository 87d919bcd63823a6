//! Ordering engines, sans-IO.
//!
//! | file | holds |
//! |---|---|
//! | [`protocol`] | the one trait, with its contract |
//! | [`window`] | the slots that an engine works on |
//! | [`view_change`] | reports counted, patience that doubles |
//! | [`pbft`] | PBFT |
//! | [`cometbft`], [`orderer`] | CometBFT, a program beside each replica, as an engine |
//! | [`dqbft`] | an engine in which every replica proposes, made of instances of another |
//! | [`engine`] | the engines that a cluster can be made with, as one type |
//! | [`adversary`] | Byzantine replicas, named by behaviour, as a wrapper around an engine |
//! | [`conformance`] | the suite that every engine passes |

#![cfg_attr(
    not(test),
    warn(
        clippy::arithmetic_side_effects,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic,
        clippy::unwrap_used
    )
)]

pub mod adversary;
pub mod cometbft;
#[cfg(test)]
pub mod conformance;
pub mod dqbft;
pub mod engine;
pub mod hybster;
pub mod orderer;
pub mod ordering;
pub mod pbft;
pub mod protocol;
pub mod wire;

pub use engine::{Engine, EngineKind};
pub use protocol::{Accusation, Effect, Input, Outbox, Protocol, Stable, To, Verdict};
