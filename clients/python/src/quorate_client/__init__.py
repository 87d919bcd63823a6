"""Calls a Quorate service, and verifies every response.

A `Service` makes all decisions, without I/O. A driver moves its bytes:

- `quorate_client.httpx` has a sync and an async transport;
- `quorate_client.requests` has an adapter;
- `quorate_client.fetch` needs only the standard library.

`verify`, `verify_read` and `verify_receipt` check a saved exchange offline.
"""

from .answer import Exchange
from .errors import NoResponse, Refused, Unsendable
from .read import ReadVerdict, verify_read
from .receipt import Promise, verify_receipt
from .service import Service
from .signing import Signer
from .verifier import (
    NotVerified,
    Policy,
    QuorateError,
    Request,
    Response,
    Verdict,
    parse_request,
    parse_response,
    verify,
)

__all__ = [
    "Exchange",
    "NoResponse",
    "NotVerified",
    "Policy",
    "Promise",
    "QuorateError",
    "ReadVerdict",
    "Refused",
    "Request",
    "Response",
    "Service",
    "Signer",
    "Unsendable",
    "Verdict",
    "parse_request",
    "parse_response",
    "verify",
    "verify_read",
    "verify_receipt",
]
