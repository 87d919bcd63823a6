#!/usr/bin/env bash
# Measures the overhead of the session tier on a shop, and of the gate on one statement.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure session "$@"
