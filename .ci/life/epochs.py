"""Takes a group into its next epoch, as its operators would."""

import re
from pathlib import Path

from checks import retry, settle, wait
from cluster import TRUSTED_POLICY


def agree(cluster, group, *change, joining=(), retiring=()):
    """The group's first replica proposes a change, and the others accept it."""
    proposer, *others = group
    epoch = proposer.status()["epoch"] + 1
    options = ["--config", proposer.config]
    if cluster.absent and cluster.absent.group == proposer.group:
        options += ["--without", cluster.absent.id]
    output = cluster.quorate.run("propose", *change, *options)
    proposal = re.search(r"proposal (\S+)", output)[1]

    def try_to_accept(member):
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


def retirement_problem(member):
    return f"{member.name} does not retire" if member.is_alive() else None


def join(cluster, member, peer):
    options = ["--policy", TRUSTED_POLICY, "--dir", member.name, *cluster.first_version]
    retry(cluster, "join", peer.url, *options)
    cluster.configure_and_start(member)


def update_policies(cluster):
    urls = [member.url for member in cluster.running() if not member.is_sequencer]
    chain = cluster.quorate.run("policy", "chain", *urls, "--policy", TRUSTED_POLICY)
    for member in cluster.members:
        if member is not cluster.absent:
            Path(member.policy).write_text(chain)
