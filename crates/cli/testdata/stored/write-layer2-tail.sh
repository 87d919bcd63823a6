#!/usr/bin/env bash
# Has a release write a development cluster whose sequencers have a tail that no replica has seen:
#
#   write-layer2-tail.sh QUORATE kv|program PORT
#
# The archive layer2-tail-SERVICE.tar.xz appears beside this script. It holds `cluster`, and the
# exchanges `early`, `final` and `tail-1` to `tail-3`. Each of them wrote its own name to that key.
set -euo pipefail
quorate=$(realpath "$1") service=$2 port=$3
here=$(dirname "$(realpath "$0")")
work=$(mktemp -d)
trap 'kill $(jobs -p) 2> /dev/null || true; wait; rm -rf "$work"' EXIT
cd "$work"
export HOME=$work

program=()
if [ "$service" = program ]; then
    mkdir app
    cp "$here/../../tests/it/situations/kv.py" app
    program=(--run 'exec python3 kv.py {port}' --files app)
fi
"$quorate" dev --output json --layer2 --no-restart --dir cluster --port "$port" "${program[@]}" \
    > events < /dev/null &
dev=$!
until grep -q '"event":"ready"' events; do
    kill -0 $dev
    sleep 0.1
done
pids() {
    head -1 events | python3 -c "import json, sys
print(*(process['pid'] for process in json.load(sys.stdin)['$1']))"
}
read -ra replicas < <(pids replicas)
read -ra sequencers < <(pids sequencers)

put() {
    "$quorate" curl -X PUT --also "http://127.0.0.1:$((port + 5))" "${@:2}" \
        "http://127.0.0.1:$((port + 4))/kv/$1"
}
put early -d early --wait final --save early
if [ "$service" = kv ]; then
    # A checkpoint follows 32 MiB of records. Zeros keep the archive small.
    head -c 1000000 /dev/zero > zeros
    for _ in $(seq 35); do put filler --data-binary @zeros --wait final; done
    put filler -d small --wait final
    ls cluster/s{0,1}/data/checkpoint
fi
put final -d final --wait final --save final

kill -9 "${replicas[@]}"
for name in tail-{1,2,3}; do
    put "$name" -d "$name" --save "$name"
    grep -qi '^quorate-soft: .*with=' "$name/response.http"
done
kill -9 "${sequencers[@]}" 2> /dev/null || true
kill $dev 2> /dev/null || true
wait

if [ "$service" = program ]; then
    # `dev` uses the program's files where they are, but the archive must open in any folder.
    mv app cluster
    sed -i 's|^files = .*|files = "../app"|' cluster/r*/quorate.toml
fi
# The replicas' files are nearly equal, so those with one name must be neighbours to compress well.
{
    find cluster early final tail-* -type d
    find cluster early final tail-* -type f ! -name '*.log' -printf '%f %p\n' | sort | cut -d' ' -f2
} | XZ_OPT=-9 tar -cJf "$here/layer2-tail-$service.tar.xz" --owner=0 --group=0 --no-recursion -T -
