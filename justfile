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

# run the lints, and the tests that start no cluster
check:
    .ci/run --quick

# check the repository's conventions: crates, names, links
rules:
    cargo test --package xtask

# run everything that CI runs
ci:
    .ci/run
