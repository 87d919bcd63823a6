//! Tests the public API of the `proof` crate.

#[cfg(feature = "aggregate")]
mod aggregate;
mod calls;
mod certificate;
mod client_signing;
mod decoders;
mod epochs;
mod example;
mod groups;
mod invalid_files;
mod invalid_headers;
mod invalid_policies;
mod invalid_proofs;
mod mutation;
#[path = "../oracles/mod.rs"]
mod oracles;
mod properties;
mod reads;
mod request_form;
mod saved_epochs;
mod sealed;
mod second_opinion;
mod stable;
mod verify_sh;
