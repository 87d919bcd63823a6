"""Follows the state of a resource: an unproven signal says when to make a verified read.

A period starts with a `current` read at the next gateway, and lasts one timeout. No signal extends
it, so a gateway that hides a change or serves old states delays an update by one period at most.

During a period, one gateway at a time is asked for a log head beyond the highest verified entry.
Its size goes into one `after` read at the same gateway, and nowhere else. A gateway orders a read
whose entry it does not reach, so after a failure no size is used for one timeout.

An ordered read grows the log, which would wake other watchers. So a whole timeout follows it. But
reads are also ordered while the program restarts. So after a read without ordering, that pause
begins at one interval, and doubles.
"""

from __future__ import annotations

import math
import random
import urllib.parse
from collections.abc import Generator
from dataclasses import replace

from .answer import Exchange
from .errors import UNWRITABLE, NoResponse, Refused, Unsendable
from .fetch import Headers, prepare, run, standard_errors
from .read import Freshness, ReadVerdict, with_read
from .request import KEY_HEADER, new_key, page, with_header
from .rounds import pause_after
from .service import Service
from .steps import Send, Sleep, Steps, perform
from .verifier import READ, NotVerified, QuorateError, Request, Response, Verdict, every, number

HEAD_BYTES_MAX = 1 << 17
# Random delays of up to this share of a wait keep watchers from acting at the same moment.
SPREAD = 0.1
# A request does not repeat an attempt after these errors, but a server that has died causes them.
PASSING = "proof-unavailable", "group-failed"
FAULTS = NotVerified, Refused, NoResponse


def watch(
    service: Service, url: str, fields: Headers, timeout_s: float, interval_s: float
) -> Generator[Response, None, None]:
    """Checks the arguments, and returns the states. Nothing is in progress between two of them."""
    for name, value in ("timeout", timeout_s), ("interval", interval_s):
        if not 0 < value < math.inf:
            raise ValueError(f"{name} must be a positive number, not {value}")
    with standard_errors():
        if every(list(fields), KEY_HEADER) or every(list(fields), READ):
            raise Unsendable(UNWRITABLE, "watch chooses Idempotency-Key and Quorate-Read itself")
        url = urllib.parse.urljoin(service.gateways[0], url)
        servers = service.servers_for(url)
    wait = "final" if service.has_layer2 and service.wait != "final" else "soft"
    request = prepare(url, "GET", fields, b"", wait, service.policy)
    watcher = Watcher(service, servers, request, timeout_s, interval_s)

    def states() -> Generator[Response, None, None]:
        while True:
            yield run(watcher.next_state()).proven_response()

    return states()


