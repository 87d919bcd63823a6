"""The steps `to-image` and `to-files`, which follow "Move a program to an image" in the manual."""

from __future__ import annotations

from contextlib import nullcontext

from checks import paused, settle, version_problem, wait
from cluster import Cluster
from commands import Wrong
from deployments import deploy, deploy_next_version, sequencers_first

REFUSAL = "deploy-drops-data"


def move_to_image(cluster: Cluster, pauses_writers: bool) -> None:
    """Tries the image without the manual's first step. If that passes, the data must be there."""
    running_files = cluster.newest_folder()
    cluster.features.add("image")
    image = cluster.new_version()
    if pauses_writers:
        print("paused", end=" ", flush=True)
    with paused(cluster) if pauses_writers else nullcontext():
        is_refused = is_refused_by_replicas(cluster, image)
        print("refused" if is_refused else "accepted", "at first", end=" ", flush=True)
        cluster.uses_volume = True
        if is_refused:
            deploy(cluster, cluster.options_for_files(running_files))
            settle(cluster)
            deploy(cluster, image)
    wait(cluster, version_problem, cluster)


def move_to_files(cluster: Cluster) -> None:
    cluster.features.discard("image")
    deploy_next_version(cluster)


def is_refused_by_replicas(cluster: Cluster, image: list[object]) -> bool:
    """Deploys the image at every member. The replicas have equal files, so they must agree."""
    refusals = {}
    for member in sequencers_first(cluster):
        error = cluster.try_to_deploy(member, image)
        if error and REFUSAL not in error:
            raise Wrong(error)
        # A sequencer only stores the version.
        if not member.is_sequencer:
            refusals[member.name] = error is not None
    if len(set(refusals.values())) > 1:
        raise Wrong(f"only some replicas refuse the image with {REFUSAL}: {refusals}")
    return all(refusals.values())
