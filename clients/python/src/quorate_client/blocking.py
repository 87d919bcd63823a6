"""Runs steps for the drivers that block."""

from __future__ import annotations

import contextlib
import contextvars
import math
import threading
import time
from collections.abc import Callable
from concurrent import futures
from typing import TypeVar, cast

from .steps import Download, Outcome, Send, Sleep, Steps, Watched
from .verifier import QuorateError, Response

T = TypeVar("T")
Sender = Callable[[Send, Download], Response]


def run(steps: Steps[T], sender: Sender) -> T:
    outcome: Outcome = None
    while True:
        try:
            step = steps.send(outcome)
        except StopIteration as end:
            return cast(T, end.value)
        if isinstance(step, Sleep):
            time.sleep(step.seconds)
            outcome = None
        elif isinstance(step, Watched):
            outcome = run_watched(step, sender)
        else:
            with contextlib.closing(Attempt(step, sender)) as attempt:
                wait_for_any([attempt])
                outcome = attempt.outcome()


def run_watched(watched: Watched, sender: Sender) -> Outcome:
    outcome: Outcome = None
    with contextlib.closing(Attempt(watched.send, sender)) as attempt:
        while attempt.remaining_s() > 0:
            try:
                step = watched.watch.send(outcome)
            except StopIteration as end:
                return cast(QuorateError, end.value)
            outcome = None
            if isinstance(step, Sleep):
                wait_for_any([attempt], step.seconds)
                continue
            with contextlib.closing(Attempt(step, sender)) as other, contextlib.suppress(Exception):
                wait_for_any([attempt, other])
                outcome = other.outcome()
        return attempt.outcome()


class Attempt:
    """Sends a request from another thread, so that the caller can abandon it at any time.

    A blocking library limits each read, but not their sum. A gateway that sends its headers one
    byte at a time could otherwise prevent a failover for days.
    """

    def __init__(self, step: Send, sender: Sender) -> None:
        self.download = Download(step)
        self.result: futures.Future[Response | BaseException] = futures.Future()

        def work() -> None:
            try:
                self.result.set_result(sender(step, self.download))
            except BaseException as error:  # noqa: BLE001, because the caller's thread raises it.
                self.result.set_result(error)

        run = contextvars.copy_context().run
        threading.Thread(target=run, args=[work], name="quorate-attempt", daemon=True).start()

    def remaining_s(self) -> float:
        return 0.0 if self.result.done() else self.download.remaining_s()

    def outcome(self) -> Response | QuorateError:
        """Returns the result without waiting. An unfinished attempt has timed out."""
        result = self.result.result() if self.result.done() else self.download.timed_out()
        if isinstance(result, (Response, QuorateError)):
            return result
        raise result

    def close(self) -> None:
        self.download.is_abandoned = True


def wait_for_any(attempts: list[Attempt], seconds: float = math.inf) -> None:
    """Waits until an attempt ends or times out, but at most for this time."""
    end, results = time.monotonic() + seconds, [it.result for it in attempts]
    while (remaining_s := min(end - time.monotonic(), *(it.remaining_s() for it in attempts))) > 0:
        futures.wait(results, min(remaining_s, threading.TIMEOUT_MAX), futures.FIRST_COMPLETED)
