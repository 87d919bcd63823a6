"""python3 orders.py 127.0.0.1:9000

A small HTTP order book that uses only the standard library: POST /orders, GET /orders,
GET /orders/1, GET /total. A replica that does not start it needs the routes under /internal.
"""

import json
import re
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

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
    return 404, {"error": "not found"}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def is_internal(self, name):
        """A replica adds Quorate-Index to every client's request, but not to its own."""
        return self.path == f"/internal/{name}" and "Quorate-Index" not in self.headers

    def do_GET(self):
        with lock:
            if self.is_internal("state"):
                self.respond(200, orders)
            else:
                self.respond(*read(self.path))

    def do_PUT(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with lock:
            if self.is_internal("state"):
                orders[:] = json.loads(body)
                self.respond(200, {"orders": len(orders)})
            else:
                self.respond(404, {"error": "not found"})

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        with lock:
            if self.path == "/orders":
                self.respond(*create(body))
            elif self.is_internal("reset"):
                orders.clear()
                self.respond(200, {"orders": 0})
            else:
                self.respond(404, {"error": "not found"})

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


def main():
    host, port = sys.argv[1].rsplit(":", 1)
    server = ThreadingHTTPServer((host, int(port)), Handler)
    print(f"orders at {sys.argv[1]}", flush=True)
    server.serve_forever()


if __name__ == "__main__":
    main()
