"""Schedules the attempts of one request, until a response verifies or retrying is useless.

A round asks the usable servers in turn. If an attempt makes no progress for `hedge_s`, it stays
open while the next one starts, and the first verified response wins. The idempotency key makes this
safe. While a round waits for its slow attempts, it repeats those that have failed.
"""

from __future__ import annotations

import math
from collections.abc import Callable

from .answer import Exchange
from .errors import FRONT_END, Refused, is_temporary, relevance
from .race import Race
from .rounds import Rounds, pause_after
from .steps import Clock, Steps
from .verifier import QuorateError


class Failover:
    """`ask` makes one attempt at a server."""

    def __init__(
        self, rounds: Rounds, ask: Callable[[str], Steps[Exchange]], clock: Clock, deadline: float,
        hedge_s: float,
    ) -> None:
        self.rounds, self.ask, self.now = rounds, ask, clock.monotonic
        self.deadline, self.hedge_s = deadline, hedge_s
        self.race: Race[Exchange] = Race(clock, self.record)
        self.asked: list[str] = []  # in the order of their first attempts
        self.failures: list[tuple[str, QuorateError]] = []
        self.blocked_until: dict[str, float] = {}  # by the `Retry-After` of a front end
        self.repeat_at: dict[str, float] = {}  # if the round lasts that long
        self.answer: Exchange | None = None
        self.queued: Exchange | None = None

    def run(self) -> Steps[Exchange]:
        start: float | None = self.now()
        while start is not None and not self.answer:
            yield from self.ask_in_turn(start)
            yield from self.await_slow()
            start = self.next_round_at()
            while start is not None and not self.answer and (yield from self.race.wait(start)):
                pass
        while self.race.running and not (self.answer or self.queued):
            yield from self.race.wait(math.inf)
        if exchange := self.answer or self.queued:
            return exchange
        error = max((error for _, error in reversed(self.failures)), key=relevance)
        # A watcher gives up only if every server has failed for good, because none is trusted.
        dropped = {server for server, failure in self.failures if not is_temporary(failure)}
        vars(error)["is_permanent"] = not self.rounds.untried and dropped == set(self.asked)
        raise error

    def suspects(self) -> list[str]:
        """Returns the servers that failed, were overtaken, or kept the caller waiting."""
        first = self.asked.index(self.answer.servers[0]) if self.answer else None
        slow = [server for server in self.asked[:first] if server in self.race.running]
        return [server for server, _ in self.failures] + slow

    def ask_in_turn(self, start: float) -> Steps[None]:
        for server in list(self.rounds.usable):
            if self.answer or (self.asked and self.now() >= self.deadline):
                return
            is_blocked = self.blocked_until.get(server, start) > max(start, self.now())
            if is_blocked or server in self.race.running or server not in self.rounds.usable:
                continue
            yield from self.start(server)
            while server in self.race.running and not self.answer:
                if self.now() >= (hedge_at := self.race.progress_at + self.hedge_s):
                    self.rounds.move_to_end(server)
                    break
                yield from self.race.wait(hedge_at)

    def await_slow(self) -> Steps[None]:
        slow = set(self.race.running)
        while (slow := slow & set(self.race.running)) and not (self.answer or self.queued):
            due = [(at, it) for it, at in self.repeat_at.items() if it in self.rounds.usable]
            at, server = min(due, default=(math.inf, ""))
            if not (yield from self.race.wait(at if at < self.deadline else math.inf)):
                yield from self.start(server)

    def next_round_at(self) -> float | None:
        if (pause_s := self.rounds.end_round()) is None:
            return None
        unblocked = min(self.blocked_until.get(it, -math.inf) for it in self.rounds.usable)
        start = max(self.now() + pause_s, unblocked)
        return start if start < self.deadline else None

    def start(self, server: str) -> Steps[None]:
        self.repeat_at.pop(server, None)
        self.rounds.untried.discard(server)
        if server not in self.asked:
            self.asked.append(server)
        return self.race.start(server, self.ask(server))

    def record(self, server: str, result: Exchange | QuorateError) -> None:
        if isinstance(result, QuorateError):
            self.failures.append((server, result))
            self.rounds.failed(server, result)
            if isinstance(result, Refused) and result.code == FRONT_END and result.retry_after_s:
                self.blocked_until[server] = self.now() + pause_after(result)
            if result.code not in ("timed-out", "no-quorum"):
                self.repeat_at[server] = self.now() + max(self.hedge_s, pause_after(result))
        elif self.rounds.has_layer2 and result.forced and len(self.rounds.usable) > 1:
            # A sequencer among the other servers may still give the response itself.
            self.queued = self.queued or result
            self.rounds.forced(server)
        else:
            self.answer = result
