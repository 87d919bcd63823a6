//! The [`Service`] trait, its [`Context`] and [`State`], and the built-in services.
//!
//! Every replica runs the service on one HTTP request at a time, in the agreed order. A service
//! must be deterministic: it reads only the request and its context, and keeps all its data in the
//! context's state. It then needs no code for snapshots, state transfer or the state root.
//!
//! | module | job |
//! |---|---|
//! | [`context`] | gives a service the agreed time, index, randomness and state |
//! | [`rng`] | implements the deterministic generator of [`Context::rng`] |
//! | [`state`] | implements the replicated map, with cheap clones and an incremental root |
//! | [`page`] | splits the map into verifiable pages for state transfer |
//! | `crowded`, `assembly` | split a bucket of colliding keys; build a map from pages |
//! | `trie`, `hash` | define the map's layout in memory and its hash tree |
//! | [`kv`] | implements the built-in key-value service |
//! | [`cart`] | implements the built-in shopping cart |
//! | [`elsewhere`] | provides the placeholder for a service that is an HTTP program |
//! | [`services`] | registers a binary's services by name |
//! | [`drive`] | runs a service without replicas, for tests |
//!
//! ```
//! use quorate_service::{Context, Service};
//! use quorate_types::{Request, Response};
//!
//! struct Echo;
//!
//! impl Service for Echo {
//!     fn handle(&mut self, _: &mut Context<'_>, request: &Request) -> Response {
//!         Response::new(200).with_body("application/octet-stream", request.body.clone())
//!     }
//! }
//! ```

mod assembly;
pub mod cart;
pub mod context;
mod crowded;
pub mod drive;
pub mod elsewhere;
mod hash;
pub mod kv;
pub mod page;
pub mod rng;
pub mod services;
pub mod state;
mod trie;

pub use assembly::Assembly;
pub use cart::Cart;
pub use context::Context;
pub use drive::Drive;
pub use elsewhere::Elsewhere;
pub use kv::Kv;
pub use page::{Cursor, Next, Page};
pub use rng::Rng;
pub use services::{ServiceNameError, Services};
pub use state::{CHUNKS, State};

use quorate_types::{Index, Request, Response};

/// A deterministic web service.
///
/// # The contract
/// - The response and all state changes must depend only on the request and the context. Do not use
///   a clock, files, the network, randomness other than [`Context::rng`], the iteration order of a
///   `HashMap`, or error text that differs between builds.
/// - Keep nothing in `self` that later responses depend on. A replica that installs a snapshot
///   creates a new service and gives it only the snapshot's state.
/// - Answer a bad request with an error status such as 400. Never panic: a panic stops every
///   replica.
pub trait Service: Send {
    /// Handles one request. Only the headers that a proof covers or binds pass in either
    /// direction. `docs/reference/http.md` lists them.
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response;

    /// Returns the extra request headers and response headers, in lower case, that proofs cover for
    /// this service. The result must never change. It is announced in `Quorate-Covers`.
    fn coverage(&self) -> (Vec<String>, Vec<String>) {
        (Vec::new(), Vec::new())
    }

    /// Announces the policy that applies from the entry `first` on, after a change of members. It
    /// may be repeated, and earlier entries may still follow. Few services need it.
    fn on_epoch(&mut self, _first: Index, _policy: &str) {}

    /// Returns the tenant to which a key of the state belongs. When a group splits, each half
    /// deletes the keys of the other's tenants, and keeps those without one. The results must never
    /// change.
    ///
    /// Return the tenant percent-decoded. A wrong one can delete the key at its owner.
    fn tenant_of(&self, _key: &[u8]) -> Option<Vec<u8>> {
        None
    }
}

impl<S: Service + ?Sized> Service for Box<S> {
    fn handle(&mut self, cx: &mut Context<'_>, request: &Request) -> Response {
        (**self).handle(cx, request)
    }

    fn coverage(&self) -> (Vec<String>, Vec<String>) {
        (**self).coverage()
    }

    fn on_epoch(&mut self, first: Index, policy: &str) {
        (**self).on_epoch(first, policy);
    }

    fn tenant_of(&self, key: &[u8]) -> Option<Vec<u8>> {
        (**self).tenant_of(key)
    }
}

/// The names of the built-in services.
pub const BUILTIN: [&str; 2] = ["cart", "kv"];

/// Creates the built-in service with this name, if it is in [`BUILTIN`].
#[must_use]
pub fn builtin(name: &str) -> Option<Box<dyn Service>> {
    match name {
        "cart" => Some(Box::new(Cart)),
        "kv" => Some(Box::new(Kv)),
        _ => None,
    }
}
