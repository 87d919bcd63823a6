#!/usr/bin/env bash
# Compares Quorate with CometBFT, etcd and a server that does nothing.
# `--help` lists the options. Run it on an idle machine.
#
# `--install`, as the first argument, installs wrk and the peers first. It needs Debian, root and Go.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

if [ "${1:-}" = --install ]; then
    shift
    peers=$(realpath -m "${CARGO_TARGET_DIR:-target}/peers/bin")
    if ! { command -v wrk && command -v etcd; } > /dev/null; then
        apt-get update -q
        # RUNLEVEL=1 keeps etcd's service from starting: the benchmark starts its own nodes.
        RUNLEVEL=1 apt-get install -q -y --no-install-recommends wrk etcd-server
    fi
    PATH=$peers:$PATH command -v cometbft > /dev/null ||
        GOBIN=$peers go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.27
    go build -C bench/etcd -o "$peers/etcd-load" .
fi
exec cargo xtask compare "$@"
