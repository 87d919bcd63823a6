"""What must hold after each step, and at the end.

A function named `..._problem` returns what time may still fix, or None. It raises `Wrong` for what
must never happen.
"""

from __future__ import annotations

import json
import random
import shutil
import time
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Callable, Iterator

from cluster import ORDERING_GROUP, TRUSTED_POLICY, Cluster
from commands import Json, Wrong
from folder import describe
from members import Member
from writers import MODEL, Writer

CALL_TURN_SECONDS = 45


def wait(
    cluster: Cluster,
    find_problem: Callable[..., str | None],
    *arguments: object,
    extra_seconds: int = 0,
) -> None:
    """Waits until `find_problem(*arguments)` returns nothing."""
    seconds = cluster.timeout_seconds + extra_seconds
    deadline = time.monotonic() + seconds
    while True:
        for writer in cluster.writers:
            if writer.fault:
                raise Wrong(writer.fault)
        problem = find_problem(*arguments)
        if not problem:
            return
        if time.monotonic() > deadline:
            raise Wrong(f"after {seconds} s, {problem}")
        time.sleep(0.5)


def retry(cluster: Cluster, *arguments: object) -> None:
    """Repeats a command until it succeeds."""
    wait(cluster, cluster.quorate.error_of, *arguments)


def check(cluster: Cluster) -> None:
    settle(cluster)
    wait_for_writes(cluster, 4)
    for writer in cluster.writers:
        check_repeated_key(writer)
        wait(cluster, read_problem, cluster, writer)
    check_charges(cluster)
    settle(cluster)


def settle(cluster: Cluster, members: list[Member] | None = None, epoch: int = 0) -> None:
    """Waits until the members are ready and in step, and notes their ids and groups."""
    members = members or cluster.running()

    def first_problems() -> str:
        problems = []
        for member in members:
            if not member.is_alive():
                raise Wrong(f"{member.name} exited: {member.read_log()[-400:]}")
            status = member.status()
            supply_missing_version(cluster, member, status)
            problem = status_problem(member, status, epoch)
            if problem:
                problems.append(problem)
            elif not member.is_sequencer:
                member.id = f"r{status['replica']}"
                member.group = status.get("group")
        return "; ".join(problems[:2])

    wait(cluster, first_problems)


def instance_of(status: Json) -> Json:
    return status.get("copy") or status.get("instance") or {}


def edition_of(status: Json) -> int:
    for rule in instance_of(status)["rules"]["agree"]:
        if rule.startswith("edition-"):
            return int(rule.split("-")[1])
    return 0


def supply_missing_version(cluster: Cluster, member: Member, status: Json) -> None:
    """Deploys the version that the status asks for, as an operator would."""
    instance = instance_of(status)
    if instance.get("code") != "deploy-missing":
        return
    for version_hash, options in list(cluster.deploy_options_by_hash.items()):
        if version_hash[:12] in instance["reason"]:
            cluster.quorate.attempt("deploy", "--config", member.config, *options)


def status_problem(member: Member, status: Json, epoch: int) -> str | None:
    if any("charge" in json.dumps(finding) for finding in status.get("divergent", [])):
        raise Wrong(f"{member.name} accuses a correct replica: {status['divergent']}"[:400])
    instance = instance_of(status)
    state = instance.get("standing") or instance.get("state")
    if state != "in-step" and member.group != ORDERING_GROUP:
        cause = f"{instance.get('code')}: {instance.get('reason')}"
        return f"the instance of {member.name} is {state}: {cause}"
    if member.is_sequencer:
        if not status.get("paired"):
            return f"{member.name} is {status.get('role')}, and not paired"
    elif not status.get("ready") or status["epoch"] < epoch:
        return f"{member.name} is not ready, in epoch {status.get('epoch')}: {status.get('reason')}"
    return None


def wait_for_writes(cluster: Cluster, count: int) -> None:
    goals = [(writer, len(writer.answered) + count) for writer in cluster.writers]

    def progress_problem() -> str | None:
        for writer, goal in goals:
            if len(writer.answered) < goal:
                return f"writes get {writer.last_response}"
        return None

    wait(cluster, progress_problem)


def try_to_pause(writer: Writer) -> str | None:
    if writer.turn.acquire(timeout=1):
        return None
    return f"writes get {writer.last_response}"


@contextmanager
def paused(cluster: Cluster) -> Iterator[None]:
    """Holds the writers between two writes."""
    for writer in cluster.writers:
        wait(cluster, try_to_pause, writer)
    try:
        yield
    finally:
        for writer in cluster.writers:
            writer.turn.release()


