"""Decides what to send where, and which response to accept. The drivers do the I/O."""

from __future__ import annotations

import os
import time
import urllib.parse
from collections.abc import Generator, Sequence
from dataclasses import replace

from .answer import (
    Exchange,
    check,
    check_linked_group,
    has_receipt,
    is_refusal,
    linked_index,
    refusal_in,
)
from .as_sent import Tolerance, headers_to_sign
from .epochs import KnownPolicies, is_behind
from .errors import NOT_FINAL, NoResponse, Unsendable, refusal, report, reporting_key
from .failover import Failover
from .read import Freshness, ReadVerdict, check_read, with_read
from .receipt import Promise, batch_epoch, members_of, verify_since, without_final
from .receipt_poll import poll_servers
from .request import Redirect, Redirects, check_wait, key_of, origin_of, page, with_key, with_wait
from .rounds import PAUSE_S, Rounds
from .sending import Sending
from .signing import Signer
from .steps import EXTRA_S_PER_MEBIBYTE, Clock, Send, Sleep, Steps, Watched, perform, send_of
from .takeover import Takeover
from .verifier import (
    CHAIN_BYTES_MAX,
    FILE_BYTES_MAX,
    READS,
    Headers,
    NotVerified,
    Policy,
    QuorateError,
    Request,
    Response,
    chain_for,
    named_epoch,
    owner_of,
    wrapped,
)

MAX_TIME_S = 30.0
ATTEMPT_S = 15.0
HEDGE_S = 1.0
# Takeover finds a new leader sooner, and a replica's gateway would force the request.
LAYER2_HEDGE_S = 4.0
DEMOTION_S = 30.0
HEADERS_MAX = 256
STILL_FORCED = b'{"state":"forced"}\n'
SYSTEM_CLOCK = Clock()


