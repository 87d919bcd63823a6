"""A service with one value, whose mock gateways signal changes and prove reads."""

from __future__ import annotations

import base64
import threading
import time
from collections.abc import Iterable

from mocks import header
from quorate_client import Request, Response
from quorate_client.verifier import digest, exchange, exchange_lines, sha256, wrapped
from quorum import ORIGIN, POLICY, SALT, TIME_MS, WITNESSES, line, prove, public, vkey

CHECKPOINT = b"/.well-known/quorate/log/checkpoint"


def prove_read(request: Request, body: bytes, index: int, origin: bytes = ORIGIN) -> Response:
    kind, state = header(request, b"quorate-read").partition(b"=")[0], digest(b"state")
    response = Response(200, [(b"content-digest", digest(body))], body)
    root = sha256(b"\x00" + sha256(SALT + exchange(200, exchange_lines(POLICY, request, response))))
    text = b"quorate-reads/1\n%s\nkind %s\nreplicas 4\nindex %d\nepoch 0\n" % (origin, kind, index)
    text += b"state %s\ntime %d\nreads 1\nroot sha-256=%s\n" % (state, TIME_MS, wrapped(root))
    proof = b"quorate-read-proof/1\nkind %s\nposition 0\nreads 1\n\n" % kind
    for position, key in enumerate(WITNESSES):
        name = b"r%d" % position
        proof += line(name, vkey(name, 4, public(key))[0] + key.sign(text))
    response.fields += [
        (b"quorate-index", b"%d" % index), (b"quorate-epoch", b"0"), (b"quorate-state", state),
        (b"quorate-time", b"%d" % TIME_MS), (b"quorate-salt", wrapped(SALT)),
        (b"quorate-read-proof", wrapped(proof)),
    ]
    return response


def head(size: int, origin: bytes = ORIGIN) -> Response:
    return Response(200, [], b"%s\n%d\n%s\n" % (origin, size, base64.b64encode(bytes(32))))


class Log:
    """`values` has the value after each entry. The methods answer as an honest gateway does."""

    def __init__(self, origin: bytes = ORIGIN) -> None:
        self.origin, self.values, self.grown = origin, [b"a"], threading.Condition()
        self.ordered_at: list[float] = []

    def append(self, *values: bytes) -> None:
        with self.grown:
            self.values += values
            self.grown.notify_all()

    def signal(self, request: Request) -> Response:
        after = int(request.query.partition(b"=")[2] or -1)
        with self.grown:
            self.grown.wait_for(lambda: len(self.values) > after, 25)
        return head(len(self.values), self.origin)

    def read(self, request: Request) -> Response:
        index = len(self.values) - 1
        if int(header(request, b"quorate-read").partition(b"=")[2] or 0) > index:
            return self.order(request)
        return prove_read(request, self.values[index], index, self.origin)

    def order(self, request: Request) -> Response:
        self.ordered_at.append(time.monotonic())
        self.append(self.values[-1])
        return prove(request, body=self.values[-1], index=len(self.values) - 1)


def reads_in(requests: Iterable[Request]) -> list[bytes]:
    return [header(it, b"quorate-read") for it in requests if it.path != CHECKPOINT]


def polls_in(requests: Iterable[Request]) -> list[bytes]:
    return [it.query for it in requests if it.path == CHECKPOINT]
