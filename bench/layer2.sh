#!/usr/bin/env bash
# Layer 2 beside the base layer, in one run on this machine: 512-byte writes of fresh keys.
#
#   bench/layer2.sh                       5 s a row, at 1, 100 and 200 connections
#   SECONDS_A_ROW=2 CONNECTIONS="1 100" bench/layer2.sh
#   UNSYNCED=1 bench/layer2.sh            answers when both members have written, not synced
#
# Where CometBFT is installed, it is measured too: by its own interface, as the engine of the base
# layer, and with layer 2 on that.
#
# A row of layer 2 ends when the last of its requests is final, and counts that time too. Every
# soft answer of the run must be final in the end. Nothing else may run meanwhile.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

SECONDS_A_ROW=${SECONDS_A_ROW:-5}
CONNECTIONS=${CONNECTIONS:-1 100 200}
source bench/cluster.sh

heights() {
    curl -s "http://127.0.0.1:$((PORT + 4))/.well-known/quorate/status"
}

# Waits until all is final. A sequencer counts a place as final only where the quorum's outcome is
# the promised one, and logs every promise that it takes back.
settle() {
    local status until=$((SECONDS + 60))
    while [ $SECONDS -lt $until ]; do
        status=$(heights)
        ! grep -h "ordered again" "$folder"/cluster/s?/sequencer.log >&2 || break
        [ "$(number final <<< "$status")" != "$(number soft <<< "$status")" ] || return 0
        sleep 0.02
    done
    echo "not every soft answer became final as it was promised: $status" >&2
    exit 1
}

load() {
    "$QUORATE" bench --output json --payload 512 --connections "$1" --warm-up 1s \
        --duration "${SECONDS_A_ROW}s" "${@:2}"
}

file=$folder/sync
sync_us=$(python3 - "$file" << 'PYTHON'
import os, sys, time
file, times = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT), []
for _ in range(100):
    start = time.perf_counter()
    os.write(file, bytes(4096))
    os.fdatasync(file)
    times.append(time.perf_counter() - start)
print(round(sorted(times)[50] * 1e6))
PYTHON
)
echo "4 KiB appended and synced in $sync_us us at the median"
echo
row system connections requests/s "p50 ms" "p99 ms"
row --- ---: ---: ---: ---:

# Rows of the replicas' own gateways.
base() {
    start "${@:2}"
    for connections in $CONNECTIONS; do
        said=$(load "$connections" --target "$gateways")
        row "$1" "$connections" "$(number requests_per_second <<< "$said")" \
            "$(number p50 <<< "$said")" "$(number p99 <<< "$said")"
    done
}

# Rows of a sequencer before them.
layered() {
    start --layer2 ${UNSYNCED:+--layer2-unsynced} "${@:2}"
    for connections in $CONNECTIONS; do
        before=$(heights | number soft)
        began=$(date +%s%N)
        said=$(load "$connections" --unproven --target "http://127.0.0.1:$((PORT + 4))")
        settle
        after=$(heights | number final)
        settled=$(((after - before) * 1000000000 / ($(date +%s%N) - began)))
        row "$1" "$connections" "$settled" \
            "$(number p50 <<< "$said")" "$(number p99 <<< "$said")"
    done
}

# Rows of CometBFT alone, whose clients wait until their transaction is committed.
direct() {
    stop
    CARGO_TERM_QUIET=true cargo xtask compare --only cometbft-tuned --rounds 1 --payload 512 \
        --connections "${CONNECTIONS// /,}" --seconds "$SECONDS_A_ROW" --dir "$folder/direct" \
        > "$folder/direct.log" || { cat "$folder/direct.log" >&2 && exit 1; }
    python3 - "$folder/direct/compare.json" << 'PYTHON'
import json, sys
for row in json.load(open(sys.argv[1]))["rows"]:
    if row["to"] == "all":
        figures = [row[it] for it in ("connections", "requests_per_second", "p50_ms", "p99_ms")]
        print("| CometBFT by its own interface |", " | ".join(str(it) for it in figures), "|")
PYTHON
}

base "base layer"
layered "layer 2, soft answers; all settled"
PATH=$PATH:${GOPATH:-$HOME/go}/bin
if command -v cometbft > /dev/null; then
    direct
    base "base layer, ordered by CometBFT" --engine cometbft
    layered "layer 2 on CometBFT, soft answers; all settled" --engine cometbft
else
    echo "left out: CometBFT is not installed" >&2
fi
stop
