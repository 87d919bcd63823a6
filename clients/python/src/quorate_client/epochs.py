"""Follows changes of members (rules `newest-policy-only` and `receipts-follow-epochs`)."""

from __future__ import annotations

import threading
from collections.abc import Callable

from .answer import SIGNER_CODES, Exchange
from .errors import NoResponse, refusal
from .read import ReadVerdict
from .receipt import batch_epoch, has_removed_signer
from .steps import Steps
from .verifier import (
    EpochProof,
    NotVerified,
    Policy,
    QuorateError,
    Response,
    Verdict,
    check_epoch_proof,
    ended_epoch,
    need,
    proof_lines,
)

FORK = "policy-fork"
# A lock in each instance would keep a Service from being pickled.
MERGING = threading.Lock()


class KnownPolicies:
    """What a client knows about the epochs. Threads can share it."""

    def __init__(self, given: Policy) -> None:
        self.chain = given
        self.given_epochs = {it.origin: it.epoch or 0 for it in given.parts}
        self.forks: dict[bytes, str] = {}  # A fork stops only the group with that origin.

    def follows(self, part: Policy) -> bool:
        chain = self.chain.for_origin(part.origin)
        known = None if chain is None or part.epoch is None else chain.at(part.epoch)
        return known is not None and known.text == part.text

    def latest(self, part: Policy) -> Policy:
        return self.chain.for_origin(part.origin) or part

    def merge(self, origin: bytes, served: bytes) -> None:
        """Extends one group's chain. It ignores an invalid text, which any gateway can serve."""
        with MERGING:
            try:
                parts = [
                    merged(it, self.given_epochs[origin], served) if it.origin == origin else it
                    for it in self.chain.parts
                ]
                if parts != self.chain.parts:
                    self.chain = self.chain.with_parts(parts)
            except NotVerified as error:
                if error.code == FORK:
                    self.forks[origin] = error.message

    def catch_up(
        self, chain: Policy, named: int, check: Callable[[Policy], Exchange], fetch: Steps[bytes]
    ) -> Steps[tuple[Policy, Exchange | QuorateError]]:
        """Checks under `chain`, and again under a fetched one if the members may have changed."""
        result = result_of(check, chain)
        lacks_signers = isinstance(result, NotVerified) and result.code in SIGNER_CODES
        if is_behind(chain, named) or lacks_signers:
            try:
                self.merge(chain.origin, (yield from fetch))
            except NoResponse as error:
                if is_behind(self.latest(chain), named):
                    # The request itself has arrived, so this must not look like `connect`.
                    code = "connection-broken" if error.is_unsent else error.code
                    raise NoResponse(code, f"the policies cannot be fetched: {error}") from error
            chain = self.latest(chain)
            result = result_of(check, chain)
        if fork := self.forks.get(chain.origin):
            raise refusal(502, FORK, fork)
        return chain, result

    def verify_live(
        self, chain: Policy, named: int, check: Callable[[Policy], Exchange], fetch: Steps[bytes]
    ) -> Steps[Exchange]:
        """Checks a response that names an epoch. `chain` is its group's, as of the request."""
        chain, result = yield from self.catch_up(chain, named, lambda it: check(it.newest), fetch)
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
        self, chain: Policy, response: Response, check: Callable[[Policy], Exchange],
        fetch: Steps[bytes],
    ) -> Steps[Exchange]:
        """Checks a sequencer's response. `check` gets the whole chain: a batch can be older."""
        named = batch_epoch(response)
        chain, result = yield from self.catch_up(chain, named, check, fetch)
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


def has_ended(chain: Policy, result: Exchange | QuorateError) -> bool:
    """Returns whether the response verified, but its signers had no entry of the newest epoch."""
    if isinstance(result, QuorateError) or not isinstance(verdict := result.verdict, Verdict):
        return False
    size = verdict.index + 1 if isinstance(verdict, ReadVerdict) else verdict.size
    return bool(chain.proofs) and size <= chain.proofs[-1].size


def merged(chain: Policy, given_epoch: int, served: bytes) -> Policy:
    """Adds the later epochs that an untrusted text proves for one group.

    It checks nothing before the policy that the user gave. Earlier keys could otherwise stop the
    client with a rival proof or a forged end head, and any gateway could waste its time.
    """
    proofs: list[EpochProof] = list(chain.proofs)
    wanted = given_epoch
    for lines in proof_lines(served):
        if lines["origin"] != chain.origin or (epoch := ended_epoch(lines)) < wanted:
            continue
        at, wanted = epoch - (chain.first.epoch or 0), epoch + 1
        # Anybody can make a recovery, or a proof that follows an unknown policy.
        if lines["kind"] == b"recover" or at > len(proofs):
            break
        if at < len(proofs) and lines[0] == proofs[at].text:
            continue
        proof = check_epoch_proof(chain.first, proofs[at - 1] if at else None, lines)
        if at == len(proofs):
            proofs.append(proof)
        # Replicas hold different cosignatures for one head.
        is_same = (proof.size, proof.root) == (proofs[at].size, proofs[at].root)
        fork = f"epoch {epoch} has two different certified ends"
        need(is_same, FORK, f"{fork}: more than f of its keys are compromised")
    return chain.first.with_proofs(proofs) if len(proofs) > len(chain.proofs) else chain
