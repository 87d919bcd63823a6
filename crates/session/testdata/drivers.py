"""Runs one instance's steps with a driver, and prints the results: `drivers.py DRIVER URL`.

Each step belongs to its own session: a transaction, an error and its retry, a savepoint, a
statement that is used ten times, and more sessions than the pool has connections.
"""

import asyncio
import json
import os
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Callable

from quorate_agreed import request
from quorate_session import drivers

DRIVER, URL = sys.argv[1:]
SEEN = {}


def bind(session: str) -> None:
    """Begins a request as a web server would. The modules of `--run` pass on its name."""
    lease = request.Lease(0)
    lease.request = session and f"{DRIVER}-{session}"
    request.current.set(request.Stream(0, b"", lease))


def psycopg3():
    import psycopg
    from psycopg_pool import ConnectionPool

    with ConnectionPool(URL, min_size=2, max_size=2, kwargs={"autocommit": True}) as pool:
        with pool.connection() as c:
            bind("transaction")
            with c.transaction():
                row = c.execute("INSERT INTO accounts VALUES (1, %s) RETURNING *", ["a"]).fetchone()
                c.execute("UPDATE accounts SET balance = balance + %s WHERE id = %s", [5, 1])
            SEEN["transaction"] = row
        with pool.connection() as c:
            bind("error")
            try:
                c.execute("INSERT INTO accounts VALUES (%s, 'twice')", [1])
            except psycopg.errors.UniqueViolation as error:
                SEEN["error"] = error.sqlstate
            c.execute("INSERT INTO accounts VALUES (%s, 'retried')", [2])
        with pool.connection() as c:
            bind("savepoint")
            with c.transaction():
                c.execute("INSERT INTO accounts VALUES (3, 'kept')")
                try:
                    with c.transaction():
                        c.execute("INSERT INTO accounts VALUES (3, 'lost')")
                except psycopg.errors.UniqueViolation:
                    pass
                SEEN["savepoint"] = c.execute("SELECT count(*) FROM accounts").fetchone()
        with pool.connection() as c:
            bind("prepared")
            query = "SELECT balance + %s FROM accounts WHERE id = %s"
            # Each instance switches to binary results at a different time.
            since = 3 * int(url_parts()[0][1:])
            SEEN["prepared"] = [
                c.execute(query, [n, 1], binary=n > since).fetchone()[0] for n in range(10)
            ]
            many = [(10 + n, "many") for n in range(3)]
            with c.cursor() as cursor:
                cursor.executemany("INSERT INTO accounts VALUES (%s, %s)", many)
            with c.transaction(), c.cursor(name="all") as cursor:
                cursor.itersize = 2
                rows = cursor.execute("SELECT id FROM accounts WHERE id > %s ORDER BY id", [0])
                assert [row[0] for row in rows] == [1, 2, 3, 10, 11, 12]

        def one(n):
            with pool.connection() as c:
                bind(f"pool-{n}")
                c.execute("UPDATE accounts SET balance = balance + 1 WHERE id = 2")

        in_threads(one)


