#!/usr/bin/env bash
# Tests the session tier as it runs on several hosts: a gate, three sidecars and two client sides,
# with signed votes and TLS on every connection. The program uses postgres.js. The test restarts one
# instance, pauses another, kills the gate, and repeats a client's request.
#
#   examples/session/hosts/check.sh
#
# QUORATE is the binary, NODE_MODULES a folder with the package postgres. It needs PostgreSQL 13 or
# newer, openssl and curl, and uses PORT (default 8230) and the next six ports.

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
sidecar() {
    start "r$1" session --run 'node ledger.mjs {port}' --files program --key "keys/r$1" \
        --listen "127.0.0.1:$((port + 2 + $1))" \
        --database "$(url "$1")?sslmode=verify-full&sslrootcert=$dir/host.pem"
}

# post SIDE PATH [OPTION..]: posts to client side 0 or 1, and prints the body and the status.
post() { curl -sS -m 100 -w ' %{http_code}' --cacert host.pem -X POST "${@:3}" \
    "https://127.0.0.1:$((port + 5 + $1))$2"; }
book_all() {
    for path in one transaction batch copy; do expect "$path" ' 200$' "$(post 0 /$path)"; done
}

gate
replicas=()
for i in 0 1 2; do
    sidecar $i
    replicas+=(--replica "https://127.0.0.1:$((port + 2 + i))")
done
for i in 0 1; do
    start side$i session "${replicas[@]}" --cacert host.pem --keys keys/client.keys \
        --listen "127.0.0.1:$((port + 5 + i))"
done
wait_ready r0 r1 r2 side0 side1
book_all

refusal() { psql -X "$(url 0)?$1" -c 'SELECT 1' 2>&1 || true; }
expect "no TLS" 'only connections with TLS' "$(refusal sslmode=disable)"
expect "an untrusted certificate" certificate \
    "$("$quorate" gate --dir other --upstream "${database/host.pem/other.pem}" 2>&1 || true)"

# With r1 paused, requests succeed only if the votes of the restarted r2 count.
stop TERM r2
sidecar 2 && wait_ready r2
kill -STOP "${pid[r1]}"
trap 'kill -CONT "${pid[r1]}"; finish' EXIT
book_all
kill -CONT "${pid[r1]}"

key=(-H 'Idempotency-Key: 0b5e3a52-6f0e-4a0c-9d57-1c1f6f2f7a10')
first=$(post 0 /one "${key[@]}")
expect "the first attempt" ' 200$' "$first"
stop KILL gate
gate
[ "$(post 1 /one "${key[@]}")" = "$first" ] || fail "a retry through the other side differs"
book_all

expect "the total" '^3664$' "$(psql -XAt "$database" -c 'SELECT sum(amount) FROM bookings')"
echo "hosts: ok, $("$quorate" gate --check-log gate/audit.log --keys keys/gate.keys | head -n1)"
