//! Tests the crate through its public interface.

mod process;
mod stage;
mod verifier;
mod world;
