"""Adds to a policy what a gateway's untrusted chain proves.

See the rules `parent-appoints` and `one-successor`.
"""

from __future__ import annotations

import contextlib
import re
from typing import NamedTuple

from .verifier import (
    CHAIN_MALFORMED,
    ORDER,
    NotVerified,
    Policy,
    branches,
    comments,
    ended_epoch,
    is_within,
    need,
    overlaps,
    proof_lines,
    sha256,
    unbase64,
)

REPLACED_LINE = re.compile(rb"1 (g[01]{0,32}) (.*)")


class Fork(NotVerified):
    """Quorums have certified two ends of this `epoch` of the group with this `origin`."""

    def __init__(self, ended: Policy) -> None:
        cause = "has two different certified ends: more than f of its keys are compromised"
        super().__init__("policy-fork", f"epoch {ended.epoch} {cause}")
        self.origin, self.epoch = ended.origin, ended.epoch or 0


class Replacement(NamedTuple):
    """A lost group, and the digest of the policy that the ordering group names for it."""

    origin: bytes
    digest: bytes


class Sequel:
    """Reads one served text. It ignores what is invalid, because any gateway can serve that."""

    def __init__(self, known: Policy, given: Policy, served: bytes) -> None:
        self.parts, self.served = list(known.parts), served
        self.given = {it.text for it in given.parts}
        self.fork: Fork | None = None

    def follow(self, chain: Policy) -> None:
        """Extends one of the `parts`, and that of the ordering group."""
        last = self.parts[-1]
        is_order_valid = last.group_name == ORDER and last is not chain and self.extend(last)
        self.extend(chain)
        if is_order_valid:
            with contextlib.suppress(NotVerified):
                self.adopt_recoveries(chain.origin)

    def extend(self, chain: Policy) -> bool:
        self.fork = None
        try:
            self.replace(chain.origin, extended(chain, self.trusted_epoch(chain), self.served))
        except NotVerified as error:
            self.fork = error if isinstance(error, Fork) else None
            return False
        return True

    def trusted_epoch(self, chain: Policy) -> int:
        """Returns the newest epoch that the user or the ordering group has vouched for."""
        ends = [it for it in chain.proofs if it.is_recovery or it.policy.text in self.given]
        return (ends[-1].policy if ends else chain.first).epoch or 0

    def adopt_recoveries(self, origin: bytes) -> None:
        """Takes each named recovery, unless it or a later one is known. That drops any rival."""
        named = replacements(self.parts[-1], origin)
        untried = {it.digest: at for at, it in enumerate(named) if overlaps(it.origin, origin)}
        for lines in proof_lines(self.served):
            if lines["kind"] != b"recover":
                continue
            at = untried.pop(sha256(unbase64(lines["policy"]) or b""), None)
            if at is None or (lost := named[at].origin) != lines["origin"]:
                continue
            if not any(self.holds(it) for it in named[at:] if overlaps(it.origin, lost)):
                with contextlib.suppress(NotVerified):
                    chain = with_recovery(self.overlapping(lost), lines, self.served)
                    self.replace(lost, [chain])
                    self.extend(chain)

    def holds(self, replacement: Replacement) -> bool:
        policies = self.overlapping(replacement.origin).policies
        return any(sha256(it.text) == replacement.digest for it in policies)

    def overlapping(self, origin: bytes) -> Policy:
        # There is one, because only a whole bundle has an ordering group beside others.
        return next(it for it in self.parts if overlaps(it.origin, origin))

    def replace(self, origin: bytes, chains: list[Policy]) -> None:
        others = [it for it in self.parts if not is_within(it.origin, origin)]
        self.parts = sorted(others + chains, key=lambda it: it.group_name or b"")


def replacements(ordering: Policy, any_origin: bytes) -> list[Replacement]:
    """Reads the ordering group's policy, oldest line first. Malformed lines say nothing."""
    base = any_origin.rpartition(b"/")[0]
    lines = map(REPLACED_LINE.fullmatch, comments(ordering.text, b"replaced"))
    return [Replacement(base + b"/" + it[1], unbase64(it[2]) or b"") for it in lines if it]


def with_recovery(known: Policy, lines: re.Match[bytes], served: bytes) -> Policy:
    """Returns the chain that ends with a recovery, instead of any rival in the known one."""
    epoch = ended_epoch(lines)
    with contextlib.suppress(NotVerified):
        return branches(known.through(epoch), lines)[0]
    # A rival may have branched off in an earlier epoch.
    beginning = beginning_of(known, lines["origin"])
    rebuilt = extended(known.through(beginning), beginning, served)[0]
    [chain] = branches(rebuilt.through(epoch), lines)
    # The recovery vouches for the earlier policies, but only old keys vouch for their end heads.
    kept = {it.policy.text: it for it in known.proofs}
    return chain.first.with_proofs([kept.get(it.policy.text, it) for it in chain.proofs])


def beginning_of(chain: Policy, origin: bytes) -> int:
    """Returns a group's first known epoch, or that of its last recovery."""
    recovered = [it.policy for it in reversed(chain.proofs) if it.is_recovery]
    own = [it for it in recovered + chain.policies if it.origin == origin]
    need(own, *CHAIN_MALFORMED)
    return own[0].epoch or 0


def extended(chain: Policy, trusted_epoch: int, served: bytes) -> list[Policy]:
    """Returns the chain with its later epochs, or the chains of the groups that it split into.

    It checks nothing before the trusted epoch. Earlier keys could otherwise stop the client with a
    rival proof or a forged end head, and any gateway could waste its time.
    """
    chains, wanted = {chain.origin: chain}, trusted_epoch
    recovered: set[bytes] = set()
    for lines in proof_lines(served):
        origin = lines["origin"]
        is_followed = origin in chains or is_within(chain.origin, origin)
        if not is_followed or origin in recovered or (epoch := ended_epoch(lines)) < wanted:
            continue
        if lines["kind"] == b"recover":
            # Anybody can make a recovery, and so also the proofs that follow it.
            recovered.add(origin)
        elif epoch < (chain.epoch or 0):
            check_same_end(chain, epoch, lines)
            wanted = epoch + 1
        elif origin in chains:
            chains.update({it.origin: it for it in branches(chains.pop(origin), lines)})
    return list(chains.values())


def check_same_end(chain: Policy, epoch: int, lines: re.Match[bytes]) -> None:
    known = chain.proofs[epoch - (chain.first.epoch or 0)]
    if lines[0] == known.text:
        return
    ended = chain.through(epoch)
    # Replicas hold different cosignatures for one head.
    other = branches(ended, lines)[0].proofs[-1]
    if (other.size, other.root) != (known.size, known.root):
        raise Fork(ended)
