"""The replicated program. All its state is in SQLite, and version.json selects its features."""

from __future__ import annotations

import json
import os
import secrets
import sqlite3
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Dict, Tuple

Response = Tuple[int, object, Dict[str, str]]

with open(os.path.join(os.path.dirname(__file__), "version.json")) as file:
    VERSION = json.load(file)
# Frameworks draw such a key at each start, so a replay must restart at the same entries.
COOKIE_KEY = secrets.token_hex(4)
OUTBOX = "/.well-known/quorate/outbox"
DATABASE = f"shop-{VERSION['migrations']}.db"
# Like a real migration, this one expects the one before it to have run.
PREVIOUS_DATABASE = f"shop-{VERSION['migrations'] - 1}.db"
if os.path.exists(PREVIOUS_DATABASE):
    os.rename(PREVIOUS_DATABASE, DATABASE)
db = sqlite3.connect(DATABASE, check_same_thread=False)
db.executescript("""
    PRAGMA synchronous = OFF;
    PRAGMA secure_delete = ON;
    CREATE TABLE IF NOT EXISTS orders (shop, item, code);
    CREATE TABLE IF NOT EXISTS calls (id, item);
    CREATE TABLE IF NOT EXISTS notes (shop PRIMARY KEY, note);
""")


class Shop(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def route(self, body: str) -> Response:
        """Returns the response's status, JSON value and headers."""
        parts = self.path.split("?")[0].split("/")
        if self.path.startswith(OUTBOX):
            return self.serve_outbox(parts[-1]) if VERSION["outbox"] else (404, None, {})
        shop = parts[2]
        if parts[-1] == "note":
            return self.serve_note(shop, body)
        if self.command == "GET":
            orders = db.execute("SELECT item, code FROM orders WHERE shop = ?", (shop,))
            return 200, orders.fetchall(), {}
        return self.add_order(shop, body.strip())

    def add_order(self, shop: str, item: str) -> Response:
        code = secrets.token_hex(4)
        db.execute("INSERT INTO orders VALUES (?, ?, ?)", (shop, item, code))
        [count] = db.execute("SELECT count(*) FROM orders WHERE shop = ?", (shop,)).fetchone()
        is_charged = VERSION["outbox"] and count % 5 == 0
        if is_charged:
            db.execute("INSERT INTO calls VALUES (?, ?)", (secrets.token_hex(16), item))
        headers = {}
        if VERSION["cookie"]:
            headers["Set-Cookie"] = f"visit={COOKIE_KEY}"
        answer = {"count": count, "code": code, "version": VERSION["number"], "charged": is_charged}
        return 201, answer, headers

    def serve_note(self, shop: str, note: str) -> Response:
        if self.command == "PUT":
            db.execute("INSERT OR REPLACE INTO notes VALUES (?, ?)", (shop, note))
        if self.command == "DELETE":
            db.execute("DELETE FROM notes WHERE shop = ?", (shop,))
        notes = db.execute("SELECT note FROM notes WHERE shop = ?", (shop,))
        return 200, {"notes": notes.fetchall()}, {}

    def serve_outbox(self, call: str) -> Response:
        if self.command == "POST":
            pending = [call_id for (call_id,) in db.execute("SELECT id FROM calls LIMIT 64")]
            return 200, {"calls": {"bank": pending}}, {}
        row = db.execute("SELECT item FROM calls WHERE id = ?", (call,)).fetchone()
        if self.command == "PUT":
            db.execute("DELETE FROM calls WHERE id = ?", (call,))
        if row is None:
            return 404, None, {}
        return 200, row[0], {"Call": "POST /charges"}

    def serve(self) -> None:
        length = int(self.headers["Content-Length"] or 0)
        with db:
            status, value, headers = self.route(self.rfile.read(length).decode())
        body = json.dumps(value).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        for name, text in headers.items():
            self.send_header(name, text)
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_POST = do_PUT = do_DELETE = serve


ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Shop).serve_forever()
