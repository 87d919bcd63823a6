#!/bin/bash
# Writes audited-0.6.0.tar.xz into the current folder: write-audited.sh PATH-OF-RELEASE PORT
set -eEu
quorate=$1 port=$2 out=$PWD/audited-0.6.0.tar.xz
HOME=$(mktemp -d); cd "$HOME"; mkdir app
cat >app/app.py <<'END'
import os
from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_PUT(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        self.send_response(201)
        self.send_header("content-length", str(len(body)))
        self.send_header("x-stored", "yes")
        self.end_headers()
        self.wfile.write(body)


HTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
END
"$quorate" keygen client.key
put() { "$quorate" curl -X PUT -d "$@" "http://127.0.0.1:$port/kv/order?x=1"; }
write() {
  "$quorate" dev --dir "$1.cluster" --port "$port" "${@:2}" & local dev=$!
  trap 'kill $dev' ERR; sleep 10
  local key='Idempotency-Key: "0123456789012345678901"'
  put one -H 'X-Amount: 100.00' --sign client.key --policy "$1.cluster/policy.txt"
  put two -H "$key" -H 'Cookie: a=1' --policy "$1.cluster/policy.txt"
  put two -H "$key" -H 'Cookie: a=2' --accept-first-answer --policy "$1.cluster/policy.txt"
  kill $dev; wait $dev
  mkdir "$1"; cp "$1.cluster/policy.txt" "$1"
  "$quorate" snapshot --config "$1.cluster/r0/quorate.toml" "$1/backup"
}
write kv
write program --run 'python3 app.py' --files app
tar --owner=0 --group=0 -cJf "$out" kv program
