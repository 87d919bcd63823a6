#!/usr/bin/env python3
"""Checks that `postgres-3.sh` loads exactly what it has saved, or fails and names the object.

Each seed creates a random database. The comparison reads every row and asks the server who may do
what, so it shares nothing with the script's fingerprint.
"""

from __future__ import annotations

import shlex
import shutil
import sys
import time
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from random import Random
from typing import Callable, Iterator, Sequence

from common import (
    TOOLS,
    Workspace,
    Wrong,
    differing,
    hash_files,
    option_parser,
    require,
    run_checks,
    workspace,
)
from postgres_data import (
    HAZARDS,
    INTERNAL_TYPES,
    ORDINARY,
    ROLES,
    SECRET,
    SHARED_OBJECTS,
    TYPES,
    Hazard,
    quoted,
    random_schema,
)

FIRST = "postgres.sh"
SECOND = "postgres-2.sh"
NEWEST = "postgres-3.sh"
USER = "First user"

SESSION = (
    "-c statement_timeout=0 -c default_transaction_read_only=off -c client_min_messages=error"
    " -c timezone=UTC -c datestyle=ISO,YMD -c intervalstyle=postgres -c extra_float_digits=3"
    " -c bytea_output=hex -c array_nulls=on -c jit=off"
)

# Prints a line `#NAME` for each object, followed by its rows or facts.
CONTENTS = r"""
set search_path = pg_catalog, public;
select format('select %L', '#' || to_json(oid::regclass::text)), case relkind
    when 'S' then format('copy (select last_value, is_called from %s) to stdout', oid::regclass)
    else format('copy (select %s from only %s) to stdout', (
      select string_agg(quote_ident(attname), ', ' order by attname) from pg_attribute
      where attrelid = c.oid and attnum > 0 and not attisdropped), oid::regclass) end
  from pg_class c where oid >= 16384 and relkind in ('r', 'm', 'S') and relispopulated \gexec
\echo #large objects
copy (select oid, lomowner::regrole, lomacl, md5(lo_get(oid))
  from pg_largeobject_metadata) to stdout;
\echo #rights
copy (
  with roles as (select rolname as who from pg_roles where oid >= 16384 union select 'public'),
  rights as (select name || suffix as what, name
    from unnest(array['', ' with grant option']) suffix,
    unnest('{select, insert, update, delete, truncate, references, trigger, usage, create, connect,
      temporary, execute}'::text[]) name),
  relations as (select oid, relkind, relowner from pg_class where oid >= 16384
    and relkind in ('r', 'p', 'v', 'm', 'S'))
  select who, what, oid::regclass::text, relowner::regrole from roles, rights, relations
    where case when relkind = 'S' then case when name in ('usage', 'select', 'update')
      then has_sequence_privilege(who, oid, what) end
    when name not in ('usage', 'create', 'connect', 'temporary', 'execute')
      then has_table_privilege(who, oid, what) end
  union all select who, 'update', oid::regclass || attname::text, null
    from roles, relations join pg_attribute on attrelid = oid
    where attnum > 0 and has_column_privilege(who, oid, attnum, 'update')
  union all select who, what, nspname, nspowner from roles, rights, pg_namespace
    where nspname !~ '^pg_'
    and case when name in ('usage', 'create') then has_schema_privilege(who, oid, what) end
  union all select who, what, datname, datdba from roles, rights, pg_database
    where case when name in ('create', 'connect', 'temporary')
      then has_database_privilege(who, oid, what) end
  union all select who, 'usage', typname, typowner from roles, pg_type
    where oid >= 16384 and typtype = 'e' and has_type_privilege(who, oid, 'usage')
  union all select who, 'execute', proname, proowner from roles, pg_proc
    where oid >= 16384 and has_function_privilege(who, oid, 'execute')
    and oid not in (select objid from pg_depend where deptype in ('e', 'i'))
  union all select who, 'member', rolname, null from roles, pg_roles
    where oid >= 16384 and case when who <> 'public' then pg_has_role(who, oid, 'member') end
) to stdout;
\echo #owners
copy (
  select relname, relowner::regrole from pg_class where oid >= 16384 and relkind in ('r', 'v', 'S')
  union all select nspname, nspowner from pg_namespace where nspname !~ '^pg_'
  union all select extname, extowner from pg_extension
) to stdout;
\echo #roles
copy (select rolname, rolsuper, rolinherit, rolcreatedb, rolcanlogin, rolconnlimit, rolpassword,
  rolvaliduntil from pg_authid where rolname !~ '^pg_') to stdout;
\echo #settings
copy (select setrole::regrole, datname, setconfig
  from pg_db_role_setting left join pg_database d on d.oid = setdatabase) to stdout;
\echo #definitions
copy (
  select indexdef from pg_indexes where schemaname <> 'pg_catalog' and indexname <> 'invalid'
  union all select conname || pg_get_constraintdef(oid) from pg_constraint
    where oid >= 16384 and contype <> 'n' and (contype <> 'f' or conparentid = 0)
  union all select pg_get_triggerdef(oid) from pg_trigger where not tgisinternal
  union all select pg_get_expr(adbin, adrelid) from pg_attrdef
  union all select policyname || qual from pg_policies
  union all select row(defaclrole::regrole, grantee::regrole, privilege_type)::text
    from pg_default_acl, aclexplode(defaclacl) where privilege_type <> 'MAINTAIN'
) to stdout;
"""