class Service:
    """One service behind its gateways or sequencers. Threads and drivers can share it.

    - `policy` is a Policy, or the path of its file. It may be a policy chain.
    - `gateways` are URLs. Only their scheme, host and port count.
    - `signer` signs every request.
    - `wait="final"` refuses a sequencer's promise, and waits for the quorum's proof.
    - `read`, "current" or "after=N", asks for GET and HEAD without ordering. A request's own
      `Quorate-Read` header can strengthen it, but not weaken it.
    - `max_age` refuses a response that is older than this many seconds.
    - `max_time` limits all attempts together. The default is 30 s, plus 4 s per MiB sent.
    - `attempt_time` limits one attempt, including a linked proof. Each MiB that is sent or received
      adds 2 s. While another gateway is untried, an attempt gets at most half the remaining time.
    - `hedge_after` is how long an attempt may stall before the next gateway is asked too. The
      default is 1 s, or 4 s with layer 2. Each MiB that is sent adds 2 s.
    - `response_bytes_max` limits the body of a response.
    - `incidental` names more headers that may be added, dropped or changed. `*` matches any text.
    - `accept_first_answer` lets a retry under the caller's own key change its credentials.
    """

    def __init__(
        self, policy: Policy | str | os.PathLike[str], gateways: str | Sequence[str], *,
        signer: Signer | None = None, wait: str = "soft", max_age: float | None = None,
        max_time: float | None = None, attempt_time: float = ATTEMPT_S,
        response_bytes_max: int = 33 << 20, clock: Clock = SYSTEM_CLOCK,
        incidental: Sequence[str] = (), accept_first_answer: bool = False,
        hedge_after: float | None = None, read: str | None = None,
    ) -> None:
        if hedge_after is not None and not hedge_after >= 0:
            raise ValueError(f"hedge_after must be at least 0, not {hedge_after}")
        check_wait(wait)
        check_read(read)
        self.read = read
        self.tolerance = Tolerance(incidental, accept_first_answer)
        self.policy = policy if isinstance(policy, Policy) else read_policy(policy)
        self.has_layer2 = bool(members_of(self.policy.parts[0].text))
        urls = [gateways] if isinstance(gateways, str) else gateways
        self.gateways = list(dict.fromkeys(map(origin_of, urls)))
        if not self.gateways:
            raise Unsendable("no-gateway", "there is no gateway to send a request to")
        self.signer, self.wait, self.max_age, self.max_time = signer, wait, max_age, max_time
        self.attempt_time, self.response_bytes_max = attempt_time, response_bytes_max
        self.clock, self.redirects, self.hedge_after = clock, Redirects(), hedge_after
        self.demoted_until: dict[str, float] = {}

    def __getstate__(self) -> dict[str, object]:
        # The times of a monotonic clock mean nothing on another machine.
        return {**vars(self), "demoted_until": {}}

    @property
    def policy(self) -> Policy:
        """The newest proven policy. Save its `chain_text`: an old file trusts removed keys."""
        return self.known.chain

    @policy.setter
    def policy(self, policy: Policy) -> None:
        self.known = KnownPolicies(policy)

    def policy_for(self, response: Response) -> Policy:
        """Chooses the policy that a response must satisfy. All verification goes through here."""
        return self.policy

    def servers_for(self, url: str) -> list[str]:
        """Orders the gateways: the URL's own comes first, and those that just failed come last."""
        origin, name = origin_of(url), self.policy.authority.decode()
        own_names = [origin_of(f"{scheme}://{name}") for scheme in ("http", "https")]
        if origin not in self.gateways and origin not in own_names:
            # A redirect to another site must get neither a key nor a signature.
            raise Unsendable("no-gateway", f"{origin} is not a gateway of {name}")
        now = self.clock.monotonic()
        return sorted(
            self.gateways, key=lambda it: (max(self.demoted_until.get(it, now), now), it != origin)
        )

    def headers_for(self, url: str, exchange: Exchange) -> Headers:
        """Returns the proven headers for a library that sent its request to this URL.

        After a failover, the service redirects to the gateway that answered. The library would take
        that for another site and drop its credentials, so the redirect gets the URL's origin.
        """
        headers = exchange.proven_headers()
        if not exchange.redirect or exchange.servers[0] == origin_of(url):
            return headers
        try:
            location = dict(headers)[b"location"].decode()
            target = urllib.parse.urljoin(url, location)
            self.servers_for(target)
        except (Unsendable, ValueError):
            return headers
        if origin_of(target) == origin_of(url):
            return headers
        scheme, _, host = origin_of(url).partition("://")
        moved = urllib.parse.urlsplit(target)._replace(scheme=scheme, netloc=host).geturl().encode()
        return [(name, moved if name == b"location" else value) for name, value in headers]

    def watch(
        self, url: str, fields: Sequence[tuple[bytes, bytes]] = (), *, timeout: float = 25.0,
        interval: float = 1.0,
    ) -> Generator[Response, None, None]:
        """Yields the verified response to a GET, and another whenever its status or body changes.

        `url` may be a path. It reads at most once per `interval`, and with `current` once per
        `timeout`. It blocks, and has the connections and errors of `quorate_client.fetch`.
        """
        from .watch import watch  # That module needs a driver, and the drivers import this one.

        return watch(self, url, fields, timeout, interval)

    def call(self, url: str, request: Request, after: Redirect | None = None) -> Steps[Exchange]:
        """Sends a request of a library that may follow redirects.

        `after` is the `redirect` of the exchange from whose request the library copied this one.
        """
        own_key, is_redirected = key_of(request), after is not None
        with reporting_key(after.key if after else own_key, is_redirected):
            servers = self.servers_for(url)
            freshness = Freshness.of(request, self.read)
        if not (after and after.is_followed_by(request)):
            after = self.redirects.leading_to(request)
        first_key, is_key_generated = own_key, own_key is None
        if after:
            origin = self.known.latest(request).origin
            request, freshness = after.rekeyed(request), after.freshness(freshness, origin)
            first_key, is_key_generated = after.key, is_key_generated or request.method in READS
        with reporting_key(first_key, is_redirected):
            exchange = yield from self.send(servers, request, is_key_generated, freshness)
        exchange.first_key = first_key or key_of(exchange.request) or b""
        is_after = isinstance(exchange.verdict, ReadVerdict) and exchange.verdict.read == "after"
        origin = self.known.latest(request).origin  # The response may have revealed a split.
        exchange.redirect = Redirect.after(
            after, exchange.first_key, request, exchange.response, origin, is_after
        )
        if own_key is not None and exchange.redirect:
            self.redirects.record(exchange.redirect)
        return exchange

    def send(
        self, servers: list[str], request: Request, is_key_generated: bool = False,
        freshness: Freshness | None = None,
    ) -> Steps[Exchange]:
        """Completes a request, and sends it until a response verifies or retrying is useless."""
        request = with_wait(request, self.wait if self.has_layer2 else "soft")
        deadline = self.deadline(None, len(request.body))
        is_key_generated = is_key_generated or key_of(request) is None
        freshness = freshness or Freshness.of(request, self.read)
        request = with_read(self.policy, request, freshness, is_key_generated and not self.signer)
        sending = self.start(request, is_key_generated)
        with reporting_key(sending.key):
            exchange = yield from self.fail_over(servers, sending, deadline)
            exchange = exchange.with_floor(freshness.floor)
            agreed_s = exchange.verdict.time / 1000
            if self.max_age is not None and self.clock.unix() - agreed_s > self.max_age:
                too_old = f"the response is too old: it is from {time.ctime(agreed_s)}"
                with reporting_key(None, may_have_executed=True):
                    raise NotVerified("too-old", too_old)
        return exchange

    def start(self, request: Request, is_key_generated: bool) -> Sending:
        sign = self.completed if self.signer else None
        return Sending(request, is_key_generated, sign, self.clock.unix())

    def completed(self, request: Request, now_s: float) -> Request:
        request = with_key(request)
        if self.signer is None:
            return request
        # A request without an owner is sent too, because the gateway's refusal says what it lacks.
        part = chain_for(self.policy, request)
        return self.signer.signed(
            request, part.authority, int(now_s), is_complete=part.binds_signer,
            headers=headers_to_sign(part, request, self.tolerance),
        )

    def deadline(self, max_time: float | None, body_bytes: int = 0) -> float:
        max_time = self.max_time if max_time is None else max_time
        if max_time is None:
            max_time = MAX_TIME_S + 2 * EXTRA_S_PER_MEBIBYTE * (body_bytes >> 20)
        return self.clock.monotonic() + max_time

    def fail_over(
        self, servers: list[str], request: Request | Sending, deadline: float,
        base_only: bool = False,
    ) -> Steps[Exchange]:
        """Sends the same request to the servers in turn. With `base_only`, no receipt counts."""
        if isinstance(request, Sending):
            return (yield from self.ask_all(servers, request, deadline, base_only))
        freshness = Freshness.of(request, self.read)
        sending = Sending(with_read(self.policy, request, freshness, is_allowed=False))
        exchange = yield from self.ask_all(servers, sending, deadline, base_only)
        return exchange.with_floor(freshness.floor)

    def ask_all(
        self, servers: list[str], sending: Sending, deadline: float, base_only: bool
    ) -> Steps[Exchange]:
        rounds = Rounds(servers, self.has_layer2 and not base_only)
        takeover = Takeover(servers if self.has_layer2 else [])
        hedge_s = self.hedge_after
        if hedge_s is None:
            hedge_s = LAYER2_HEDGE_S if rounds.has_layer2 else HEDGE_S
        failover = Failover(
            rounds, lambda server: self.ask(server, sending, deadline, rounds, takeover),
            self.clock, deadline,
            hedge_s + EXTRA_S_PER_MEBIBYTE * (len(sending.request.body) >> 20),
        )
        try:
            exchange = yield from failover.run()
        except BaseException as error:
            report(error, sending.key, sending.deliveries > 0)
            raise
        finally:
            until = self.clock.monotonic() + DEMOTION_S
            self.demoted_until.update(dict.fromkeys(failover.suspects(), until))
        self.demoted_until.pop(exchange.servers[0], None)
        exchange.servers += [other for other in servers if other != exchange.servers[0]]
        return exchange

    def ask(
        self, server: str, sending: Sending, deadline: float, rounds: Rounds, takeover: Takeover
    ) -> Steps[Exchange]:
        """Makes an attempt, and repeats it if a new signature or key can help."""
        # The repeats share this half, so that a server cannot gain time by causing them.
        if is_halved := bool(rounds.untried):
            deadline = (self.clock.monotonic() + deadline) / 2
        while True:
            sharing = 1 if is_halved else len(rounds.usable)
            send = self.step(server, sending.begin(server), deadline, sharing)
            step, is_generated = takeover.watched(send, rounds.usable), sending.is_key_generated
            try:
                return (yield from self.attempt(step, deadline, rounds.has_layer2, is_generated))
            except QuorateError as error:
                may_help = sending.recover(server, error, send.request)
                if not may_help or self.clock.monotonic() >= deadline:
                    raise

    def step(self, server: str, request: Request, deadline: float, servers: int = 1) -> Send:
        remaining_s = deadline - self.clock.monotonic()
        limits = timeouts(self.attempt_time, len(request.body), remaining_s, servers)
        return Send(server, request, *limits, self.response_bytes_max)

    def attempt(
        self, step: Send | Watched, deadline: float, allows_receipt: bool,
        is_key_generated: bool = False,
    ) -> Steps[Exchange]:
        send, started = send_of(step), self.clock.monotonic()
        chain = chain_for(self.policy, send.request)
        response = yield from perform(step)
        if len(response.fields) > HEADERS_MAX:
            raise NoResponse("connection-broken", f"the response has over {HEADERS_MAX} headers")
        if refused := refusal_in(response):
            raise refused
        deadline = min(deadline, started + send.timeout_s_after(len(response.body)))
        if (index := linked_index(response)) is not None:
            proof = yield from self.fetch_proof(send.server, index, deadline)
            check_linked_group(self.policy_for(response), send.request, proof)
            response.fields.append((b"quorate-proof", wrapped(proof)))

        def check_under(policy: Policy, since: int | None = None) -> Exchange:
            verdict, sent = check(
                policy, send.request, response, allows_receipt, self.tolerance, is_key_generated,
                since,
            )
            kept = response if verdict.verified else without_final(response)
            return Exchange(verdict, sent, kept, [send.server], policy=self.policy)

        chosen = self.policy_for(response)
        if not self.known.follows(chain_for(chosen, send.request)):
            return check_under(chosen.newest)
        fetch = self.fetch_policies(send.server, chain.group_name, deadline)
        if allows_receipt and has_receipt(response):
            return (yield from self.known.verify_receipt(
                chain, send.request, response, lambda it: check_under(it, chain.epoch), fetch
            ))
        named = named_epoch(response)
        return (yield from self.known.verify_live(chain, send.request, named, check_under, fetch))

    def fetch_policies(self, server: str, group: bytes | None, deadline: float) -> Steps[bytes]:
        """Asks for one group's proofs, so that no other group can make the text too long."""
        request = replace(page("policies"), query=b"?group=" + group if group else b"?")
        step = self.step(server, request, deadline)
        return (yield from perform(replace(step, bytes_max=CHAIN_BYTES_MAX))).body

    def fetch_proof(self, server: str, index: int, deadline: float) -> Steps[bytes]:
        """Uses a fixed path instead of the link, so that a gateway cannot redirect the client."""
        step = self.step(server, page(f"proof/{index}"), deadline)
        try:
            proof = yield from perform(replace(step, bytes_max=1 << 17))
        except NoResponse as error:
            message = f"the response's linked proof cannot be fetched: {error}"
            raise NotVerified("proof-unavailable", message) from error
        if proof.status != 200:
            message = f"fetching the response's linked proof failed with status {proof.status}"
            raise NotVerified("proof-unavailable", message)
        return proof.body

    def fetch_final(self, exchange: Exchange, max_time: float | None = None) -> Steps[Exchange]:
        """Waits for the final receipt of a promise, and checks it against the same exchange."""
        if not isinstance(exchange.verdict, Promise):
            return exchange
        request = page(f"receipt/{exchange.verdict.receipt}")
        with reporting_key(exchange.retry_key, may_have_executed=True):
            final = yield from self.poll_receipt(exchange, request, self.deadline(max_time))
        return final.with_floor(exchange.floor)

    def poll_receipt(
        self, exchange: Exchange, request: Request, deadline: float
    ) -> Steps[Exchange]:
        def poll(server: str) -> Steps[Exchange | None]:
            receipt = yield from perform(self.step(server, request, deadline))
            if receipt.status == 202:
                return None
            return (yield from self.follow_receipt(server, exchange, receipt, deadline))

        return poll_servers(exchange.servers, poll, self.clock, deadline)

    def follow_receipt(
        self, server: str, exchange: Exchange, receipt: Response, deadline: float
    ) -> Steps[Exchange]:
        """Checks a fetched receipt. The members may have changed since the promise."""
        response = with_final(exchange.response, receipt)
        chain = owner_of(self.policy_for(response), exchange.request)
        if not self.known.follows(chain):
            return self.settled(exchange, receipt)
        since = (exchange.policy.epoch or 0) if exchange.policy else 0
        chain, result = yield from self.known.catch_up(
            chain, exchange.request, batch_epoch(response),
            lambda _: self.settled(exchange, receipt, since),
            self.fetch_policies(server, chain.group_name, deadline),
        )
        if isinstance(result, QuorateError):
            raise result
        has_learned = result.policy is None or is_behind(result.policy, chain.epoch or 0)
        return replace(result, policy=self.policy) if has_learned else result

    def settled(self, exchange: Exchange, receipt: Response, since: int = 0) -> Exchange:
        response = with_final(exchange.response, receipt)
        verdict = verify_since(since, self.policy_for(response), exchange.request, response)
        return replace(exchange, verdict=verdict, response=response)

    def fetch_forced(self, exchange: Exchange, max_time: float | None = None) -> Steps[Exchange]:
        """Waits for the proven response to a forced request. Returns any other exchange as is."""
        path, deadline = exchange.forced, self.deadline(max_time)
        if path is None:
            return exchange
        with reporting_key(exchange.retry_key, may_have_executed=True):
            return (yield from self.poll_forced(exchange.servers, path, deadline))

    def poll_forced(self, servers: list[str], path: str, deadline: float) -> Steps[Exchange]:
        while True:
            # Each poll needs a new key, because a retry would get the first poll's response.
            poll = self.start(Request(b"GET", path.encode(), b"?", []), is_key_generated=True)
            answer = yield from self.fail_over(servers, poll, deadline, base_only=True)
            if (answer.response.status, answer.response.body) != (202, STILL_FORCED):
                return answer
            servers = answer.servers
            if self.clock.monotonic() + PAUSE_S >= deadline:
                raise refusal(504, NOT_FINAL, f"the forced request still waits; fetch {path} later")
            yield Sleep(PAUSE_S)

    def settle(self, exchange: Exchange, max_time: float | None = None) -> Steps[Exchange]:
        """Waits until a quorum has proven the response to a promised or forced request."""
        wait = self.fetch_forced if exchange.forced else self.fetch_final
        return wait(exchange, max_time)


