"""Gives each member a network namespace, and connects the members through `wire.c`.

Clients reach the gateways over a second network, which has no limits. Connections between members
use CUBIC, as most distributions do.
"""

from __future__ import annotations

import fcntl
import os
import shlex
import shutil
import struct
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

TUNSETIFF = 0x400454CA
IFF_TUN_NO_PI = 0x1001
INSIDE_VARIABLE = "QUORATE_BENCH_NAMESPACE"


def shell(script: str) -> str:
    result = subprocess.run(["sh", "-ec", script], check=False, capture_output=True, text=True)
    if result.returncode != 0:
        sys.exit(f"`{script.strip()}` failed: {result.stderr.strip()}")
    return result.stdout


def enter_namespace() -> None:
    """Runs this script again in a new network namespace, unless it is in that already."""
    if os.environ.get(INSIDE_VARIABLE) == str(os.getpid()):
        shell("""
            ip link set lo up
            ip link add clients up type bridge
            ip address add 10.2.0.250/24 dev clients
        """)
        return
    if os.geteuid() != 0 or not Path("/dev/net/tun").exists():
        sys.exit("not tried: this script needs root and /dev/net/tun, to create networks")
    needed = {"ip": "iproute2", "unshare": "util-linux", "nsenter": "util-linux", "cc": "gcc"}
    for program, package in needed.items():
        if shutil.which(program) is None:
            sys.exit(f"not tried: `{program}` is not on the PATH; install {package}")
    os.environ[INSIDE_VARIABLE] = str(os.getpid())
    os.execvp("unshare", ["unshare", "--net", sys.executable, "-B", *sys.argv])


@dataclass(frozen=True)
class Links:
    """The one-way delay between sites, the rate of each uplink, and the share of lost packets."""

    delay_ms: float
    mbit: float
    loss: float = 0


def peer_host(member: int) -> str:
    return f"10.1.0.{member + 1}"


def gateway_host(member: int) -> str:
    return f"10.2.0.{member + 1}"


class Network:
    """`sites` has each member's site. The members of a site share one uplink."""

    def __init__(self, links: Links, sites: list[int]) -> None:
        self.links = links
        self.sites = sites
        self.holders: list[subprocess.Popen[bytes]] = []
        self.wire: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Builds the wire in the current directory, and starts it."""
        shell(f"cc -O2 -o wire {shlex.quote(str(Path(__file__).with_name('wire.c')))}")
        devices = [self.create_namespace(member) for member in range(len(self.sites))]
        command = ["./wire", str(self.links.delay_ms), str(self.links.mbit), str(self.links.loss)]
        command += [f"{device}:{site}" for device, site in zip(devices, self.sites, strict=True)]
        pipe = subprocess.PIPE
        self.wire = subprocess.Popen(command, pass_fds=devices, stdin=pipe, stdout=pipe, bufsize=0)
        for device in devices:
            os.close(device)

    def create_namespace(self, member: int) -> int:
        """Returns the descriptor of the member's device."""
        command = ["unshare", "--net", "sh", "-c", "echo; exec cat"]
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.holders.append(holder)
        assert holder.stdout is not None
        holder.stdout.readline()
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"peers", IFF_TUN_NO_PI))
        shell(f"""
            ip link set peers netns {holder.pid}
            ip link add g{holder.pid} up master clients type veth \
                peer name gateway netns {holder.pid}
            {" ".join(self.inside(member))} sh -ec '
                ip link set lo up
                ip link set gateway up
                ip link set peers up txqueuelen 20000
                ip address add {gateway_host(member)}/24 dev gateway
                ip address add {peer_host(member)}/32 dev peers
                ip route add 10.1.0.0/24 dev peers congctl cubic'
        """)
        return device

    def inside(self, member: int) -> list[str]:
        """Returns the start of a command that runs on a member's machine."""
        return ["nsenter", "--net", "--target", str(self.holders[member].pid)]

    def sent_bytes(self) -> list[int]:
        """Returns the bytes that each site has sent to others."""
        assert self.wire is not None and self.wire.stdin and self.wire.stdout
        self.wire.stdin.write(b"?")
        return [int(count) for count in self.wire.stdout.readline().split()]

    def stop(self) -> None:
        for holder in self.holders:
            # The kernel removes a namespace late, and the next cluster has the same addresses.
            subprocess.run(["ip", "link", "delete", f"g{holder.pid}"], check=False)
        for process in [*self.holders, *([self.wire] if self.wire else [])]:
            process.kill()
            process.wait()
        shell("ip neighbour flush dev clients")
