"""Starts `quorate dev` for tests. $QUORATE names the binary.

A cluster uses the 400 ports from $QUORATE_PORT, and mocks use the next 100.
"""

import json
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time
import urllib.request

from quorate_client import Policy, Service

CHECKOUT = pathlib.Path(os.environ.get("QUORATE_CHECKOUT") or pathlib.Path(__file__).parents[3])
EXAMPLE = CHECKOUT / "examples/clients/python"
PORT = int(os.environ.get("QUORATE_PORT", "22000"))
TIMEOUT_S = 120


class Cluster:
    def __init__(self, *options):
        self.temporary = tempfile.TemporaryDirectory()
        self.folder = pathlib.Path(self.temporary.name)
        self.environment = {**os.environ, "XDG_CONFIG_HOME": str(self.folder)}
        self.binary, self.key = os.path.abspath(os.environ["QUORATE"]), self.folder / "me.key"
        self.quorate("keygen", self.key)
        command = [self.binary, "--output", "json", "dev", "--no-restart", "--port", str(PORT)]
        self.process = subprocess.Popen(
            [*command, "--dir", self.folder / "cluster", *options],
            stdout=subprocess.PIPE, env=self.environment,
        )
        try:
            self.ready = json.loads(self.process.stdout.readline())
            self.gateways = self.ready["gateways"]
            self.policy = Policy(pathlib.Path(self.ready["policy"]).read_bytes())
        except BaseException:
            self.stop()
            raise

    def stop(self):
        self.process.terminate()
        self.process.communicate()
        self.temporary.cleanup()

    def quorate(self, *arguments):
        command = [self.binary, *arguments]
        return subprocess.run(command, env=self.environment, check=True, stdout=subprocess.PIPE)

    def service(self, gateways=None, **options):
        options.setdefault("hedge_after", TIMEOUT_S)
        limits = {"max_time": 2 * TIMEOUT_S, "attempt_time": TIMEOUT_S}
        return Service(self.policy, gateways or self.gateways, **limits, **options)

    def wait_for_pair(self):
        """Returns the leader and its standby."""
        sequencers, deadline = self.ready["sequencers"], time.monotonic() + TIMEOUT_S
        while time.monotonic() < deadline:
            for order in sequencers, sequencers[::-1]:
                url = f"{order[0]['gateway']}/.well-known/quorate/status"
                with urllib.request.urlopen(url) as page:
                    status = json.load(page)
                if status["role"] == "leading" and status["paired"]:
                    return order
            time.sleep(0.05)
        raise TimeoutError("the sequencers did not pair")


def run_readme(cluster, has_layer2):
    """Runs the manual's Python blocks for this kind of cluster. Returns their number.

    Each `print` must print the comment that follows it.
    """
    sections = (CHECKOUT / "clients/python/README.md").read_text().split("\n## ")
    text = "".join(it for it in sections if it.startswith("Layer 2") == has_layer2)
    blocks = re.findall(r"```python\n(.*?)```", text, re.DOTALL)
    program = re.sub(r":740(\d)", lambda port: f":{PORT + int(port[1])}", "\n".join(blocks))
    run = subprocess.run(
        [sys.executable, "-c", program], cwd=cluster.folder, check=True, stdout=subprocess.PIPE
    )
    assert run.stdout.decode().splitlines() == re.findall(r"print\(.*\)  # (.*)", program)
    return len(blocks)
