"""Gives an unmodified Python program the agreed clock and the agreed randomness.

While a request with `Quorate-Time` and `Quorate-Seed` is handled, the standard functions return the
same values in every instance that has the same secret. Timers and everything else stay real.
Programs can see names and line numbers of these files in tracebacks. Read the files in this order:

| file | holds |
|---|---|
| `request`, `start` | the clock and the streams of randomness of a request, and before the first |
| `replace` | how functions are replaced, now or when the program imports their module |
| `clock` | `time` and `datetime` |
| `randomness` | `os.urandom`, `random`, `secrets`, `uuid` |
| `parallel` | a request's concurrent work: threads, tasks, jobs, processes |
| `servers` | where each web server begins to handle a request |
| `databases` | the clock and the randomness inside SQLite |
| `folders` | response headers that depend on a file's folder |

The replica sets these variables. Without the first, nothing is replaced.

- `QUORATE_SECRET_FILE`: a file with the secret that all instances share.
- `QUORATE_START_SEED`, `QUORATE_START_TIME`: the seed and the time (Unix ms) before the first
  request. The seed differs for each start, unless every request is replayed after that start.
  Otherwise a program would give out the ids of its last run again.
"""

import os
import sys


def install() -> None:
    """Replaces the functions, if this program belongs to a replica."""
    path = os.environ.get("QUORATE_SECRET_FILE")
    if not path:
        return
    try:
        with open(path, "rb") as file:
            secret = file.read().strip()
    except OSError as error:
        stop(f"cannot read the secret of the instances: {error}")
    if len(secret) < 32:
        stop(f"{path} holds no secret of the instances: it is too short")

    from . import clock, databases, folders, parallel, randomness, request, servers, start

    request.begin(secret)
    for part in (start, clock, randomness, parallel, servers, databases, folders):
        part.install()


def stop(reason: str) -> None:
    """Exits the process, which would otherwise use its own values and disagree with the others.

    An exception is not enough: Python prints exceptions from `sitecustomize`, and continues.
    """
    print(f"quorate: {reason}", file=sys.stderr, flush=True)
    os._exit(1)
