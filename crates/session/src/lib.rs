//! The session tier: unchanged middle tiers that share state only through a database.
//!
//! Web applications keep sessions that belong to one client each. So nothing has to be ordered
//! among sessions: 2f + 1 equal middle tiers get each session's requests in the client's own order,
//! the database executes an operation once f + 1 of them asked for the same, and the client accepts
//! f + 1 equal replies.
//!
//! ```text
//! client -> front -> 2f + 1 middle tiers -> gate -> PostgreSQL
//! ```
//!
//! | module | holds |
//! |---|---|
//! | [`front`] | the client side: sends each request to all middle tiers, and votes on replies |
//! | [`door`] | a middle tier's side of a request: checks who asks, seals what is answered |
//! | [`gate`] | the voting gate before PostgreSQL |
//! | [`program`] | what unchanged programs load, so that the gate knows their requests |
//! | [`seal`] | keys between the client side and middle tiers |
//! | [`saved`] | an exchange that f + 1 middle tiers signed, to be checked by anybody |
//! | [`metrics`] | figures, in the text form that Prometheus reads |
//! | `chain` | the hash chain over a session's requests |
//! | `exchange` | one HTTP exchange with a program or a sidecar |
//! | `retry` | one answer per `Idempotency-Key` |
//! | `tls` | TLS for the listeners |
//! | `incident` | what is told of a replica that does what the others do not |

mod chain;
pub mod door;
mod exchange;
pub mod front;
pub mod gate;
mod incident;
pub mod metrics;
pub mod program;
mod retry;
pub mod saved;
pub mod seal;
mod tls;

pub use incident::Incident;
pub use tls::Tls;

/// So many cases of a property test, the same in every run.
#[cfg(test)]
fn proptest_config(cases: u32) -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};
    Config { failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Config::with_cases(cases) }
}
