# `just` lists these recipes. Each one only wraps ordinary commands.

_default:
    @just --list --unsorted

# run four replicas on this machine until Ctrl-C
dev *OPTIONS:
    cargo run --release -- dev {{OPTIONS}}

# run all tests except the slow ones
test:
    cargo test --workspace

# run the tests that are too slow for daily use
slow *OPTIONS:
    cargo xtask slow {{OPTIONS}}

# run the quick checks before a merge: formatting, lints, documentation
check:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets -- -D warnings
    RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps

# check the repository's conventions: crates, names, links
rules:
    cargo test --package xtask

# run everything that CI runs
ci:
    .ci/run
