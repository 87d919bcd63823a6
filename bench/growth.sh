#!/usr/bin/env bash
# Measures throughput by the number of replicas and by the size of the body.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure growth "$@"
