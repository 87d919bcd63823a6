"""Follows changes of members (rule `newest-policy-only`)."""

from __future__ import annotations

import threading
from collections.abc import Callable

from .answer import SIGNER_CODES, Exchange
from .errors import NoResponse, refusal
from .read import ReadVerdict
from .steps import Steps
from .verifier import (
    EpochProof,
    NotVerified,
    Policy,
    QuorateError,
    Verdict,
    check_epoch_proof,
    need,
    policy_line,
    proof_texts,
)

FORK = "policy-fork"
# A lock in each instance would keep a Service from being pickled.
MERGING = threading.Lock()


class KnownPolicies:
    """What a client knows about the epochs. Threads can share it."""

    def __init__(self, given: Policy) -> None:
        self.chain, self.given_epoch = given, given.epoch or 0
        self.fork: str | None = None

    def follows(self, policy: Policy) -> bool:
        known = None if policy.epoch is None else self.chain.at(policy.epoch)
        return known is not None and known.text == policy.text

    def merge(self, served: bytes) -> None:
        """Ignores an invalid chain, because any gateway can serve one."""
        with MERGING:
            try:
                self.chain = merged(self.chain, self.given_epoch, served)
            except NotVerified as error:
                if error.code == FORK:
                    self.fork = error.message

    def verify_live(
        self, chain: Policy, named: int, check: Callable[[Policy], Exchange], fetch: Steps[bytes]
    ) -> Steps[Exchange]:
        """Checks a response that names an epoch. `chain` was newest when its request was sent."""
        result = result_of(check, chain.newest)
        lacks_signers = isinstance(result, NotVerified) and result.code in SIGNER_CODES
        if is_behind(chain, named) or lacks_signers:
            try:
                self.merge((yield from fetch))
            except NoResponse as error:
                if is_behind(self.chain, named):
                    # The request itself has arrived, so this must not look like `connect`.
                    code = "connection-broken" if error.is_unsent else error.code
                    raise NoResponse(code, f"the policies cannot be fetched: {error}") from error
            chain = self.chain
            result = result_of(check, chain.newest)
        if self.fork:
            raise refusal(502, FORK, self.fork)
        if isinstance(result, QuorateError):
            old = chain.at(named) if named != chain.epoch else None
            if old is None or not has_ended(chain, result_of(check, old)):
                raise result
        elif is_behind(chain, named):
            unserved = f"the gateway does not prove who the members of epoch {named} are"
            raise refusal(502, "policy-unserved", unserved)
        elif not has_ended(chain, result):
            return result
        raise refusal(503, "epoch-change", "the members of an ended epoch signed the response")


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
    """Adds the later epochs that an untrusted text proves.

    It reads nothing before the policy that the user gave. Earlier keys could otherwise stop the
    client with a rival proof or a forged end head, and any gateway could waste its time.
    """
    proofs: list[EpochProof] = list(chain.proofs)
    policies = [chain.first, *(it.policy for it in proofs)]
    for start in range(given_epoch - (chain.first.epoch or 0), len(policies)):
        _, found, rest = served.partition(b"\n" + policy_line(policies[start]))
        if found:
            break
    if rest.startswith(b"config "):
        rest = rest.partition(b"\n")[2]
    for at, text in enumerate(proof_texts(rest), start):
        if text.startswith(b"end recover "):
            break  # Anybody can make such a proof.
        if at < len(proofs) and text == proofs[at].text:
            continue
        proof = check_epoch_proof(chain.first, proofs[at - 1] if at else None, text)
        if at == len(proofs):
            proofs.append(proof)
        # Replicas hold different cosignatures for one head.
        is_same = (proof.size, proof.root) == (proofs[at].size, proofs[at].root)
        fork = f"epoch {(chain.first.epoch or 0) + at} has two different certified ends"
        need(is_same, FORK, f"{fork}: more than f of its keys are compromised")
    return chain.first.with_proofs(proofs) if len(proofs) > len(chain.proofs) else chain