def psycopg2():
    from psycopg2 import errors
    from psycopg2.pool import ThreadedConnectionPool

    pool = ThreadedConnectionPool(1, 2, URL)

    def session(name):
        c = pool.getconn()
        bind(name)
        return c

    c = session("transaction")
    with c, c.cursor() as cursor:
        cursor.execute("INSERT INTO accounts VALUES (1, %s) RETURNING id, name, balance", ["a"])
        SEEN["transaction"] = cursor.fetchone()
        cursor.execute("UPDATE accounts SET balance = balance + 5 WHERE id = 1")
    pool.putconn(c)
    c = session("error")
    with c.cursor() as cursor:
        try:
            cursor.execute("INSERT INTO accounts VALUES (1, 'twice')")
        except errors.UniqueViolation as error:
            SEEN["error"] = error.pgcode
            c.rollback()
        cursor.execute("INSERT INTO accounts VALUES (2, 'retried')")
        c.commit()
    pool.putconn(c)
    c = session("savepoint")
    with c, c.cursor() as cursor:
        cursor.execute("INSERT INTO accounts VALUES (3, 'kept')")
        name = f"s{threading.get_ident()}"
        cursor.execute(f"SAVEPOINT {name}")
        try:
            cursor.execute("INSERT INTO accounts VALUES (3, 'lost')")
        except errors.UniqueViolation:
            cursor.execute(f"ROLLBACK TO SAVEPOINT {name}")
        cursor.execute("SELECT count(*) FROM accounts")
        SEEN["savepoint"] = cursor.fetchone()
    pool.putconn(c)
    c = session("prepared")
    with c, c.cursor() as cursor:
        SEEN["prepared"] = []
        for n in range(10):
            cursor.execute("SELECT balance + %s FROM accounts WHERE id = 1", [n])
            SEEN["prepared"].append(cursor.fetchone()[0])
        many = [(10 + n, "many") for n in range(3)]
        cursor.executemany("INSERT INTO accounts VALUES (%s, %s)", many)
    pool.putconn(c)
    permits = threading.Semaphore(2)

    def one(n):
        with permits:
            c = session(f"pool-{n}")
            with c, c.cursor() as cursor:
                cursor.execute("UPDATE accounts SET balance = balance + 1 WHERE id = 2")
            pool.putconn(c)

    in_threads(one)


def sqlalchemy():
    from sqlalchemy import create_engine, exc, text

    url = URL.replace("postgres://", "postgresql+psycopg://")
    engine = create_engine(url, pool_size=2, max_overflow=0, pool_pre_ping=True)

    def session(name):
        c = engine.connect()
        bind(name)
        return c

    with session("transaction") as c, c.begin():
        insert = text("INSERT INTO accounts VALUES (1, :name) RETURNING id, name, balance")
        SEEN["transaction"] = list(c.execute(insert, {"name": "a"}).one())
        c.execute(text("UPDATE accounts SET balance = balance + :n WHERE id = 1"), {"n": 5})
    with session("error") as c:
        try:
            c.execute(text("INSERT INTO accounts VALUES (1, 'twice')"))
        except exc.IntegrityError as error:
            SEEN["error"] = error.orig.sqlstate
            c.rollback()
        c.execute(text("INSERT INTO accounts VALUES (2, 'retried')"))
        c.commit()
    with session("savepoint") as c, c.begin():
        c.execute(text("INSERT INTO accounts VALUES (3, 'kept')"))
        try:
            with c.begin_nested():
                c.execute(text("INSERT INTO accounts VALUES (3, 'lost')"))
        except exc.IntegrityError:
            pass
        SEEN["savepoint"] = list(c.execute(text("SELECT count(*) FROM accounts")).one())
    with session("prepared") as c, c.begin():
        query = text("SELECT balance + :n FROM accounts WHERE id = 1")
        SEEN["prepared"] = [c.execute(query, {"n": n}).scalar() for n in range(10)]
        many = [{"id": 10 + n} for n in range(3)]
        c.execute(text("INSERT INTO accounts VALUES (:id, 'many')"), many)

    def one(n):
        with session(f"pool-{n}") as c, c.begin():
            c.execute(text("UPDATE accounts SET balance = balance + 1 WHERE id = 2"))

    in_threads(one)


