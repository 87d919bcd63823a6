"""Deploys a version at every member, as their operators would."""

from __future__ import annotations

from typing import Sequence

from checks import version_problem, wait
from cluster import Cluster
from commands import Wrong
from members import Member


def sequencers_first(cluster: Cluster) -> list[Member]:
    return sorted(cluster.serving(), key=lambda member: not member.is_sequencer)


def deploy(cluster: Cluster, version: list[object], options: Sequence[object] = ()) -> None:
    """Sends no request, so it also works while the writers pause."""
    if options:
        cluster.inherited_options = options
    for member in sequencers_first(cluster):
        error = cluster.try_to_deploy(member, version, options)
        if error:
            raise Wrong(error)


def deploy_next_version(cluster: Cluster, options: Sequence[object] = ()) -> None:
    """Returns once a new version has answered each writer."""
    deploy(cluster, cluster.new_version(), options)
    wait(cluster, version_problem, cluster)
