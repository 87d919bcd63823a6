//! The fuzz targets' oracles. All except `ledger` are shared with the property tests.

#[path = "../../../crates/proof/tests/oracles/mod.rs"]
pub mod proof;

#[path = "../../../crates/replica/tests/oracles/mod.rs"]
pub mod replica;

#[path = "../../../crates/types/tests/oracles/mod.rs"]
pub mod wire;

pub mod ledger;
