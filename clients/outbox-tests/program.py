"""The Flask program of the stories. service.py describes its commands."""

import json
import random
import secrets
import sqlite3
import sys
import time

import recipes
from flask import Flask
from quorate_client.outbox import Outbox

import released

OPTIONS = {"contentType": "content_type", "quoteKey": "quote_key"}


class Program:
    def __init__(self):
        self.events, self.scripts, self.backups = [], {}, []

    def start(self, saved, is_released, secret, window_ms, connection):
        has_dicts = connection.pop("has_dicts", False)
        self.db = sqlite3.connect(":memory:", **connection)
        if has_dicts:
            self.db.row_factory = lambda cursor, row: dict(zip(cursor.description, row))
        if saved and "number" not in saved:
            self.db.executescript(saved["text"])
        elif saved:
            self.backups[saved["number"]].backup(self.db)
            self.db.execute("VACUUM")
        handlers = dict.fromkeys(["bank", "stripe", "hooks"], self.handle)
        handlers["marks"] = self.mark
        if is_released:
            self.outbox = released.Outbox(self.db, handlers, self.handle)
        else:
            hooks = {"hooks": lambda call_id, body, _: recipes.sign_webhook(secret, call_id, body)}
            window = {"window_s": window_ms / 1000} if window_ms else {}
            self.outbox = Outbox(self.db, handlers, self.handle, on_fetch=hooks, **window)
        app = Flask(__name__)
        app.register_blueprint(self.outbox.routes)
        self.client = app.test_client()

    def save(self):
        assert not self.db.in_transaction
        self.backups.append(sqlite3.connect(":memory:"))
        self.db.backup(self.backups[-1])
        return {"number": len(self.backups) - 1, "text": "\n".join(self.db.iterdump())}

    def handle(self, context, result=None):
        self.events.append([context, result])
        self.perform(self.scripts.get(str(context), []))

    def perform(self, actions):
        return [getattr(self, name)(*arguments) for name, *arguments in actions]

    def act(self, actions):
        try:
            with self.db:
                return self.perform(actions)
        except ValueError as error:
            return str(error)

    def call(self, destination, line, body, context, options):
        options = {OPTIONS.get(name, name): value for name, value in options.items()}
        if "deadlineMs" in options:
            deadline_ms = options.pop("deadlineMs")
            options["deadline_s"] = deadline_ms and deadline_ms / 1000
        if options.pop("isHex", False):
            body = bytes.fromhex(body)
        return self.outbox.call(destination, line, body, context, **options)

    def at(self, due, context):
        self.outbox.at(due / 1000, context)

    def charge(self, *arguments):
        return recipes.charge(self.outbox, *arguments)

    def webhook(self, *arguments):
        return recipes.send_webhook(self.outbox, *arguments)

    def commit(self):
        self.db.execute("COMMIT")

    def queue_and_change(self, due):
        order = {"state": "charging"}
        call_id = self.outbox.call("marks", "POST /charges", 0, order)
        self.at(due, [order])
        order["state"] = "changed"
        return call_id

    def mark(self, context, result=None):
        self.handle(dict(context), result)
        context["state"] = "paid"
        self.fail()

    def fail(self):
        raise RuntimeError("the story fails this handler")

    def request(self, method, path, body):
        response = self.client.open(path, method=method, json=body)
        headers = {name.lower(): value for name, value in response.headers}
        return response.status_code, headers, response.data.hex()


program, now = Program(), 0
time.time = lambda: now / 1000
secrets.token_hex = lambda count: random.randbytes(count).hex()
for text in sys.stdin:
    now, seed, program.scripts, command = json.loads(text)
    random.seed(seed)
    [value] = program.perform([command])
    print(json.dumps([value, program.events]), flush=True)
    program.events.clear()
