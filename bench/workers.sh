#!/usr/bin/env bash
# Compares a program with four worker processes to one with a single worker, if most requests are
# reads. `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure workers "$@"
