#!/bin/sh
# One of four organisations loses its machine and its keys, and the others admit a replacement.
# Here each "machine" is a folder, and all ports are on this host:
#
#   examples/members.sh [PORT]        # the first of five gateways' ports (default 7400)
#
# QUORATE is the binary. docs/guide/members.md explains the steps. CI also runs this script.
set -eu
quorate=${QUORATE:-quorate}
case $quorate in */*) quorate=$(realpath "$quorate") ;; esac
port=${1:-7400}
work=$(mktemp -d)
stop_all() { for file in "$work"/*.pid; do stop "$file" || true; done; wait; }
trap 'stop_all; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
cd "$work"

heading() { printf '\n== %s\n' "$*"; }
fail() { printf 'members.sh: %s\n' "$*" >&2; tail -n 5 ./*.log >&2 || true; exit 1; }

# Repeats a command until it succeeds, for up to a minute.
retry() {
    tries=0
    until "$@" >attempt.log 2>&1; do
        tries=$((tries + 1))
        [ "$tries" -lt 120 ] || fail "timed out: $*"
        sleep 0.5
    done
}

port_of() {
    case $1 in a) i=0 ;; b) i=1 ;; c) i=2 ;; d) i=3 ;; new-c) i=4 ;; esac
    echo $((port + i))
}
gateway() { echo "http://127.0.0.1:$(port_of "$1")"; }
new_member() {
    "$quorate" member new --name "$2" --host 127.0.0.1 --port "$(port_of "$1")" --dir "$1"
    cp "$1/member.toml" "$1.toml"
}
start() {
    "$quorate" start --config "$1/quorate.toml" >>"$1.log" 2>&1 &
    echo $! >"$1.pid"
}
stop() { [ -f "$1" ] && kill -9 "$(cat "$1")" && rm "$1"; }
is_ready_in() {
    "$quorate" status --output json "$(gateway "$2")" |
        grep -E '"ready": ?true' | grep -Eq "\"epoch\": ?$1[,}]"
}
request() {
    url=$(gateway "$1")/kv/order
    shift
    "$quorate" curl --policy first-policy.txt "$@" "$url"
}

heading "four organisations set up a cluster, and a client keeps its policy"
for org in a b c d; do new_member "$org" "org-$org.example/r0"; done
for org in a b c d; do
    "$quorate" init --name shop.example --dir "$org" \
        --member a.toml --member b.toml --member c.toml --member d.toml
    start "$org"
done
for org in a b c d; do retry is_ready_in 0 "$org"; done
cp a/policy.txt first-policy.txt
retry request a -X PUT -d 'two coffees' --save saved

heading "c's machine, r2, is destroyed with its keys; c creates keys on a new one"
stop c.pid
rm -r c
new_member new-c org-c.example/r1

heading "a proposes the replacement; b and d get the ID from a, and accept it"
"$quorate" propose replace r2 --member new-c.toml --config a/quorate.toml >proposal
cat proposal
id=$(sed -n 's/^proposal //p' proposal)
"$quorate" accept "$id" --config b/quorate.toml
"$quorate" proposals "$(gateway b)"
"$quorate" accept "$id" --config d/quorate.toml

heading "the new machine joins as a learner; the members change once it has caught up"
"$quorate" join "$(gateway a)" --policy first-policy.txt --dir new-c
start new-c
for org in a b new-c d; do retry is_ready_in 1 "$org"; done

heading "the cluster tolerates a fault again: d is killed, and the first policy still verifies"
stop d.pid
retry request new-c
request new-c | grep 'two coffees' || fail "the new member does not have the order"

heading "the first policy also audits the log of both epochs"
"$quorate" audit --policy first-policy.txt "$(gateway new-c)"
"$quorate" audit --policy first-policy.txt a/data

heading "clients get the policy chain, which also verifies the exchange from before the change"
"$quorate" policy chain "$(gateway a)" "$(gateway b)" --policy first-policy.txt >chain.txt
"$quorate" verify --policy chain.txt --request saved/request.http --response saved/response.http

heading "the current members prove that exchange too, so it no longer rests on the lost keys"
"$quorate" verify --policy chain.txt --request saved/request.http --response saved/response.http \
    --refresh "$(gateway a)"
