"""What happens to a cluster, and what its operators do.

To add a step, name it in `STEPS`, write its `do_` method, and give `allows` its conditions.
"""

from __future__ import annotations

import os
import random
import shutil
import signal
import tempfile
from pathlib import Path

from checks import check, edition_of, paused, settle, wait, wait_for_writes
from cluster import BY_TENANT, CHECKPOINTS, ORDERING_GROUP, TRUSTED_POLICY, Cluster
from deployments import deploy_next_version
from epochs import agree, join, update_policies
from erasure import erase_marker
from faults import Faults
from members import Member
from migrations import migrate_twice
from moves import move_to_files, move_to_image
from operations import EDITIONS, REFUSABLE

FAULTS = ["kill-process", "crash-server", "fail-save", "fill-disk", "flip-bit", "sparse-file"]
# `files.py` replaces the shop, so it cannot take these.
SHOP_STEPS = ["migrate", "to-image", "to-files", "erase"]
# Seeds draw from this list, so any change to it gives them other steps.
STEPS = [
    "kill",
    "restart",
    "wipe",
    "deploy",
    "rotate",
    "replace",
    "add",
    "remove",
    "backup",
    "restore",
    "prune",
    "split",
    "secret",
    "away",
    "lose-config",
    "disaster",
    "add-checkpoints",
    "add-outbox",
    "add-aggregate",
    "replace-sequencer",
    *SHOP_STEPS,
    *FAULTS,
]
STEPS_WHILE_AWAY = ["deploy", "rotate", "secret", "backup", "prune", "split", "add-outbox"]
SPLIT_SIZE = 8


