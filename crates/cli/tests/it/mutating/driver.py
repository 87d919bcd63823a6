"""Makes one call with the Python client for each JSON line of input, and prints its result.

    python3 driver.py POLICY_FILE GATEWAY_URL SIGNING_KEY_FILE
"""

import json
import pathlib
import sys

sys.dont_write_bytecode = True
sys.path.insert(0, str(pathlib.Path(__file__).resolve().parents[5] / "clients/python/src"))

from quorate_client import QuorateError, Service, Signer, blocking, fetch
from quorate_client.request import from_library

MAX_TIME_S = 10


def result_of(call, policy, gateway, key):
    signer = Signer.from_file(key) if call["signed"] else None
    wait = call["wait"] or "soft"
    service = Service(policy, gateway, signer=signer, wait=wait, max_time=MAX_TIME_S)
    method, target, body = (call[part].encode() for part in ("method", "target", "body"))
    headers = [(name.encode(), value.encode()) for name, value in call["headers"]]
    try:
        request = from_library(method, target, headers, body)
        exchange = blocking.run(service.call(gateway, request), fetch.transmit)
        response = blocking.run(service.fetch_forced(exchange), fetch.transmit).response
    except QuorateError as error:
        return {"error": error.code, "key": error.idempotency_key}
    return {"status": response.status, "body": response.body.decode(errors="replace")}


for line in sys.stdin:
    print(json.dumps(result_of(json.loads(line), *sys.argv[1:])), flush=True)
