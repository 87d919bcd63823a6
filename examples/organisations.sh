#!/bin/sh
# Four organisations set up one cluster. Their private keys never leave their machines. Here each
# "machine" is a folder, and all ports are on this host:
#
#   examples/organisations.sh [PORT]        # the first gateway's port (default 7400)
#
# QUORATE is the binary. The tests also run this script.
set -eu
quorate=${QUORATE:-quorate}
port=${1:-7400}
work=$(mktemp -d)
pids='' pid='' pid_b='' pid_d=''
trap 'for pid in $pids; do kill "$pid" 2>/dev/null || true; done; wait; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM

heading() { printf '\n== %s\n' "$*"; }
fail() { printf 'organisations.sh: %s\n' "$*" >&2; tail -n 5 "$work"/*/log >&2 || true; exit 1; }

# Repeats a command until it succeeds, for up to a minute.
retry() {
    tries=0
    until "$@" >"$work/attempt.log" 2>&1; do
        tries=$((tries + 1))
        [ "$tries" -lt 120 ] || { cat "$work/attempt.log" >&2; fail "timed out: $*"; }
        sleep 0.5
    done
}

heading "each organisation creates its keys, and a public file for the others"
i=0
for org in a b c d; do
    mkdir "$work/$org"
    (cd "$work/$org" && "$quorate" member new --name "org-$org.example/r0" --host 127.0.0.1 \
        --port $((port + i)) --dir replica)
    i=$((i + 1))
done
for org in a b c d; do
    for other in a b c d; do cp "$work/$other/replica/member.toml" "$work/$org/$other.toml"; done
done

heading "each runs the same command in its own folder, and they compare fingerprints"
set_up() {
    (cd "$work/$1" && "$quorate" init --name shop.example --dir replica \
        --member a.toml --member b.toml --member c.toml --member d.toml)
}
for org in a b c d; do
    set_up "$org" | tee "$work/$org/init.out"
    grep '^fingerprint' "$work/$org/init.out" >"$work/$org/fingerprint"
    cmp "$work/a/fingerprint" "$work/$org/fingerprint" || fail "the fingerprint differs at $org"
done

start() {
    (cd "$work/$1" && exec "$quorate" start --config replica/quorate.toml) >>"$work/$1/log" 2>&1 &
    pids="$pids $!"
    eval "pid_$1=$!"
}
gateway() { case $1 in a) i=0 ;; b) i=1 ;; c) i=2 ;; d) i=3 ;; esac; echo "http://127.0.0.1:$((port + i))"; }
request() {
    org=$1
    shift
    "$quorate" curl --policy "$work/a/replica/policy.txt" "$@" "$(gateway "$org")/kv/order"
}
is_ready() { "$quorate" status --output json "$(gateway "$1")" | grep -Eq '"ready": ?true'; }

heading "the first start needs all four; until then, the others report which one is missing"
for org in a b c; do start "$org"; done
retry grep -q 'missing: r3 (org-d.example/r0 at ' "$work/a/log"
start d
for org in a b c d; do retry is_ready "$org"; done

heading "a takes an order; then b is killed, restarts and catches up"
retry request a -X PUT -d 'two coffees'
kill -9 "$pid_b"
request c
start b
retry is_ready b

heading "d loses everything except its keys, and runs the same command again"
kill "$pid_d"
wait "$pid_d" || true
rm -r "$work/d/replica/data" "$work/d/replica/quorate.toml" "$work/d/replica/policy.txt"
set_up d | grep '^fingerprint' | cmp - "$work/a/fingerprint" || fail "the fingerprint changed"
start d
retry grep -q 'disk-lost' "$work/d/log"
retry is_ready d

heading "d's response is verified, and then verified again offline, which anyone can do"
request d --save "$work/saved" | grep -q 'two coffees' || fail "d does not have the order"
"$quorate" verify --policy "$work/b/replica/policy.txt" \
    --request "$work/saved/request.http" --response "$work/saved/response.http"