def django():
    import django
    from django.conf import settings

    user, password, host, port, name = url_parts()
    database = {
        "ENGINE": "django.db.backends.postgresql",
        "NAME": name, "USER": user, "PASSWORD": password, "HOST": host, "PORT": port,
        "OPTIONS": {"pool": {"min_size": 2, "max_size": 2}},
    }
    settings.configure(DATABASES={"default": database}, USE_TZ=True)
    django.setup()
    from django.db import IntegrityError, connection, models, transaction
    from django.db.models import F

    class Account(models.Model):
        id = models.IntegerField(primary_key=True)
        name = models.TextField()
        balance = models.IntegerField(default=0)

        class Meta:
            app_label, db_table = "shop", "accounts"

    def session(name):
        connection.close()
        bind(name)

    session("transaction")
    with transaction.atomic():
        created = Account.objects.create(id=1, name="a")
        SEEN["transaction"] = [created.id, created.name, created.balance]
        Account.objects.filter(id=1).update(balance=F("balance") + 5)
    session("error")
    try:
        Account.objects.create(id=1, name="twice")
    except IntegrityError as error:
        SEEN["error"] = error.__cause__.sqlstate
    Account.objects.create(id=2, name="retried")
    session("savepoint")
    with transaction.atomic():
        Account.objects.create(id=3, name="kept")
        try:
            with transaction.atomic():
                Account.objects.create(id=3, name="lost")
        except IntegrityError:
            pass
        SEEN["savepoint"] = [Account.objects.count()]
    session("prepared")
    query = Account.objects.annotate(sum=F("balance"))
    SEEN["prepared"] = [query.get(id=1).sum + n for n in range(10)]
    Account.objects.bulk_create([Account(id=10 + n, name="many") for n in range(3)])
    # Outside of a transaction this is a cursor WITH HOLD.
    rows = Account.objects.order_by("id").iterator(chunk_size=2)
    assert [row.id for row in rows] == [1, 2, 3, 10, 11, 12]
    connection.close()

    def one(n):
        session(f"pool-{n}")
        Account.objects.filter(id=2).update(balance=F("balance") + 1)
        connection.close()

    in_threads(one)


async def asyncpg():
    import asyncpg as driver

    async with driver.create_pool(URL, min_size=2, max_size=2) as pool:
        async with pool.acquire() as c:
            bind("transaction")
            async with c.transaction():
                insert = "INSERT INTO accounts VALUES (1, $1) RETURNING id, name, balance"
                SEEN["transaction"] = list(await c.fetchrow(insert, "a"))
                await c.execute("UPDATE accounts SET balance = balance + $1 WHERE id = 1", 5)
        async with pool.acquire() as c:
            bind("error")
            try:
                await c.execute("INSERT INTO accounts VALUES ($1, 'twice')", 1)
            except driver.UniqueViolationError as error:
                SEEN["error"] = error.sqlstate
        # The pool has reset the connection, and the request continues.
        async with pool.acquire() as c:
            await c.execute("INSERT INTO accounts VALUES ($1, 'retried')", 2)
        async with pool.acquire() as c:
            bind("savepoint")
            async with c.transaction():
                await c.execute("INSERT INTO accounts VALUES (3, 'kept')")
                try:
                    async with c.transaction():
                        await c.execute("INSERT INTO accounts VALUES (3, 'lost')")
                except driver.UniqueViolationError:
                    pass
                SEEN["savepoint"] = [await c.fetchval("SELECT count(*) FROM accounts")]
        async with pool.acquire() as c:
            bind("prepared")
            query = await c.prepare("SELECT balance + $1 FROM accounts WHERE id = 1")
            SEEN["prepared"] = [await query.fetchval(n) for n in range(10)]
            insert = "INSERT INTO accounts VALUES ($1, 'many')"
            await c.executemany(insert, [(10,)])
            # Outside of a request the gate would refuse these two.
            bind("")
            prepared = await c.prepare(insert)
            bind("statement")
            await prepared.fetch(11)
            bind("")
            await c.execute("SELECT 1")
            bind("copy")
            await c.copy_records_to_table("accounts", records=[(12, "many", 0)])

        async def one(n):
            async with pool.acquire() as c:
                bind(f"pool-{n}")
                await c.execute("UPDATE accounts SET balance = balance + 1 WHERE id = 2")

        await asyncio.gather(*map(one, range(12)))


def in_threads(one: Callable[[int], None]) -> None:
    """Admits sessions as the client side does: in a fixed order, and no more than the pool size."""
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(one, range(12)))


def url_parts():
    login, location = URL.removeprefix("postgres://").split("@")
    address, name = location.split("/")
    return *login.split(":"), *address.split(":"), name


if __name__ == "__main__":
    drivers.install()
    run = globals()[DRIVER]
    asyncio.run(run()) if DRIVER == "asyncpg" else run()
    print(json.dumps(SEEN), flush=True)
    os._exit(0)  # Pools' threads may linger.