Check = Callable[[], object]


class Database:
    """The data folder of one server, in a volume of its own."""

    def __init__(self, space: Workspace, programs: Path, tools: str = "debian") -> None:
        self.space = space
        self.programs = programs
        self.tools = tools
        self.options: list[str] = []
        self.variables: dict[str, str] = {}
        self.volume = space.new_folder("volume ")
        self.data = self.volume / "data"
        self.sockets = space.new_folder("s")
        empty = space.folder / ("empty" + str(programs).replace("/", "-"))
        if not empty.exists():
            options = ["-U", USER, "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"]
            space.run([programs / "initdb", "-D", empty, *options])
        space.copy(empty, self.data)

    def copy(self) -> Database:
        other = Database(self.space, self.programs, self.tools)
        shutil.rmtree(other.data)
        self.space.copy(self.data, other.data)
        return other

    @contextmanager
    def running(self) -> Iterator[None]:
        control: list[str | Path] = [self.programs / "pg_ctl", "-D", self.data, "-w"]
        options = shlex.join([*self.options, "-F", "-h", "", "-k", str(self.sockets)])
        self.space.run([*control, "-l", self.sockets / "log", "-o", options, "start"])
        try:
            yield
        finally:
            self.space.run([*control, "-m", "fast", "stop"])

    def client(self, name: str = "postgres") -> dict[str, str]:
        return {
            "PGHOST": str(self.sockets),
            "PGUSER": USER,
            "PGDATABASE": name,
            "PGOPTIONS": SESSION,
            "PGCLIENTENCODING": "UTF8",
        }

    def ask(self, statements: str, name: str = "postgres", is_upgraded: bool = False) -> str:
        options = ["-XqAt", "-v", "ON_ERROR_STOP=1", "-v", f"is_upgraded={is_upgraded}"]
        words: list[str | Path] = [self.programs / "psql", *options]
        return self.space.run(words, statements, self.client(name)).stdout.rstrip("\n")

    def execute(self, statements: str) -> str:
        with self.running():
            return self.ask(statements)

    def read_contents(self) -> dict[str, list[str]]:
        contents: dict[str, list[str]] = {}
        names = self.ask("select datname from pg_database where datallowconn", "template1")
        for name in names.split("\n"):
            lines: list[str] = []
            for line in self.ask(CONTENTS, name).split("\n"):
                if line.startswith("#"):
                    lines = contents.setdefault(f"{line[1:]} in {name}", [])
                else:
                    lines.append(line)
        return {name: sorted(lines) for name, lines in contents.items()}

    def fill(self, statements: str) -> dict[str, list[str]]:
        with self.running():
            self.ask(statements)
            return self.read_contents()

    def require_contents(self, before: dict[str, list[str]]) -> None:
        with self.running():
            after = self.read_contents()
        for name in differing(before, after):
            lines = sorted({*before.get(name, [])} ^ {*after.get(name, [])})
            raise Wrong(f"the dump has changed {name}: {str(lines)[:400]}")

    def try_verb(self, verb: str, script: str = NEWEST) -> str | None:
        """Returns the failure of a script, if any."""
        command = shlex.join(["docker-entrypoint.sh", "postgres", *self.options])
        result = self.space.run_script(
            script,
            verb,
            self.volume,
            self.programs,
            self.tools,
            command if self.options else None,
            self.variables,
        )
        require(
            not list(self.volume.rglob("postmaster.pid")), f"{verb} has left its server running"
        )
        if script == NEWEST and verb == "load":
            self.space.dumped += result.returncode == 0
        return result.stderr if result.returncode else None

    def run(self, verb: str, script: str = NEWEST) -> None:
        failure = self.try_verb(verb, script)
        require(failure is None, f"{verb} has failed: {failure}")

    def dump(self) -> None:
        self.run("save")
        self.run("load")

    def write(self, name: str, text: str) -> None:
        path = self.data / name
        path.parent.mkdir(exist_ok=True)
        with path.open("a") as file:
            file.write(text)
        self.space.give(self.volume)


