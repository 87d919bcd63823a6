//! Reports the tests that a machine cannot run. Only tests use this crate.

use std::{
    collections::BTreeSet,
    env,
    fmt::Display,
    io::{self, Write as _},
    sync::{Mutex, PoisonError},
};

/// Says that a test, or a part of it, is skipped. Each reason is printed once.
pub fn skip(reason: impl Display) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    // The harness may be in the middle of a line.
    let line = format!("\nskipped tests: {reason}\n");
    if PRINTED.lock().unwrap_or_else(PoisonError::into_inner).insert(line.clone()) {
        // The harness hides what a passing test writes with `eprintln!`.
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// Like [`skip`], for something that CI must not lack.
///
/// # Panics
/// If the environment variable has the value `required`.
#[track_caller]
pub fn skip_unless_required(variable: &str, reason: impl Display) {
    assert!(env::var(variable).as_deref() != Ok("required"), "{variable}=required, but {reason}");
    skip(reason);
}

/// Like [`skip`], for a mechanism of the sandbox or the tracer.
#[track_caller]
pub fn skip_for_mechanism(is_default: bool, reason: impl Display) {
    if is_default { skip_unless_required("QUORATE_MECHANISMS", reason) } else { skip(reason) }
}
