#!/usr/bin/env bash
# Measures what it costs to write and to verify a proof.
# `--help` lists the options. Run it on an idle machine.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
exec cargo xtask measure proofs "$@"
