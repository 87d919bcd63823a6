"""The tests of check.sh for Python's drivers: `flask --app cases run`."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, Callable

import asyncpg
import psycopg
import psycopg2
from flask import Flask
from psycopg2.extras import wait_select
from psycopg2.sql import SQL

URL = os.environ["DATABASE_URL"]
WRONG = "SELECT colour FROM notes"

app = Flask(__name__)
tests: dict[str, Callable[[], None]] = {}


def test(function: Callable[[], None]) -> None:
    tests[function.__name__] = function


@app.get("/")
def names() -> str:
    return "\n".join(tests)


@app.get("/<name>")
def run(name: str) -> str:
    try:
        tests[name]()
    except (AssertionError, psycopg.Error, psycopg2.Error, asyncpg.PostgresError) as error:
        return repr(error)
    return "ok"


@contextmanager
def async_cursor() -> Iterator[Any]:
    """Opens a new connection, which cannot write until it names its request."""
    with closing(psycopg2.connect(URL, async_=True)) as connection:
        wait_select(connection)
        yield connection.cursor()


def result(cursor: Any) -> Any:
    wait_select(cursor.connection)
    return cursor.fetchone()[0]


@contextmanager
def error_at(position: str) -> Iterator[None]:
    found = None
    try:
        yield
    except (psycopg.Error, psycopg2.Error) as error:
        found = error.diag.statement_position
    except asyncpg.PostgresError as error:
        found = error.position
    assert found == position, found


@test
def async_psycopg2_writes_with_every_form_of_query() -> None:
    text = "SELECT note(%s)"
    for query in (text, text.encode(), SQL(text), text + ";", text + " -- it's", text + r", '\'"):
        for value in ("it's 5%", "\\"):
            with async_cursor() as cursor:
                cursor.execute(query, vars=[value])
                assert result(cursor) == value


@test
def async_psycopg2_calls_a_function() -> None:
    with async_cursor() as cursor:
        cursor.callproc("note", ["a"])
        assert result(cursor) == "a"


@test
def async_psycopg2_writes_after_a_query_that_was_not_sent() -> None:
    with async_cursor() as cursor:
        with suppress(IndexError):
            cursor.execute("SELECT %s, %s", [1])
        cursor.execute("SELECT note('a')")
        assert result(cursor) == "a"


@test
def psycopg2_keeps_error_positions() -> None:
    with closing(psycopg2.connect(URL)) as connection, error_at("8"):
        connection.cursor().execute(WRONG)
    with async_cursor() as cursor, error_at("8"):
        cursor.execute(WRONG + " WHERE body = %s", ["it's $5"])
        result(cursor)


@test
def psycopg_keeps_error_positions() -> None:
    for autocommit in (False, True):
        with closing(psycopg.connect(URL, autocommit=autocommit)) as connection, error_at("8"):
            connection.execute(WRONG)


@test
def asyncio_drivers_write_and_keep_error_positions() -> None:
    async def check(connect: Callable[[str], Any], query: str) -> None:
        connection = await connect(URL)
        try:
            await connection.execute(query)
        finally:
            await connection.close()

    for connect in (asyncpg.connect, psycopg.AsyncConnection.connect):
        asyncio.run(check(connect, "SELECT note('a')"))
        with error_at("8"):
            asyncio.run(check(connect, WRONG))
