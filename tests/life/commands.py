"""Runs `quorate` commands, and sends HTTP requests."""

from __future__ import annotations

import http.client
import json
import re
import shlex
import subprocess
import time
from typing import Any, Dict

HOST = "127.0.0.1"
CLUSTER_NAME = "shop.localhost"
# The last audits restart the program at each of about 70 checkpoints, which takes minutes.
COMMAND_TIMEOUT_SECONDS = 400

Json = Dict[str, Any]


class Wrong(Exception):
    """The product broke a promise."""


class Quorate:
    """The binary under test. It records each command that ends in commands.log."""

    def __init__(self, binary: str) -> None:
        self.binary = binary
        self.running: set[subprocess.Popen[str]] = set()

    def attempt(self, *arguments: object) -> subprocess.CompletedProcess[str]:
        """Runs a command that may fail, and returns the completed process."""
        words = [str(argument) for argument in arguments]
        command = shlex.join(["quorate", *words])
        process = subprocess.Popen(
            [self.binary, *words],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
        )
        self.running.add(process)
        try:
            stdout, stderr = process.communicate(timeout=COMMAND_TIMEOUT_SECONDS)
        except subprocess.TimeoutExpired:
            raise Wrong(f"`{command}` hangs") from None
        self.running.remove(process)
        done = subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)
        with open("commands.log", "a") as log:
            print(time.strftime("%T"), "$", command, file=log)
            print(f"{done.stdout[:900]}{done.stderr}=> {done.returncode}", file=log)
        return done

    def end_commands(self) -> None:
        """Ends the commands that hang, or that other threads still wait for."""
        for process in self.running.copy():
            process.kill()
            process.wait()

    def run(self, *arguments: object) -> str:
        """Runs a command that must succeed, and returns its output."""
        done = self.attempt(*arguments)
        if done.returncode != 0:
            raise Wrong(describe_failure(done))
        return done.stdout

    def error_of(self, *arguments: object) -> str | None:
        """Runs a command, and returns its error or None."""
        done = self.attempt(*arguments)
        return describe_failure(done) if done.returncode != 0 else None


def describe_failure(done: subprocess.CompletedProcess[str]) -> str:
    return f"`quorate {shlex.join(done.args[1:])}` fails: {done.stderr}"


def find(pattern: str, output: str) -> str:
    """Returns the pattern's first group in a command's output."""
    match = re.search(pattern, output)
    if match is None:
        raise Wrong(f"`{pattern}` is missing from this output: {output}")
    return match[1]


def request(
    port: int,
    method: str,
    path: str,
    body: str | None = None,
    headers: dict[str, str] | None = None,
    timeout_seconds: int = 25,
) -> tuple[int, Json]:
    """Returns the status and the JSON body. The status is 0 if no such response arrives."""
    connection = http.client.HTTPConnection(HOST, port, timeout=timeout_seconds)
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, json.loads(response.read())
    except (OSError, ValueError, http.client.HTTPException):
        return 0, {}
    finally:
        connection.close()
