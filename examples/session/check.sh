#!/usr/bin/env bash
# Tests this folder's shops behind `quorate dev --session`. Two instances are unmodified, and one of
# them is killed and restarted. The third charges a hundred times the price. Clients must get
# correct responses, and the database must hold correct rows.
#
#   examples/session/check.sh                     tests the shops whose packages are installed
#   REQUIRED=1 examples/session/check.sh          fails if a package is missing
#
# QUORATE is the binary, PYTHON an interpreter with flask, django, gunicorn and psycopg[binary,pool],
# NODE_MODULES a folder with express and pg. PostgreSQL 13 or newer must be installed.

set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
quorate=$(command -v "${QUORATE:-quorate}")
python=$(command -v "${PYTHON:-python3}")
PATH=$(dirname "$python"):$PATH:$(ls -d /usr/lib/postgresql/*/bin 2> /dev/null | tail -1)
export PATH PYTHONDONTWRITEBYTECODE=1 QUORATE_LOG=off

# shellcheck source=examples/session/postgres.sh
source "$here/postgres.sh"
start_postgres 8290 -F
createdb -h 127.0.0.1 -p 8290 -U shop shop
sql() { psql -q -At -h 127.0.0.1 -p 8290 -U shop shop "$@"; }
sql -f "$here/schema.sql"

# request METHOD PATH [BODY]: sends a request with this client's cookies.
request() {
    curl -sS -m 60 -X "$1" -b "$dir/cookies" -c "$dir/cookies" -H 'Content-Type: application/json' \
        ${3:+-d "$3"} "http://127.0.0.1:8200$2"
}

# wait_for_line NAME PATTERN: waits for a matching line in the shop's output.
wait_for_line() {
    for _ in $(seq 600); do
        if grep -q "$2" "$dir/$1.log"; then break; fi
        sleep 0.1
    done
    grep -m1 "$2" "$dir/$1.log" | sed "s/^/$1: ok: /"
}

# kill_in_folder PID FOLDER: kills each process in PID's tree that runs in FOLDER.
kill_in_folder() {
    local child children
    children=$(grep -ls "^PPid:.$1\$" /proc/[0-9]*/status | cut -d/ -f3) || true
    if [[ $(readlink "/proc/$1/cwd") == */"$2" ]]; then kill -9 "$1" 2> /dev/null || true; fi
    for child in $children; do kill_in_folder "$child" "$2"; done
}

# check NAME FILE PATCH COMMAND: tests one shop. PATCH is a sed script for instance 2's FILE.
check() {
    local name=$1 file=$2 patch=$3 run=$4
    for i in 0 1 2; do
        mkdir -p "$dir/$name/$i" && cp "$here/$file" "$dir/$name/$i"
        [ ! -d "${NODE_MODULES:-}" ] || ln -sfn "$NODE_MODULES" "$dir/$name/$i/node_modules"
    done
    sed -i "$patch" "$dir/$name/2/$file"
    ! cmp -s "$here/$file" "$dir/$name/2/$file" ||
        { echo "$name: the patch changed nothing" && exit 1; }
    "$quorate" dev --session --run "cd {i} && $run" --files "$dir/$name" --port 8200 \
        --database postgres://shop@127.0.0.1:8290/shop > "$dir/$name.log" 2>&1 &
    pids+=($!)
    until grep -q ^ready "$dir/$name.log"; do
        kill -0 "${pids[-1]}" 2> /dev/null || { cat "$dir/$name.log" && exit 1; }
        sleep 0.2
    done
    # Three instances tolerate only one fault at a time.
    kill_in_folder "${pids[-1]}" 0
    [ "$(request GET /items | grep -o '"price"' | wc -l)" = 50 ]
    wait_for_line "$name" "^r0's instance ended"
    wait_for_line "$name" "^r0's instance runs again" > /dev/null
    rm -f "$dir/cookies"
    request POST /session "{\"customer\": \"$name\"}" > /dev/null
    [ "$(request GET /items | grep -o '"price"' | wc -l)" = 50 ]
    request POST /cart '{"item": 7, "quantity": 2}' > /dev/null
    response=$(request POST /orders '{}')
    [[ $response == *'"total"'*140* ]] ||
        { echo "$name: $response" && cat "$dir/$name.log" && exit 1; }
    rows=$(sql -c "SELECT string_agg(total::text, ' ') FROM orders WHERE customer = '$name'")
    [ "$rows" = 140 ] || { echo "$name: the database holds $rows" && exit 1; }
    wait_for_line "$name" '^r2 differs'
    kill "${pids[-1]}" && wait "${pids[-1]}" || true
    unset 'pids[-1]'
}

missing() {
    [ -z "${REQUIRED:-}" ] || { echo "$1 is missing" >&2 && exit 1; }
    echo "skipped: $1 is not installed"
}

if "$python" -c 'import flask, psycopg_pool' 2> /dev/null; then
    check flask shop.py 's/total += price/total += 100 * price/' 'flask --app shop run --port {port}'
else
    missing 'flask or psycopg[binary,pool]'
fi
if "$python" -c 'import django, gunicorn, psycopg' 2> /dev/null; then
    check django shop_django.py 's/total += found.price/total += 100 * found.price/' \
        'gunicorn --threads 8 -b 127.0.0.1:{port} shop_django'
else
    missing 'django, gunicorn or psycopg'
fi
if [ -d "${NODE_MODULES:-}/pg" ] && [ -d "$NODE_MODULES/express" ]; then
    check express shop.mjs 's/\.price \* quantity/.price * quantity * 100/' 'node shop.mjs'
else
    missing 'express or pg in NODE_MODULES'
fi
