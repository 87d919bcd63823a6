#!/usr/bin/env bash
# Compares the time per write of a program at one replica with that of the program alone.
# `--help` lists the options. Run it on an idle machine with at least two cores.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure serial "$@"
