#!/usr/bin/env bash
# Measures what checkpoints, restarts, new members and backups cost a service with a large state.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
exec python3 "$(dirname "${BASH_SOURCE[0]}")/state.py" "$@"
