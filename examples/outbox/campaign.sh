#!/usr/bin/env bash
# Checks that each order gives exactly one charge, while replicas are killed and the bank is down.
# Afterwards, a restart of all replicas, a lost disk and an audit must send nothing.
#
#   examples/outbox/campaign.sh QUORATE_BINARY [ORDERS]
#
# It needs Node 20, curl and jq, and uses the 400 ports from $QUORATE_PORT, or from 21500.
set -euo pipefail
[ $# -ge 1 ] || { echo "usage: $0 QUORATE_BINARY [ORDERS]" >&2; exit 2; }
quorate=$(realpath "$(command -v "$1")")
here=$(realpath "$(dirname "$0")")
orders=${2:-1000} port=${QUORATE_PORT:-21500} sent=0 received=0
bank=http://127.0.0.1:$((port + 310))/v1
work=$(mktemp -d)
key=$(cat /proc/sys/kernel/random/uuid)
declare -A pids
trap 'kill "${pids[@]}" 2>/dev/null || true; wait' EXIT
trap 'exit 1' INT TERM
cd "$work"
export XDG_CONFIG_HOME="$work/config"

heading() { printf '%4d s: %s\n' "$SECONDS" "$*"; }
fail() { echo "campaign.sh: $*; the logs are in $work" >&2; exit 1; }

# Repeats a command until it succeeds, for up to ten minutes.
retry() {
    local deadline=$((SECONDS + 600))
    until "$@" >attempt.log 2>&1; do
        [ "$SECONDS" -lt "$deadline" ] || fail "timed out: $*"
        sleep 1
    done
}

ask() { curl --fail --silent --show-error --max-time 30 "$@"; }
gateway() { echo "http://127.0.0.1:$((port + $1))"; }
page() { ask "$(gateway "$1")/.well-known/quorate/$2"; }
is_serving() { page "$1" readyz && page "$1" status | grep '"in-step"'; }
is_settled() { ask "$(gateway 0)/orders" | jq --exit-status '(.charging or .open) | not'; }
count() { ask "$bank/counts" | jq ".$1"; }

start() {
    local i
    for i; do
        "$quorate" start --config "cluster/r$i/quorate.toml" >>"r$i.log" 2>&1 &
        pids[$i]=$!
    done
    for i; do retry is_serving "$i"; done
}

start_bank() {
    node "$here/bank.mjs" "$bank" cluster/policy.txt ledger.jsonl >>bank.log 2>&1 &
    pids[bank]=$!
    retry count charges
}

crash() {
    local name
    for name; do
        kill -KILL "${pids[$name]}"
        wait "${pids[$name]}" || true
        unset "pids[$name]"
    done 2>/dev/null
}

# Orders through a gateway, until this percentage of all orders is sent.
order() {
    local url
    url=$(gateway "$1")/orders
    for (( ; sent < orders * $2 / 100; sent++)); do
        retry ask --header "Idempotency-Key: $key-$sent" --json '{"pay": true}' "$url"
    done
}

"$quorate" init --dir cluster --port "$port" --run 'EXPIRY_S=20 node shop.mjs' --files "$here" \
    --outbox --destination bank "$bank" confirmed >init.log 2>&1 || fail "init failed"
start_bank
start 0 1 2 3
retry ask --header "Idempotency-Key: $key" --json '{}' "$(gateway 0)/orders"
order 0 20

for victim in 0 1 2 3; do
    heading "r$victim is killed after $sent orders"
    crash "$victim"
    order $(((victim + 1) % 4)) $((30 + 15 * victim))
    start "$victim"
    order "$victim" $((35 + 15 * victim))
done

heading "the bank is killed after $sent orders and $(count charges) charges, for at least 20 s"
received=$(count received)
crash bank
order 0 100
sleep 20
start_bank
retry is_settled
states=$(ask "$(gateway 0)/orders")
heading "$states, $(count charges) charges, about $((received + $(count received))) calls"
[ "$states" = "{\"expired\":1,\"paid\":$orders}" ] || fail "the shop's counts are wrong"
jq --slurp --exit-status "map(.[1][1].order) | sort == [range(2; $orders + 2)]" ledger.jsonl \
    >/dev/null || fail "an order was not charged exactly once"

# An attempt that has already begun may take 10 s.
sleep 10
received=$(count received)
heading "all replicas are killed"
crash 0 1 2 3
start 0 1 2 3
heading "r2 loses its disk"
crash 2
mv cluster/r2/data lost-data
start 2
heading "an audit executes the log again"
"$quorate" audit --policy cluster/policy.txt --config cluster/r1/quorate.toml cluster/r1/data ||
    fail "the audit failed"
# The last of four replicas would have its turn after 180 s.
sleep 185
[ "$(count received)" = "$received" ] || fail "a settled call was sent again"
[ "$(ask "$(gateway 2)/orders")" = "$states" ] || fail "the shop's counts have changed"
heading "passed: $(count charges) charges, and no settled call was sent again"
kill "${pids[@]}"
wait
pids=()
rm -rf "$work"
