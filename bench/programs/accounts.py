"""A Flask shop with accounts, sessions and orders in SQLite, for bench/busy.py."""

from __future__ import annotations

import hashlib
import signal
import sqlite3
import sys
from contextlib import closing
from typing import Any

from flask import Flask, Response, abort, jsonify, request, session

app = Flask(__name__)
app.secret_key = "only for benchmarks"


def query(statement: str, *values: object) -> list[dict[str, Any]]:
    with closing(sqlite3.connect("shop.db")) as database, database:
        database.row_factory = sqlite3.Row
        return [dict(row) for row in database.execute(statement, values)]


def credentials() -> tuple[str, str]:
    name, password = request.get_json()["name"], request.get_json()["password"]
    return name, hashlib.pbkdf2_hmac("sha256", password.encode(), name.encode(), 10_000).hex()


def user() -> str:
    return str(session.get("user") or abort(401))


@app.post("/users")
def register() -> tuple[str, int]:
    query("INSERT INTO users VALUES (?, ?)", *credentials())
    return "", 201


@app.post("/login")
def log_in() -> Response:
    name, digest = credentials()
    if not query("SELECT name FROM users WHERE name = ? AND digest = ?", name, digest):
        abort(401)
    session["user"] = name
    return jsonify(user=name)


@app.get("/products")
def list_products() -> Response:
    return jsonify(query("SELECT * FROM products ORDER BY name"))


@app.post("/orders")
def add_order() -> tuple[Response, int]:
    values = user(), request.get_json()["product"], request.get_json()["note"]
    [order] = query("INSERT INTO orders VALUES (NULL, ?, ?, ?) RETURNING id", *values)
    return jsonify(order), 201


@app.get("/orders")
def list_orders() -> Response:
    return jsonify(query("SELECT * FROM orders WHERE user = ? ORDER BY id DESC LIMIT 20", user()))


@app.get("/orders/<int:number>")
def show_order(number: int) -> Response:
    orders = query("SELECT * FROM orders WHERE id = ? AND user = ?", number, user())
    return jsonify(orders[0]) if orders else abort(404)


@app.put("/orders/<int:number>")
def change_order(number: int) -> Response:
    note = request.get_json()["note"]
    query("UPDATE orders SET note = ? WHERE id = ? AND user = ?", note, number, user())
    return show_order(number)


signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
query("CREATE TABLE IF NOT EXISTS users (name TEXT PRIMARY KEY, digest TEXT)")
query("CREATE TABLE IF NOT EXISTS products (name TEXT PRIMARY KEY, cents INTEGER)")
query("CREATE TABLE IF NOT EXISTS orders (id INTEGER PRIMARY KEY, user, product, note)")
query("CREATE INDEX IF NOT EXISTS orders_of_user ON orders (user, id)")
query("INSERT OR IGNORE INTO products VALUES ('tea', 450), ('coffee', 700), ('cocoa', 520)")
