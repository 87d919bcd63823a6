//! Sends one request to an instance, and normalizes its response.

mod coding;
pub(super) mod connection;
pub(super) mod foreign_text;
mod git;
mod in_flight;
pub(super) mod instance;
#[cfg(test)]
mod routes;
mod timed;
pub(super) mod urls;
