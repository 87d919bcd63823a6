#!/bin/sh
# Runs shop.mjs in two groups: first by splitting a plain `quorate dev` cluster, and then as four
# organisations, which each have one replica in each group. Each "machine" is a folder, and all
# ports are on this host:
#
#   examples/groups/check.sh QUORATE_BINARY
#
# It needs Node 20 and curl, and uses the 400 ports from $QUORATE_PORT, or from 6020.
set -eu
[ $# -eq 1 ] || { echo "usage: $0 QUORATE_BINARY" >&2; exit 2; }
quorate=$(realpath "$(command -v "$1" || echo "$1")")
here=$(realpath "$(dirname "$0")")
port=${QUORATE_PORT:-6020}
work=$(mktemp -d)
pids=''
stop_all() { for pid in $pids; do kill "$pid" 2>/dev/null || true; done; wait; pids=''; }
trap 'stop_all; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
cd "$work"
export XDG_CONFIG_HOME="$work/config"

heading() { printf '\n== %s\n' "$*"; }
fail() { printf 'check.sh: %s\n' "$*" >&2; tail -n 5 ./*.log >&2 || true; exit 1; }

# Repeats a command until it succeeds, for up to two minutes.
retry() {
    deadline=$(($(date +%s) + 120))
    until "$@" >attempt.out 2>&1; do
        for pid in $pids; do kill -0 "$pid" 2>/dev/null || fail "a process has ended"; done
        [ "$(date +%s)" -lt "$deadline" ] || { cat attempt.out >&2; fail "timed out: $*"; }
        sleep 0.5
    done
}

# Gateways 0 to 3 belong to g0, and 4 to 7 belong to g1.
gateway() { echo "http://127.0.0.1:$((port + $1))"; }
page() { curl --fail --silent --max-time 10 "$(gateway "$1")/.well-known/quorate/$2"; }
is_ready() { page "$1" readyz; }
is_in_group() { page "$1" status | grep "\"group\":\"$2\""; }
customer() { node "$here/customer.mjs" "$@" || fail "the customer failed: $*"; }

by='path:/shops/{tenant}' run='node shop.mjs'
mkdir v1 v2
cp "$here/shop.mjs" v1
sed 's/^const VERSION = 1;/const VERSION = 2;/' v1/shop.mjs >v2/shop.mjs

heading "a development cluster starts with eight replicas, and without groups"
"$quorate" dev --replicas 8 --run "$run" --files v1 \
    --dir cluster --port "$port" --output json >dev.log 2>&1 &
pids=$!
retry grep -q '"gateways"' dev.log

heading "a user logs in once, and opens two shops"
customer cluster/policy.txt "$(gateway 0)" open

heading "an operator plans a split and proposes it, and five more accept"
"$quorate" groups plan --by "$by" --shared '/*' --config cluster/r0/quorate.toml
"$quorate" propose split --by "$by" --shared '/*' --second r4,r5,r6,r7 \
    --config cluster/r0/quorate.toml --output json >split.log || fail "the proposal failed"
id=$(sed -n 's/.*"proposal":"\([^"]*\)".*/\1/p' split.log)
for i in 1 2 3 4 5; do
    "$quorate" accept "$id" --config "cluster/r$i/quorate.toml" >accept.log 2>&1 ||
        fail "r$i did not accept"
done
for i in 0 1 2 3 4 5 6 7; do retry is_in_group "$i" "g$((i / 4))"; retry is_ready "$i"; done

heading "with the new policy, the user finds a shop in each group through one gateway"
"$quorate" policy chain "$(gateway 0)" "$(gateway 4)" --policy cluster/policy.txt >chain.txt
"$quorate" policy show --raw --policy chain.txt >bundle.txt
customer bundle.txt "$(gateway 0)" read 1

heading "a path is refused if the program might read another tenant in it than the gateway does"
for path in /shops/coffee/../tea '/static/..;/shops/tea' /Shops/tea /shops/tea.json; do
    status=$(curl --silent --show-error --max-time 60 --path-as-is --output refusal.log \
        --write-out '%{http_code}' "$(gateway 0)$path")
    [ "$status" = 400 ] || fail "$path got status $status"
    grep -q '"tenant-ambiguous"' refusal.log || fail "$path got another refusal"
    echo "$path: 400 tenant-ambiguous"
done

heading "one command deploys the next version to both groups, which keep their shops"
"$quorate" deploy --run "$run" --files v2 --output json "$(gateway 0)" >deploy.log ||
    fail "the deployment failed"
for group in g0 g1; do
    grep "\"group\":\"$group\"" deploy.log || fail "the deployment did not report $group"
done
customer bundle.txt "$(gateway 4)" read 2
stop_all

heading "four organisations each create keys for both groups, and publish two files"
port=$((port + 10)) i=0
mkdir a b c d public
set --
for group in g0 g1; do
    for org in a b c d; do
        (cd "$org" && "$quorate" member new --group "$group" --name "org-$org.example/$group" \
            --host 127.0.0.1 --port $((port + i)) --dir "$group")
        cp "$org/$group/member.toml" "public/$org-$group.toml"
        set -- "$@" --member "../public/$org-$group.toml"
        i=$((i + 1))
    done
done

heading "each sets up its replicas from all eight files, and all compare one fingerprint"
for org in a b c d; do
    cp -R v1 v2 "$org"
    for group in g0 g1; do
        (cd "$org" && "$quorate" init --name shop.example --by "$by" --shared '/*' --run "$run" \
            --files v1 --dir "$group" "$@") >init.log 2>&1 || fail "init failed at $org/$group"
        grep '^fingerprint' init.log >"$org/$group.fingerprint"
        cmp a/g0.fingerprint "$org/$group.fingerprint" || fail "the fingerprints differ"
        cmp a/g0/policy.txt "$org/$group/policy.txt" || fail "the policies differ"
    done
done
cat init.log

heading "all eight replicas start, and one policy file verifies the responses of both groups"
for org in a b c d; do
    for group in g0 g1; do
        (cd "$org" && exec "$quorate" start --config "$group/quorate.toml") \
            >"$org-$group.log" 2>&1 &
        pids="$pids $!"
    done
done
for i in 0 1 2 3 4 5 6 7; do retry is_ready "$i"; done
customer a/g0/policy.txt "$(gateway 5)" open
customer a/g0/policy.txt "$(gateway 2)" read 1

heading "each organisation deploys the next version to both of its replicas"
for org in a b c d; do
    (cd "$org" && "$quorate" deploy --config g0/quorate.toml --config g1/quorate.toml \
        --run "$run" --files v2) || fail "the deployment failed at $org"
done
customer a/g0/policy.txt "$(gateway 3)" read 2
heading passed
