#!/usr/bin/env bash
# The paper's shopping cart, 20 steps a session, with three instances of examples/session/shop.py:
# as it is, with HMACs and without votes, and behind the session tier. One run, one machine.
# Then what the gate adds to one read and to one write.
#
#   bench/session.sh                          1, 10 and 50 clients, 1,000 sessions each
#   bench/session.sh --sessions 200 --clients '1 10' --rounds 5
#
# It needs PostgreSQL 13 or newer, and Python with flask, gunicorn and psycopg[binary,pool]: PYTHON
# names the interpreter. Nothing else may run meanwhile.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

sessions=1000 clients='1 10 50' rounds=10
while [ $# -gt 0 ]; do
    case $1 in
        --sessions) sessions=$2 ;;
        --clients) clients=$2 ;;
        --rounds) rounds=$2 ;;
        *) sed -n '2,11s/^# \{0,1\}//p' "$0" && exit 2 ;;
    esac
    shift 2
done

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
if [ -z "${QUORATE:-}" ]; then
    cargo build --profile dist --locked --package quorate-cli
    QUORATE=$target/dist/quorate
fi
if [ -z "${SHOPPERS:-}" ]; then
    cargo build --profile dist --locked --package quorate-session --example shoppers
    SHOPPERS=$target/dist/examples/shoppers
fi
python=$(command -v "${PYTHON:-python3}")
PATH=$PATH:$(ls -d /usr/lib/postgresql/*/bin 2> /dev/null | tail -1)

export QUORATE_LOG=off
# shellcheck source=examples/session/postgres.sh
source examples/session/postgres.sh
start_postgres 8390 -c max_connections=300
for database in shop shop0 shop1 shop2; do
    createdb -h 127.0.0.1 -p 8390 -U shop "$database"
    psql -q -h 127.0.0.1 -p 8390 -U shop "$database" -f examples/session/schema.sql
done

# instance PORT DATABASE_URL: one process with threads, as gunicorn runs it.
instance() {
    (cd examples/session && DATABASE_URL=$2 PYTHONDONTWRITEBYTECODE=1 exec "$python" -m gunicorn \
        --log-level error --threads 16 -b "127.0.0.1:$1" shop:app) &
    pids+=($!)
    wait_for "$1"
}
wait_for() {
    for _ in $(seq 600); do
        if (exec 3<> "/dev/tcp/127.0.0.1/$1") 2> /dev/null; then return; fi
        sleep 0.1
    done
    echo "nothing listens at port $1" >&2 && exit 1
}

database=postgres://shop@127.0.0.1:8390
instance 8380 "$database/shop"

"$QUORATE" session --make-keys "$dir/keys" > /dev/null
doors=()
for i in 0 1 2; do
    instance "837$i" "$database/shop$i"
    "$QUORATE" session --door "http://127.0.0.1:837$i" --key "$dir/keys/r$i" \
        --listen "127.0.0.1:836$i" > /dev/null &
    pids+=($!)
    doors+=(--replica "http://127.0.0.1:836$i")
done
"$QUORATE" session "${doors[@]}" --keys "$dir/keys/client.keys" --without-votes \
    --listen 127.0.0.1:8381 > /dev/null &
pids+=($!)

# The same with the gate before one database, and votes. Quorate starts the instances, so that they
# name their requests.
(cd examples/session && PATH=$(dirname "$python"):$PATH exec "$QUORATE" dev --session --sealed \
    --database "$database/shop" --port 8350 --dir "$dir/dev" --run \
    "python -m gunicorn --log-level error --threads 16 -b 127.0.0.1:{port} shop:app" \
    > "$dir/dev.log" 2>&1) &
pids+=($!)
wait_for 8381
wait_for 8350

for port in 8380 8381 8350; do "$SHOPPERS" "http://127.0.0.1:$port" 4 40 > /dev/null; done
# Short turns of all three, one after the other: what else the machine does then hits all alike.
for n in $clients; do
    for _ in $(seq "$rounds"); do
        for row in "unmodified 8380" "with-HMAC 8381" "session-tier 8350"; do
            read -r name port <<< "$row"
            echo -e "$name\t$("$SHOPPERS" "http://127.0.0.1:$port" "$n" $((sessions / rounds)))"
            # Instances that lag finish their requests, which would otherwise slow the next turn.
            sleep 0.3
        done
    done
done > "$dir/rounds"
median() { sort -n | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'; }
printf 'configuration\tclients\tmedian ms\tsessions a minute\n'
for n in $clients; do
    for name in unmodified with-HMAC session-tier; do
        rows=$(awk -v name="$name" -v n="$n" '$1 == name && $2 == n' "$dir/rounds")
        printf '%s\t%s\t%s\t%s\n' "$name" "$n" "$(awk '{ print $3 }' <<< "$rows" | median)" \
            "$(awk '{ print $4 }' <<< "$rows" | median)"
    done
done

"$QUORATE" gate --upstream "$database/shop" --listen 127.0.0.1:8382 --dir "$dir/gate" > /dev/null &
pids+=($!)
wait_for 8382
mapfile -t urls < <(awk '{ print "postgres://r" NR - 1 ":" $0 "@127.0.0.1:8382/shop" }' \
    "$dir/gate/passwords")
echo
"$python" examples/session/statements.py "$sessions" "$database/shop" "${urls[@]}"
