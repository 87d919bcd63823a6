"""Calls a Quorate service, and verifies every response.

A `Service` makes all decisions, without I/O. A driver moves its bytes:

- `quorate_client.httpx` has a sync and an async transport;
- `quorate_client.requests` has an adapter;
- `quorate_client.fetch` needs only the standard library.

`verify`, `verify_read` and `verify_receipt` check a saved exchange offline.
`verify_call` checks a call that a Quorate service has made to you.
"""

from .answer import Exchange
from .call import ProvenCall, is_policy_behind, verify_call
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
    "ProvenCall",
    "QuorateError",
    "ReadVerdict",
    "Refused",
    "Request",
    "Response",
    "Service",
    "Signer",
    "Unsendable",
    "Verdict",
    "is_policy_behind",
    "parse_request",
    "parse_response",
    "verify",
    "verify_call",
    "verify_read",
    "verify_receipt",
]
