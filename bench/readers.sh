#!/usr/bin/env bash
# Measures what signatures cost an audit, and what a thousand watchers cost the writers.
# QUORATE names the binary, and QUORATE_PORT the first port. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[ -n "${QUORATE:-}" ] || cargo build --locked --release --package quorate-cli
exec python3 -B bench/readers.py "${QUORATE:-target/release/quorate}" "${QUORATE_PORT:-7400}"
