//! The session tier: unchanged instances of a middle tier that share state only through a database.
//!
//! Each session of a web application belongs to one client, so sessions need no order among each
//! other. 2f + 1 equal instances get each session's requests in the client's order. The database
//! executes an operation once f + 1 of them have voted for it, and the client accepts f + 1 equal
//! replies. Flags and JSON call an instance a "replica". The rules that comments cite by name are
//! in `docs/internals/rules.md`.
//!
//! ```text
//! client -> client side -> 2f + 1 instances -> gate -> PostgreSQL
//! ```
//!
//! | module | holds |
//! |---|---|
//! | [`client_side`] | sends each request to all instances, and votes on the replies |
//! | [`sidecar`] | authenticates an instance's requests and replies |
//! | [`workers`] | gives each process of an instance one request at a time |
//! | [`gate`] | the voting gate in front of PostgreSQL |
//! | [`program`] | the modules with which unchanged programs name their requests to the gate |
//! | [`auth`] | keys, MACs and signatures between the client side and the instances |
//! | [`saved`] | an exchange that f + 1 instances signed, which anybody can check |
//! | [`metrics`] | metrics in Prometheus's text format |
//! | `chain` | the hash chain over a session's requests |
//! | `exchange` | one HTTP exchange with a program or a sidecar, and its headers |
//! | `retry` | one response per `Idempotency-Key` |
//! | `silence` | a program that has stopped answering |
//! | `listener`, `tls` | the accept loop, the HTTP server and TLS for the listeners |
//! | `incident` | reports about instances that disagree |

pub mod auth;
mod chain;
pub mod client_side;
mod exchange;
pub mod gate;
mod incident;
mod listener;
pub mod metrics;
pub mod program;
mod retry;
pub mod saved;
pub mod sidecar;
mod silence;
mod tls;
pub mod workers;

pub use incident::Incident;
pub use retry::RefusedRetries;
pub use tls::Tls;

use sha2::{Digest as _, Sha256};
use std::io;

/// Hashes a part with its length in front, so that `ab`, `c` and `a`, `bc` hash differently.
fn hash_part(hash: &mut Sha256, part: &[u8]) {
    hash.update((part.len() as u64).to_be_bytes());
    hash.update(part);
}

/// Returns random bytes from the operating system.
fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}

/// Configures a property test with this many cases, which are the same in every run.
#[cfg(test)]
fn proptest_config(cases: u32) -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Config::with_cases(cases) }
}

/// A future whose code is compiled in this crate, instead of in every crate that awaits it.
pub type BoxFuture<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;
