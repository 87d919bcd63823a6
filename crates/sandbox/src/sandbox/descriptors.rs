//! The limit on open files that every program has, from edition 3 on. Operators' own limits differ,
//! and a program that reaches its limit answers differently.

use rustix::process::{Resource, Rlimit, setrlimit};
use std::io;

/// Gives this process and its descendants a limit that they cannot raise.
pub(crate) fn set_limit(limit: u64) -> io::Result<()> {
    Ok(setrlimit(Resource::Nofile, Rlimit { current: Some(limit), maximum: Some(limit) })?)
}
