"""Times the Python client on the module path, as `timed.mjs` does: timed.py POLICY JOB."""

from __future__ import annotations

import functools
import json
import os
import sys
import time
from pathlib import Path
from typing import Any, Callable

from quorate_client import Service
from quorate_client.httpx_client import QuorateClient
from quorate_client.verifier import Policy, parse_request, parse_response, verify

POLICY = sys.argv[1]


def seconds_per_step(steps: list[Callable[[], object]], warm_up: int) -> float:
    """Runs all steps, and times those after the first `warm_up`."""
    for step in steps[:warm_up]:
        step()
    began = time.perf_counter()
    for step in steps[warm_up:]:
        step()
    return (time.perf_counter() - began) / (len(steps) - warm_up)


def time_requests(job: dict[str, Any]) -> float:
    method, body = ("POST", os.urandom(job["upload"])) if job["upload"] else ("GET", None)
    with QuorateClient(Service(POLICY, [job["gateway"]], read=job["read"]), timeout=60) as client:
        step = functools.partial(client.request, method, job["path"], content=body)
        return seconds_per_step([step] * (job["count"] + 1), 1)


def verify_saved(policy: Callable[[], Policy], request: bytes, response: bytes) -> None:
    sent = parse_request(request)
    verify(policy(), sent, parse_response(response, sent.method))


def time_verification(job: dict[str, Any]) -> float:
    parse = functools.partial(Policy, Path(POLICY).read_bytes())
    policy = functools.cache(parse) if job["is_parsed"] else parse
    steps: list[Callable[[], object]] = []
    for folder in map(Path, job["folders"]):
        files = [(folder / name).read_bytes() for name in ["request.http", "response.http"]]
        steps.append(functools.partial(verify_saved, policy, *files))
    return seconds_per_step(steps, len(steps) // 2)


given = json.loads(sys.argv[2])
print(time_verification(given) if "folders" in given else time_requests(given))
