"""Decides when to give up an attempt because another sequencer leads. It follows the Rust client.

A paused sequencer accepts connections and then hangs. So while an attempt is slow, the client asks
the other usable servers for their status. A status has no proof, so each server's claim to lead
ends at most one attempt per request.
"""

from __future__ import annotations

from .answer import problem_in
from .errors import NoResponse
from .request import page
from .steps import Send, Sleep, Watch, Watched
from .verifier import Response

ASK_AFTER_S = 1.0
ASK_PAUSE_S = 0.25
STATUS_TIMEOUT_S = 1.0
STATUS_BYTES_MAX = 1 << 16


class Takeover:
    """The servers whose claim to lead can still end one of a request's attempts."""

    def __init__(self, servers: list[str]) -> None:
        self.candidates = set(servers)

    def watched(self, step: Send, usable: list[str]) -> Send | Watched:
        others = [it for it in usable if it != step.server and it in self.candidates]
        return Watched(step, self.watch(others)) if others else step

    def watch(self, others: list[str]) -> Watch:
        yield Sleep(ASK_AFTER_S)
        while True:
            for server in others:
                limits = STATUS_TIMEOUT_S, STATUS_TIMEOUT_S, STATUS_BYTES_MAX
                status = yield Send(server, page("status"), *limits)
                if isinstance(status, Response) and claims_to_lead(status):
                    self.candidates.discard(server)
                    return NoResponse("timed-out", f"no response, and {server} says that it leads")
            yield Sleep(ASK_PAUSE_S)


def claims_to_lead(status: Response) -> bool:
    return status.status == 200 and problem_in(status).get("role") == "leading"
