"""The interface between the decisions and the drivers.

A decision is a generator that yields steps. A driver performs each step. It answers a `Send` with
the raw response or with the error, a `Watched` in the same way, and a `Sleep` with None.

A driver may instead start a step that has `is_background`, and answer None at once. When that step
ends, the driver cuts the current or next `Sleep` short, and answers it with `Finished`. It abandons
the steps that outlast the decision. It throws any other exception into the generator.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Generator
from dataclasses import dataclass
from typing import TypeVar, Union

from .errors import NoResponse
from .verifier import QuorateError, Request, Response

T = TypeVar("T")

EXTRA_S_PER_MEBIBYTE = 2.0
PROGRESS_BYTES = 1 << 17


@dataclass(frozen=True)
class Clock:
    """The sources of time, in seconds."""

    monotonic: Callable[[], float] = time.monotonic
    unix: Callable[[], float] = time.time


@dataclass(frozen=True)
class Send:
    """Send exactly this request to the server's scheme, host and port, and read the response."""

    server: str
    request: Request
    timeout_s: float
    timeout_s_max: float  # Each MiB of the response extends `timeout_s`, up to this limit.
    bytes_max: int
    is_background: bool = False
    on_progress: Callable[[], None] | None = None  # Download calls it after each PROGRESS_BYTES.

    def timeout_s_after(self, received_bytes: int) -> float:
        extra_s = EXTRA_S_PER_MEBIBYTE * (received_bytes >> 20)
        return min(self.timeout_s + extra_s, self.timeout_s_max)


@dataclass(frozen=True)
class Sleep:
    seconds: float


@dataclass(frozen=True)
class Finished:
    step: Send | Watched
    outcome: Response | QuorateError


Outcome = Union[Response, QuorateError, Finished, None]
Watch = Generator[Union[Send, Sleep], Outcome, QuorateError]


@dataclass(frozen=True)
class Watched:
    """Perform `send` and the steps of `watch` at the same time, until either has an outcome.

    No exception of a step of `watch` reaches the caller.
    """

    send: Send
    watch: Watch


Steps = Generator[Union[Send, Watched, Sleep], Outcome, T]


def send_of(step: Send | Watched) -> Send:
    return step.send if isinstance(step, Watched) else step


def perform(step: Send | Watched) -> Steps[Response]:
    """Yields the step. Returns its response, or raises its error."""
    outcome = yield step
    if isinstance(outcome, QuorateError):
        raise outcome
    assert isinstance(outcome, Response)
    return outcome


class Download:
    """Collects a response's body within the step's limits of size and time."""

    def __init__(self, step: Send) -> None:
        self.step, self.started, self.body = step, time.monotonic(), bytearray()
        self.is_abandoned = False

    @property
    def timeout_s(self) -> float:
        return self.step.timeout_s_after(len(self.body))

    def remaining_s(self) -> float:
        return self.started + self.timeout_s - time.monotonic()

    def timed_out(self) -> NoResponse:
        return NoResponse("timed-out", f"no response within {self.timeout_s:.3g} s")

    def add(self, chunk: bytes) -> None:
        if len(self.body) + len(chunk) > self.step.bytes_max:
            too_large = f"the response has more than {self.step.bytes_max} bytes"
            raise NoResponse("answer-too-large", too_large)
        self.body += chunk
        if self.step.on_progress and len(self.body) % PROGRESS_BYTES < len(chunk):
            self.step.on_progress()
        if self.is_abandoned or self.remaining_s() <= 0:
            raise self.timed_out()
