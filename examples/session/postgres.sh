# shellcheck shell=bash
# Gives the script that sources this file a private PostgreSQL. When the script exits, the processes
# in `pids` are stopped in reverse order, and the folder `dir` is removed.

dir=$(mktemp -d)
pids=()
finish() {
    # The database stops last, because the others are connected to it.
    for ((i = ${#pids[@]} - 1; i >= 0; i--)); do
        kill "${pids[i]}" 2> /dev/null || true
        wait "${pids[i]}" 2> /dev/null || true
    done
    rm -rf "$dir"
}
trap finish EXIT

# start_postgres PORT [OPTION..]: starts a server whose superuser is `shop`.
start_postgres() {
    local port=$1 as=()
    # PostgreSQL refuses to run as root.
    if [ "$(id -u)" = 0 ]; then
        as=(setpriv --reuid=postgres --regid=postgres --clear-groups)
        chown postgres "$dir" && chmod 755 "$dir"
    fi
    (cd / && "${as[@]}" initdb -A trust -U shop -E UTF8 --no-sync -D "$dir/pg" > /dev/null)
    (cd / && exec "${as[@]}" postgres -D "$dir/pg" -p "$port" -k "$dir" \
        -c listen_addresses=127.0.0.1 "${@:2}" 2> "$dir/pg.log") &
    pids+=($!)
    until pg_isready -q -h 127.0.0.1 -p "$port"; do sleep 0.1; done
}
