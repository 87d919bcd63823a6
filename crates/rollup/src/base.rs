//! The link between a sequencer and each replica, without I/O.
//!
//! | module | contents |
//! |---|---|
//! | [`wire`] | the messages |
//! | [`server`] | the replica's side, which limits what a sequencer may ask for |
//! | `client` | the sequencer's side, which trusts no single replica |
//!
//! A link is reliable and ordered between an up and a down event, and both ends see both events.

pub(crate) mod client;
pub mod server;
pub mod wire;

#[cfg(test)]
mod tests;
