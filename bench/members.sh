#!/usr/bin/env bash
# Measures how long writes pause while members change, and what many changes cost a replica.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec python3 bench/members.py "$@"
