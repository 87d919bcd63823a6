//! Tests both ends of the link, over one model of the replicas' log with real signatures.

mod client;
mod log;
mod net;
mod server;
mod wire;
