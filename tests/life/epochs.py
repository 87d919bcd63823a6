"""Takes a group into its next epoch, as its operators would."""

from __future__ import annotations

from pathlib import Path
from typing import Sequence

from checks import retry, settle, wait
from cluster import TRUSTED_POLICY, Cluster
from commands import find
from members import Member


def agree(
    cluster: Cluster,
    group: list[Member],
    *change: object,
    joining: Sequence[Member] = (),
    retiring: Sequence[Member] = (),
) -> None:
    """The group's first replica proposes a change, and the others accept it."""
    proposer, *others = group
    epoch = proposer.status()["epoch"] + 1
    options: list[object] = ["--config", proposer.config]
    if cluster.absent and cluster.absent.group == proposer.group:
        options += ["--without", cluster.absent.id]
    output = cluster.quorate.run("propose", *change, *options)
    proposal = find(r"proposal (\S+)", output)

    def try_to_accept(member: Member) -> str | None:
        # A quorum may have begun the epoch without this member's approval.
        if proposer.status().get("epoch", 0) >= epoch:
            return None
        return cluster.quorate.error_of("accept", proposal, "--config", member.config)

    for member in others:
        wait(cluster, try_to_accept, member)
    for member in joining:
        join(cluster, member, proposer)
    cluster.members = [member for member in [*cluster.members, *joining] if member not in retiring]
    settle(cluster, [member for member in [*group, *joining] if member not in retiring], epoch)
    for member in retiring:
        wait(cluster, retirement_problem, member)
        member.stop()
    update_policies(cluster)


def retirement_problem(member: Member) -> str | None:
    return f"{member.name} does not retire" if member.is_alive() else None


def join(cluster: Cluster, member: Member, peer: Member) -> None:
    options = ["--policy", TRUSTED_POLICY, "--dir", member.name, *cluster.first_version]
    retry(cluster, "join", peer.url, *options)
    cluster.configure_and_start(member)


def update_policies(cluster: Cluster) -> None:
    urls = [member.url for member in cluster.running() if not member.is_sequencer]
    chain = cluster.quorate.run("policy", "chain", *urls, "--policy", TRUSTED_POLICY)
    for member in cluster.members:
        if member is not cluster.absent:
            Path(member.policy).write_text(chain)