class Steps:
    """Each `do_` method gets the running replicas of one group, in a random order."""

    def __init__(self, cluster: Cluster, seed: int, is_worst: bool) -> None:
        self.cluster = cluster
        self.quorate = cluster.quorate
        self.random = random.Random(seed)
        self.seed = seed
        self.is_worst = is_worst

    @property
    def faults(self) -> Faults:
        return Faults(self.cluster, self.random, self.is_worst)

    def begin(self, edition: int | None, drawn_edition: int | None, operations: list[str]) -> None:
        cluster = self.cluster
        cluster.create(edition)
        settle(cluster)
        if cluster.engine == "ring":
            agree(cluster, cluster.replicas(ORDERING_GROUP), "renew")
        if cluster.files_writer:
            cluster.edition = edition_of(cluster.replicas(None)[0].status())
            cluster.drawn_edition = cluster.edition if drawn_edition is None else drawn_edition
            print(f"edition {cluster.edition}, drawing for {cluster.drawn_edition}", flush=True)
            names = [name for name in operations if EDITIONS[name] <= cluster.drawn_edition]
            cluster.files_writer.begin(self.seed, names or ["create"])
            wait_for_writes(cluster, len(names) - len(REFUSABLE))
        else:
            for writer in cluster.writers:
                writer.start()
        check(cluster)

    def allows(self, name: str) -> bool:
        cluster = self.cluster
        if cluster.absent and name not in STEPS_WHILE_AWAY:
            return False
        groups, has = cluster.groups(), cluster.has
        has_sites = cluster.engine == "steward"
        has_spare_replica = any(len(group) > cluster.group_size_min for group in groups)
        can_split = len(groups) == 1 and cluster.engine.endswith("pbft")
        # Sequencers and CometBFT keep old requests, and one group of a ring has no program.
        can_erase = not has("layer2") and cluster.engine not in ("cometbft", "ring")
        conditions = {
            "add": not has_sites and len(cluster.members) < SPLIT_SIZE,
            "remove": not has_sites and has_spare_replica,
            "restore": bool(cluster.backups),
            "prune": has("checkpoints") and not has("pruning"),
            "split": can_split and not has("layer2", "outbox", "files"),
            "secret": not has("layer2"),
            "away": cluster.group_size_min == 4,
            "disaster": not has("layer2") and cluster.engine != "ring",
            "add-checkpoints": not has("checkpoints", "layer2"),
            "add-outbox": not has("outbox", "layer2", "files"),
            "add-aggregate": len(groups) == 1 and not has_sites and not has("aggregate", "layer2"),
            "replace-sequencer": has("layer2"),
            "to-image": not has("image"),
            "to-files": has("image"),
            "erase": can_erase and has("checkpoints"),
            "crash-server": cluster.drawn_edition >= 4,
            "sparse-file": cluster.drawn_edition >= 3,
        }
        if name in FAULTS and not self.allows_faults():
            return False
        if name in SHOP_STEPS and has("files"):
            return False
        if name == "lose-config":
            return all(group[0].status().get("epoch", 0) > 0 for group in groups)
        return conditions.get(name, True)

    def allows_faults(self) -> bool:
        has = self.cluster.has
        return has("files") and has("checkpoints") and not has("layer2")

    def take(self, name: str) -> None:
        cluster = self.cluster
        if name in FAULTS and not self.allows_faults():
            raise SystemExit(f"{name} needs the features files and checkpoints, without layer2")
        if name in SHOP_STEPS and not self.allows(name):
            raise SystemExit(f"{name} does not fit the features {sorted(cluster.features)}")
        returning = cluster.absent
        group = self.random.choice(cluster.groups())
        self.random.shuffle(group)
        getattr(self, "do_" + name.replace("-", "_"))(group)
        if returning:
            wait_for_writes(cluster, 4)
            cluster.configure_and_start(returning)
            cluster.absent = None
            settle(cluster)
            update_policies(cluster)
        check(cluster)

    def do_kill(self, _group: list[Member]) -> None:
        member = self.random.choice(self.cluster.members)
        member.stop()
        wait_for_writes(self.cluster, self.random.choice([0, 3, 25]))
        member.start()

    def do_away(self, group: list[Member]) -> None:
        """A member misses the next step."""
        self.cluster.absent = group[0]
        group[0].stop()

    def do_restart(self, _group: list[Member]) -> None:
        for member in self.cluster.members:
            if member.process:
                member.process.kill()
        for member in self.cluster.members:
            member.stop()
            member.start()

    def do_wipe(self, _group: list[Member]) -> None:
        member = self.random.choice(self.cluster.members)
        lose_disk(member)
        member.start()

    def do_backup(self, group: list[Member]) -> None:
        self.cluster.back_up(group[0])

    def do_restore(self, group: list[Member]) -> None:
        backup, owner = self.random.choice(self.cluster.backups)
        member = group[0]
        if owner and owner != member.group:
            member = self.cluster.replicas(owner)[0]
        lose_disk(member)
        self.quorate.run("restore", "--config", member.config, backup)
        member.start()

    def do_lose_config(self, group: list[Member]) -> None:
        member, peer = group[:2]
        member.stop()
        os.remove(member.config)
        join(self.cluster, member, peer)

    def do_deploy(self, _group: list[Member]) -> None:
        deploy_next_version(self.cluster)

    def do_migrate(self, _group: list[Member]) -> None:
        migrate_twice(self.cluster)

    def do_to_image(self, _group: list[Member]) -> None:
        move_to_image(self.cluster, pauses_writers=self.random.random() < 0.5)

    def do_to_files(self, _group: list[Member]) -> None:
        move_to_files(self.cluster)

    def do_rotate(self, group: list[Member]) -> None:
        agree(self.cluster, group, "rotate")

    def do_secret(self, group: list[Member]) -> None:
        if group[0].status()["epoch"] == 0:
            agree(self.cluster, group, "renew")
        agree(self.cluster, group, "renew", "--new-secret")

    def do_replace(self, group: list[Member]) -> None:
        *others, old = group
        old.stop()
        new = self.cluster.new_member(old.organisation, old.group, old.site)
        change = ["replace", old.id, "--member", new.file]
        agree(self.cluster, others, *change, joining=[new], retiring=[old])

    def do_replace_sequencer(self, group: list[Member]) -> None:
        cluster = self.cluster
        old = self.random.choice([member for member in cluster.members if member.is_sequencer])
        number = [member for member in cluster.created if member.is_sequencer].index(old)
        new = cluster.new_member(old.organisation, is_sequencer=True)
        change = ["replace-sequencer", f"s{number}", "--member", new.file]
        agree(cluster, group, *change, joining=[new], retiring=[old])

    def do_add(self, group: list[Member], count: int = 1) -> None:
        joining = [
            self.cluster.new_member(str(position % 4), group[0].group)
            for position in range(len(group), len(group) + count)
        ]
        files = [member.file for member in joining]
        agree(self.cluster, group, "add", "--member", *files, joining=joining)

    def do_remove(self, group: list[Member]) -> None:
        if len(group) <= self.cluster.group_size_min:
            group = max(self.cluster.groups(), key=len)
        member = group[-1]
        agree(self.cluster, group, "remove", member.id, retiring=[member])

    def do_split(self, group: list[Member]) -> None:
        missing_count = SPLIT_SIZE - len(self.cluster.members)
        if missing_count > 0:
            self.do_add(group, missing_count)
        agree(self.cluster, self.cluster.replicas(None), "split", *BY_TENANT)
        self.cluster.features.discard("aggregate")

    def do_prune(self, _group: list[Member]) -> None:
        self.cluster.features.add("pruning")
        replicas = self.reconfigure_replicas()
        wait(self.cluster, pruning_problem, replicas)

    def do_erase(self, _group: list[Member]) -> None:
        cluster = self.cluster
        if not cluster.has("erasure"):
            # Pruning brings the archive, from which the last audit still replays the whole log.
            cluster.features.update(["pruning", "erasure"])
            cluster.clock.install()
            self.reconfigure_replicas()
        erase_marker(cluster)

    def reconfigure_replicas(self) -> list[Member]:
        """Restarts one replica at a time with the current settings, and returns them all."""
        cluster = self.cluster
        replicas = [member for group in cluster.groups() for member in group]
        for member in replicas:
            member.stop(signal.SIGTERM)
            cluster.configure_and_start(member)
            settle(cluster)
        return replicas

    def do_add_checkpoints(self, _group: list[Member]) -> None:
        deploy_next_version(self.cluster, CHECKPOINTS)
        self.cluster.features.add("checkpoints")

    def do_add_outbox(self, group: list[Member]) -> None:
        for replicas in self.cluster.groups():
            agree(self.cluster, replicas, "outbox", *self.cluster.bank.destination)
        self.cluster.features.add("outbox")
        self.do_deploy(group)

    def do_add_aggregate(self, group: list[Member]) -> None:
        files = []
        for member in group[1:]:
            file = Path(f"{member.name}.key")
            file.write_text(self.quorate.run("member", "export", "--config", member.config))
            files.append(file)
        agree(self.cluster, group, "aggregate", "--member", *files)
        self.cluster.features.add("aggregate")

    def do_kill_process(self, group: list[Member]) -> None:
        self.faults.kill_process(group)

    def do_crash_server(self, group: list[Member]) -> None:
        self.faults.crash_server()

    def do_fail_save(self, group: list[Member]) -> None:
        self.faults.fail_save(group)

    def do_fill_disk(self, group: list[Member]) -> None:
        self.faults.fill_disk(group)

    def do_flip_bit(self, group: list[Member]) -> None:
        self.faults.flip_bit(group, lambda backup: self.replace_group(group, backup))

    def do_sparse_file(self, group: list[Member]) -> None:
        self.faults.sparse_file(group)

    def do_disaster(self, group: list[Member]) -> None:
        """A group loses all its data, after a backup that has every answered write."""
        with paused(self.cluster):
            self.replace_group(group, self.cluster.back_up_all_writes(group[0]))

    def replace_group(self, group: list[Member], backup: str) -> None:
        cluster = self.cluster
        for member in group:
            member.stop()
        for member in group:
            wait(cluster, try_to_delete, member.data)
        successors = self.recover(group, backup)
        others = [member for member in cluster.members if member not in group]
        cluster.members = others + successors
        shutil.copy(successors[0].policy, TRUSTED_POLICY)
        for member in successors:
            cluster.configure_and_start(member)
        for member in others:
            member.stop(signal.SIGTERM)
            shutil.copy(TRUSTED_POLICY, member.policy)
            member.start()
            settle(cluster, [member])

    def recover(self, group: list[Member], backup: str) -> list[Member]:
        """Builds new members from a backup, and from one old member's configuration and keys."""
        cluster = self.cluster
        successors = [cluster.new_member(old.organisation, old.group, old.site) for old in group]
        command = ["recover", "--from", backup, "--config", group[0].config, *cluster.first_version]
        command += ["--member", *(member.file for member in successors)]
        command += ["--secret", *Path(group[0].name, "keys").rglob("common.key")]
        for member in successors:
            self.quorate.run(*command, "--dir", member.name)
        signatures = [f"{member.name}/recovery.txt" for member in successors]
        for member in successors:
            self.quorate.run(*command, "--dir", member.name, "--signed", *signatures)
        return successors


def lose_disk(member: Member) -> None:
    member.stop()
    lost = tempfile.mkdtemp(prefix="lost-", dir=member.name)
    os.rename(member.data, lost)
    if member.disk:
        # The files would take the small disk's space. The instance may still write for a moment.
        shutil.rmtree(lost, ignore_errors=True)


def try_to_delete(folder: str) -> str | None:
    # An instance may still write for a moment after its replica was killed.
    try:
        shutil.rmtree(folder)
    except OSError as error:
        return f"{folder} cannot be deleted: {error}"
    return None


def pruning_problem(replicas: list[Member]) -> str | None:
    for member in replicas:
        log = member.status().get("log", {})
        if log.get("kept_from", 0) < 2:
            return f"{member.name} prunes nothing: {log}"
    return None
