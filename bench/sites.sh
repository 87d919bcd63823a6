#!/usr/bin/env bash
# Compares steward with pbft across three sites.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure sites "$@"
