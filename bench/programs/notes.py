"""A Flask and SQLite application of the usual shape: it opens its database in each request."""

import sqlite3
import time

import flask

app = flask.Flask(__name__)
sqlite3.connect("notes.db").execute("create table if not exists notes (id integer primary key, at)")


def newest(database: sqlite3.Connection) -> flask.Response:
    rows = database.execute("select * from notes order by id desc limit 5").fetchall()
    database.close()
    return flask.jsonify(rows)


@app.get("/")
def add_note() -> flask.Response:
    """Writes a note, and returns the newest ones."""
    database = sqlite3.connect("notes.db")
    with database:
        database.execute("insert into notes (at) values (?)", [time.time()])
    return newest(database)


@app.get("/slow")
def read_slowly() -> flask.Response:
    """Returns the newest notes. The wait stands for work on another core."""
    time.sleep(0.02)
    return newest(sqlite3.connect("notes.db"))


@app.put("/kv/upload")
def upload() -> flask.Response:
    """Stores a file, under the path at which the built-in service would."""
    database = sqlite3.connect("notes.db")
    with database:
        database.execute("create table if not exists files (body)")
        database.execute("insert into files values (?)", [flask.request.get_data()])
    database.close()
    return flask.Response(status=204)
