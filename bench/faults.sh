#!/usr/bin/env bash
# Measures throughput while one replica is faulty.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure faults "$@"
