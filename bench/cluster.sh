# For the benchmarks of this folder: a development cluster, and rows of a table. It is sourced.

PORT=${PORT:-17400}
QUORATE=${QUORATE:-}
if [ -z "$QUORATE" ]; then
    cargo build --profile dist --locked --package quorate-cli
    QUORATE=$(realpath "${CARGO_TARGET_DIR:-target}/dist/quorate")
fi

folder=$(mktemp -d)
running=
stop() {
    if [ -n "$running" ]; then
        kill "$running" 2> /dev/null || true
        wait "$running" 2> /dev/null || true
    fi
    running=
}

# A CometBFT may still write for a moment when its replica has ended.
remove() {
    for _ in $(seq 30); do
        rm -rf "$1" 2> /dev/null && return
        sleep 0.1
    done
    rm -rf "$1"
}
trap 'stop; remove "$folder"' EXIT

# Starts `quorate dev` with further arguments, and waits until it is ready.
start() {
    stop
    remove "$folder/cluster"
    : > "$folder/told"
    "$QUORATE" dev --output json --dir "$folder/cluster" --port "$PORT" "$@" > "$folder/told" &
    running=$!
    for _ in $(seq 600); do
        grep -q '"ready"' "$folder/told" && return
        kill -0 "$running" || exit 1
        sleep 0.1
    done
    echo "the cluster was not ready within 60 s" >&2
    exit 1
}

# The first number of a name in JSON.
number() {
    grep -oE "\"$1\":[0-9.]+" | head -n 1 | cut -d: -f2
}

row() {
    printf '| %s | %s | %s | %s | %s |\n' "$@"
}

gateways=$(seq -s, -f "http://127.0.0.1:%g" "$PORT" $((PORT + 3)))
