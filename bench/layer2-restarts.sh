#!/usr/bin/env bash
# Kills a sequencer every minute at full load, and checks that every soft response becomes final.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure layer2-restarts "$@"
