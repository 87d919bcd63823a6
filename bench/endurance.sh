#!/usr/bin/env bash
# Measures a replica's memory and disk use after a million writes.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure endurance "$@"
