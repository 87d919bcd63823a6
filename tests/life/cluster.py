"""Creates a cluster, and tracks its members, versions and backups."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
import time
from pathlib import Path
from typing import Sequence

from bank import Bank
from clock import Clock
from commands import CLUSTER_NAME, Quorate, describe_failure, find
from disks import SAVE_BYTES, Disk
from image import VOLUME, build_image
from members import Member
from writers import MODEL, FilesWriter, Writer

# `files.py` replaces the shop, so it cannot have these.
SHOP_FEATURES = ["reads", "outbox", "groups", "cookie", "image"]
FEATURES = ["checkpoints", "aggregate", "layer2", "files", "wrapper", *SHOP_FEATURES]
# After a split, g0 owns the first shop and g1 the second.
SHOPS = ["coffee", "tea"]
BY_TENANT = ["--by", "path:/shops/{tenant}"]
CHECKPOINTS = ["--checkpoint-entries", 40]
ERASE_AFTER_DAYS = 3
ORDERING_GROUP = "order"
TRUSTED_POLICY = "trusted.txt"
# A member also listens at multiples of 100 above its gateway's port.
GATEWAY_PORT_OFFSETS = [*range(12), *range(400, 412)]
BANK_PORT_OFFSET = 900

SOURCE_FOLDER = Path(__file__).resolve().parent
# The first source of each program is the one that runs.
SHOP_SOURCES = ["shop.py"]
FILES_SOURCES = ["files.py", "folder.py", "wrapper.sh"]
# The sandbox may hide an interpreter in a home folder, so the system's comes first.
PYTHON = shutil.which("python3", path=os.defpath) or sys.executable
# The placeholder gives each instance a different command line for the same version.
COMMAND_PREFIX = f"INSTANCE={{i}} {shlex.quote(PYTHON)} -S"
# The manual puts this before the command of a program that moves to an image, or back.
ENTER_VOLUME = f"[ -d {VOLUME} ] || {{ mkdir {VOLUME}; mv shop-*.db* {VOLUME}; }}; cd {VOLUME}"


class Cluster:
    def __init__(
        self, quorate: Quorate, port: int, engine: str, features: list[str], timeout_seconds: int
    ) -> None:
        self.quorate = quorate
        self.port = port
        self.engine = engine
        self.features = set(features)
        self.timeout_seconds = timeout_seconds
        self.group_size_min = 3 if re.search("hybster|destiny|ring", engine) else 4
        self.members: list[Member] = []
        # This list also keeps the members that have left.
        self.created: list[Member] = []
        self.absent: Member | None = None
        self.backups: list[tuple[str, str | None]] = []
        self.version_count = 0
        self.migration_count = 0
        # From the first image on, the data is in that image's volume, in both forms.
        self.uses_volume = self.has("image")
        self.clock = Clock()
        self.first_version: list[object] = []
        self.deploy_options_by_hash: dict[str, list[object]] = {}
        self.bank = Bank(port + BANK_PORT_OFFSET)
        self.inherited_options: Sequence[object] = []
        self.disks: list[Disk] = []
        # The chain has the first edition, and the operations and faults follow the second.
        self.edition = self.drawn_edition = 0
        self.files_writer: FilesWriter | None = None
        self.writers: list[Writer]
        if self.has("files"):
            self.files_writer = FilesWriter(self.gateways, self.has("layer2"))
            self.writers = [self.files_writer]
        else:
            paths = [f"/shops/{shop}/orders" for shop in SHOPS]
            self.writers = [Writer(path, self.gateways, self.has("layer2")) for path in paths]

    def has(self, *features: str) -> bool:
        """Says whether the cluster has any of these features."""
        return not self.features.isdisjoint(features)

    def create(self, edition: int | None) -> None:
        if self.has("files"):
            # The model gets the file system and the umask that the program has.
            self.disks.append(Disk(MODEL))
            os.umask(0o022)
            # So do audits. Unlike a disk, tmpfs may not date a write through a mapping.
            self.disks.append(Disk("temporary"))
            os.environ["TMPDIR"] = os.path.abspath("temporary")
        self.add_founders()
        self.first_version = self.new_version()
        options = self.init_options()
        for member in self.members:
            self.quorate.run("init", "--dir", member.name, *options)
            if edition is not None:
                # `init` offers no older edition.
                config = Path(member.config)
                text = re.sub(r'"edition-\d+"', f'"edition-{edition}"', config.read_text())
                config.write_text(text)
            self.configure_and_start(member)
        shutil.copy(self.members[0].policy, TRUSTED_POLICY)
        self.bank.start()

    def add_founders(self) -> None:
        groups: list[str | None] = [None]
        if self.engine == "ring":
            groups = ["g0", "g1", ORDERING_GROUP]
        elif self.has("groups"):
            groups = ["g0", "g1"]
        sites: list[str | None] = ["a", "b", "c"] if self.engine == "steward" else [None]
        for group in groups:
            size = 4 if group == ORDERING_GROUP else self.group_size_min
            for site in sites:
                for number in range(size):
                    self.members.append(self.new_member(f"{site or ''}{number}", group, site))
        if self.has("layer2"):
            for organisation in ("s0", "s1"):
                self.members.append(self.new_member(organisation, is_sequencer=True))

    def init_options(self) -> list[object]:
        options = ["--name", CLUSTER_NAME, "--engine", self.engine, *self.first_version]
        options += [f"--member={member.file}" for member in self.members]
        if self.has("checkpoints"):
            options += CHECKPOINTS
        if self.has("reads"):
            options += ["--read-route", "/shops/*"]
        if self.has("outbox"):
            options += ["--outbox", *self.bank.destination]
        if self.has("aggregate"):
            options.append("--aggregate")
        if self.has("groups") or self.engine == "ring":
            options += BY_TENANT
        return options

    def new_member(
        self,
        organisation: str,
        group: str | None = None,
        site: str | None = None,
        is_sequencer: bool = False,
    ) -> Member:
        name = f"m{len(self.created):02}"
        port = self.least_recently_used_port()
        member = Member(self.quorate, name, organisation, port, group, site, is_sequencer)
        if self.has("files"):
            member.disk = Disk(name)
            self.disks.append(member.disk)
        member.create_keys()
        self.created.append(member)
        return member

    def least_recently_used_port(self) -> int:
        ports: set[int] = {self.port + offset for offset in GATEWAY_PORT_OFFSETS}
        free = sorted(ports - {member.port for member in self.members})
        last_use = {member.port: position for position, member in enumerate(self.created)}
        return min(free, key=lambda port: last_use.get(port, -1))

    def new_version(self) -> list[object]:
        """Writes the program's next version, and returns the options that name it."""
        self.version_count += 1
        folder = self.newest_folder()
        folder.mkdir()
        for source in self.sources():
            shutil.copy(SOURCE_FOLDER / source, folder)
        version = {
            "number": self.version_count,
            "migrations": self.migration_count,
            "outbox": self.has("outbox"),
            "cookie": self.has("cookie"),
            "save_bytes": SAVE_BYTES,
            "has_wrapper": self.has("wrapper"),
        }
        (folder / "version.json").write_text(json.dumps(version))
        if self.has("image"):
            return ["--image", build_image(PYTHON, folder, self.sources()[0])]
        return self.options_for_files(folder)

    def newest_folder(self) -> Path:
        return Path(f"v{self.version_count}")

    def sources(self) -> list[str]:
        return FILES_SOURCES if self.has("files") else SHOP_SOURCES

    def options_for_files(self, folder: Path) -> list[object]:
        script = self.sources()[0]
        if self.has("wrapper"):
            return ["--run", f"PYTHON={shlex.quote(PYTHON)} exec sh wrapper.sh", "--files", folder]
        if not self.uses_volume:
            return ["--run", f"{COMMAND_PREFIX} {script}", "--files", folder]
        command = f"{ENTER_VOLUME} && exec env {COMMAND_PREFIX} ../{script}"
        return ["--run", command, "--files", folder, "--root", "none"]

    def try_to_deploy(
        self, member: Member, version: list[object], options: Sequence[object] = ()
    ) -> str | None:
        """Deploys a version at one member, and returns the error or None."""
        done = self.quorate.attempt("deploy", "--config", member.config, *version, *options)
        if done.returncode != 0:
            return describe_failure(done)
        # A replica that lacks a version needs the inherited options too.
        version_hash = find(r"version +(\S+)", done.stdout)
        self.deploy_options_by_hash[version_hash] = [*version, *self.inherited_options]
        return None

    def back_up(self, member: Member) -> str:
        folder = f"backup{len(self.backups)}"
        self.quorate.run("snapshot", "--config", member.config, folder)
        self.backups.append((folder, member.group))
        return folder

    def back_up_all_writes(self, member: Member) -> str:
        """The writers must be paused."""
        # The replica that takes the backup may lag behind those that answered.
        time.sleep(3)
        return self.back_up(member)

    def configure_and_start(self, member: Member) -> None:
        # These sizes let minutes stand for months.
        member.configure("snapshots", every_bytes=65536, install_lag=30)
        if self.has("pruning") and not member.is_sequencer:
            # Only a development cluster may keep so few entries.
            member.configure(development=True)
            member.configure("log", keep_bytes=65536, keep_entries=30, archive="archive")
        if self.has("erasure"):
            # A deadline excludes `keep_entries`, without which a short log outlasts `keep_bytes`.
            member.configure("log", keep_bytes=None, keep_entries=None)
            member.configure("log", erase_after_days=ERASE_AFTER_DAYS)
        member.start()

    def running(self) -> list[Member]:
        return [member for member in self.members if member.process]

    def serving(self) -> list[Member]:
        """Lists the running members that have an instance of the shop."""
        return [member for member in self.running() if member.group != ORDERING_GROUP]

    def gateways(self) -> list[Member]:
        """Lists the members that clients use."""
        if self.has("layer2"):
            return [member for member in self.serving() if member.is_sequencer]
        return self.serving()

    def replicas(self, group: str | None) -> list[Member]:
        return [
            member for member in self.running() if member.group == group and not member.is_sequencer
        ]

    def groups(self) -> list[list[Member]]:
        """Lists the running replicas of each group that runs the shop."""
        names = sorted({member.group for member in self.serving()}, key=str)
        return [self.replicas(name) for name in names]

    def answered_count(self) -> int:
        return sum(len(writer.answered) for writer in self.writers)
