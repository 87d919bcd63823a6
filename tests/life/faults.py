"""The failures of machines, which hit from one to all members of a cluster with `files`.

Every answered write must be there, or the service must refuse to answer while a status names the
cause. The writer checks each answer meanwhile, and the checks after the step compare all files.
"""

from __future__ import annotations

import json
import os
import random
import signal
import time
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Callable, Iterator, Optional

from checks import (
    paused,
    read_problem,
    settle,
    supply_missing_version,
    version_problem,
    wait,
    wait_for_writes,
)
from cluster import Cluster
from commands import Wrong
from damage import PROCESSES, flip_bit, hashed_state, program_processes, state_files, version_files
from disks import MIB, SAVE_BYTES
from folder import ABORT_CALLS, LASTING
from members import Member
from operations import UPLOAD_BYTES, Operation

Problem = Callable[[], Optional[str]]

# The codes with which a status names each cause.
NOT_SAVED = ["program-not-saved"]
DISK_FULL = ["disk-full"]
UNREHEARSED = ["--discard", "/"]
HELD = ["checkpoint-held"]
ALL_DAMAGED = ["state-damaged", "state-missing"]
# A service that answers no write for this long counts as refusing.
REFUSAL_SECONDS = 3


class Faults:
    """Each fault gets the running replicas, in a random order."""

    def __init__(self, cluster: Cluster, generator: random.Random, is_worst: bool) -> None:
        assert cluster.files_writer
        self.cluster = cluster
        self.writer = cluster.files_writer
        self.random = generator
        self.is_worst = is_worst
        self.attempts: dict[Member, Future[str | None]] = {}

    def draw_hit(self, group: list[Member]) -> list[Member]:
        count = self.random.randint(1, len(group))
        hit = group if self.is_worst else group[:count]
        print("at", ",".join(member.name for member in hit), end=" ", flush=True)
        return hit

    def kill_process(self, group: list[Member]) -> None:
        hit = self.draw_hit(group)
        signals = [signal.SIGKILL]
        if self.cluster.drawn_edition >= 3 and not self.is_worst:
            signals += [signal.SIGKILL, signal.SIGBUS, signal.SIGXFSZ]
        for name in PROCESSES if self.is_worst else [self.random.choice(PROCESSES)]:
            # Before edition 3, a death during a replay does not count.
            settle(self.cluster)
            number = self.random.choice(signals)
            print(f"{number.name} for the {name}", end=" ", flush=True)
            wait(self.cluster, try_to_kill, hit, name, number)
            wait_for_writes(self.cluster, 2)
        self.pass_switch()

    def crash_server(self) -> None:
        """One request makes the holder abort at every member."""
        self.perform(Operation("abort", ABORT_CALLS))
        self.pass_switch()

    def fail_save(self, group: list[Member]) -> None:
        hit = self.draw_hit(group)
        if self.cluster.edition < 3:
            # An older program may always exit with an error, unless it has stopped cleanly before.
            wait(self.cluster, self.next_checkpoint())
            settle(self.cluster)
        with self.switch() as begin_switch, self.little_space(hit, SAVE_BYTES - 4 * MIB):
            self.endure(begin_switch(), hit, NOT_SAVED)
        if self.cluster.edition < 4:
            return
        # A rehearsal has probably spared the real stop, which must withstand the fault too.
        with self.deployment(UNREHEARSED) as begin, self.little_space(hit, SAVE_BYTES - 4 * MIB):
            self.endure(begin(), hit, NOT_SAVED, may_be_held=False)

    def fill_disk(self, group: list[Member]) -> None:
        hit = self.draw_hit(group)
        # With the last amount, the replica can still write its log, but the upload fails.
        amounts = [0, MIB // 16, MIB, UPLOAD_BYTES // 2]
        free_bytes = amounts[-1] if self.is_worst else self.random.choice(amounts)
        print(f"{free_bytes >> 10} KiB free", end=" ", flush=True)
        with self.switch() as begin_switch, self.little_space(hit, free_bytes):
            self.writer.planned.put("upload")
            self.endure(begin_switch(), hit, DISK_FULL)

    def sparse_file(self, group: list[Member]) -> None:
        """A file is longer than the free space. It cannot be fetched, so it does not stay."""
        free_bytes, path = SAVE_BYTES + 16 * MIB, f"{LASTING}/sparse"
        create = [["write", path, 0, 1, 1], ["truncate", path, free_bytes + 8 * MIB]]
        with self.little_space(self.draw_hit(group), free_bytes):
            self.perform(Operation("sparse", create))
            self.pass_switch()
            wait(self.cluster, read_problem, self.cluster, self.writer)
            settle(self.cluster)
            self.perform(Operation("sparse", [["remove", path]]))
            wait(self.cluster, self.next_checkpoint())

    def flip_bit(self, group: list[Member], recover: Callable[[str], None]) -> None:
        """Damages stopped members, because a replica checks its stored files when it starts."""
        cluster, hit = self.cluster, self.draw_hit(group)
        choices = [["state"], ["version"], ["state", "version"]]
        targets = choices[-1] if self.is_worst else self.random.choice(choices)
        print("in the", " and ".join(targets), end=" ", flush=True)
        # Each member needs a state of its own, in which the program has files.
        if not all(hashed_state(member) for member in hit):
            wait(cluster, self.next_checkpoint())
        backup = None
        with paused(cluster):
            wait(cluster, unhashed_problem, hit)
            if "state" in targets and may_be_last_copies(hit, group):
                backup = cluster.back_up_all_writes(group[0])
            log_starts = self.damage(hit, targets)
        if backup and not self.serves_or_refuses(hit):
            print("and recover", end=" ", flush=True)
            recover(backup)
            return
        settle(cluster)
        wait(cluster, read_problem, cluster, self.writer)
        for member in hit:
            log = member.read_log(log_starts[member])
            for target in targets:
                if f"{target}-damaged" not in log:
                    raise Wrong(
                        f"{member.name} is in step, and has not noticed its damaged {target}"
                    )
        self.pass_switch()

    def damage(self, hit: list[Member], targets: list[str]) -> dict[Member, int]:
        """Returns where each member's log continues. Equal files get equal damage, which agrees."""
        file_number, bit_number = self.random.getrandbits(32), self.random.getrandbits(32)
        for member in hit:
            member.stop()
        log_starts = {member: os.path.getsize(member.log) for member in hit}
        for member in hit:
            state = hashed_state(member)
            candidates = {
                "state": state_files(state) if state else [],
                "version": version_files(member, self.cluster.version_count),
            }
            for target in targets:
                if not candidates[target]:
                    raise Wrong(f"{member.name} has no stored {target}")
                file = candidates[target][file_number % len(candidates[target])]
                flip_bit(file, bit_number)
                with open("commands.log", "a") as log:
                    print(time.strftime("%T"), "flipped a bit of", ascii(str(file)), file=log)
            member.start()
        return log_starts

    def serves_or_refuses(self, hit: list[Member]) -> bool:
        """Says whether the service answers again. If not, a status must name the damage."""
        count = len(self.writer.answered)
        # The members first need the time to replay from an earlier state, if they can.
        refusal_seconds = self.cluster.timeout_seconds / 3
        began = time.monotonic()

        def problem() -> str | None:
            for member in hit:
                supply_missing_version(self.cluster, member, member.status())
            if len(self.writer.answered) > count:
                return None
            if time.monotonic() - began > refusal_seconds and names_cause(hit, ALL_DAMAGED):
                return None
            return f"writes get {self.writer.last_response}, and no status has {ALL_DAMAGED}"

        wait(self.cluster, problem)
        return len(self.writer.answered) > count

    def perform(self, operation: Operation) -> None:
        self.writer.planned.put(operation)
        # Another operation may be under way.
        wait_for_writes(self.cluster, 2)

    @contextmanager
    def little_space(self, hit: list[Member], free_bytes: int) -> Iterator[None]:
        disks = [member.disk for member in hit if member.disk]
        # A replica promises nothing about a disk that fills up between its check and the call.
        with paused(self.cluster):
            for disk in disks:
                disk.leave_free(free_bytes)
        try:
            yield
        finally:
            for disk in disks:
                disk.make_space()

    def endure(
        self, switch_problem: Problem, hit: list[Member], codes: list[str], may_be_held: bool = True
    ) -> None:
        """Waits until the switch has passed, a rehearsal has stopped it, or the service refuses."""
        began = time.monotonic()

        def problem() -> str | None:
            if not switch_problem():
                print("passed", end=" ", flush=True)
                return None
            if may_be_held and (names_cause(hit, HELD) or self.is_deployment_refused()):
                print("held", end=" ", flush=True)
                return None
            silence_seconds = time.monotonic() - max(began, self.writer.answered_at)
            if silence_seconds > REFUSAL_SECONDS and names_cause(hit, codes):
                print("refused", end=" ", flush=True)
                return None
            return f"{switch_problem()}, and no status has {' or '.join(codes)}"

        wait(self.cluster, problem)

    def is_deployment_refused(self) -> bool:
        errors = [attempt.result() for attempt in self.attempts.values() if attempt.done()]
        return any(error and "does not save" in error for error in errors)

    def pass_switch(self) -> None:
        with self.switch() as begin_switch:
            wait(self.cluster, begin_switch())

    def next_checkpoint(self) -> Problem:
        """Returns a function that has a problem until the program has restarted from its files."""
        count = len(self.writer.answered)

        def problem() -> str | None:
            # The later writes give the slowest member the time to get there too.
            _key, answer = self.writer.answered[-3]
            if answer["count_at_start"] > count:
                return None
            return f"no checkpoint passes, and writes get {self.writer.last_response}"

        return problem

    @contextmanager
    def switch(self) -> Iterator[Callable[[], Problem]]:
        """Draws a checkpoint or a deployment."""
        if self.random.random() < 2 / 3:
            yield self.next_checkpoint
            return
        with self.deployment([]) as begin:
            yield begin

    @contextmanager
    def deployment(self, options: list[str]) -> Iterator[Callable[[], Problem]]:
        """The deployment is completed when the block ends."""
        cluster = self.cluster
        print("with deploy", end=" ", flush=True)
        version = cluster.new_version()
        attempts = self.attempts

        def begin() -> Problem:
            # The commands wait for the new version, which the fault may hold up.
            for member in cluster.serving():
                attempts[member] = operators.submit(cluster.try_to_deploy, member, version, options)
            return lambda: version_problem(cluster)

        operators = ThreadPoolExecutor(len(cluster.serving()))
        yield begin
        for member, attempt in attempts.items():
            if attempt.result():
                wait(cluster, cluster.try_to_deploy, member, version)
        operators.shutdown()
        attempts.clear()
        wait(cluster, version_problem, cluster)


def names_cause(members: list[Member], codes: list[str]) -> bool:
    statuses = json.dumps([member.status() for member in members])
    return any(code in statuses for code in codes)


def try_to_kill(hit: list[Member], name: str, signal_number: int) -> str | None:
    processes = [program_processes(member) for member in hit]
    if not all(processes):
        return "the program's processes are not found"
    for ids in processes:
        # A checkpoint may have ended the process by now.
        with suppress(ProcessLookupError):
            os.kill(ids[name], signal_number)
    return None


def unhashed_problem(members: list[Member]) -> str | None:
    for member in members:
        if not hashed_state(member):
            return f"{member.name} stores no hash of its newest state"
    return None


def may_be_last_copies(hit: list[Member], group: list[Member]) -> bool:
    """Says whether all states are hit, and a log lacks the requests that could replace them."""
    starts = [member.status().get("log", {}).get("kept_from", 0) for member in group]
    return len(hit) == len(group) and max(starts) > 1
