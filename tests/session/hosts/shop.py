"""Takes orders with Flask and psycopg 3. The file `version` is part of every response."""

from __future__ import annotations

import os
from pathlib import Path

from flask import Flask, request
from psycopg_pool import ConnectionPool

app, version = Flask(__name__), Path("version").read_text()
# The check replaces the connections that a restart of the gate has closed.
pool = ConnectionPool(os.environ["DATABASE_URL"], open=True, check=ConnectionPool.check_connection)


@app.post("/orders")
def order() -> tuple[dict[str, object], int]:
    sent = request.get_json()
    with pool.connection() as db:
        db.execute("UPDATE stock SET sold = sold + 1 WHERE id = 1")
        insert = "INSERT INTO orders (id, customer, note) VALUES (nextval('orders_seq'), %s, %s)"
        rows = db.execute(f"{insert} RETURNING id", (sent["customer"], sent["note"])).fetchall()
    return {"id": rows[0][0], "version": version}, 201
