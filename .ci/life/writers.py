"""The clients, which write during every step and remember each answer."""

from __future__ import annotations

import random
import secrets
import threading
import time
from typing import Callable

from commands import CLUSTER_NAME, Json, request
from members import Member

PAUSE_SECONDS = 0.3
# Large bodies let a short run write snapshots and prune its log.
BODY_BYTES = 6000


class Writer(threading.Thread):
    """Writes one shop's orders in turn, and repeats each key until it has an answer."""

    def __init__(
        self, shop: str, list_gateways: Callable[[], list[Member]], needs_final_proof: bool
    ) -> None:
        super().__init__(daemon=True)
        self.path = f"/shops/{shop}/orders"
        self.list_gateways = list_gateways
        self.needs_final_proof = needs_final_proof
        # A step takes this lock to pause the writer between two writes.
        self.turn = threading.Lock()
        self.answered: list[tuple[str, Json]] = []
        self.refused_count = 0
        self.last_response: tuple[int, str | None] | None = None
        self.fault: str | None = None

    def run(self) -> None:
        while not self.fault:
            time.sleep(PAUSE_SECONDS)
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
            if code in ("copies-silent", "replay-differs"):
                # These errors promise that the write had no effect.
                self.refused_count += 1
                return
            if code in ("copies-disagree", "idempotency-key-reused"):
                self.fault = f"a write gets {status} {code}"
                return
            time.sleep(PAUSE_SECONDS)

    def send(self, key: str) -> tuple[int, Json]:
        gateways = self.list_gateways()
        if not gateways:
            return 0, {}
        headers = {"Idempotency-Key": key, "Host": CLUSTER_NAME}
        if self.needs_final_proof:
            headers["Prefer"] = "proof=final"
        gateway = random.choice(gateways)
        return request(gateway.port, "POST", self.path, key.ljust(BODY_BYTES), headers)

    def record(self, key: str, answer: Json) -> None:
        self.answered.append((key, answer))
        count = len(self.answered)
        if answer["count"] != count:
            self.fault = f"answered write {count} of {self.path} became number {answer['count']}"
