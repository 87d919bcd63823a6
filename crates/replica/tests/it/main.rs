//! Tests of the crate's public interface.

mod decoders;
#[path = "../oracles/mod.rs"]
mod oracles;
