"""Runs `quorate` commands, and sends HTTP requests."""

import http.client
import json
import shlex
import subprocess
import time

HOST = "127.0.0.1"
CLUSTER_NAME = "shop.localhost"
COMMAND_TIMEOUT_SECONDS = 150


class Wrong(Exception):
    """The product broke a promise."""


class Quorate:
    """The binary under test. It records each command that ends in commands.log."""

    def __init__(self, binary):
        self.binary = binary

    def attempt(self, *arguments):
        """Runs a command that may fail, and returns the completed process."""
        arguments = [str(argument) for argument in arguments]
        command = shlex.join(["quorate", *arguments])
        try:
            done = subprocess.run(
                [self.binary, *arguments],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=COMMAND_TIMEOUT_SECONDS,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise Wrong(f"`{command}` hangs") from None
        with open("commands.log", "a") as log:
            print(time.strftime("%T"), "$", command, file=log)
            print(f"{done.stdout[:900]}{done.stderr}=> {done.returncode}", file=log)
        return done

    def run(self, *arguments):
        """Runs a command that must succeed, and returns its output."""
        done = self.attempt(*arguments)
        if done.returncode != 0:
            raise Wrong(describe_failure(done))
        return done.stdout

    def error_of(self, *arguments):
        """Runs a command, and returns its error or None."""
        done = self.attempt(*arguments)
        return describe_failure(done) if done.returncode != 0 else None


def describe_failure(done):
    return f"`quorate {shlex.join(done.args[1:])}` fails: {done.stderr}"


def request(port, method, path, body=None, headers=None, timeout_seconds=25):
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
