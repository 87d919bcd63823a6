"""A shop that charges a bank, and lets unpaid orders expire. README.md shows how to run it."""

import os
import sqlite3
import time
from typing import Any

from flask import Flask, abort, request
from outbox import Outbox

EXPIRY_S = float(os.environ.get("EXPIRY_S", "900"))

# An instance gets one request at a time, so its threads can share the connection.
app, db = Flask(__name__), sqlite3.connect("shop.db", check_same_thread=False)
db.execute("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, state)")


def move(order: int, old: str, new: str) -> bool:
    update = "UPDATE orders SET state = ? WHERE id = ? AND state = ?"
    return db.execute(update, (new, order, old)).rowcount == 1


def charged(order: int, result: dict[str, Any]) -> None:
    status = 0 if result["vouched"] == "mixed" else result["responses"][0]["status"]
    # After any other result, even a 401, an earlier attempt may have been executed.
    move(order, "charging", {201: "paid", 402: "declined"}.get(status, "unknown"))


def expire(order: int) -> None:
    move(order, "open", "expired")


outbox = Outbox(db, on_result={"bank": charged}, on_timer=expire)
app.register_blueprint(outbox.routes)


def charge(order: int) -> dict[str, object]:
    if not move(order, "open", "charging"):
        abort(409)
    outbox.call("bank", "POST /charges", {"order": order, "cents": 250}, context=order)
    return {"id": order, "state": "charging"}


@app.post("/orders")
def create() -> tuple[dict[str, object], int]:
    with db:
        order = db.execute("INSERT INTO orders (state) VALUES ('open')").lastrowid or 0
        if request.get_json().get("pay") is True:
            return charge(order), 201
        outbox.at(time.time() + EXPIRY_S, order)
        return {"id": order, "state": "open"}, 201


@app.post("/orders/<int:order>/pay")
def pay(order: int) -> dict[str, object]:
    with db:
        return charge(order)


@app.get("/orders")
def count() -> dict[str, int]:
    return dict(db.execute("SELECT state, count(*) FROM orders GROUP BY state"))
