#!/usr/bin/env bash
# Measures what the mechanisms `settle` and `timers` cost Flask and Java.
# `--help` lists the options. Run it on an idle machine with at least two cores.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure timers "$@"
