#!/usr/bin/env bash
# Measures HTTP programs in Go, Node and Python behind four replicas.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure programs "$@"
