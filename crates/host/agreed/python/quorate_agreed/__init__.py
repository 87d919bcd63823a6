"""An unchanged Python program sees the agreed clock and draws the agreed randomness.

While a request with `Quorate-Time` and `Quorate-Seed` is handled, the ordinary functions give the
same values in every instance that has the same secret. Everything else, and the clock of timers,
stay real. Read the files in this order:

| file | holds |
|---|---|
| `request` | the request that is handled: its clock, and its streams of randomness |
| `replace` | how functions are replaced, now or when the program imports their module |
| `clock` | `time` and `datetime` |
| `randomness` | `os.urandom`, `random`, `secrets`, `uuid` |
| `parallel` | what a request does at the same time: threads, tasks, jobs, processes |
| `servers` | where each web server begins to handle a request |
| `databases` | the clock and the randomness inside SQLite |
| `folders` | what servers make of the folder of a file |

The replica sets these variables. Without the first, nothing is replaced.

- `QUORATE_SECRET_FILE`: a file with the secret that all instances share.
- `QUORATE_START_SEED`, `QUORATE_START_TIME`: seed and time (Unix ms) for what the program draws
  before its first request. The seed is another one for each start, except for a start after which
  every request is executed again: a program would else give the ids of its last run once more.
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

    from . import clock, databases, folders, parallel, randomness, request, servers

    request.begin(secret)
    for part in (clock, randomness, parallel, servers, databases, folders):
        part.install()


def stop(reason: str) -> None:
    """Ends the process. It would else run with values of its own, and disagree with the others.

    An exception would not do: Python prints those of `sitecustomize`, and goes on.
    """
    print(f"quorate: {reason}", file=sys.stderr, flush=True)
    os._exit(1)
