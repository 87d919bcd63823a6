"""Owns the idempotency key and the signature of one request, through all of its attempts.

A write keeps its key, because no refusal shows that it had no effect: a gateway may have passed the
request on, and returned the response to a copy. Only GET and HEAD replace a generated key.
"""

from __future__ import annotations

from collections.abc import Callable

from .errors import KEY_REUSED, Inconclusive, is_temporary, was_unsent
from .request import key_of, new_key, with_header, with_key
from .verifier import READS, QuorateError, Request

SIGNED_WINDOW_S = 300


class Sending:
    """`request` is what the next attempt sends."""

    def __init__(
        self, request: Request, is_key_generated: bool = False,
        sign: Callable[[Request, int], Request] | None = None, now_s: float = 0,
    ) -> None:
        self.unsigned = with_key(request) if is_key_generated else request
        self.is_key_generated, self.sign, self.created_s = is_key_generated, sign, int(now_s)
        self.request = self.signed()
        self.deliveries = 0  # the attempts that may have reached a server
        self.key_seen_by: set[str] = set()
        self.signed_again_for: set[str] = set()
        self.rekeyed_for: set[str] = set()

    @property
    def key(self) -> bytes | None:
        return key_of(self.request)

    def signed(self) -> Request:
        return self.sign(self.unsigned, self.created_s) if self.sign else self.unsigned

    def begin(self, server: str) -> Request:
        """Records the start of an attempt, and returns its request."""
        self.key_seen_by.add(server)
        self.deliveries += 1
        return self.request

    def recover(self, server: str, error: QuorateError, sent: Request | None = None) -> bool:
        """Adapts the request to a failure. Returns whether to ask the same server again at once."""
        self.deliveries -= was_unsent(error)
        if sent is not None and sent is not self.request:
            # Another attempt has adapted the request in the meantime.
            return spoils_key(error)
        before = self.unsigned, self.created_s
        retries = [self.correct_clock(server, error), self.replace_key(server, error)]
        if (self.unsigned, self.created_s) != before:
            self.request = self.signed()
        return any(retries)

    def correct_clock(self, server: str, error: QuorateError) -> bool:
        if not self.sign or not isinstance(error, Inconclusive) or error.agreed_s is None:
            return False
        is_wrong = error.status == 401 and abs(error.agreed_s - self.created_s) > SIGNED_WINDOW_S
        if not is_wrong or server in self.signed_again_for:
            return False
        self.signed_again_for.add(server)
        self.created_s = error.agreed_s
        return True

    def replace_key(self, server: str, error: QuorateError) -> bool:
        if not self.is_key_generated or self.request.method not in READS or not spoils_key(error):
            return False
        self.unsigned = with_header(self.unsigned, b"Idempotency-Key", new_key())
        others, self.key_seen_by = self.key_seen_by - {server}, set()
        # This server may only have reported what another one did with the key.
        if not others or server in self.rekeyed_for:
            return False
        self.rekeyed_for.add(server)
        return True


def spoils_key(error: QuorateError) -> bool:
    """Returns whether honest servers may give the same error for this key from now on."""
    if isinstance(error, Inconclusive):
        return not is_temporary(error)
    return error.code in ("field-unbound", KEY_REUSED)
