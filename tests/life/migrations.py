"""The step `migrate`: two versions rename the shop's database, and no client calls between them.

Each version knows only the name before its own. If the second deployment undoes the start of the
first, the shop therefore begins with an empty database.
"""

from __future__ import annotations

from checks import paused, settle, version_problem, wait
from cluster import Cluster
from deployments import deploy


def migrate_twice(cluster: Cluster) -> None:
    with paused(cluster):
        for _ in range(2):
            cluster.migration_count += 1
            deploy(cluster, cluster.new_version())
            settle(cluster)
    wait(cluster, version_problem, cluster)
