#!/usr/bin/env bash
# Measures latency at fixed request rates.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure latency "$@"
