//! Ordering engines, without I/O.
//!
//! | module | holds |
//! |---|---|
//! | [`protocol`] | the trait that every engine implements, with its contract |
//! | [`wire`] | the messages and records of all engines |
//! | [`ordering`] | slots, the window, retransmission and restarts, for engines that vote |
//! | [`pbft`] | PBFT: 3f + 1 replicas |
//! | [`hybster`] | Hybster: 2f + 1 replicas with trusted counters |
//! | [`steward`] | Steward: sites of 3f + 1 replicas, for wide-area networks |
//! | [`ring`] | groups of 2f + 1 replicas, whose blocks one ordering group orders |
//! | [`dqbft`] | DQBFT: every replica proposes, in its own instance of another engine |
//! | [`cometbft`], [`orderer`] | CometBFT, a program beside each replica, as an engine |
//! | [`engine`] | the configured engine, as one type |
//! | [`adversary`] | conflicting messages, for a simulated Byzantine replica |
//! | `conformance` | the test suite of the engines that exchange messages |
//!
//! `wire` and `ordering` import no engine. Engines do not import each other; only `engine` composes
//! them. Rules that comments cite by name are in `docs/internals/rules.md`.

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
pub mod ring;
pub mod steward;
pub mod wire;

pub use engine::{Engine, EngineKind};
pub use protocol::{Accusation, Effect, Input, Outbox, Protocol, Stable, To, Verdict};
