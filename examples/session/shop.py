"""A shop with Flask and psycopg 3. It knows nothing about quorums.

    quorate dev --session --run 'flask --app shop run --port {port}' --database postgres://..
"""

import os

from flask import Flask, jsonify, request, session
from psycopg.rows import dict_row
from psycopg_pool import ConnectionPool

app = Flask(__name__)
app.secret_key = os.environ.get("SECRET_KEY", "for development only")
pool = ConnectionPool(os.environ["DATABASE_URL"], kwargs={"row_factory": dict_row}, open=True)


@app.post("/session")
def begin():
    session["customer"], session["cart"] = request.get_json()["customer"], {}
    return jsonify(customer=session["customer"]), 201


@app.get("/items")
def items():
    with pool.connection() as connection:
        return jsonify(connection.execute("SELECT * FROM items ORDER BY id").fetchall())


@app.post("/cart")
def add():
    body = request.get_json()
    session["cart"] = {**session["cart"], str(body["item"]): body["quantity"]}
    return jsonify(session["cart"])


@app.get("/cart")
def cart():
    return jsonify(session["cart"])


@app.post("/orders")
def order():
    """Updates the stock and inserts the order and its shipments, in one transaction."""
    with pool.connection() as connection:
        total, shipped = 0, []
        for item, quantity in sorted(session["cart"].items()):
            take = "UPDATE items SET stock = stock - %s WHERE id = %s RETURNING price"
            price = connection.execute(take, (quantity, int(item))).fetchone()["price"]
            total += price * quantity
            shipped.append((int(item), quantity))
        insert = "INSERT INTO orders (customer, total) VALUES (%s, %s) RETURNING id, total"
        placed = connection.execute(insert, (session["customer"], total)).fetchone()
        for item, quantity in shipped:
            ship = 'INSERT INTO shipments ("order", item, quantity) VALUES (%s, %s, %s)'
            connection.execute(ship, (placed["id"], item, quantity))
    session["cart"] = {}
    return jsonify(placed), 201


@app.delete("/session")
def end():
    session.clear()
    return "", 204