Create = Callable[..., Database]


def require_failure(failure: str | None, *named: str) -> None:
    if failure is None:
        raise Wrong(f"nothing has failed on {named[0]}")
    require(failure.count("\n") == 1, f"the failure is not one line: {failure}")
    require("; " in failure, f"the failure has no remedy: {failure}")
    require(SECRET not in failure, f"the failure shows a value: {failure}")
    for name in named:
        require(name in failure, f"the failure does not name {name}: {failure}")


def check_seed(create: Create, seed: int) -> None:
    random = Random(seed)
    database = create(TOOLS[seed % len(TOOLS)])
    name = random.choice(["postgres", "shop", "a=b 'c' \"é\"\\"])
    hazard = random.choice(list(HAZARDS.values())) if seed % 5 == 0 else None
    parts = [random_schema(random, random)]
    parts += [part for part in ORDINARY.values() if random.random() < 0.4]
    with database.running():
        database.ask(ROLES)
        if name != "postgres":
            database.ask(f"create database {quoted(name)} owner owner")
        database.ask("\n".join([*parts, hazard.statements if hazard else ""]), name)
        before = database.read_contents()
    if hazard:
        require_failure(database.try_verb("save") or database.try_verb("load"), hazard.named)
    else:
        database.dump()
        database.require_contents(before)


def check_every_type_is_generated(create: Create) -> None:
    names = create().execute(
        "select typname from pg_type where oid < 10000 and typtype in ('b', 'r', 'm')"
        " and typname !~ '^_'"
    )
    missing = set(names.split()) - set(TYPES) - INTERNAL_TYPES
    require(not missing, f"no seed has the types {missing}")


def ordinary_schema(order: int = 0) -> str:
    return "\n".join([ROLES, random_schema(Random(0), Random(order)), *ORDINARY.values()])


def check_equal_bytes(create: Create) -> None:
    """Two members have other orders of rows, other counters, and other tools."""
    first = create("debian")
    second = create("busybox")
    before = first.fill(ordinary_schema(1))
    second.execute("select txid_current(); create table gone (); drop table gone;")
    second.execute(ordinary_schema(2))
    for attempt in ("first", "second"):
        for database in (first, second):
            database.run("save")
        names = differing(hash_files(first.volume), hash_files(second.volume))
        require(not names, f"the {attempt} dumps differ in {names}")
        if attempt == "first":
            for database in (first, second):
                database.run("load")
            second.require_contents(before)


def check_hazard(create: Create, hazard: Hazard) -> None:
    database = create()
    database.execute(hazard.statements)
    failure = database.try_verb("save")
    require(failure is None or (database.data / "base").exists(), "a failed save has deleted data")
    require_failure(failure or database.try_verb("load"), hazard.named)


def check_damaged_dumps(create: Create) -> None:
    saved = create()
    saved.execute(
        f"create role clerk; create table pins as select {SECRET} as pin;"
        "grant select on pins to clerk; create sequence tickets; select setval('tickets', 4711);"
        "select lo_from_bytea(70001, '\\xabcdef');"
    )
    saved.run("save")
    for old, new, named in [
        (f"\n{SECRET}\n", f"\n{SECRET}0\n", "pins"),
        ("GRANT SELECT", "GRANT INSERT", "pins"),
        ("4711, true", "4711, false", "tickets"),
        ("xabcdef", "xabcdee", "70001"),
    ]:
        database = saved.copy()
        path = database.data / "quorate-dump/all.sql"
        path.write_text(path.read_text().replace(old, new))
        require_failure(database.try_verb("load"), named)


