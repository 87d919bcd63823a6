#!/usr/bin/env bash
# Tests applications behind `quorate dev --session`, each with 20 concurrent clients in three
# rounds: while instance 0 is killed and restarted, with all instances, and with instance 1 killed
# permanently. Every request must succeed, no instance may deviate at the gate, and the database
# must hold each item once.
#
#   examples/session/applications/check.sh [django] [sequelize] [kinto] [trac] [jdbc] [pdo] [pgx] [miniflux]
#
# QUORATE is the binary, PYTHON an interpreter with requirements.txt, NODE_MODULES a folder with
# express, pg and sequelize. The script uses PORT (default 8210) and the next two ports.
#
# The last four run with `--workers`. They need Maven, PHP with pdo_pgsql, or Go, and are left out
# without it. MINIFLUX may name a binary, which saves its build.

set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
quorate=$(command -v "${QUORATE:-quorate}")
python=$(command -v "${PYTHON:-python3}")
port=${PORT:-8210}
PATH=$(dirname "$python"):$PATH:$(ls -d /usr/lib/postgresql/*/bin 2> /dev/null | tail -1)
export PATH QUORATE_LOG=off PGHOST=127.0.0.1 PGPORT=$((port + 2)) PGUSER=shop

# shellcheck source=examples/session/postgres.sh
source "$here/../postgres.sh"
start_postgres "$PGPORT" -F

# Each of these functions creates the tables and the program's files, and sets `run` and `items`.
prepare_django() {
    cp "$here/django/site_admin.py" .
    python site_admin.py migrate
    DJANGO_SUPERUSER_PASSWORD='admin' python site_admin.py createsuperuser --noinput \
        --username admin --email admin@example.org
    run='gunicorn --threads 8 -b 127.0.0.1:{port} site_admin' items=auth_group
}
prepare_sequelize() {
    cp "$here/sequelize/notes.mjs" . && ln -s "$NODE_MODULES" node_modules
    node notes.mjs migrate
    run='node notes.mjs' items=notes
}
prepare_kinto() {
    printf '%s\n' '[app:main]' 'use = egg:kinto' 'multiauth.policies = basicauth' \
        'kinto.userid_hmac_secret = for development only' \
        'kinto.storage_backend = kinto.core.storage.postgresql' \
        'kinto.permission_backend = kinto.core.permission.postgresql' \
        'kinto.storage_url = postgresql+psycopg2://' \
        'kinto.permission_url = postgresql+psycopg2://' > kinto.ini
    python -c 'import kinto; from pyramid.paster import bootstrap
it = bootstrap("kinto.ini")["registry"]
it.storage.initialize_schema(), it.permission.initialize_schema()'
    run='gunicorn --threads 8 -b 127.0.0.1:{port} --paste kinto.ini'
    items="objects WHERE resource_name = 'record'"
}
prepare_trac() {
    trac-admin project initenv Example postgres:///trac
    trac-admin project permission add anonymous TICKET_CREATE
    run='tracd -s -b 127.0.0.1 -p {port} project' items=ticket
}
prepare_jdbc() {
    mvn --quiet --batch-mode dependency:copy -Dartifact=org.postgresql:postgresql:42.7.7 \
        -DoutputDirectory=. -Dmdep.stripVersion
    javac -d . "$here/jdbc/Notes.java"
    create_notes
    run='java -XX:-UsePerfData -XX:TieredStopAtLevel=1 -cp .:postgresql.jar Notes {port}'
}
prepare_pdo() {
    cp "$here/pdo/notes.php" .
    create_notes
    run='php -S 127.0.0.1:{port} notes.php'
}
prepare_pgx() {
    go build -C "$here/pgx" -buildvcs=false -o "$PWD/notes"
    create_notes
    run='./notes {port}'
}
prepare_miniflux() {
    if [ -n "${MINIFLUX:-}" ]; then
        cp "$MINIFLUX" miniflux.app
    else
        GOBIN=$PWD go install miniflux.app/v2@v2.3.5
    fi
    # The cleanup only makes it exit after the migration.
    PGSSLMODE=disable RUN_MIGRATIONS=1 CREATE_ADMIN=1 ADMIN_USERNAME=admin \
        ADMIN_PASSWORD=for-development ./miniflux.app -run-cleanup-tasks 2>&1
    run='env -u PORT PGSSLMODE=disable LISTEN_ADDR=127.0.0.1:{port} DISABLE_SCHEDULER_SERVICE=1'
    run+=' ./miniflux.app' items="categories WHERE title LIKE 'item-%'"
}
create_notes() {
    psql -Xc 'CREATE TABLE notes (id serial PRIMARY KEY, text text)'
    items=notes
}

# The applications that run as workers, each with a command that succeeds if its tools exist.
declare -A probes=(
    [jdbc]='type mvn javac' [pdo]='php --ri pdo_pgsql' [pgx]='type go' [miniflux]='type go'
)

wait_for() {
    for _ in $(seq 1200); do
        if grep -q "$1" "$log"; then return; fi
        kill -0 "${pids[-1]}" || break
        sleep 0.1
    done
    cat "$log" && return 1
}

# kill_in_folder PID FOLDER: kills each process in PID's tree that runs below FOLDER.
kill_in_folder() {
    local child children
    children=$(grep -ls "^PPid:.$1\$" /proc/[0-9]*/status | cut -d/ -f3) || true
    # A worker sees its folder at /quorate.
    if [[ $(readlink "/proc/$1/cwd") == */"$2"/* ]] ||
        grep -qs "/$2/[^ ]* /quorate " "/proc/$1/mountinfo"; then
        kill -9 "$1" 2> /dev/null || true
    fi
    for child in $children; do kill_in_folder "$child" "$2"; done
}

# round NUMBER [INSTANCE]: runs the clients, and kills INSTANCE once their first item is stored.
round() {
    python "$here/clients.py" "$name" "http://127.0.0.1:$port" "$1" &
    local clients=$!
    if [ $# = 2 ]; then
        while kill -0 "$clients" 2> /dev/null && [ "$(count)" -le $((20 * ($1 - 1))) ]; do
            sleep 0.1
        done
        kill_in_folder "${pids[-1]}" "$2"
    fi
    wait "$clients" || {
        find "$dir/$name.tier/r0" -name output.log -exec tail -n 20 "$log" {} +
        return 1
    }
}
count() { psql -XAtc "SELECT count(*) FROM $items"; }

[ $# -gt 0 ] || set -- django sequelize kinto trac jdbc pdo pgx miniflux
for name in "$@"; do
    options=()
    if [ -n "${probes[$name]:-}" ]; then
        options=(--workers 2)
        if ! ${probes[$name]} > /dev/null 2>&1; then
            echo "left out: $name, because \`${probes[$name]}\` fails" && continue
        fi
    fi
    export PGDATABASE=$name DATABASE_URL=postgres://shop@127.0.0.1:$PGPORT/$name
    log=$dir/$name.log
    createdb "$name" && mkdir "$dir/$name" && cd "$dir/$name"
    "prepare_$name" > "$dir/prepare.log"
    # Instance 1 does not start again once this file exists.
    mkdir "$dir/$name.stop"
    QUORATE_PROGRAM_OPEN=$dir/$name.stop "$quorate" dev --session --port "$port" \
        --run "test ! -e $dir/$name.stop/{i} && exec $run" --files . --dir "$dir/$name.tier" \
        --database "$DATABASE_URL" "${options[@]}" > "$log" 2>&1 &
    pids+=($!)
    wait_for ^ready
    round 1 r0
    wait_for "^r0's instance runs again"
    round 2
    touch "$dir/$name.stop/1"
    round 3 r1
    wait_for "^r1's instance ended"
    [ "$(count)" = 60 ] || { echo "$name: the database holds $(count) of 60 items" && exit 1; }
    ! grep '"do":"deviation"' "$dir/$name.tier/gate/audit.log" || exit 1
    echo "$name: ok, $("$quorate" gate --check-log "$dir/$name.tier/gate/audit.log" | head -n1)"
    kill "${pids[-1]}" && wait "${pids[-1]}" || true
    unset 'pids[-1]'
done
