#!/usr/bin/env bash
# What a proof costs those who verify it, and those who add it;
# see `cargo xtask measure --help`. Nothing else may run meanwhile.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

cargo build --profile dist --locked --package quorate-cli
cargo build --profile dist --locked --package quorate-gateway --example proof_cost
exec cargo xtask measure proofs "$@"