def check_configuration_tables(create: Create) -> None:
    """No test may add files to the server, so statements extend an installed extension."""
    install = """
        create table public.jobs (id serial, is_own bool);
        insert into public.jobs values (0, false);
        alter extension dict_int add table public.jobs;
        alter extension dict_int add sequence public.jobs_id_seq;
        update pg_extension set extcondition = '{where jobs.is_own, ""}',
          extconfig = '{public.jobs, public.jobs_id_seq}'::regclass[] where extname = 'dict_int';
    """
    saved = create()
    before = saved.fill(
        f"create extension dict_int; {install} insert into jobs (is_own) values (true)"
    )
    saved.run("save")
    creation = 'CREATE EXTENSION IF NOT EXISTS "dict_int" WITH SCHEMA "public";'
    for old, new, named in [
        ("\n1\tt\n", "\n", "table public.jobs"),
        ("1, true);", "1, false);", "sequence public.jobs_id_seq"),
        ("", "", None),
    ]:
        database = saved.copy()
        path = database.data / "quorate-dump/all.sql"
        path.write_text(path.read_text().replace(old, new).replace(creation, creation + install))
        if named:
            require_failure(database.try_verb("load"), named)
        else:
            database.run("load")
            database.require_contents(before)


def check_implicit_cast(create: Create) -> None:
    database = create()
    database.execute(
        "create sequence tickets; create cast (bigint as text) with inout as implicit;"
        "create extension dict_int; create table jobs (); alter extension dict_int add table jobs"
    )
    database.run("note")
    database.execute("alter extension dict_int drop table jobs")
    database.dump()


def check_counter(create: Create) -> None:
    database = create()
    database.execute("create table events (position xid8 default pg_current_xact_id())")
    insert = "insert into events default values returning position"
    last = int(database.execute(insert))
    for step in ("usual", "end of an epoch", "next epoch"):
        database.run("save")
        if step == "end of an epoch":
            # No test can run that many transactions.
            last = (3 << 32) - (1 << 20)
            (database.data / "quorate-dump/counter").write_text(f"{last}\n")
        database.run("load")
        position = int(database.execute(insert))
        require(position > last, f"{step}: the id {position} follows {last}")
        last = position
    answer = database.execute("create database fresh template template0; table events")
    require(len(answer.split()) == 4, f"the events are {answer}")


def check_command(create: Create) -> None:
    """Loading needs a setting that only the command has."""
    database = create("busybox")
    database.options = ["-c", 'shop.motto=it\'s $HOME \\ "*"', "--port=5432", "-N", "20"]
    database.options += ["-c", "shared_preload_libraries=pg_stat_statements,pg_prewarm"]
    before = database.fill(
        "create extension pg_stat_statements;"
        "create table mottos (motto text check (motto = current_setting('shop.motto')));"
        "insert into mottos values (current_setting('shop.motto'));"
    )
    database.dump()
    database.require_contents(before)
    for command in ["app-entrypoint.sh --workers 4", "su postgres -c 'postgres -D data'"]:
        result = database.space.run_script(
            NEWEST, "note", database.volume, database.programs, command=command
        )
        require(result.returncode == 0, f"with {command}: {result.stderr}")


def check_files(create: Create) -> None:
    database = create()
    settings = "logging_collector = on\nlog_directory = 'my logs'\nlog_filename = 'db-%a.log'\n"
    database.write("postgresql.conf", settings + "log_destination = 'stderr,csvlog'\n")
    database.execute("select 1")
    logs = ["my logs/db-Xyz.log", "log/postgresql-2020-01-01_000000.log", "other.pid"]
    for name in [*logs, "server.key", "conf.d/more.conf", "my logs/uploads.zip"]:
        database.write(name, SECRET)
    require_failure(database.try_verb("save"), "my logs/uploads.zip is neither data nor a setting")
    (database.data / "my logs/uploads.zip").unlink()
    database.variables = {"PGDATA": str(database.data)}
    database.run("save")
    files = {name for name, digest in hash_files(database.data).items() if digest}
    others = {
        name for name in files if not name.startswith(("quorate-dump/", "postgresql.", "pg_"))
    }
    require(others == {"server.key", "conf.d/more.conf"}, f"the folder has {others}")
    database.data = database.volume / "18/docker"
    database.variables = {"PGDATA": str(database.data)}
    database.run("load")
    require((database.data / "server.key").exists(), "the key has not followed PGDATA")


