"""An outbox and timers for Flask and SQLite. See docs/tasks/outside-calls.md.

Import it as `quorate_client.outbox`, or copy this file. It must be part of the program's version.
Use `call` and `at` inside your own transaction. If the connection commits by itself, `with db` is
none: execute BEGIN. Each handler runs in a transaction too, and must not begin or end one.
Exempt `Outbox.routes` from login and CSRF checks: the replicas guard them.
"""

from __future__ import annotations

import hmac
import json
import math
import re
import secrets
import sqlite3
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from typing import Any, Callable

from flask import Blueprint, abort, current_app, request

__all__ = ["KeyUsed", "Outbox"]

# Receivers may forget a key after 24 hours. The grace period is for results that are under way.
DEADLINE_S, GRACE_MS, EXPIRED_MAX = 23 * 3600, 60_000, 256
# A call stays listed while four replicas have their turns of 45 s.
OLDEST_MAX, OTHERS_MAX, STUCK_MS, TURN_MS = 64, 64, 15_000, 180_000
TAKEN_MAX, PAUSE_MS_MIN, PAUSE_MS_MAX = 16, 10_000, 3_600_000
WINDOW_MS_MAX = 60_000
# Replicas refuse a call with one of these headers.
RESERVED = re.compile(
    "accept-encoding|access-control-request-.*|baggage|call-proof|cdn-loop|client-ip|connection|"
    "content-digest|content-encoding|content-length|content-range|content-type|date|expect|"
    "forwarded|front-end-https|host|http2-settings|idempotency-key|keep-alive|proxy|proxy-.*|"
    "quorate-.*|signature|signature-input|te|traceparent|tracestate|trailer|transfer-encoding|"
    "true-client-ip|upgrade|via|x-client-ip|x-cluster-client-ip|x-forwarded-.*|x-host|"
    "x-original-host|x-original-url|x-real-ip|x-rewrite-url|x-scheme|x-url-scheme"
)

# After a rollback, release 0.5 writes `calls` and `jobs`. So their columns are fixed, and triggers
# keep the other tables in step. Those have times in milliseconds. A row of `outbox_jobs` with a
# destination reports an expired call, and is hidden from that release.
# Any other one matches a row of `jobs` by `job_due` and `context`, because a dump changes rowids.
SCHEMA = """
    SAVEPOINT outbox;
    CREATE TABLE IF NOT EXISTS calls (id TEXT PRIMARY KEY, destination, headers, body, context);
    CREATE INDEX IF NOT EXISTS calls_in_order ON calls (destination);
    CREATE TABLE IF NOT EXISTS jobs (due, context);
    CREATE INDEX IF NOT EXISTS jobs_in_order ON jobs (due);
    CREATE TABLE IF NOT EXISTS outbox_state (id INTEGER PRIMARY KEY, secret, schedule);
    CREATE TABLE IF NOT EXISTS outbox_keys (id TEXT PRIMARY KEY) WITHOUT ROWID;

    CREATE TABLE IF NOT EXISTS outbox_calls (number INTEGER PRIMARY KEY, id TEXT UNIQUE,
        destination, seed, created, deadline, turns DEFAULT 0, turn_end);
    CREATE INDEX IF NOT EXISTS outbox_calls_in_order ON outbox_calls (destination);
    CREATE INDEX IF NOT EXISTS outbox_calls_by_turn ON outbox_calls (destination, turn_end, turns);
    CREATE INDEX IF NOT EXISTS outbox_calls_by_deadline ON outbox_calls (deadline);
    CREATE INDEX IF NOT EXISTS outbox_calls_to_migrate ON outbox_calls (seed) WHERE seed IS NULL;
    CREATE TRIGGER IF NOT EXISTS outbox_call_added AFTER INSERT ON calls
        BEGIN INSERT INTO outbox_calls (id, destination) VALUES (new.id, new.destination); END;
    CREATE TRIGGER IF NOT EXISTS outbox_call_deleted AFTER DELETE ON calls
        BEGIN DELETE FROM outbox_calls WHERE id = old.id; END;
    INSERT INTO outbox_calls (id, destination) SELECT id, destination FROM calls
        WHERE id NOT IN (SELECT id FROM outbox_calls) ORDER BY rowid;

    CREATE TABLE IF NOT EXISTS outbox_jobs (number INTEGER PRIMARY KEY AUTOINCREMENT,
        job_due, due, context, destination, seed, start, tries DEFAULT 0);
    CREATE INDEX IF NOT EXISTS outbox_jobs_in_order ON outbox_jobs (due);
    CREATE INDEX IF NOT EXISTS outbox_jobs_by_kind ON outbox_jobs (tries > 0, due);
    CREATE INDEX IF NOT EXISTS outbox_jobs_to_migrate ON outbox_jobs (seed) WHERE seed IS NULL;
    CREATE INDEX IF NOT EXISTS outbox_jobs_by_job ON outbox_jobs (job_due, context);
    CREATE TRIGGER IF NOT EXISTS outbox_job_added AFTER INSERT ON jobs BEGIN
        INSERT INTO outbox_jobs (job_due, due, context)
            VALUES (new.due, new.due * 1000, new.context);
    END;
    CREATE TRIGGER IF NOT EXISTS outbox_job_changed AFTER UPDATE ON jobs BEGIN
        UPDATE outbox_jobs SET job_due = new.due, due = new.due * 1000, context = new.context
            WHERE number = (SELECT min(number) FROM outbox_jobs
                WHERE job_due = old.due AND context = old.context);
    END;
    CREATE TRIGGER IF NOT EXISTS outbox_job_deleted AFTER DELETE ON jobs BEGIN
        DELETE FROM outbox_jobs WHERE number = (SELECT min(number) FROM outbox_jobs
            WHERE job_due = old.due AND context = old.context);
    END;
    INSERT INTO outbox_jobs (job_due, due, context) SELECT due, due * 1000, context FROM jobs
        WHERE NOT EXISTS (SELECT 1 FROM outbox_jobs) ORDER BY rowid;
    RELEASE outbox;
"""


