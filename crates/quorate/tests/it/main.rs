//! Runs the example as a user would: one binary with a Rust service behind four replicas.

mod program;

/// This runs the example's own tests.
#[allow(dead_code)]
#[path = "../../../../examples/counter.rs"]
mod counter;

#[test]
fn the_example_has_under_100_lines() {
    assert!(include_str!("../../../../examples/counter.rs").lines().count() < 100);
}
