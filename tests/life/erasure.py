"""The step `erase`: a client stores a marker and deletes it, and the deadline passes.

No file in any member's data folder may then hold the marker, although no client calls.
"""

from __future__ import annotations

import os
import random
import secrets
from contextlib import suppress
from pathlib import Path

from checks import check_charges, edition_of, paused, settle, wait
from cluster import CHECKPOINTS, ERASE_AFTER_DAYS, SHOPS, Cluster
from commands import CLUSTER_NAME, request
from deployments import deploy_next_version
from members import Member

# Frequent checkpoints would overwrite a forgotten copy, and so hide it.
RARE_CHECKPOINTS = ["--checkpoint-entries", 10000]
# The manual allows this much time after the deadline.
GRACE_DAYS = 1
# The last checkpoints come this long before the deadline, so they are not due themselves.
LEAD_DAYS = 1


def erase_marker(cluster: Cluster) -> None:
    """The members must run with the deadline, and with the cluster's clock."""
    marker = f"marker-{secrets.token_hex(16)}"
    send_to_each_shop(cluster, "PUT", marker)
    # A deployment is a checkpoint, so a stored state now holds the marker too.
    deploy_next_version(cluster, RARE_CHECKPOINTS)
    wait(cluster, unseen_problem, cluster, marker)
    send_to_each_shop(cluster, "DELETE")
    with paused(cluster):
        pass_days(cluster, ERASE_AFTER_DAYS - LEAD_DAYS)
    # Otherwise the replicas vote for the checkpoint themselves.
    if cluster.has("layer2") or edition_of(cluster.serving()[0].status()) < 4:
        # The first state lets the log go, and the second one displaces the state with the marker.
        deploy_next_version(cluster)
        deploy_next_version(cluster)
    with paused(cluster):
        pass_days(cluster, LEAD_DAYS + GRACE_DAYS)
        wait(cluster, leftover_problem, cluster, marker)
        settle(cluster)
        # The first search may have missed a file that a replica was renaming.
        wait(cluster, leftover_problem, cluster, marker)
    deploy_next_version(cluster, CHECKPOINTS)


def send_to_each_shop(cluster: Cluster, method: str, body: str = "") -> None:
    for shop in SHOPS:
        wait(cluster, try_to_send, cluster, method, f"/shops/{shop}/note", body)


def try_to_send(cluster: Cluster, method: str, path: str, body: str) -> str | None:
    gateway = random.choice(cluster.gateways())
    headers = {"Idempotency-Key": secrets.token_hex(16), "Host": CLUSTER_NAME}
    status, answer = request(gateway.port, method, path, body, headers)
    return None if status == 200 else f"{method} {path} gets {status} {answer}"


def pass_days(cluster: Cluster, days: int) -> None:
    """The writers must be paused, because a request or a call under way would expire."""
    check_charges(cluster)
    settle(cluster)
    cluster.clock.advance(days)


def unseen_problem(cluster: Cluster, marker: str) -> str | None:
    """A search that cannot find the stored marker would prove nothing later."""
    for member in cluster.serving():
        if not files_with(marker, member):
            return f"no file of {member.name} shows the marker, although it is stored"
    return None


def leftover_problem(cluster: Cluster, marker: str) -> str | None:
    for member in cluster.members:
        files = files_with(marker, member)
        if files:
            log = member.status().get("log")
            return f"the deleted marker is still in {', '.join(files[:5])}; the log has {log}"
    return None


def files_with(marker: str, member: Member) -> list[str]:
    found = []
    for folder, _folders, names in os.walk(member.data):
        for name in names:
            file = Path(folder, name)
            # The replica deletes files meanwhile.
            with suppress(FileNotFoundError):
                if file.is_symlink() or not file.is_file():
                    continue
                if marker.encode() in file.read_bytes():
                    found.append(str(file))
    return found
