#!/usr/bin/env bash
# tour.sh [BINARY [PORT [README.md]]] runs the commands of README.md and docs/guide/tour.md, or only
# of the first, against temporary clusters, and checks their output. Each command must be on its
# page verbatim; only the binary, ports and folders are replaced. The gateways' ports start at PORT
# (default 7400). PORT + 100 and + 200 must also be free.
set -euo pipefail
cd "$(dirname "$0")/.."
binary=$(realpath "${1:-target/quick/quorate}") port=${2:-7400} last_page=${3:-}
[ -x "$binary" ] || { echo "tour: $binary is missing; run cargo build --profile quick" >&2; exit 2; }
work=$(mktemp -d)
export XDG_CONFIG_HOME=$work/config PATH="$work/bin:$PATH"
mkdir -p "$work/bin" && ln -s "$binary" "$work/bin/quorate"

dev='' step='' reason=''
finish() {
  status=$?
  if [ -n "$dev" ]; then
    kill -TERM "$dev" 2>/dev/null || true
    wait "$dev" 2>/dev/null || true
  fi
  [ $status -eq 0 ] || report_failure
  rm -rf "$work"
}
# Prints the end of the cluster's logs and of the last command's output, and the reason.
report_failure() {
  {
    for file in "$work"/{cluster/r?/replica.log,dev.{out,err},out,err}; do
      [ -s "$file" ] || continue
      echo "--- the end of ${file#"$work/"}"
      tail -n 10 "$file"
    done
    echo "tour: failed${step:+ at: $step}${reason:+: $reason}"
  } >&2
}
trap finish EXIT

fail() { reason=$*; exit 1; }

# require_on_page COMMAND: fails unless the page has this line.
require_on_page() {
  step=$1
  grep -qxF -- "$1" "$page" || fail "$page has no such line"
}
# substitute COMMAND: prints the command with this run's binary, ports and folders.
substitute() {
  local command=$1
  command=${command/#cargo run --profile quick --locked -- /quorate }
  command=${command#target/quick/}
  command=${command//PID/${primary_pid:-}}
  command=${command//cluster\//$work/cluster/}
  command=${command// x\// $work/x/}
  command=${command// x / $work/x }
  for i in 0 1 2 3; do command=${command//:740$i/:$((port + i))}; done
  case $command in
    "quorate dev "*) command+=" --port $port" ;;
    "quorate fault "*) command+=" --url http://127.0.0.1:$((port + 100))" ;;
  esac
  echo "$command"
}
# step EXIT COMMAND: runs a command of the page, which must exit with code EXIT.
step() {
  local expected=$1 command got=0
  require_on_page "$2"
  command=$(substitute "$2")
  echo "\$ $command"
  bash -c "$command" >"$work/out" 2>"$work/err" || got=$?
  cat "$work/err" "$work/out" | cut -c1-200
  [ "$got" -eq "$expected" ] || fail "exited with $got instead of $expected"
}
# expect FILE PATTERN: fails unless a line of the step's `out` or `err` matches the extended regex.
expect() { grep -qE -- "$2" "$work/$1" || fail "$1 has no line that matches: $2"; }

# start_cluster COMMAND: runs `quorate dev` in the background, and waits until it is ready.
start_cluster() {
  echo "\$ $1 &"
  : >"$work/dev.out"
  bash -c "exec $1" >"$work/dev.out" 2>"$work/dev.err" &
  dev=$!
  for _ in $(seq 600); do
    grep -qE '^ready: |"event":"ready"' "$work/dev.out" && return
    kill -0 "$dev" 2>/dev/null || { code=0; wait "$dev" || code=$?; fail "dev exited with $code"; }
    sleep 0.1
  done
  fail "dev was not ready within 60 s"
}
stop_cluster() {
  kill -TERM "$dev" && wait "$dev" && dev= || fail "dev did not exit cleanly"
  for i in 0 1 2 3; do
    ! (exec 3<>"/dev/tcp/127.0.0.1/$((port + i))") 2>/dev/null ||
      fail "port $((port + i)) is still open"
  done
}

verified='^verified: 3 of 4 replicas, entry [0-9]+, [0-9]+\.[0-9] ms \(development keys\)$'

page=README.md
first=$(grep -m1 '^cargo run --profile quick --locked -- dev ' $page) || fail "$page starts no cluster"
mapfile -t commands < <(grep '^target/quick/quorate ' $page)
[ ${#commands[@]} -eq 4 ] || fail "$page must post an order, read it, inject a fault, and read again"
start_cluster "$(substitute "$first")"
for request in "${commands[@]:0:2}"; do
  step 0 "$request"
  expect err "$verified"
  expect out '^\{"id": 1, '
  require_on_page "$(cat "$work/out")"
done
step 0 "${commands[2]}"
step 3 "${commands[3]}"
require_on_page "$(head -n 1 "$work/err")"
stop_cluster
[ "$page" != "$last_page" ] || exit 0

page=docs/guide/tour.md
require_on_page 'quorate dev --dir cluster'
start_cluster "$(substitute "$step/") --output json"
step 0 'quorate curl -X PUT -d hello http://127.0.0.1:7400/kv/greeting'
expect err '^verified: 3 of 4 replicas, entry 1, [0-9]+\.[0-9] ms \(development keys\)$'
step 0 'quorate curl --save x http://127.0.0.1:7401/kv/greeting'
expect out '^hello$'
expect err "$verified"
step 0 'quorate verify --policy cluster/policy.txt --request x/request.http --response x/response.http'
expect out '^verified: 3 of 4 replicas, entry [0-9]+ \(development keys\)$'
step 0 'docs/verify.sh x cluster/policy.txt'
expect out 'verified'

step 0 'quorate fault set r2 --corrupt-responses'
step 0 'quorate curl http://127.0.0.1:7400/kv/greeting'
expect err "$verified"
step 3 'quorate curl http://127.0.0.1:7402/kv/greeting'
expect err '^error\['
[ ! -s "$work/out" ] || fail "an unverified response was printed"
step 0 'quorate status http://127.0.0.1:7400'
expect out '^DIVERGENT: +r2: '
step 0 'quorate status --output json http://127.0.0.1:7400 | quorate verify --policy cluster/policy.txt --evidence -'
expect out '^convicted: r2 \(.*\) of wrong-result: '
step 0 'quorate fault clear r2'

primary=$(quorate status --output json "http://127.0.0.1:$port" | grep -oE '"primary":[0-9]+' | cut -d: -f2)
replica=$(grep '"event":"ready"' "$work/dev.out" | grep -oE '\{[^{}]*\}' | grep -E "\"id\":$primary\b")
primary_pid=$(grep -oE '"pid":[0-9]+' <<<"$replica" | cut -d: -f2)
step 0 'kill -9 PID'
step 0 'quorate curl http://127.0.0.1:7401/kv/greeting'
expect err "$verified"

step 0 'quorate audit --policy cluster/policy.txt http://127.0.0.1:7401'
expect out '^audited: .* re-executed, all state roots equal'

stop_cluster
echo "tour: done"