def version_problem(cluster: Cluster) -> str | None:
    for writer in cluster.writers:
        _key, answer = writer.answered[-1]
        if answer["version"] != cluster.version_count:
            return f"v{cluster.version_count} does not answer"
    return None


def check_repeated_key(writer: Writer) -> None:
    key, first = random.choice(writer.answered)
    status, again = writer.send(key)
    if status == 201 and again != first:
        raise Wrong(f"a repeated key gets {again} instead of {first}")


def read_problem(cluster: Cluster, writer: Writer) -> str | None:
    if not cluster.has("files"):
        expected = [[key, answer["code"]] for key, answer in writer.answered]
        problem, orders = read(cluster, writer.path)
        if not problem:
            check_orders(writer.path, orders, expected)
        return problem
    # Any later write would change the folder.
    with paused(cluster):
        problem, found = read(cluster, writer.path)
        if not problem:
            check_folder(found, len(writer.answered))
    return problem


def read(cluster: Cluster, path: str) -> tuple[str | None, Any]:
    """Returns a problem, or else the JSON value of a verified read."""
    gateways = cluster.gateways()
    if cluster.has("layer2"):
        # A standby refuses the read, and `curl` would ask it again until its timeout.
        gateways = [member for member in gateways if member.status().get("role") == "leading"]
        if not gateways:
            return "no sequencer leads", None
    url = random.choice(gateways).url + path
    options: list[object] = ["--policy", TRUSTED_POLICY, "--max-time", 20]
    if cluster.has("reads"):
        options += ["--read", "current"]
    if cluster.has("aggregate"):
        options += ["-H", "Prefer: proof=aggregate"]
    done = cluster.quorate.attempt("curl", url, *options)
    if done.returncode != 0 or not done.stdout.startswith(("[", '{"count"')):
        return f"no verified read: {done.stdout[:200]} {done.stderr}", None
    return None, json.loads(done.stdout)


def check_folder(found: Json, answered_count: int) -> None:
    if found["count"] != answered_count:
        raise Wrong(f"the program holds {found['count']} of {answered_count} answered writes")
    entries, expected = found["entries"], describe(MODEL)
    differences = [
        f"{path[:80]!a} is {entries.get(path, 'missing')} instead of {expected.get(path, 'missing')}"
        for path in sorted({*entries, *expected})
        if entries.get(path) != expected.get(path)
    ]
    if differences:
        raise Wrong(
            f"{len(differences)} entries differ from the model: {'; '.join(differences[:3])}"
        )


def check_orders(path: str, orders: list[list[str]], expected: list[list[str]]) -> None:
    has_duplicates = len({key for key, _code in orders}) < len(orders)
    if orders[: len(expected)] != expected or has_duplicates:
        raise Wrong(
            f"{path} has {len(orders)} orders, which are not the {len(expected)} answered ones"
        )


def check_charges(cluster: Cluster) -> None:
    keys_by_order = cluster.bank.keys_by_order
    due: set[str] = set()
    for writer in cluster.writers:
        due.update(key for key, answer in writer.answered if answer.get("charged"))

    def delivery_problem() -> str | None:
        missing = due - set(keys_by_order)
        return f"{len(missing)} calls were never sent" if missing else None

    # A restarted replica may wait for a turn and two rounds, because another may still be sending.
    turns = 1 + 2 * max(len(group) for group in cluster.groups())
    wait(cluster, delivery_problem, extra_seconds=turns * CALL_TURN_SECONDS)
    # The bank's threads may add orders meanwhile.
    if any(len(keys) > 1 for keys in keys_by_order.copy().values()):
        raise Wrong("one order was charged under two keys")


def audit(cluster: Cluster, member: Member) -> None:
    """Audits a replica's log, and replays it if its beginning still exists."""
    command = ["audit", "--policy", member.policy]
    if member.group:
        command += ["--group", member.group]
    retry(cluster, *command, member.url)
    if cluster.has("pruning"):
        retry(cluster, *command, member.data)
        source = Path(member.name, "archive")
        # Only a founder's archive begins at entry 0.
        if member not in cluster.created[:4] or not any(source.glob("*")):
            return
        # A member that was away lacks what its peers had pruned by then.
        source = Path(f"archives-{member.name}")
        source.mkdir()
        for other in cluster.created:
            if other is member or (other.group is None and member.group is None):
                for part in Path(other.name, "archive").glob("*.archive"):
                    shutil.copy(part, source)
    else:
        source = Path(cluster.back_up(member))
    output = cluster.quorate.run(*command, "--config", member.config, source)
    print(" ".join(output.split())[:330])
