"""Sends requests and verifies the responses: `send` and the rest of `quorate_client.fetch`."""

import time

from quorate_checkout import load, public_names

globals().update(public_names("errors", "request", "answer", "rounds", "service", "fetch"))


def timeout_until(deadline: float, body_bytes: int = 0) -> float:
    """Returns the timeout of one attempt, for a deadline on the monotonic clock."""
    remaining_s, service = deadline - time.monotonic(), load("service")
    return float(service.timeouts(service.ATTEMPT_S, body_bytes, remaining_s, 1)[0])