class Watcher:
    """Decides when and where to read. A driver does the I/O."""

    def __init__(
        self, service: Service, servers: list[str], request: Request, timeout_s: float,
        interval_s: float,
    ) -> None:
        self.service, self.request, self.now = service, request, service.clock.monotonic
        self.timeout_s, self.interval_s = timeout_s, interval_s
        self.servers = servers  # in the order in which the next period tries them
        self.sources: list[str] = []  # the gateways that may signal in this period
        self.in_group: set[str] = set()  # those of them that have shown the owner's log
        self.index = 0  # the highest verified entry
        self.state: tuple[int, bytes] | None = None
        self.period_end = self.read_at = self.use_sizes_at = -math.inf
        self.pause_s = interval_s
        self.ordered_pause_s = timeout_s  # after the next ordered read

    def next_state(self) -> Steps[Exchange]:
        """Returns the next verified exchange whose status or body has changed."""
        while True:
            size = yield from self.await_signal()
            yield from self.sleep_until(self.read_at)
            self.read_at = self.now() + self.interval_s
            if size is None or self.now() < self.use_sizes_at or self.read_at > self.period_end:
                exchange = yield from self.start_period()
            else:
                exchange = yield from self.read_after(size)
            if exchange and self.record(exchange):
                return exchange

    def record(self, exchange: Exchange) -> bool:
        """Returns whether the exchange has a new state."""
        verdict, state = exchange.verdict, (exchange.response.status, exchange.response.body)
        assert isinstance(verdict, Verdict)
        self.pause_s = self.interval_s
        if isinstance(verdict, ReadVerdict):
            self.ordered_pause_s = min(self.interval_s, self.timeout_s)
        else:
            # A gateway that holds the response back must not gain time by that.
            self.rest(self.ordered_pause_s - max(0, self.now() - self.read_at))
            self.ordered_pause_s = min(2 * self.ordered_pause_s, self.timeout_s)
        if verdict.index < self.index:
            return False
        is_new = state != self.state
        self.index, self.state = verdict.index, state
        return is_new

    def start_period(self) -> Steps[Exchange | None]:
        service, servers, self.sources = self.service, self.servers, []
        try:
            exchange = yield from service.send(servers, self.rekeyed(), True, Freshness(b"current"))
            exchange = yield from service.settle(exchange)
        except FAULTS as error:
            if vars(error).get("is_permanent") and error.code not in PASSING:
                raise
            self.pass_over(servers[0])
            self.rest(self.pause_for(error))
            return None
        self.pass_over(exchange.servers[0])
        self.sources, self.in_group = [self.servers[-1], *self.servers[:-1]], set()
        self.period_end = self.now() + self.timeout_s * (1 - SPREAD * random.random())
        return exchange

    def read_after(self, size: int) -> Steps[Exchange | None]:
        """Makes one attempt, at the gateway that has signalled this size."""
        service, floor = self.service, max(size - 1, self.index)
        request = with_read(service.policy, self.rekeyed(), Freshness(b"after", floor), True)
        step = service.step(self.sources[0], request, self.period_end)
        try:
            exchange = yield from service.attempt(step, self.period_end, False, True)
            return exchange.with_floor(floor)
        except FAULTS:
            self.use_sizes_at = self.now() + self.timeout_s
            self.rest(0)
            return None

    def await_signal(self) -> Steps[int | None]:
        """Returns the size of a log with an unseen entry, or None at the end of the period."""
        while self.sources and self.now() < self.period_end:
            server, owner = self.sources[0], self.service.known.latest(self.request)
            # Another group's gateway would wait for its own log, so it first has to name that log.
            waits = owner.group_name is None or server in self.in_group
            head = yield from self.fetch_head(server, waits)
            if head is None:
                yield from self.try_next_source()
                continue
            origin, size = head
            if origin != owner.origin:
                self.sources.pop(0)
            elif size > self.index + 1:
                yield Sleep(self.interval_s * SPREAD * random.random())
                return size
            elif waits:
                # The gateway is shutting down, or is too old to wait.
                yield from self.try_next_source()
            else:
                self.in_group.add(server)
        yield from self.sleep_until(self.period_end)
        return None

    def fetch_head(self, server: str, waits: bool) -> Steps[tuple[bytes, int] | None]:
        """Returns the unverified origin and size of the gateway's log."""
        query = b"?after=%d" % (self.index + 1) if waits else b"?"
        request = replace(page("log/checkpoint"), query=query)
        limit_s = max(self.period_end - self.now(), 0.001)
        try:
            response = yield from perform(Send(server, request, limit_s, limit_s, HEAD_BYTES_MAX))
        except NoResponse:
            return None
        origin, _, rest = response.body.partition(b"\n")
        size = number(rest.partition(b"\n")[0])
        return (origin, size) if response.status == 200 and size is not None else None

    def try_next_source(self) -> Steps[None]:
        self.sources.append(self.sources.pop(0))
        yield from self.sleep_until(min(self.now() + self.next_pause_s(), self.period_end))

    def pause_for(self, error: QuorateError) -> float:
        """Returns the pause after a read that no gateway has answered."""
        is_delivered = vars(error).get("may_have_executed") and self.service.has_layer2
        may_be_ordered = is_delivered or isinstance(error, NotVerified) or error.code == "timed-out"
        if may_be_ordered:
            return self.timeout_s
        return min(max(self.next_pause_s(), pause_after(error)), self.timeout_s)

    def next_pause_s(self) -> float:
        """Returns a pause that doubles each time that all sources have failed."""
        growth = 2 ** (1 / max(len(self.sources), 1))
        pause_s, self.pause_s = self.pause_s, min(growth * self.pause_s, self.timeout_s)
        return pause_s * (1 + SPREAD * random.random())

    def pass_over(self, server: str) -> None:
        """Lets the next period start at the gateway that follows this one."""
        position = self.servers.index(server) + 1
        self.servers = self.servers[position:] + self.servers[:position]

    def rest(self, seconds: float) -> None:
        """Ends the period after this time, and takes no signal until then."""
        self.sources, self.period_end = [], self.now() + seconds

    def sleep_until(self, time: float) -> Steps[None]:
        # The end of an abandoned attempt cuts a sleep short.
        while (remaining_s := time - self.now()) > 0:
            yield Sleep(remaining_s)

    def rekeyed(self) -> Request:
        return with_header(self.request, b"Idempotency-Key", new_key())
