"""Runs steps for the drivers that block."""

from __future__ import annotations

import contextvars
import queue
import threading
import time
from collections.abc import Callable
from typing import TypeVar, cast

from .steps import Download, Outcome, Send, Sleep, Steps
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
        else:
            outcome = attempt(step, sender)


def attempt(step: Send, sender: Sender) -> Response | QuorateError:
    """Sends a request from another thread, and abandons that thread at the timeout.

    A blocking library limits each read, but not their sum. A gateway that sends its headers one
    byte at a time could otherwise prevent a failover for days.
    """
    download = Download(step)
    results: queue.SimpleQueue[Response | BaseException] = queue.SimpleQueue()

    def work() -> None:
        try:
            results.put(sender(step, download))
        except BaseException as error:  # noqa: BLE001, because the caller's thread raises it.
            results.put(error)

    context = contextvars.copy_context()
    threading.Thread(target=context.run, args=[work], name="quorate-attempt", daemon=True).start()
    while (remaining_s := download.remaining_s()) > 0:
        try:
            result = results.get(timeout=min(remaining_s, threading.TIMEOUT_MAX))
        except queue.Empty:
            continue
        if isinstance(result, (Response, QuorateError)):
            return result
        raise result
    return download.timed_out()
