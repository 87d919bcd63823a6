"""The shop as a slower application, for bench/session.sh."""

import time

import shop
from flask import Flask


def app(wait_ms: int) -> Flask:
    """Returns the shop, which now waits this long in each request."""
    if wait_ms:
        shop.app.before_request(lambda: time.sleep(wait_ms / 1000))
    return shop.app
