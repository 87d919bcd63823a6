//! Tests the gateway over real sockets, with a backend that produces real signatures.

mod attacks;
mod backend;
mod browsers;
mod client;
mod end_to_end_headers;
#[path = "../../../proof/tests/it/example.rs"]
mod example;
mod lenient;
mod limits;
mod load;
mod operations;
mod responses;
#[expect(dead_code, reason = "the proof crate's tests use more of it")]
#[path = "../../../proof/tests/it/sealed.rs"]
mod sealed;
mod tls;
mod verifiers;
mod versions;
mod well_known;
