//! What Quorate's processes need from the operating system, implemented once.
//!
//! Nothing here knows about replicas, requests or configuration.
//!
//! | module | job |
//! |---|---|
//! | [`files`] | writes files that are complete or absent, also after a power loss |
//! | [`clock`] | reads the wall clock |
//! | [`metrics`] | writes metrics in Prometheus's text format |

pub mod clock;
pub mod files;
pub mod metrics;
