#!/usr/bin/env bash
# Compares the throughput of signed and unsigned requests.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure signed "$@"
