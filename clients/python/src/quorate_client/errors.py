"""The errors of a request, other than NotVerified. Their codes are those of the Rust client."""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Iterator

from .verifier import NotVerified, QuorateError, blank_error

NOT_LEADING = "layer2-not-leading"
NOT_FINAL = "layer2-not-final"
FRONT_END = "front-end"
KEY_REUSED = "idempotency-key-reused"
UNWRITABLE = "request-unwritable"
READ_MALFORMED = "read-malformed", "Quorate-Read must be one value, `current` or `after=N`"
PERMANENT = "tls-untrusted", "tls-authorities"
COMBINED: dict[tuple[type, type], type[Exception]] = {}


class Refused(QuorateError):
    """A gateway or sequencer refused the request. Nothing proves that it had no effect."""

    def __init__(self, message: str, status: int = 0, code: str = "", retry_after_s: int = 0):
        QuorateError.__init__(self, code, message)
        self.status, self.retry_after_s = status, retry_after_s


class Inconclusive(Refused):
    """A refusal that has a proof or a receipt, but may answer a copy of the request."""

    agreed_s: int | None = None  # the time of the refusal, if a quorum signed it


class NoResponse(QuorateError):
    """No complete response arrived."""

    def __init__(self, code: str, message: str) -> None:
        QuorateError.__init__(self, code, message)
        # This describes one attempt, whereas `may_have_executed` describes the whole call.
        self.is_unsent = code in ("connect", "tls-handshake", *PERMANENT)


class Unsendable(QuorateError):
    """The request, a key or a URL is unusable. After a redirect, this means the next request."""


def refusal(status: int, code: str, detail: object, retry_after_s: int = 0) -> Refused:
    """Builds a refusal. A gateway chose its text, which must be harmless in a terminal or a log."""
    code, detail = printable(code, 64), printable(str(detail), 1024)
    return Refused(f"[{code}]: {status}, {detail}", status, code, retry_after_s)


def printable(text: str, length_max: int) -> str:
    return "".join(it if it.isprintable() else "?" for it in text[:length_max])


def no_response(code: str, error: Exception, is_unsent: bool = False) -> NoResponse:
    """Wraps a library's error. It tells a failure of TLS apart from other failures to connect."""
    if code == "connect":
        if any(isinstance(it, ssl.SSLCertVerificationError) for it in causes(error)):
            code = "tls-untrusted"
        elif any(isinstance(it, ssl.SSLError) for it in causes(error)):
            code = "tls-handshake"
    wrapped = NoResponse(code, str(error) or type(error).__name__)
    wrapped.is_unsent |= is_unsent
    return wrapped


def was_unsent(error: BaseException) -> bool:
    """Returns whether an attempt with this error cannot have reached its server."""
    return isinstance(error, Unsendable) or (isinstance(error, NoResponse) and error.is_unsent)


def causes(error: BaseException) -> Iterator[BaseException]:
    """Yields the error and those that led to it."""
    current: BaseException | None = error
    for _ in range(16):
        if current is None:
            return
        yield current
        current = current.__cause__ or current.__context__


def is_temporary(error: Exception) -> bool:
    """Returns whether a later attempt at the same server may succeed."""
    if not isinstance(error, Refused):
        # An untrusted certificate is both an OSError and a ValueError.
        is_permanent = isinstance(error, (NotVerified, Unsendable, ValueError))
        return not is_permanent and getattr(error, "code", "") not in PERMANENT
    if isinstance(error, Inconclusive):
        return error.code in ("replay-table-full", "layer2-behind")
    if error.code == FRONT_END:
        return error.status in (408, 429) or error.status >= 500
    # A 409 means that a request with the same key is still being ordered.
    return error.status in (409, 429, 503, 504)


def relevance(error: Exception) -> int:
    """Ranks errors, so that a standby's refusal does not hide what the leader did."""
    if was_unsent(error):
        # Programs repeat a write after a failure to connect, so it must hide no other error.
        return -1
    if not isinstance(error, Refused):
        return 4 if isinstance(error, NotVerified) else 0
    return 1 if error.code == NOT_LEADING else 2 if is_temporary(error) else 3


@contextlib.contextmanager
def reporting_key(key: bytes | None, may_have_executed: bool = False) -> Iterator[None]:
    """Applies `report` to every error, including a cancellation."""
    try:
        yield
    except BaseException as error:
        report(error, key, may_have_executed)
        raise


def report(error: BaseException, key: bytes | None, may_have_executed: bool) -> None:
    """Gives an error the key with which the caller can repeat its request, if there is one."""
    known = vars(error)
    known["idempotency_key"] = key.decode("latin-1") if key else known.get("idempotency_key")
    known["may_have_executed"] = may_have_executed or known.get("may_have_executed", False)


def also_a(kind: type[Exception], error: QuorateError, **attributes: object) -> Exception:
    """Returns a copy of the error that `except kind` catches too.

    Each library has many kinds of errors, and programs catch the specific ones. So the classes are
    combined on demand, instead of being listed.
    """
    copy = blank_combined(type(error), kind)
    kind.__init__(copy, error.message)
    for name, value in {**vars(error), **attributes}.items():
        setattr(copy, name, value)
    return copy


def blank_combined(ours: type[Exception], kind: type[Exception]) -> Exception:
    def reduce(error: Exception) -> tuple[object, ...]:
        # No module has this class, so another process must combine it again.
        return blank_combined, (ours, kind), {**vars(error), "args": error.args}

    if issubclass(ours, kind):
        return blank_error(ours)
    if (ours, kind) not in COMBINED:
        members = {"__module__": ours.__module__, "__reduce__": reduce}
        COMBINED[ours, kind] = type(ours.__name__, (ours, kind), members)
    return blank_error(COMBINED[ours, kind])