class KeyUsed(ValueError):
    """A call with this destination and key waits, or has ended."""


@dataclass
class Scope:
    """A running handler. If it runs again after a recovery, it derives the same IDs."""

    seed: str
    start: float | None
    made: Counter[str] = field(default_factory=Counter)

    def next_seed(self, *parts: object) -> str:
        # Only equal ones count. Otherwise a customer could get another's key in the second run.
        digest = derive(self.seed, *parts)
        self.made[digest] += 1
        return derive(digest, self.made[digest])


@dataclass
class Schedule:
    """What a poll leaves for the next one."""

    taken: list[int] = field(default_factory=list)
    polled: int = 0
    window_ms: float = 0
    has_missed: bool = False
    was_retry: bool = False


class Outbox:
    """`on_result` maps each destination to a function of a call's context and its result.

    `on_fetch` maps a destination to a function of a call's ID, body and context. That returns
    further headers for one attempt, and must change nothing.
    Keep `window_s` below the cluster's call timeout, so that slow jobs fail only one poll.
    """

    def __init__(
        self, db: sqlite3.Connection, on_result: Mapping[str, Callable[[Any, Any], object]],
        on_timer: Callable[[Any], object],
        *, window_s: float = 4,
        on_fetch: Mapping[str, Callable[[str, bytes, Any], Mapping[str, str]]] | None = None,
    ) -> None:
        db.executescript(SCHEMA)
        self.db, self.on_result, self.on_timer = db, on_result, on_timer
        with self._transaction():
            db.execute("INSERT OR IGNORE INTO outbox_state VALUES (0, ?, '{}')", (draw_seed(),))
        self.on_fetch = on_fetch or {}
        self._window_ms_min = window_s * 1000
        self._scope: Scope | None = None
        self.routes = Blueprint("outbox", __name__, url_prefix="/.well-known/quorate")
        self.routes.post("/outbox")(self.poll)
        self.routes.get("/outbox/<destination>/<call_id>")(self.fetch)
        self.routes.put("/outbox/<destination>/<call_id>")(self.settle)

    def call(
        self, destination: str, line: str, body: object, context: object, *,
        key: str | None = None, deadline_s: float | None = DEADLINE_S,
        content_type: str | None = None, headers: Mapping[str, str] | None = None,
        final: Iterable[int] = (), retry: Iterable[int] = (), quote_key: bool = False,
    ) -> str:
        """Queues a call like `POST /charges`, and returns its ID.

        The body is JSON, or empty for None.
        Bytes are sent as they are, and so is a string with a `content_type`.
        A `key` fixes the ID, and works only once. `deadline_s=None` retries without end.
        `final` names further statuses that are results, and `retry` those that never are.
        `quote_key` quotes the `Idempotency-Key`.
        """
        if destination not in self.on_result:
            raise ValueError(f"no function takes the results of {destination}")
        if key is not None and not (isinstance(key, str) and key):
            raise ValueError("a key must be a string that is not empty")
        if deadline_s is not None and not 0 < deadline_s < math.inf:
            raise ValueError("a deadline must be a positive number, or None")
        final, retry = list(final), list(retry)
        if retry and (deadline_s is None or set(retry) & set(final)):
            raise ValueError("a retried status needs a deadline, and cannot be final")
        data, content_type = encode_body(body, content_type)
        stored = {"Call": line, "Content-Type": content_type}
        stored |= call_headers(headers or {}) | option_headers(final, retry, quote_key)
        if key is None:
            seed = self._next_seed("call", destination, sorted(stored.items()), data.hex())
        else:
            seed = derive(self._value("SELECT secret FROM outbox_state"), destination, key)
        call_id, scope, now = derive(seed, "id")[:32], self._scope, now_ms()
        if self._value("SELECT count(*) FROM outbox_keys WHERE id = ?", call_id):
            raise KeyUsed(f"a call to {destination} has already used this key")
        if self._value("SELECT count(*) FROM calls WHERE id = ?", call_id):
            return call_id
        start = now if scope is None or scope.start is None else scope.start
        deadline = None if deadline_s is None else start + deadline_s * 1000
        row = call_id, destination, json.dumps(stored), data, json.dumps(context)
        self.db.execute("INSERT INTO calls VALUES (?, ?, ?, ?, ?)", row)
        update = "UPDATE outbox_calls SET seed = ?, created = ?, deadline = ? WHERE id = ?"
        self.db.execute(update, (seed, now, deadline, call_id))
        if key is not None:
            self.db.execute("INSERT INTO outbox_keys VALUES (?)", (call_id,))
        return call_id

    def at(self, unix_s: float, context: object) -> None:
        """Runs `on_timer(context)` at that time or later."""
        if not math.isfinite(unix_s):
            raise ValueError("a job's time must be a finite number")
        text = json.dumps(context)
        self.db.execute("INSERT INTO jobs VALUES (?, ?)", (unix_s, text))
        update = """UPDATE outbox_jobs SET seed = ?, start = max(due, ?)
            WHERE number = (SELECT max(number) FROM outbox_jobs)"""
        self.db.execute(update, (self._next_seed("job", text), now_ms()))

    def poll(self) -> dict[str, object]:
        now = now_ms()
        with self._transaction():
            self._migrate(now)
            self._expire(now)
        again = self._advance_jobs(now)
        times = [
            self._value("SELECT min(due) FROM outbox_jobs"),
            self._value("SELECT min(deadline) + ? FROM outbox_calls", GRACE_MS),
        ]
        calls = {}
        with self._transaction():
            for destination in self.on_result:
                calls[destination], changes_at = self._list(destination, now)
                times.append(changes_at)
        if again:
            return {"calls": calls, "wake": 0, "again": True}
        return {"calls": calls, "wake": min((it for it in times if it is not None), default=None)}

    def fetch(self, destination: str, call_id: str) -> tuple[bytes, dict[str, str]]:
        # A Byzantine replica can repeat a fetch, so it must change nothing.
        stored, body, context = self.find(destination, call_id)
        headers, data = json.loads(stored), body.encode() if isinstance(body, str) else body
        deadline = self._value("SELECT deadline FROM outbox_calls WHERE id = ?", call_id)
        if deadline is not None:
            if now_ms() >= deadline:
                abort(404)
            # The call ends in any case, so it can wait for new credentials.
            retried = [it for it in ("401", "407") if it not in headers.get("Call-Final", "")]
            if "Further-Retry" in headers:
                retried.append(headers.pop("Further-Retry"))
            if retried:
                headers["Call-Retry"] = ", ".join(retried)
        if destination in self.on_fetch:
            headers |= call_headers(self.on_fetch[destination](call_id, data, json.loads(context)))
        return data, headers

    def settle(self, destination: str, call_id: str) -> tuple[str, int]:
        _, _, context = self.find(destination, call_id)
        seed = self._value("SELECT seed FROM outbox_calls WHERE id = ?", call_id)
        # If the handler raises, the call stays, and the replicas submit the result again.
        with self._handling(Scope(seed or draw_seed(), start=None)):
            self.on_result[destination](json.loads(context), request.get_json())
            # This comes last, so that the call also stays if a handler commits and then raises.
            self.db.execute("DELETE FROM calls WHERE id = ?", (call_id,))
        return "", 204

    def find(self, destination: str, call_id: str) -> tuple[str, str | bytes, str]:
        # By its ID alone, a result of a less trusted destination could settle the call.
        query = "SELECT headers, body, context FROM calls WHERE destination = ? AND id = ?"
        return tuple(self._select(query, (destination, call_id)).fetchone() or abort(404))

    def _select(self, query: str, values: Sequence[Any] | Mapping[str, Any]) -> sqlite3.Cursor:
        """Returns rows as tuples, whatever form the program has chosen for its own."""
        cursor = self.db.cursor()
        cursor.row_factory = None
        return cursor.execute(query, values)

    def _value(self, query: str, *values: object) -> Any:
        return self._select(query, values).fetchone()[0]

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        # `with db` begins none under `isolation_level=None`, and ends none under `autocommit=True`.
        is_manual = getattr(self.db, "autocommit", None) is True
        if not self.db.in_transaction:
            self.db.execute("BEGIN")
        try:
            with self.db:
                yield
            if is_manual and self.db.in_transaction:
                self.db.execute("COMMIT")
        finally:
            if is_manual and self.db.in_transaction:
                self.db.execute("ROLLBACK")

    def _next_seed(self, *parts: object) -> str:
        return self._scope.next_seed(*parts) if self._scope else draw_seed()

    @contextmanager
    def _handling(self, scope: Scope) -> Iterator[None]:
        self._scope = scope
        try:
            with self._transaction():
                yield
        finally:
            self._scope = None

    def _migrate(self, now: int) -> None:
        """Completes the rows of release 0.5. That needs a request's agreed time."""
        calls = "UPDATE outbox_calls SET seed = ? || number, created = ?, deadline = ?"
        self.db.execute(f"{calls} WHERE seed IS NULL", (draw_seed(), now, now + DEADLINE_S * 1000))
        jobs = "UPDATE outbox_jobs SET seed = ? || number, start = max(due, ?)"
        self.db.execute(f"{jobs} WHERE seed IS NULL", (draw_seed(), now))

    def _expire(self, now: int) -> None:
        late = """SELECT id, calls.destination, context, seed FROM outbox_calls
            JOIN calls USING (id) WHERE deadline <= ? ORDER BY deadline, number LIMIT ?"""
        insert = "INSERT INTO outbox_jobs (due, destination, context, seed) VALUES (?, ?, ?, ?)"
        for call_id, *job in self._select(late, (now - GRACE_MS, EXPIRED_MAX)).fetchall():
            self.db.execute(insert, (now, *job))
            self.db.execute("DELETE FROM calls WHERE id = ?", (call_id,))

    def _advance_jobs(self, now: int) -> bool:
        """Runs the jobs that the last poll took, and takes more. Returns whether to poll again.

        A poll that crashes or times out leaves no trace. So one poll postpones the jobs, and the
        next one runs them, but only within a window. After that, polls succeed again.
        """
        schedule = Schedule(**json.loads(self._value("SELECT schedule FROM outbox_state")))
        gap_ms = now - schedule.polled
        window_ms = max(schedule.window_ms, self._window_ms_min)
        is_missed = bool(schedule.taken) and gap_ms > window_ms
        if is_missed:
            # One miss alone may be an outage. Only a run resets this, so an extra poll cannot.
            if schedule.has_missed:
                schedule.window_ms = min(2 * window_ms, WINDOW_MS_MAX)
            schedule.has_missed = True
        elif schedule.taken:
            schedule.window_ms = min(schedule.window_ms, max(schedule.window_ms // 2, 2 * gap_ms))
            schedule.has_missed = False
            for number in schedule.taken:
                self._run(number)
        with self._transaction():
            schedule.taken = [] if is_missed else self._take(schedule, now)
            again = is_missed or bool(schedule.taken)
            # An idle poll writes nothing.
            schedule.polled = now if again else 0
            update = "UPDATE outbox_state SET schedule = :new WHERE schedule != :new"
            self.db.execute(update, {"new": json.dumps(asdict(schedule))})
        return again

    def _take(self, schedule: Schedule, now: int) -> list[int]:
        """Takes new jobs, or in turn a single one that has had a try and may fail again."""
        due = """SELECT number, tries FROM outbox_jobs WHERE (tries > 0) = ? AND due <= ?
            ORDER BY due, number LIMIT ?"""
        new = self._select(due, (False, now, TAKEN_MAX)).fetchall()
        tried = self._select(due, (True, now, 1)).fetchall()
        schedule.was_retry = bool(tried) and not (new and schedule.was_retry)
        taken = tried if schedule.was_retry else new
        postpone = "UPDATE outbox_jobs SET tries = tries + 1, due = ? WHERE number = ?"
        for number, tries in taken:
            self.db.execute(postpone, (now + min(PAUSE_MS_MIN * 2**tries, PAUSE_MS_MAX), number))
        return [number for number, _ in taken]

    def _run(self, number: int) -> None:
        query = """SELECT job_due, context, destination, seed, start FROM outbox_jobs
            WHERE number = ?"""
        row = self._select(query, (number,)).fetchone()
        if row is None:
            return
        job_due, context, destination, seed, start = row
        try:
            with self._handling(Scope(seed, start)):
                if destination is None:
                    self.on_timer(json.loads(context))
                    # Among equal jobs, the trigger deletes the one with the lowest number.
                    self.db.execute("UPDATE outbox_jobs SET number = 0 WHERE number = ?", (number,))
                    self.db.execute("""DELETE FROM jobs WHERE rowid = (SELECT rowid FROM jobs
                        WHERE due = ? AND context = ? ORDER BY rowid)""", (job_due, context))
                else:
                    result = {"vouched": "expired", "responses": [{"status": 0, "body": None}]}
                    self.on_result[destination](json.loads(context), result)
                    self.db.execute("DELETE FROM outbox_jobs WHERE number = ?", (number,))
        except Exception:
            # The job is already postponed, and must not stop the others.
            current_app.logger.exception("a job failed")

    def _list(self, destination: str, now: int) -> tuple[list[str], int | None]:
        """Returns the IDs to deliver, and when that list changes without a request."""
        first = """SELECT id, number, created FROM outbox_calls WHERE destination = ?
            ORDER BY number LIMIT ?"""
        rows = self._select(first, (destination, OLDEST_MAX + 1)).fetchall()
        oldest = [call_id for call_id, _, _ in rows[:OLDEST_MAX]]
        if len(rows) <= OLDEST_MAX:
            return oldest, None
        (_, _, created), (_, first_other, _) = rows[0], rows[-1]
        stuck_at = (created or now) + STUCK_MS
        values = {"to": destination, "first": first_other, "now": now, "end": now + TURN_MS}
        in_turn = "destination = :to AND turn_end > 0"
        self.db.execute(f"""UPDATE outbox_calls SET turn_end = NULL
            WHERE {in_turn} AND (turn_end <= :now OR number < :first)""", values)
        if stuck_at <= now:
            # The oldest calls may never end, so the others take turns beside them.
            self.db.execute(f"""UPDATE outbox_calls SET turns = turns + 1, turn_end = :end
                WHERE number IN (SELECT number FROM outbox_calls INDEXED BY outbox_calls_by_turn
                    WHERE destination = :to AND turn_end IS NULL AND number >= :first
                    ORDER BY turns, number
                    LIMIT {OTHERS_MAX} - (SELECT count(*) FROM outbox_calls WHERE {in_turn})
                )""", values)
        query = f"SELECT id, turn_end FROM outbox_calls WHERE {in_turn} ORDER BY turn_end, number"
        others = dict(self._select(query, values).fetchall())
        times = [stuck_at, *others.values()]
        return [*oldest, *others], min(it for it in times if it > now)


def now_ms() -> int:
    return round(time.time() * 1000)


def draw_seed() -> str:
    return secrets.token_hex(16)


def derive(seed: str, *parts: object) -> str:
    """A change to this function or its inputs would repeat calls under new IDs."""
    return hmac.new(seed.encode(), json.dumps(parts).encode(), "sha256").hexdigest()


def encode_body(body: object, content_type: str | None) -> tuple[bytes, str]:
    if isinstance(body, (bytes, bytearray, memoryview)):
        return bytes(body), content_type or "application/octet-stream"
    if isinstance(body, str) and content_type:
        return body.encode(), content_type
    return b"" if body is None else json.dumps(body).encode(), content_type or "application/json"


def call_headers(headers: Mapping[str, str]) -> dict[str, str]:
    for name, value in headers.items():
        is_reserved = RESERVED.fullmatch(name.lower())
        # A replica would drop any other value, and send the call without it.
        is_printable = isinstance(value, str) and re.fullmatch("[ -~]*", value)
        if is_reserved or not is_printable or not re.fullmatch("[A-Za-z][A-Za-z0-9-]*", name):
            raise ValueError(f"the header {name} is reserved, or is not printable ASCII")
    return {f"Call-Header-{name.lower()}": value for name, value in headers.items()}


def option_headers(final: list[int], retry: list[int], quote_key: bool) -> dict[str, str]:
    if not all(isinstance(status, int) and 200 <= status < 600 for status in final + retry):
        raise ValueError("a status must be from 200 to 599")
    headers = {"Call-Key": "quoted"} if quote_key else {}
    if final:
        headers["Call-Final"] = ", ".join(f"{status:d}" for status in sorted(final))
    if retry:
        # Replicas ignore this name. After a rollback, no deadline would end the retries.
        headers["Further-Retry"] = ", ".join(f"{status:d}" for status in sorted(retry))
    return headers
