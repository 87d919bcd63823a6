"""Prints what the jobs of process pools draw during a request."""

import json
import multiprocessing
import secrets
import time
from concurrent.futures import ProcessPoolExecutor

from quorate_agreed import request


def draw(number):
    return number, time.time(), secrets.token_hex()


def main(start_method, workers):
    context = multiprocessing.get_context(start_method)
    numbers = range(9)
    with context.Pool(workers) as pool, ProcessPoolExecutor(workers, context) as executor:
        headers = {"Quorate-Seed": "1" * 64, "Quorate-Time": "5000"}
        request.current.set(request.of_fields(headers.items()))
        drawn = [
            *executor.map(draw, numbers),
            *pool.map(draw, numbers),
            *pool.imap(draw, numbers),
            *pool.starmap(draw, zip(numbers)),
            *(pool.apply(draw, kwds={"number": number}) for number in numbers),
            *map(draw, numbers),
        ]
    print(json.dumps(drawn))
