"""Follows members and splits (rules `newest-policy-only` and `receipts-follow-epochs`)."""

from __future__ import annotations

import threading
from collections.abc import Callable

from .answer import SIGNER_CODES, Exchange
from .errors import NoResponse, refusal
from .read import ReadVerdict
from .receipt import batch_epoch, has_removed_signer
from .sequel import Sequel
from .steps import Steps
from .verifier import (
    NotVerified,
    Policy,
    QuorateError,
    Request,
    Response,
    Verdict,
    chain_for,
    is_within,
)

# A lock in each instance would keep a Service from being pickled.
MERGING = threading.Lock()


class KnownPolicies:
    """What a client knows about the epochs. Threads can share it."""

    def __init__(self, given: Policy) -> None:
        self.chain = self.given = given
        # A fork stops the group with that origin and its halves, until a recovery.
        self.forks: dict[bytes, tuple[int, str]] = {}  # origin to (epoch, message)

    def follows(self, part: Policy) -> bool:
        chain = self.chain.for_origin(part.origin)
        known = None if chain is None or part.epoch is None else chain.at(part.epoch)
        return known is not None and known.text == part.text

    def latest(self, request: Request) -> Policy:
        return chain_for(self.chain, request)

    def merge(self, request: Request, served: bytes) -> None:
        """Adds what an untrusted text proves about the request's group."""
        with MERGING:
            sequel = Sequel(self.chain, self.given, served)
            sequel.follow(self.latest(request))
            if sequel.parts != self.chain.parts:
                self.chain = self.chain.with_parts(sequel.parts)
            if fork := sequel.fork:
                # Other threads read the forks without the lock.
                self.forks = {**self.forks, fork.origin: (fork.epoch, fork.message)}

    def catch_up(
        self, chain: Policy, request: Request, named: int, check: Callable[[Policy], Exchange],
        fetch: Steps[bytes],
    ) -> Steps[tuple[Policy, Exchange | QuorateError]]:
        """Checks under `chain`, and again under a fetched one if the members may have changed."""
        result = result_of(check, chain)
        lacks_signers = isinstance(result, NotVerified) and result.code in SIGNER_CODES
        if is_behind(chain, named) or lacks_signers:
            try:
                self.merge(request, (yield from fetch))
            except NoResponse as error:
                if is_behind(self.latest(request), named):
                    # The request itself has arrived, so this must not look like `connect`.
                    code = "connection-broken" if error.is_unsent else error.code
                    raise NoResponse(code, f"the policies cannot be fetched: {error}") from error
            chain = self.latest(request)
            result = result_of(check, chain)
        for origin, (epoch, message) in self.forks.items():
            if is_within(chain.origin, origin) and not is_recovered_since(chain, epoch):
                raise refusal(502, "policy-fork", message)
        return chain, result

    def verify_live(
        self, chain: Policy, request: Request, named: int, check: Callable[[Policy], Exchange],
        fetch: Steps[bytes],
    ) -> Steps[Exchange]:
        """Checks a response that names an epoch. `chain` is its group's, as of the request."""
        chain, result = yield from self.catch_up(
            chain, request, named, lambda it: check(it.newest), fetch
        )
        if isinstance(result, QuorateError):
            old = chain.at(named) if named != chain.epoch else None
            if old is None or not has_ended(chain, result_of(check, old)):
                raise result
        elif is_behind(chain, named):
            raise unserved(named)
        elif not has_ended(chain, result):
            return result
        raise refusal(503, "epoch-change", "the members of an ended epoch signed the response")

    def verify_receipt(
        self, chain: Policy, request: Request, response: Response,
        check: Callable[[Policy], Exchange], fetch: Steps[bytes],
    ) -> Steps[Exchange]:
        """Checks a sequencer's response. `check` gets the whole chain: a batch can be older."""
        named = batch_epoch(response)
        chain, result = yield from self.catch_up(chain, request, named, check, fetch)
        if isinstance(result, QuorateError):
            if result.code == "receipt-stranger" and has_removed_signer(chain, response):
                raise refusal(503, "epoch-change", "a removed sequencer signed the receipt")
            raise result
        if is_behind(chain, named):
            raise unserved(named)
        return result


def unserved(epoch: int) -> QuorateError:
    detail = f"the gateway does not prove who the members of epoch {epoch} are"
    return refusal(502, "policy-unserved", detail)


def result_of(check: Callable[[Policy], Exchange], policy: Policy) -> Exchange | QuorateError:
    try:
        return check(policy)
    except QuorateError as error:
        return error


def is_behind(chain: Policy, epoch: int) -> bool:
    return epoch > (chain.epoch or 0)


def is_recovered_since(chain: Policy, epoch: int) -> bool:
    return any(it.is_recovery and (it.policy.epoch or 0) > epoch for it in chain.proofs)


def has_ended(chain: Policy, result: Exchange | QuorateError) -> bool:
    """Returns whether the response verified, but its signers had no entry of the newest epoch."""
    if isinstance(result, QuorateError) or not isinstance(verdict := result.verdict, Verdict):
        return False
    size = verdict.index + 1 if isinstance(verdict, ReadVerdict) else verdict.size
    return bool(chain.proofs) and size <= chain.proofs[-1].size