def with_final(response: Response, receipt: Response) -> Response:
    if receipt.status != 200:
        refused = refusal_in(receipt) if is_refusal(receipt) else None
        raise refused or refusal(receipt.status, "answer-unexpected", "this is not a receipt")
    return replace(response, fields=[*response.fields, (b"quorate-final", wrapped(receipt.body))])


def timeouts(
    attempt_s: float, body_bytes: int, remaining_s: float, servers: int
) -> tuple[float, float]:
    """Returns both timeouts of a Send. A server that stalls leaves half of the time to others."""
    remaining_s = max(PAUSE_S, remaining_s)
    share_s = max(attempt_s, remaining_s / 2) if servers > 1 else remaining_s
    timeout_s_max = min(share_s, remaining_s)
    return min(attempt_s + EXTRA_S_PER_MEBIBYTE * (body_bytes >> 20), timeout_s_max), timeout_s_max


def read_policy(path: str | os.PathLike[str]) -> Policy:
    try:
        with open(path, "rb") as file:
            return Policy.from_saved(file.read(FILE_BYTES_MAX + 1))
    except OSError as error:
        raise Unsendable("policy-file", f"{path}: {error.strerror}") from error
    except NotVerified as error:
        raise NotVerified(error.code, f"{path}: {error}") from None
