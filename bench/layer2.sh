#!/usr/bin/env bash
# Prints layer 2's ratios with their bars. All of them take an hour; `--rows` selects some.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure layer2 "$@"
