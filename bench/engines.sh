#!/usr/bin/env bash
# The engines side by side, each with as few replicas as survive one fault: 512-byte writes of fresh
# keys over all gateways, a fresh cluster for each row.
#
#   bench/engines.sh                      5 s a row, at 1, 100 and 200 connections
#   SECONDS_A_ROW=2 CONNECTIONS=100 ENGINES="pbft dqpbft" bench/engines.sh
#
# Nothing else may run meanwhile.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."
source bench/cluster.sh

row engine connections requests/s "p50 ms" "p99 ms"
row --- ---: ---: ---: ---:
for connections in ${CONNECTIONS:-1 100 200}; do
    for engine in ${ENGINES:-pbft dqpbft hybster destiny}; do
        if [[ $engine == *bft ]]; then replicas=4; else replicas=3; fi
        start --engine "$engine" --replicas $replicas
        said=$("$QUORATE" bench --output json --target "$(cut -d, -f-$replicas <<< "$gateways")" \
            --payload 512 --connections "$connections" --warm-up 1s \
            --duration "${SECONDS_A_ROW:-5}s")
        row "\`$engine\`, $replicas replicas" "$connections" \
            "$(number requests_per_second <<< "$said")" "$(number p50 <<< "$said")" \
            "$(number p99 <<< "$said")"
    done
done
