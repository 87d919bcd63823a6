#!/usr/bin/env bash
# Tests the session tier as it runs on several hosts: a gate, three sidecars and two client sides,
# with signed votes and TLS on every connection. The program uses postgres.js. The test restarts one
# instance, pauses another, kills the gate, and repeats a client's request. Then it deploys under
# load, and lets the program hang.
#
#   examples/session/hosts/check.sh
#
# QUORATE is the binary, NODE_MODULES a folder with the package postgres. It needs PostgreSQL 13 or
# newer, openssl and curl, and uses PORT (default 8230) and the next ten ports.

set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
quorate=$(command -v "${QUORATE:-quorate}")
port=${PORT:-8230}
PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin 2> /dev/null | tail -1)

# shellcheck source=examples/session/postgres.sh
source "$here/../postgres.sh"
cd "$dir"
for name in host other; do
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 1 \
        -subj "/CN=$name" -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE \
        -keyout $name.key -out $name.pem 2> /dev/null
done
[ "$(id -u)" != 0 ] || chown postgres host.key
start_postgres "$port" -F -c ssl=on -c "ssl_cert_file=$dir/host.pem" -c "ssl_key_file=$dir/host.key"
tls=(--tls-cert host.pem --tls-key host.key)
database="postgres://shop@127.0.0.1:$port/postgres?sslmode=verify-full&sslrootcert=$dir/host.pem"
psql -qX "$database" << 'SQL'
CREATE TABLE bookings (id serial, amount int);
CREATE FUNCTION book(int) RETURNS int LANGUAGE sql
    AS 'INSERT INTO bookings (amount) VALUES ($1) RETURNING id';
SQL
mkdir program && cp "$here/ledger.mjs" program && ln -s "$NODE_MODULES" program/node_modules
"$quorate" session --make-keys keys > /dev/null

fail() { echo "hosts: $1" && tail -n 20 ./*.log && exit 1; }

# expect WHAT PATTERN TEXT
expect() { grep -q -- "$2" <<< "$3" || fail "$1: $3"; }

# await WHAT COMMAND..
await() {
    local deadline=$((SECONDS + 100))
    until "${@:2}"; do
        [ $SECONDS -lt $deadline ] || fail "$1 never came"
        sleep 0.1
    done
}

# start NAME ARGUMENT..: runs a quorate command in the background.
declare -A pid
start() {
    : > "$1.log"
    "$quorate" "${@:2}" "${tls[@]}" >> "$1.log" 2>&1 &
    pids+=($!) pid[$1]=$!
}
# stop SIGNAL NAME: stops a process, and fails if it has already exited.
stop() {
    kill "-$1" "${pid[$2]}" || fail "$2 has already exited"
    wait "${pid[$2]}" 2> /dev/null || [ "$1" = KILL ] || fail "$2 did not stop cleanly"
}
wait_ready() {
    for name in "$@"; do
        until grep -q ^ready "$name.log"; do
            kill -0 "${pid[$name]}" || fail "$name exited"
            sleep 0.1
        done
    done
}
gate() {
    start gate gate --listen "127.0.0.1:$((port + 1))" --keys keys/gate.keys --upstream "$database"
    wait_ready gate
}
url() { echo "postgres://r$1:$(sed -n "$(($1 + 1))p" gate/passwords)@127.0.0.1:$((port + 1))/postgres"; }
# sidecar NUMBER [SET OPTION..]: starts an instance of the set r, or of the newer set n.
sidecar() {
    local set=${2:-r}
    start "$set$1" session --run 'node ledger.mjs {port}' --files program --key "keys/r$1" \
        --listen "127.0.0.1:$((first_port[$set] + $1))" "${@:3}" \
        --database "$(url "$1")?sslmode=verify-full&sslrootcert=$dir/host.pem"
}
declare -A first_port=([r]=$((port + 2)) [n]=$((port + 8)))
# side NUMBER SET [OPTION..]: starts a client side in front of a set.
side() {
    local replicas=() i
    for i in 0 1 2; do replicas+=(--replica "https://127.0.0.1:$((first_port[$2] + i))"); done
    start "side$1" session "${replicas[@]}" --cacert host.pem --keys keys/client.keys \
        --listen "127.0.0.1:$((port + 5 + $1))" "${@:3}"
}

# post SIDE PATH [OPTION..]: posts to a client side, and prints the body and the status.
post() { curl -sS -m 100 -w ' %{http_code}' --cacert host.pem -X POST "${@:3}" \
    "https://127.0.0.1:$((port + 5 + $1))$2"; }
# book_all SIDE
book_all() {
    for path in one transaction batch copy; do expect "$path" ' 200$' "$(post "$1" /$path)"; done
}

gate
for i in 0 1 2; do sidecar $i; done
for i in 0 1; do side $i r; done
wait_ready r0 r1 r2 side0 side1
book_all 0

refusal() { psql -X "$(url 0)?$1" -c 'SELECT 1' 2>&1 || true; }
expect "no TLS" 'only connections with TLS' "$(refusal sslmode=disable)"
expect "an untrusted certificate" certificate \
    "$("$quorate" gate --dir other --upstream "${database/host.pem/other.pem}" 2>&1 || true)"

# With r1 paused, requests succeed only if the votes of the restarted r2 count.
stop TERM r2
sidecar 2 && wait_ready r2
kill -STOP "${pid[r1]}"
trap 'kill -CONT "${pid[r1]}"; finish' EXIT
book_all 0
kill -CONT "${pid[r1]}"
trap finish EXIT

key=(-H 'Idempotency-Key: 0b5e3a52-6f0e-4a0c-9d57-1c1f6f2f7a10')
first=$(post 0 /one "${key[@]}")
expect "the first attempt" ' 200$' "$first"
stop KILL gate
gate
[ "$(post 1 /one "${key[@]}")" = "$first" ] || fail "a retry through the other side differs"
book_all 0

total() { psql -XAt "$database" -c 'SELECT sum(amount) FROM bookings'; }
expect "the total" '^3664$' "$(total)"

# A deployment. The file `target` stands for the load balancer.
echo 0 > target
while [ ! -e finished ]; do post "$(< target)" /one || true; echo; done > answers 2>&1 &
load=$! pids+=($!)
sed -i 's/book(sql, 1),/book(sql, 1).then((rows) => ({ version: 2, rows })),/' program/ledger.mjs
for i in 0 1 2; do sidecar $i n --max-time 10 --start-time 90; done
side 2 n --max-time 10
wait_ready n0 n1 n2 side2
post 0 /slow > slow &
slow=$!
is_slow_booked() { [ "$(total)" -gt 1000000 ]; }
await "the slow booking" is_slow_booked
echo 2 > next && mv next target
await "the new version" grep -q '"version":2' answers
for name in side0 side1 r0 r1 r2; do stop TERM $name; done
touch finished && wait $load $slow
expect "a request that was open at the stop" ' 200$' "$(< slow)"
! grep -v ' 200$' answers || fail "the deployment failed a request"
expect "the total after the deployment" "^$((1003664 + $(wc -l < answers)))$" "$(total)"

# These sidecars have no cached response.
expect "a late retry" 'idempotency-key-had-effect"} 409$' "$(post 2 /one "${key[@]}")"

# From its first request to this path, the program answers no more.
hanging=()
for i in 0 1 2; do
    post 2 /hang > /dev/null &
    hanging+=($!)
done
wait "${hanging[@]}"
for i in 0 1 2; do await "the restart of n$i's program" grep -q 'runs again' n$i.log; done
book_all 2

echo "hosts: ok, $("$quorate" gate --check-log gate/audit.log --keys keys/gate.keys | head -n1)"
