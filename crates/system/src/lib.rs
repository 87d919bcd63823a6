//! What Quorate's processes need from the operating system, implemented once.
//!
//! Nothing here knows about replicas, requests or configuration.
//!
//! | module | job |
//! |---|---|
//! | [`child`] | runs child processes, and decides when they restart |
//! | [`blocking`] | keeps a thread for blocking work |
//! | [`signals`] | waits for the signals that stop a process |
//! | [`files`] | writes files that are complete or absent, also after a power loss |
//! | `entries`, `lookup`, `room` | handle single files; follow links in a root; tell a full disk |
//! | [`warning`] | holds a warning, and who should read it |
//! | [`sockets`] | asks the kernel which sockets listen, and whose process has opened a connection |
//! | [`clock`] | reads the wall clock |
//! | [`text`] | reads and writes times, and makes a user's text safe for a terminal |
//! | [`metrics`] | writes metrics in Prometheus's text format |
//! | `ptrace` | restarts a traced thread; the only `unsafe` code |
//! | `sync` | locks a mutex without regard to poisoning ([`locked`]) |

pub mod blocking;
pub mod child;
pub mod clock;
#[cfg(target_os = "linux")]
pub mod entries;
pub mod files;
#[cfg(target_os = "linux")]
pub mod lookup;
pub mod metrics;
#[cfg(target_os = "linux")]
pub mod ptrace;
#[cfg(target_os = "linux")]
pub mod room;
pub mod signals;
pub mod sockets;
mod sync;
pub mod text;
pub mod warning;

pub use child::{Child, Restart};
pub use sync::locked;
