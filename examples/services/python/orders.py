"""python3 orders.py 127.0.0.1:9000 [127.0.0.1:9020]

A small HTTP order book that uses only the standard library: POST /orders, GET /orders,
GET /orders/1, GET /total. A replica that does not start it also needs /reset and /state. Only the
second address serves those, so that no client can reach them.
"""

import json
import re
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

NOT_FOUND = 404, {"error": "not found"}

orders = []
lock = threading.Lock()


def create(body):
    try:
        request = json.loads(body)
        item, quantity, price = request["item"], request["quantity"], request["price"]
    except (ValueError, TypeError, KeyError, RecursionError):
        return 400, {"error": "an order needs an item, a quantity and a price in cents"}
    if [type(item), type(quantity), type(price)] != [str, int, int] or quantity < 1 or price < 0:
        return 422, {"error": "invalid item, quantity or price"}
    order = {"id": len(orders) + 1, "item": item, "quantity": quantity, "price": price}
    orders.append(order)
    return 201, order


def read(path):
    if path == "/orders":
        return 200, orders
    if path == "/total":
        total = sum(order["quantity"] * order["price"] for order in orders)
        return 200, {"orders": len(orders), "total": total}
    match = re.fullmatch(r"/orders/([1-9][0-9]{0,8})", path)
    if match and int(match[1]) <= len(orders):
        return 200, orders[int(match[1]) - 1]
    return NOT_FOUND


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self):
        with lock:
            self.respond(*read(self.path))

    def do_POST(self):
        body = self.read_body()
        with lock:
            self.respond(*(create(body) if self.path == "/orders" else NOT_FOUND))

    def read_body(self):
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def respond(self, status, value):
        body = json.dumps(value).encode() + b"\n"
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        if status == 201:
            self.send_header("Location", f"/orders/{value['id']}")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class ControlHandler(Handler):
    def do_GET(self):
        with lock:
            self.respond(*((200, orders) if self.path == "/state" else NOT_FOUND))

    def do_PUT(self):
        self.replace_orders("/state", json.loads(self.read_body()))

    def do_POST(self):
        self.read_body()
        self.replace_orders("/reset", [])

    def replace_orders(self, path, new_orders):
        if self.path != path:
            self.respond(*NOT_FOUND)
            return
        with lock:
            orders[:] = new_orders
            self.respond(200, {"orders": len(orders)})


def listen(address, handler):
    host, port = address.rsplit(":", 1)
    return ThreadingHTTPServer((host, int(port)), handler)


def main():
    server = listen(sys.argv[1], Handler)
    if len(sys.argv) > 2:
        control = listen(sys.argv[2], ControlHandler)
        threading.Thread(target=control.serve_forever, daemon=True).start()
    print(f"orders at {sys.argv[1]}\n", end="", flush=True)  # One write, so that lines do not mix.
    server.serve_forever()


if __name__ == "__main__":
    main()
