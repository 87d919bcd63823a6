"""From edition 1 on, keeps two processes from drawing the same values before their first request.

A script that another server runs never sees a request, so this covers all of its values.
"""

import hashlib
import os
from typing import Optional

from . import request


def install() -> None:
    """Replaces the start-up stream, which is the same for all processes with one command."""
    shared = request._start
    if not shared or not os.environ.get("QUORATE_EDITION"):
        return
    # Without a stream, the system answers. Under the tracer, those are the request's values.
    serial = None if os.environ.get("QUORATE_TRACED") == "1" else _claim_serial()
    if serial is None:
        request._start = None
    elif serial > 1:
        request._start = shared.fork(f"start {serial}")


def _claim_serial() -> Optional[int]:
    """Counts this start of the command. Returns `None` if earlier ones may have been forgotten."""
    marker = os.environ.get("QUORATE_STARTS_MARKER", "")
    if not os.path.exists(marker):
        return None
    # Different commands may start in any order, so they have different counters.
    name = hashlib.sha256(request._command().encode()).hexdigest()[:4]
    try:
        with open(os.path.join(os.path.dirname(marker), name), "ab", buffering=0) as counter:
            counter.write(b".")  # Appending is atomic, so no other process gets this position.
            return counter.tell()
    except OSError:
        return None