def check_missing_defaults(create: Create) -> None:
    database = create()
    before = database.fill(
        "create database shop encoding 'LATIN1' template template0;\n\\connect shop\n"
        "drop database postgres; drop schema public; create schema app;"
        "create table app.\"é\" as select 'Hôtel' as name;"
    )
    database.dump()
    database.require_contents(before)


def check_many_batches(create: Create) -> None:
    """The script sorts 16 MB at a time."""
    database = create()
    tables = [
        f"create table t{number} as select n, repeat(md5(n::text), 100000) from unnest("
        "array[10, 9, 11]) n;"
        for number in range(4)
    ]
    before = database.fill("".join(tables))
    database.dump()
    database.require_contents(before)
    order = database.execute("select n from t3").split()
    require(order == ["9", "10", "11"], f"the rows have the order {order}")


VIEWS = """
create table drafts (t text, price int);
insert into drafts values (E'tea\\n\\\\.', 450), ('cake', 20), (null, 3000);
create materialized view "100% sold" as table drafts;
create unique index on "100% sold" (price);
create materialized view ranking as select price from "100% sold" order by price desc;
create materialized view later as table drafts with no data;
"""


def check_materialised_views(create: Create) -> None:
    database = create()
    database.execute(f"{VIEWS} update drafts set price = 1;")
    shown = """select t from "100% sold" where price = 450; table ranking;
        select relname, relkind, relispopulated from pg_class where relkind = 'm' order by 1;"""
    before = database.execute(shown)
    for _attempt in range(2):
        database.dump()
        after = database.execute(shown)
        require(after == before, f"the views show {after!r} instead of {before!r}")
    refreshed = database.execute(
        'delete from drafts where t is distinct from \'cake\';'
        'refresh materialized view concurrently "100% sold"; table "100% sold";'
    )
    require(refreshed == "cake|1", f"a refresh gives {refreshed!r}")


def check_second_script(create: Create) -> None:
    database = create()
    before = database.fill(VIEWS)
    database.run("save", SECOND)
    database.run("load")
    database.require_contents(before)
    database.run("save", SECOND)
    database.run("load", SECOND)
    database.require_contents(before)


def check_first_script(create: Create) -> None:
    noted = create()
    parts = ["partitions", "inheritance", "large objects", "extensions", "computed objects"]
    schema = "\n".join([ROLES, SHARED_OBJECTS, *(ORDINARY[name] for name in parts)])
    before = noted.fill(schema.replace("set role owner;", ""))
    plain = noted.copy()
    noted.run("note")
    for database in (noted, plain):
        database.run("save", FIRST)
    names = differing(hash_files(noted.volume), hash_files(plain.volume))
    require(names == ["data/quorate-note"], f"the note has changed {names}")
    noted.run("load", FIRST)
    noted.run("compare")
    require(not (noted.data / "quorate-note").exists(), "the note is still there")
    plain.run("load")
    plain.run("compare")
    plain.require_contents(before)


def check_first_script_is_held(create: Create, hazard: Hazard) -> None:
    database = create()
    database.execute(hazard.statements)
    database.run("note")
    database.run("save", FIRST)
    database.run("load", FIRST)
    require_failure(database.try_verb("compare"), hazard.named, "postgres-3")


def check_other_uses_of_ids(create: Create) -> None:
    database = create()
    database.run("note")
    for statement, named in [
        ("create table events (id int8 default txid_current())", "events"),
        ("drop table events; create function stamp() returns int8 return txid_current()", "stamp"),
    ]:
        database.execute(statement)
        require_failure(database.try_verb("compare"), named, "postgres-3")


HELD_FOR_FIRST_SCRIPT = {
    "ids in a column": Hazard("create table events (position xid8[]);", "events"),
    "other rows": HAZARDS["an outdated generated column"],
}


def check_upgrade(space: Workspace, releases: Sequence[Path], seed: int) -> None:
    database = Database(space, releases[0], TOOLS[seed % len(TOOLS)])
    random = Random(seed)
    # With even seeds, the schema `public` keeps the first release's default rights.
    parts = [part for name, part in ORDINARY.items() if seed % 2 or name != "rights"]
    with database.running():
        schema = "\n".join([ROLES, random_schema(random, random), *parts])
        database.ask(schema, is_upgraded=True)
        before = database.read_contents()
    for programs in releases[1:]:
        database.run("save")
        database.programs = programs
        database.run("load")
        database.require_contents(before)


