#!/usr/bin/env bash
# Measures how the rate grows with the number of groups.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure groups "$@"
