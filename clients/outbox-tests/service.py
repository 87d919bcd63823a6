"""Plays the replicas for program.py or program.mjs, with a fake clock and seeded randomness.

Each line to the program has the time, a seed, the scripts and a command. A script lists the
actions of the handler for one context. The reply has the command's value and the handlers that ran.
released.py and released.mjs are the unchanged libraries of release 0.5.0.
"""

import json

SECOND, MINUTE, HOUR = 1000, 60_000, 3_600_000
ROUTE = "/.well-known/quorate/outbox"
SECRET = "whsec_" + "dGVzdCBvbmx5" * 3


def call(body=0, context="call", to="bank", line="POST /charges", **options):
    return ["call", to, line, body, context, options]


def at(due, context="job"):
    return ["at", due, context]


class Service:
    def __init__(self, process):
        self.process, self.now, self.seed = process, 1_800_000_000_000, 0
        self.scripts, self.events = {}, []
        self.start()

    def send(self, *command):
        self.seed += 1
        line = json.dumps([self.now, str(self.seed), self.scripts, command])
        print(line, file=self.process.stdin, flush=True)
        value, events = json.loads(self.process.stdout.readline())
        self.events += events
        return value

    def start(self, saved=None, is_released=False, window_ms=None, **connection):
        self.send("start", saved, is_released, SECRET, window_ms, connection)

    def save(self):
        return self.send("save")

    def act(self, *actions):
        """Makes an ordinary request. Returns the actions' values, or an error's message."""
        return self.send("act", actions)

    def handled(self):
        return [context for context, _ in self.events]

    def poll(self, after=0):
        self.now += after
        status, _, body = self.send("request", "POST", ROUTE, None)
        assert status == 200
        return json.loads(bytes.fromhex(body))

    def drain(self, after=0, gap=0):
        """Polls while the program asks for that. Returns the bank's IDs."""
        self.now += after
        for _ in range(1000):
            listing = self.poll(gap)
            if not listing.get("again"):
                return listing["calls"].get("bank", [])
            assert listing["wake"] == 0
        raise AssertionError("the polls never end")

    def fetch(self, call_id, to="bank"):
        status, headers, body = self.send("request", "GET", f"{ROUTE}/{to}/{call_id}?to=x", None)
        return status, headers, bytes.fromhex(body)

    def outgoing(self, call_id, to):
        """Returns the line, headers and body that a replica would send."""
        status, fetched, body = self.fetch(call_id, to)
        assert status == 200
        headers = {"content-type": fetched["content-type"], "idempotency-key": call_id}
        for name, value in fetched.items():
            if name.startswith("call-header-"):
                headers[name.removeprefix("call-header-")] = value
        return fetched["call"], headers, body

    def settle(self, call_id, to="bank", status=201, body=""):
        result = {"vouched": "single", "responses": [{"status": status, "body": body}]}
        return self.send("request", "PUT", f"{ROUTE}/{to}/{call_id}", result)[0]