def measure(create: Create, statements: str) -> None:
    """Prints the time of the script, and that of a plain dump into an empty, running server."""
    database = create()
    target = create()
    path = target.volume / "plain.sql"
    with database.running(), target.running():
        database.ask(f"{statements}; vacuum; checkpoint")
        began = time.monotonic()
        database.space.run([database.programs / "pg_dump", "-f", path], "", database.client())
        target.ask(f"\\i '{path}'")
        plain = time.monotonic() - began
    began = time.monotonic()
    database.run("save")
    saved = time.monotonic()
    database.run("load")
    loaded = time.monotonic()
    print(
        f"{path.stat().st_size / 1e6:.0f} MB: plain {plain:.1f} s, save {saved - began:.1f} s,"
        f" load {loaded - saved:.1f} s, ratio {(loaded - began) / plain:.2f}"
    )


def list_measurements(megabytes: int) -> Iterator[tuple[str, Callable[[Create], None]]]:
    rows = (
        "create table orders (id int primary key, customer int, at timestamptz, note text);"
        "insert into orders select n, n % 1000, '2020-01-01'::date + n * interval '1 s',"
        f" repeat(md5(n::text), 5) from generate_series(1, {megabytes * 5000}) n;"
        "create index on orders (customer)"
    )
    row = f"create table uploads as select repeat('x', {megabytes * 500_000})::bytea"
    yield "many rows", partial(measure, statements=rows)
    yield "one row", partial(measure, statements=row)


def list_checks(seeds: range) -> Iterator[tuple[str, Callable[[Create], None]]]:
    yield "every type is generated", check_every_type_is_generated
    yield "equal contents give equal bytes", check_equal_bytes
    for name, hazard in HAZARDS.items():
        yield f"{name} is held", partial(check_hazard, hazard=hazard)
    yield "a damaged dump does not load", check_damaged_dumps
    yield "an extension's configuration is compared", check_configuration_tables
    yield "an implicit cast to text dumps", check_implicit_cast
    yield "transaction ids keep growing", check_counter
    yield "the server gets the command's options", check_command
    yield "logs are deleted and unknown files are named", check_files
    yield "dropped defaults stay dropped", check_missing_defaults
    yield "a large dump is sorted", check_many_batches
    yield "a materialised view keeps its rows", check_materialised_views
    yield "the second script's dump loads", check_second_script
    yield "the first script's dump is verified and loads", check_first_script
    for name, hazard in HELD_FOR_FIRST_SCRIPT.items():
        check = partial(check_first_script_is_held, hazard=hazard)
        yield f"the first script is held for {name}", check
    yield "ids in a default or a function are found", check_other_uses_of_ids
    for seed in seeds:
        yield f"seed {seed}", partial(check_seed, seed=seed)


def run_and_clean(space: Workspace, programs: Path, check: Callable[[Create], None]) -> None:
    try:
        check(partial(Database, space, programs))
    finally:
        for volume in space.folder.glob("volume *"):
            shutil.rmtree(volume)


def find_programs() -> Path:
    folders = sorted(Path("/usr/lib/postgresql").glob("*/bin"))
    if not folders:
        sys.exit("PostgreSQL is not installed; pass --bin")
    return folders[-1]


def main() -> int:
    parser = option_parser(__doc__, seeds="1..4")
    parser.add_argument(
        "--upgrade", type=Path, nargs="+", metavar="DIR", help="only load into each next release"
    )
    parser.add_argument("--measure", type=int, metavar="MB", help="only time dumps of this size")
    options = parser.parse_args()
    with workspace() as space:
        checks: list[tuple[str, Check]]
        if options.upgrade:
            if len(options.upgrade) < 2:
                parser.error("--upgrade needs at least two releases")
            upgrade = partial(check_upgrade, space, [it.resolve() for it in options.upgrade])
            checks = [(f"upgrade of seed {seed}", partial(upgrade, seed)) for seed in options.seeds]
        else:
            run = partial(run_and_clean, space, (options.bin or find_programs()).resolve())
            megabytes = options.measure
            listed = list_measurements(megabytes) if megabytes else list_checks(options.seeds)
            checks = [(name, partial(run, check)) for name, check in listed]
        return run_checks(space, checks, options.only)


if __name__ == "__main__":
    sys.exit(main())
