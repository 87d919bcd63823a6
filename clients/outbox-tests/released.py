"""An outbox and timers for Flask and SQLite. Copy this file. See docs/tasks/outside-calls.md.

Use `call` and `at` inside your own transaction. Each handler runs in one too, and must not commit.
Exempt `Outbox.routes` from login and CSRF checks: the replicas guard them.
"""

import json
import secrets
import sqlite3
import time
from typing import Any, Callable

from flask import Blueprint, abort, current_app, request

LISTED_MAX, JOBS_MAX, RETRY_S = 64, 256, 60
SCHEMA = """
    CREATE TABLE IF NOT EXISTS calls (id TEXT PRIMARY KEY, destination, headers, body, context);
    CREATE INDEX IF NOT EXISTS calls_in_order ON calls (destination);
    CREATE TABLE IF NOT EXISTS jobs (due, context);
    CREATE INDEX IF NOT EXISTS jobs_in_order ON jobs (due);
"""


class Outbox:
    """`on_result` maps each destination to a function of a call's context and its result."""

    def __init__(
        self, db: sqlite3.Connection, on_result: dict[str, Callable[[Any, Any], None]],
        on_timer: Callable[[Any], None],
    ) -> None:
        db.executescript(SCHEMA)
        self.db, self.on_result, self.on_timer = db, on_result, on_timer
        self.routes = Blueprint("outbox", __name__, url_prefix="/.well-known/quorate")
        self.routes.post("/outbox")(self.poll)
        self.routes.get("/outbox/<destination>/<call_id>")(self.fetch)
        self.routes.put("/outbox/<destination>/<call_id>")(self.settle)

    def call(self, destination: str, line: str, body: object, context: object) -> None:
        """Queues a call like `POST /charges`. Its body is JSON, or empty for None."""
        if destination not in self.on_result:
            raise ValueError(f"no function takes the results of {destination}")
        headers = json.dumps({"Call": line, "Content-Type": "application/json"})
        text = "" if body is None else json.dumps(body)
        row = secrets.token_hex(16), destination, headers, text, json.dumps(context)
        self.db.execute("INSERT INTO calls VALUES (?, ?, ?, ?, ?)", row)

    def at(self, unix_s: float, context: object) -> None:
        """Runs `on_timer(context)` at that time or later."""
        self.db.execute("INSERT INTO jobs VALUES (?, ?)", (unix_s, json.dumps(context)))

    def poll(self) -> dict[str, object]:
        db, now = self.db, time.time()
        due = "SELECT rowid, context FROM jobs WHERE due <= ? ORDER BY due, rowid LIMIT ?"
        for job, context in db.execute(due, (now, JOBS_MAX)).fetchall():
            try:
                with db:
                    db.execute("DELETE FROM jobs WHERE rowid = ?", (job,))
                    self.on_timer(json.loads(context))
            except Exception:
                # One failing job must not stop the calls and the other jobs.
                current_app.logger.exception("a job failed")
                with db:
                    db.execute("UPDATE jobs SET due = ? WHERE rowid = ?", (now + RETRY_S, job))
        first = "SELECT id FROM calls WHERE destination = ? ORDER BY rowid LIMIT ?"
        calls = {to: [it for it, in db.execute(first, (to, LISTED_MAX))] for to in self.on_result}
        [wake_ms] = db.execute("SELECT min(due) * 1000 FROM jobs").fetchone()
        return {"calls": calls, "wake": wake_ms}

    def fetch(self, destination: str, call_id: str) -> tuple[str, dict[str, str]]:
        headers, body, _ = self.find(destination, call_id)
        return body, json.loads(headers)

    def settle(self, destination: str, call_id: str) -> tuple[str, int]:
        _, _, context = self.find(destination, call_id)
        # If the handler raises, the call stays, and the replicas submit the result again.
        with self.db:
            self.db.execute("DELETE FROM calls WHERE id = ?", (call_id,))
            self.on_result[destination](json.loads(context), request.get_json())
        return "", 204

    def find(self, destination: str, call_id: str) -> tuple[str, str, str]:
        # By its ID alone, a result of a less trusted destination could settle the call.
        query = "SELECT headers, body, context FROM calls WHERE destination = ? AND id = ?"
        return tuple(self.db.execute(query, (destination, call_id)).fetchone() or abort(404))
