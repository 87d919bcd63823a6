"""The folder and the process of one replica or sequencer."""

from __future__ import annotations

import json
import re
import signal
import subprocess
from pathlib import Path

from commands import HOST, Json, Quorate, request
from disks import Disk

OPERATIONS_PORT_OFFSET = 100


class Member:
    def __init__(
        self,
        quorate: Quorate,
        name: str,
        organisation: str,
        port: int,
        group: str | None,
        site: str | None,
        is_sequencer: bool,
    ) -> None:
        self.quorate = quorate
        self.name = name
        self.organisation = organisation
        self.port = port
        self.group = group
        self.site = site
        self.is_sequencer = is_sequencer
        self.config = f"{name}/quorate.toml"
        self.file = f"{name}/member.toml"
        self.policy = f"{name}/policy.txt"
        self.data = f"{name}/data"
        self.log = f"{name}.log"
        self.url = f"http://{HOST}:{port}"
        self.process: subprocess.Popen[bytes] | None = None
        self.id: str | None = None
        # With `files`, the member's folder is a file system of its own. Its log stays outside.
        self.disk: Disk | None = None

    def create_keys(self) -> None:
        options = ["--host", HOST, "--port", self.port, "--dir", self.name]
        if self.group:
            options += ["--group", self.group]
        if self.site:
            options += ["--site", self.site]
        if self.is_sequencer:
            options.append("--sequencer")
        name = f"org-{self.organisation}.example/{self.name}"
        self.quorate.run("member", "new", "--name", name, *options)

    def start(self) -> None:
        command = [self.quorate.binary, "start", "--config", self.config]
        with open(self.log, "a") as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)

    def stop(self, signal_number: int = signal.SIGKILL) -> None:
        if self.process:
            self.process.send_signal(signal_number)
            self.process.wait()
            self.process = None

    def read_log(self, start: int = 0) -> str:
        return Path(self.log).read_bytes()[start:].decode(errors="replace")

    def is_alive(self) -> bool:
        return self.process is not None and self.process.poll() is None

    def status(self) -> Json:
        """Returns an empty status if the member does not answer."""
        _, status = request(self.port + OPERATIONS_PORT_OFFSET, "GET", "/status", timeout_seconds=5)
        return status

    def configure(self, table: str | None = None, **values: object) -> None:
        """Sets keys in a table of quorate.toml, or at its top. The value None removes a key."""
        text = Path(self.config).read_text()
        heading = f"\n[{table}]\n"
        for key, value in values.items():
            text = re.sub(rf"(?m)^{key} = .*\n", "", text)
            if value is None:
                continue
            line = f"{key} = {json.dumps(value)}\n"
            if table is None:
                text = line + text
            elif heading in text:
                text = text.replace(heading, heading + line)
            else:
                text += heading + line
        Path(self.config).write_text(text)
