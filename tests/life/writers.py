"""The clients, which write during every step and remember each answer."""

from __future__ import annotations

import json
import queue
import random
import secrets
import threading
import time
import traceback
from typing import Callable

import folder
from commands import CLUSTER_NAME, Json, request
from members import Member
from operations import REFUSABLE, REFUSALS, Operation, Operations

PAUSE_SECONDS = 0.3
# Large bodies let a short run write snapshots and prune its log.
BODY_BYTES = 6000
MODEL = "model"


class Writer(threading.Thread):
    """Writes one shop's orders in turn, and repeats each key until it has an answer."""

    pause_seconds = PAUSE_SECONDS

    def __init__(
        self, path: str, list_gateways: Callable[[], list[Member]], needs_final_proof: bool
    ) -> None:
        super().__init__(daemon=True)
        self.path = path
        self.list_gateways = list_gateways
        self.needs_final_proof = needs_final_proof
        # A step takes this lock to pause the writer between two writes.
        self.turn = threading.Lock()
        self.answered: list[tuple[str, Json]] = []
        self.answered_at = time.monotonic()
        self.refused_count = 0
        self.last_response: tuple[int, str | None] | None = None
        self.fault: str | None = None

    def run(self) -> None:
        while not self.fault:
            time.sleep(self.pause_seconds)
            with self.turn:
                self.write(secrets.token_hex(16))

    def write(self, key: str) -> None:
        while True:
            status, answer = self.send(key)
            code = answer.get("code")
            self.last_response = status, code
            if status == 201:
                self.record(key, answer)
                return
            if "failure" in answer:
                self.record_failure(status, answer["failure"])
                return
            if code in ("copies-silent", "replay-differs"):
                # These errors promise that the write had no effect.
                self.refused_count += 1
                return
            if code in ("copies-disagree", "idempotency-key-reused"):
                self.fault = f"a write gets {status} {code}"
                return
            time.sleep(PAUSE_SECONDS)

    def body_of(self, key: str) -> str:
        return key

    def send(self, key: str) -> tuple[int, Json]:
        gateways = self.list_gateways()
        if not gateways:
            return 0, {}
        headers = {"Idempotency-Key": key, "Host": CLUSTER_NAME}
        if self.needs_final_proof:
            headers["Prefer"] = "proof=final"
        body = self.body_of(key).ljust(BODY_BYTES)
        return request(random.choice(gateways).port, "POST", self.path, body, headers)

    def record(self, key: str, answer: Json) -> None:
        self.answered.append((key, answer))
        self.answered_at = time.monotonic()
        count = len(self.answered)
        if answer["count"] != count:
            self.fault = f"answered write {count} of {self.path} became number {answer['count']}"

    def record_failure(self, status: int, failure: str) -> None:
        """Takes an error of the program itself, on which the members have agreed."""
        self.fault = f"a failure became the agreed answer to a write: {status} {failure}"


class FilesWriter(Writer):
    """Sends operations to `files.py`, and applies each successful one to the model folder."""

    pause_seconds = 0.05

    def __init__(self, list_gateways: Callable[[], list[Member]], needs_final_proof: bool) -> None:
        super().__init__("/files", list_gateways, needs_final_proof)
        # These come before the drawn operations. A name is drawn when its turn comes.
        self.planned: queue.Queue[str | Operation] = queue.Queue()
        self.operation: Operation | None = None
        self.bodies: dict[str, str] = {}
        self.refused_operations: set[str] = set()

    def begin(self, seed: int, names: list[str]) -> None:
        """Starts with each of the operations once."""
        folder.prepare(MODEL)
        self.operations = Operations(MODEL, seed, names)
        for name in names:
            self.planned.put(name)
        self.start()

    def run(self) -> None:
        try:
            super().run()
        except OSError:
            self.fault = f"the model cannot follow {self.operation}: {traceback.format_exc()}"

    def write(self, key: str) -> None:
        # An operation without effect is repeated, so that a seed gives the same ones.
        if self.operation is None:
            planned = None if self.planned.empty() else self.planned.get()
            if isinstance(planned, Operation):
                self.operation = planned
            else:
                self.operation = self.operations.draw(planned)
        self.bodies[key] = json.dumps(self.operation.calls)
        super().write(key)
        if self.operation and self.operation.calls == folder.ABORT_CALLS:
            self.operation = None

    def body_of(self, key: str) -> str:
        return self.bodies[key]

    def record(self, key: str, answer: Json) -> None:
        assert self.operation
        folder.apply(MODEL, self.operation.calls)
        if self.operation.name == "list" and answer["results"][-1] is not True:
            self.fault = "a long listing is not sorted"
        with open("operations.log", "a") as log:
            print(time.strftime("%T"), answer["count"], self.bodies[key], file=log)
        self.operation = None
        super().record(key, answer)

    def record_failure(self, status: int, failure: str) -> None:
        assert self.operation
        name, self.operation = self.operation.name, None
        if name in REFUSABLE and failure in REFUSALS:
            self.refused_operations.add(name)
        else:
            super().record_failure(status, f"{failure}, for the operation `{name}`")
