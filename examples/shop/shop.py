"""The shop of docs/guide/program.md. It takes orders, which worker.py then confirms by mail."""

import os
import signal
import sys

import psycopg
from flask import Flask, request

# The first process of a container ignores a signal for which it has no handler.
signal.signal(signal.SIGTERM, lambda number, frame: sys.exit())

app = Flask(__name__)
db = psycopg.connect(os.environ["DATABASE_URL"], autocommit=True)
db.execute("""CREATE TABLE IF NOT EXISTS orders (
    id serial PRIMARY KEY, shop text, item text, email text, is_confirmed boolean DEFAULT false
)""")


@app.post("/shops/<shop>/orders")
def create(shop):
    order = (shop, request.json["item"], request.json.get("email"))
    insert = "INSERT INTO orders (shop, item, email) VALUES (%s, %s, %s) RETURNING id"
    return {"id": db.execute(insert, order).fetchone()[0]}, 201


@app.get("/shops/<shop>/orders")
def show(shop):
    return db.execute("SELECT id, item FROM orders WHERE shop = %s ORDER BY id", (shop,)).fetchall()
