"""Polls the sequencers for a final receipt. No poll waits for that of another server."""

from __future__ import annotations

import math
from collections.abc import Callable

from .answer import Exchange
from .errors import NOT_FINAL, refusal, relevance
from .race import Race
from .rounds import PAUSE_S
from .steps import Clock, Steps
from .verifier import NotVerified, QuorateError


def poll_servers(
    servers: list[str], poll: Callable[[str], Steps[Exchange | None]], clock: Clock, deadline: float
) -> Steps[Exchange]:
    """`poll` asks one server, and returns None while the receipt is pending."""
    latest: dict[str, Exchange | QuorateError | None] = {}
    race: Race[Exchange | None] = Race(clock, latest.__setitem__)
    was_pending, poll_at = False, clock.monotonic()
    while True:
        if not (yield from race.wait(poll_at)):
            for server in servers:
                # One Byzantine sequencer must not hide the other's valid receipt.
                if server not in race.running and not isinstance(latest.get(server), NotVerified):
                    yield from race.start(server, poll(server))
            poll_at = clock.monotonic() + PAUSE_S
            poll_at = poll_at if poll_at < deadline else math.inf
        for result in latest.values():
            if isinstance(result, Exchange):
                return result
        errors = [it for it in latest.values() if isinstance(it, QuorateError)]
        was_pending = was_pending or len(errors) < len(latest)
        # The deadline may have cut the last poll short, which is no fault of the server.
        if was_pending and poll_at == math.inf:
            if not race.running:
                late = refusal(504, NOT_FINAL, "the final receipt is not ready")
                raise next((it for it in errors if isinstance(it, NotVerified)), late)
        elif len(errors) == len(set(servers)):
            raise max(errors, key=relevance)
