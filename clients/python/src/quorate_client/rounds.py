"""Decides which servers get another attempt, and when. It follows the Rust client.

In each round, every usable server gets one attempt. A server stays usable while its errors are
temporary. The others are tried even after a permanent refusal, because no single one is trusted.
"""

from __future__ import annotations

from .errors import FRONT_END, NOT_LEADING, Refused, is_temporary
from .verifier import QuorateError

PAUSE_S = 0.1
FAILED_ROUNDS_MAX = 3


class Rounds:
    """The state of one request's attempts."""

    def __init__(self, servers: list[str], has_layer2: bool) -> None:
        self.usable, self.has_layer2 = list(servers), has_layer2
        self.untried = set(servers)
        self.errors: dict[str, QuorateError] = {}  # the temporary errors of this round
        self.number = 0
        self.failed_rounds = 0  # consecutive rounds in which no server was reached
        self.has_permanent_error = False
        self.is_forced = False

    def failed(self, server: str, error: QuorateError) -> None:
        if is_temporary(error):
            self.errors[server] = error
        else:
            self.drop(server)
            self.has_permanent_error = True

    def move_to_end(self, server: str) -> None:
        self.usable.remove(server)
        self.usable.append(server)

    def drop(self, server: str) -> None:
        # An attempt can outlast the round that dropped its server.
        self.usable = [it for it in self.usable if it != server]
        self.errors.pop(server, None)

    def forced(self, server: str) -> None:
        """Records that a replica's gateway has queued the request."""
        self.drop(server)
        self.is_forced = True

    def end_round(self) -> float | None:
        """Returns the pause before the next round, or None to give up."""
        errors, self.errors = self.errors, {}
        standbys = [at for at, it in errors.items() if self.has_layer2 and it.code == NOT_LEADING]
        others = [error for server, error in errors.items() if server not in standbys]
        refusals = [it for it in others if isinstance(it, Refused) and it.code != FRONT_END]
        if self.is_forced and not standbys:
            return None
        if self.has_permanent_error:
            # The leader has given its answer, so its standby is not about to take over.
            self.usable = [server for server in self.usable if server not in standbys]
        elif standbys or (self.has_layer2 and len(self.usable) > 1 and not refusals):
            self.number = self.failed_rounds = 0
            return PAUSE_S
        self.failed_rounds = 0 if refusals else self.failed_rounds + 1
        # If the only server refuses connections, it is down, and waiting would only hide that.
        is_unreachable = any(it.code in ("connect", "tls-handshake") for it in others)
        is_down = len(self.usable) == 1 and is_unreachable
        # These gateways have already waited for a quorum.
        lacks_quorum = bool(refusals) and all(it.code == "no-quorum" for it in refusals)
        if not self.usable or self.failed_rounds >= FAILED_ROUNDS_MAX or is_down or lacks_quorum:
            return None
        backoff_s = 0.05 * (1 << min(self.number, 5))
        self.number += 1
        return max(backoff_s, min(map(pause_after, refusals), default=0.0))


def pause_after(error: Exception) -> float:
    # A standby's `Retry-After` has whole seconds, which would lengthen every failover.
    if isinstance(error, Refused) and error.code != NOT_LEADING:
        return max(PAUSE_S, error.retry_after_s)
    return PAUSE_S
