//! Runs a service written in Rust behind a quorum of replicas.
//!
//! A service is a type that implements one method. [`Program`] turns it into a binary with all of
//! `quorate`'s commands, such as `dev`, `init`, `start`, `curl` and `audit`.
//!
//! ```no_run
//! use quorate::{Context, Program, Request, Response, Service};
//! use std::process::ExitCode;
//!
//! struct Echo;
//!
//! impl Service for Echo {
//!     fn handle(&mut self, _: &mut Context<'_>, request: &Request) -> Response {
//!         Response::new(200).with_body("application/octet-stream", request.body.clone())
//!     }
//! }
//!
//! fn main() -> ExitCode {
//!     Program::new().service("echo", || Echo).run()
//! }
//! ```
//!
//! [`Service`] lists the rules that keep a service deterministic. [`Drive`] runs a service without
//! replicas, for tests.

pub use quorate_cli::Program;
pub use quorate_service::{Context, Drive, Rng, Service, State};
pub use quorate_types::{Index, Request, Response, UnixMillis};
