#!/usr/bin/env bash
# Compares layer 2 with the base layer, also on CometBFT if that is installed.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure layer2 "$@"
