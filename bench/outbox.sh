#!/usr/bin/env bash
# Measures what an empty outbox costs, the delay and rate of calls, and the memory for a backlog.
# QUORATE names the binary, and QUORATE_PORT the first port. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
[ -n "${QUORATE:-}" ] || cargo build --locked --release --package quorate-cli
exec python3 -B bench/outbox.py "${QUORATE:-target/release/quorate}" "${QUORATE_PORT:-7400}"
