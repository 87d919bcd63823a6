#!/usr/bin/env bash
# Compares how long a replica needs to store and to unpack an image with `tar -x` of its layers.
# Both sync their files. Run it on an idle machine, with the options that the image needs:
#
#   bench/unpack.sh shop.tar --volume /data

set -euo pipefail
quorate=${QUORATE:-target/release/quorate}
folder=$(mktemp -d)
trap 'kill "${replica:-}" 2>/dev/null || true; wait; rm -rf "$folder"' EXIT

"$quorate" init --dir "$folder" --port "${PORT:-17400}" --checkpoint-entries 0 \
    --image "$@" >/dev/null 2>"$folder/log" || { cat "$folder/log" >&2; exit 1; }
sync
"$quorate" start --config "$folder/r0/quorate.toml" >"$folder/log" 2>&1 &
replica=$!
logged_ms() { sed -n 's/.*stored for the program.* ms=\([0-9]*\).*/\1/p' "$folder/log"; }
until [ "$(logged_ms | wc -l)" -ge 2 ]; do
    if ! kill -0 "$replica" || [ "$SECONDS" -gt 600 ]; then
        cat "$folder/log" >&2
        exit 1
    fi
    sleep 0.5
done
peak_kib=$(awk '/VmHWM/ { print $2 }' "/proc/$replica/status")
kill "$replica"
wait "$replica" || true

mkdir "$folder/layers" "$folder/root"
tar -C "$folder/layers" -xf "$folder"/r0/data/versions/roots/*.tar
sync
began=$(date +%s%3N)
for layer in $(find "$folder/layers" -name 'layer-*' | sort -V); do
    # It applies no deletions, so a later layer may find a path taken.
    tar -C "$folder/root" -xf "$layer" || true
done
sync -f "$folder"
tar_ms=$(($(date +%s%3N) - began))

logged_ms | xargs | awk -v tar="$tar_ms" -v peak="$peak_kib" '{
    printf "storing %d ms, unpacking %d ms, tar -x %d ms, unpacking / tar %.2f, peak %d MiB\n",
        $1, $2, tar, $2 / tar, peak / 1024
}'
