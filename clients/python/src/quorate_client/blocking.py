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

from .steps import Download, Finished, Outcome, Send, Sleep, Steps, Watched, send_of
from .verifier import QuorateError, Response

T = TypeVar("T")
Sender = Callable[[Send, Download], Response]


def run(steps: Steps[T], sender: Sender) -> T:
    jobs: list[Job] = []
    try:
        step = next(steps)
        while True:
            try:
                outcome = perform(step, jobs, sender)
            except BaseException as error:  # noqa: BLE001, because the steps raise it.
                step = steps.throw(error)
            else:
                step = steps.send(outcome)
    except StopIteration as end:
        return cast(T, end.value)
    finally:
        for job in jobs:
            job.close()


def perform(step: Send | Watched | Sleep, jobs: list[Job], sender: Sender) -> Outcome:
    if isinstance(step, Sleep):
        return take_finished(jobs, step.seconds)
    if send_of(step).is_background:
        jobs.append(Job(step, sender))
        return None
    with contextlib.closing(Job(step, sender)) as job:
        return cast(Finished, take_finished([job], math.inf)).outcome


def take_finished(jobs: list[Job], seconds: float) -> Finished | None:
    """Removes the first job that ends within this time."""
    end = time.monotonic() + seconds
    while True:
        for job in jobs:
            if (outcome := job.poll()) is not None:
                jobs.remove(job)
                job.close()
                return Finished(job.step, outcome)
        if (now := time.monotonic()) >= end:
            return None
        if jobs:
            attempts = [it for job in jobs for it in (job.attempt, job.probe) if it]
            wait_for_any(attempts, min(end, *(job.wake_at for job in jobs)) - now)
        else:
            time.sleep(end - now)


class Job:
    """A step in progress: its attempt, and the current step of its watch."""

    def __init__(self, step: Send | Watched, sender: Sender) -> None:
        self.step, self.sender, self.attempt = step, sender, Attempt(send_of(step), sender)
        self.probe: Attempt | None = None
        self.wake_at = time.monotonic() if isinstance(step, Watched) else math.inf

    def poll(self) -> Response | QuorateError | None:
        """Advances the watch without waiting. Returns the outcome if the step has ended."""
        if self.attempt.remaining_s() <= 0:
            return self.attempt.outcome()
        is_due = self.probe.remaining_s() <= 0 if self.probe else time.monotonic() >= self.wake_at
        if not is_due:
            return None
        outcome: Outcome = None
        if self.probe:
            with contextlib.closing(self.probe), contextlib.suppress(Exception):
                outcome = self.probe.outcome()
        try:
            step = cast(Watched, self.step).watch.send(outcome)
        except StopIteration as end:
            return cast(QuorateError, end.value)
        if isinstance(step, Sleep):
            self.probe, self.wake_at = None, time.monotonic() + step.seconds
        else:
            self.probe, self.wake_at = Attempt(step, self.sender), math.inf
        return None

    def close(self) -> None:
        self.attempt.close()
        if self.probe:
            self.probe.close()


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
