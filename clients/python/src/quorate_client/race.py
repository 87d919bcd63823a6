"""Runs attempts at several servers at the same time, so that none can hold up the others."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Generic, TypeVar

from .errors import NoResponse, Refused
from .steps import Clock, Finished, Outcome, Send, Sleep, Steps, Watched, send_of
from .verifier import NotVerified, QuorateError

T = TypeVar("T")


class Race(Generic[T]):
    """Has at most one attempt per server, and passes the result of each to `on_end`."""

    def __init__(self, clock: Clock, on_end: Callable[[str, T | QuorateError], None]) -> None:
        self.clock, self.on_end = clock, on_end
        self.running: dict[str, tuple[Send | Watched, Steps[T]]] = {}
        self.progress_at = clock.monotonic()  # when an attempt last started or received much data

    def start(self, server: str, attempt: Steps[T]) -> Steps[None]:
        self.record_progress()
        yield from self.advance(server, attempt, None)

    def record_progress(self) -> None:
        self.progress_at = self.clock.monotonic()

    def wait(self, until: float) -> Steps[bool]:
        """Waits for the end of any step. Returns False if the time comes first."""
        finished = yield Sleep(max(0.0, until - self.clock.monotonic()))
        if not isinstance(finished, Finished):
            return False
        for server, (step, attempt) in list(self.running.items()):
            if step is finished.step:
                yield from self.advance(server, attempt, finished.outcome)
        return True

    def advance(self, server: str, attempt: Steps[T], outcome: Outcome) -> Steps[None]:
        result: T | QuorateError
        try:
            while True:
                step = self.in_background(attempt.send(outcome))
                self.running[server] = step, attempt
                if (outcome := (yield step)) is None:
                    return
        except StopIteration as end:
            result = end.value
        except (NotVerified, Refused, NoResponse) as error:
            result = error
        self.running.pop(server, None)
        self.on_end(server, result)

    def in_background(self, step: Send | Watched | Sleep) -> Send | Watched:
        assert not isinstance(step, Sleep)
        send = replace(send_of(step), is_background=True, on_progress=self.record_progress)
        return replace(step, send=send) if isinstance(step, Watched) else send
