#!/usr/bin/env bash
# Tests the modules that name requests for drivers. Each test is a request to a program behind
# `quorate dev --session`. A program lists its tests at `/`.
#
# QUORATE is the binary. PYTHON and NODE_MODULES have the packages of tests/session. The script uses
# PORT and the ports after it.

set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
quorate=$(command -v "${QUORATE:-quorate}")
python=$(command -v "${PYTHON:-python3}")
port=${PORT:-8200}
database=postgres://shop@127.0.0.1:$((port + 90))/postgres
PATH=$(dirname "$python"):$PATH:$(ls -d /usr/lib/postgresql/*/bin 2> /dev/null | tail -1)
export PATH PYTHONDONTWRITEBYTECODE=1 QUORATE_LOG=off

# shellcheck source=examples/session/postgres.sh
source "$here/../postgres.sh"
start_postgres $((port + 90)) -F
psql -q "$database" -c 'CREATE TABLE notes (body text)' -c "CREATE FUNCTION note(text) RETURNS text
    LANGUAGE sql AS 'INSERT INTO notes VALUES (\$1) RETURNING body'"
mkdir "$dir/app" && cp "$here"/cases.* "$dir/app"
ln -s "$NODE_MODULES" "$dir/app/node_modules"

status=0
for run in 'node cases.mjs {port}' 'flask --app cases run --port {port}'; do
    log=$dir/${run%% *}.log
    "$quorate" dev --session --run "$run" --files "$dir/app" --port "$port" \
        --database "$database" > "$log" 2>&1 &
    pids+=($!)
    until grep -qs ^ready "$log"; do
        kill -0 "${pids[-1]}" 2> /dev/null || { cat "$log" && exit 1; }
        sleep 0.2
    done
    tests=$(curl -fsS -m 60 "http://127.0.0.1:$port/")
    for name in ${tests:?}; do
        response=$(curl -sS -m 60 "http://127.0.0.1:$port/$name")
        echo "$name: $response"
        [ "$response" = ok ] || status=1
    done
    kill "${pids[-1]}" && wait "${pids[-1]}" || true
    unset 'pids[-1]'
done
exit $status
