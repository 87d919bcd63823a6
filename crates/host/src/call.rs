//! Sends one request to an instance, and normalizes its response.

pub(super) mod coding;
pub(super) mod connection;
pub(super) mod foreign_text;
pub(super) mod git;
pub(super) mod in_flight;
pub(super) mod instance;
pub(super) mod urls;
