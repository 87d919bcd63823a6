#!/usr/bin/env bash
# Measures what replicas add to the cost of a Go program and of Flask.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure overhead "$@"
