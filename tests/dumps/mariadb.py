"""Tests `mariadb-3.sh`: a dump loads exactly what was there, or fails and names the object.

Each seed creates random schemas with rows of every built-in type. The comparison reads every
definition and every value, and does not use the script's fingerprint.
"""

from __future__ import annotations

import os
import random
import shlex
import shutil
import signal
import struct
import subprocess
import sys
import time
import uuid
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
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

FIRST = "mariadb.sh"
SECOND = "mariadb-2.sh"
NEWEST = "mariadb-3.sh"

# No failure may print this value, and no dump may keep it once it is deleted.
SECRET = "private-note"

# Every server reads these settings. They save time, and change no data.
CONFIGURATION = """[mysqld]
debug-no-sync
innodb-flush-method=nosync
innodb-log-file-size=4M
innodb-buffer-pool-size=32M
character-set-server=utf8mb4
collation-server=utf8mb4_general_ci
"""

SESSION = """set names utf8mb4, time_zone = '+00:00', autocommit = 1, sql_safe_updates = 0,
    sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';
"""

# A new server fills these tables of `mysql` itself.
LOCAL_TABLES = {
    "innodb_table_stats",
    "innodb_index_stats",
    "transaction_registry",
    "gtid_slave_pos",
    "table_stats",
    "column_stats",
    "index_stats",
    "general_log",
    "slow_log",
}


def quote_name(*parts: str) -> str:
    return ".".join("`" + part.replace("`", "``") + "`" for part in parts)


def text_literal(text: str) -> str:
    return f"_utf8mb4 x'{text.encode().hex()}'"


class Database:
    """A stopped database in a volume of its own, with the options of its command."""

    def __init__(self, lab: Lab, options: Sequence[str] = (), tools: str = "debian") -> None:
        self.lab = lab
        self.space = lab.space
        self.options = [f"--defaults-file={lab.configuration}", *options]
        self.tools = tools
        self.volume = self.space.new_folder("volume")
        self.data = self.volume / "my data"
        self.socket = self.space.folder / "socket"

    def copy(self, tools: str = "debian") -> Database:
        other = Database(self.lab, self.options[1:], tools)
        self.space.copy(self.volume, other.volume)
        return other

    def write(self, name: str, text: str) -> None:
        (self.data / name).parent.mkdir(exist_ok=True)
        (self.data / name).write_text(text)
        self.space.give(self.data)

    def ask(self, statements: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        client = ["mariadb", "--no-defaults", f"--socket={self.socket}", "--user=root", "--batch"]
        client += ["--skip-column-names", "--default-character-set=utf8mb4", "--comments"]
        return self.space.run(client, SESSION + statements, self.lab.variables, check)

    def rows(self, statements: str) -> list[list[str]]:
        return [line.split("\t") for line in self.ask(statements).stdout.split("\n")[:-1]]

    @contextmanager
    def running(self) -> Iterator[None]:
        log = self.space.folder / "server.log"
        words = ["mariadbd", *self.options, f"--datadir={self.data}", f"--socket={self.socket}"]
        with log.open("w") as output:
            server = subprocess.Popen(
                self.space.as_user([*words, "--skip-networking"]),
                env=self.space.variables(self.lab.variables),
                cwd=self.space.folder,
                stdout=output,
                stderr=output,
            )
        try:
            while not self.socket.exists() or self.ask("", check=False).returncode:
                require(server.poll() is None, f"no server starts: {log.read_text()[-600:]}")
                time.sleep(0.02)
            yield
        finally:
            server.terminate()
            server.wait()

    def execute(self, statements: str) -> None:
        with self.running():
            self.ask(statements)

    def read(self) -> dict[str, list[str]]:
        """Returns each definition, and each table's rows, as a new start shows them."""
        with self.running():
            return read_everything(self)

    def try_script(self, verb: str, script: str = NEWEST) -> str:
        """Returns the line of the script's failure, or an empty text."""
        command = shlex.join(["docker-entrypoint.sh", "mariadbd", *self.options])
        ended = self.space.run_script(
            script, verb, self.volume, self.lab.programs, self.tools, command
        )
        # The first script leaves its server running when it fails.
        for pid_file in self.space.temporary.glob("*/pid"):
            os.kill(int(pid_file.read_text()), signal.SIGKILL)
        output = ended.stdout + ended.stderr
        require(SECRET not in output, f"{verb} has printed a value: {output}")
        require(bool(output) == bool(ended.returncode), f"{verb} ends with {ended}")
        require(output.count("\n") <= 1, f"{verb} has printed several lines: {output}")
        if script != FIRST:
            require(not list(self.space.temporary.iterdir()), f"{verb} has left temporary files")
        else:
            for folder in self.space.temporary.iterdir():
                shutil.rmtree(folder)
        if verb == "save":
            self.space.dumped += 1
        return output

    def script(self, verb: str, script: str = NEWEST) -> None:
        failure = self.try_script(verb, script)
        require(not failure, f"{verb} of {script} has failed: {failure}")

    def require_unchanged(self, before: dict[str, list[str]]) -> None:
        after = self.read()
        for key in differing(before, after)[:1]:
            lost = set(before.get(key, [])) - set(after.get(key, []))
            new = set(after.get(key, [])) - set(before.get(key, []))
            raise Wrong(f"{key}: {lost!r:.900} has become {new!r:.900}")


def read_everything(database: Database) -> dict[str, list[str]]:
    def read_names(columns: str, source: str) -> list[list[str]]:
        listed = ", ".join(f"hex({column})" for column in columns.split())
        schema = columns.split()[0]
        rows = database.rows(
            f"select {listed} from information_schema.{source} where {schema} not in"
            " ('sys', 'information_schema', 'performance_schema')"
            f" and {schema} not like '#mysql50#%'"
        )
        return [[bytes.fromhex(value).decode() for value in row] for row in rows]

    values: dict[str, list[str]] = {}
    defaults: dict[str, list[str]] = {}
    listed = "table_schema table_name column_name data_type ifnull(column_default,'') extra"
    for schema, table, column, kind, default, extra in read_names(listed, "columns"):
        name = quote_name(column)
        is_number = kind in ("float", "double", "enum", "set", "bit")
        value = f"concat({name} * 1e0, '/', hex({name}))" if is_number else f"hex(concat({name}))"
        if kind == "year":
            value = f"year({name})"
        if kind in ("float", "double"):
            # Only this shows the sign of a zero.
            value = f"concat({value}, '/', atan2({name}, -1))"
        values.setdefault(quote_name(schema, table), []).append(value)
        if default and "(" not in default and "GENERATED" not in extra:
            value = value.replace(name, f"default({name})")
            defaults.setdefault(quote_name(schema, table), []).append(value)

    queries = {}
    for (schema,) in read_names("schema_name", "schemata"):
        queries[schema] = f"show create database {quote_name(schema)}"
    for schema, table, kind in read_names("table_schema table_name table_type", "tables"):
        if schema == "mysql" and table in LOCAL_TABLES:
            continue
        name = quote_name(schema, table)
        queries[f"the definition of {name}"] = f"show create table {name}"
        if kind == "SYSTEM VERSIONED":
            history = ", ".join([*values[name], "row_start", "row_end"])
            queries[f"the history of {name}"] = f"select {history} from {name} for system_time all"
        queries[f"the rows of {name}"] = f"select {', '.join(values[name])} from {name}"
        if kind == "BASE TABLE" and schema != "mysql":
            queries[f"the indexes of {name}"] = f"check table {name}"
            if name in defaults:
                listed = ", ".join(defaults[name])
                queries[f"the defaults of {name}"] = f"select {listed} from {name} limit 1"
    queries["the triggers"] = """select trigger_schema, trigger_name, event_object_table, definer,
        event_manipulation, action_timing, action_order, trim('\n' from trim(trim('\n' from
        action_statement))), sql_mode from information_schema.triggers"""

    output = database.ask("".join(f"{query}; select '<end>';\n" for query in queries.values()))
    results = output.stdout.split("<end>\n")
    return {key: sorted(result.split("\n")) for key, result in zip(queries, results)}


class Lab:
    """Creates databases from one installation."""

    def __init__(self, space: Workspace, programs: Path | None) -> None:
        self.space = space
        self.programs = programs or ""
        self.variables = {"PATH": f"{programs}:{space.variables()['PATH']}"} if programs else {}
        # The first script gets no options, and finds this file in the user's home.
        self.configuration = space.folder / ".my.cnf"
        self.configuration.write_text(CONFIGURATION)
        self.empty = space.new_folder("empty")
        install = ["mariadb-install-db", f"--defaults-file={self.configuration}", "--skip-test-db"]
        install += [f"--datadir={self.empty}", "--auth-root-authentication-method=normal", "--rpm"]
        space.run(install, variables=self.variables)

    def create(self, schema: str, options: Sequence[str] = (), tools: str = "debian") -> Database:
        """Runs statements in the new database `shop`."""
        database = Database(self, options, tools)
        self.space.copy(self.empty, database.data)
        database.execute(f"create database shop; use shop; {schema}")
        return database


# --- Random databases

PIECES = ["", " ", "a", "A", "é", "ß", "👍", "\\", "\\N", "NULL", "'", '"', "\t", "\n", "\r", "\0"]
PIECES += ["\x1a", "?", "3d", "nano", "表", "ソ", ",", ";", "0", "1", "%", SECRET]
NAMES = ["t", "Orders", "select", "a b", "a`b", "it's", "é表", "a.b", "a\\b", "-- x", "a;b", "a\tb"]
ENCODINGS = ["utf8mb4", "utf8mb4 collate utf8mb4_bin", "utf8mb4 collate utf8mb4_unicode_nopad_ci"]
ENCODINGS += ["utf8mb3", "latin1", "ascii", "ucs2", "utf16", "utf32", "sjis", "gbk", "big5"]
SHAPES = {
    "point": "point({0} {1})",
    "linestring": "linestring(0 0, {0} {1})",
    "polygon": "polygon((0 0, {0} 0, 0 {1}, 0 0))",
    "multipoint": "multipoint(0 0, {0} {1})",
    "multilinestring": "multilinestring((0 0, {0} {1}))",
    "multipolygon": "multipolygon(((0 0, {0} 0, 0 {1}, 0 0)))",
    "geometrycollection": "geometrycollection(point({0} {1}))",
    "geometry": "point({1} {0})",
}
SETTINGS = [
    "--default-time-zone=+05:30",
    "--sql-mode=ANSI,TRADITIONAL",
    "--sql-mode=NO_BACKSLASH_ESCAPES",
    "--log-bin=binlog",
    "--general-log",
    "--autocommit=0",
    "--explicit-defaults-for-timestamp=0",
    "--innodb-file-per-table=0",
    "--character-set-server=latin1 --collation-server=latin1_german2_ci",
    "--default-storage-engine=MyISAM",
    "--sql-safe-updates",
    "--max-allowed-packet=1M",
    "--secure-file-priv=/usr",
    "--read-only",
    "--skip-character-set-client-handshake",
    "--transaction-isolation=SERIALIZABLE",
    "--use-stat-tables=preferably",
]


@dataclass
class Type:
    definition: str
    value: Callable[[], str]
    is_key: bool = True


@dataclass
class Generator:
    """Writes the statements of a random database."""

    dice: random.Random
    statements: list[str] = field(default_factory=list)
    count: int = 0

    def chance(self, probability: float) -> bool:
        return self.dice.random() < probability

    def name(self) -> str:
        self.count += 1
        return f"{self.dice.choice(NAMES)}{self.count}"

    def text(self) -> str:
        text = "".join(self.dice.choices(PIECES, k=self.dice.randrange(5)))
        return text_literal(text * (900 if self.chance(0.02) else 1))

    def binary(self) -> str:
        return f"x'{bytes(self.dice.choices(range(256), k=self.dice.randrange(20))).hex()}'"

    def integer(self) -> str:
        bits = self.dice.choice([1, 7, 8, 16, 24, 32, 63, 64])
        return str(self.dice.choice([0, 1 << bits, self.dice.getrandbits(bits)]) * self.sign())

    def sign(self) -> int:
        return self.dice.choice([1, 1, -1])

    def real(self) -> str:
        bits = struct.pack("Q", self.dice.getrandbits(64) & ~(1 << 52 | 1 << 23))
        edges = [0.0, -0.0, 52.520008, 1e-45, 5e-324, 3.4028234e38, sys.float_info.max]
        usual = self.dice.uniform(-1000, 1000)
        anything = [struct.unpack("d", bits)[0], struct.unpack("f", bits[:4])[0]]
        return f"{self.dice.choice([self.dice.choice(edges), usual, *anything]):.17e}"

    def decimal(self) -> str:
        return f"{self.integer()}.{self.dice.getrandbits(90)}"

    def moment(self) -> str:
        pick = self.dice.randint
        usual = f"{pick(1970, 2037)}-{pick(1, 12)}-{pick(1, 28)} {pick(0, 23)}:30:00.{pick(0, 999)}"
        edges = ["0000-00-00", "2024-02-31", "2024-00-10", "9999-12-31 23:59:59.999999"]
        edges += ["1970-01-01 00:00:01", "2038-01-19 03:14:07", "2024-10-27 00:30:00"]
        return repr(self.dice.choice([usual, self.dice.choice(edges)]))

    def duration(self) -> str:
        return f"'{self.dice.randint(-838, 838)}:59:07.{self.dice.randrange(10**6)}'"

    def shape(self, template: str) -> str:
        corner = template.format(self.dice.random(), self.dice.uniform(1, 1e9))
        return f"st_geomfromtext('{corner}', {self.dice.choice([0, 4326])})"

    def types(self) -> list[Type]:
        """Returns each built-in type, with random parameters."""
        pick = self.dice.choice
        bits = self.dice.getrandbits

        def encoded(definition: str) -> str:
            return f"{definition} character set {pick(ENCODINGS)}"

        labels = ["'2'", "'1'", "'it''s'", "'é'", "'?'", "'a b'", "'NULL'"]
        enum = ", ".join(self.dice.sample([*labels, "''", "'a,b'"], 5))
        members = ", ".join(pick([labels, [f"'m{number}'" for number in range(64)]]))
        types = [
            Type(f"{size}int {pick(['', 'unsigned', 'zerofill'])}", self.integer)
            for size in ("tiny", "small", "medium", "", "big")
        ]
        types += [
            Type("boolean", self.integer),
            Type(pick(["decimal(65, 30)", "decimal(10, 2)", "decimal"]), self.decimal),
            Type(pick(["float", "float", "float unsigned", "float(9, 4)"]), self.real),
            Type(pick(["double", "double", "double(20, 6)"]), self.real),
            Type(f"bit({pick([1, 7, 33, 64])})", lambda: str(bits(pick([1, 7, 64])))),
            Type("date", self.moment),
            Type(f"datetime({pick([0, 3, 6])})", self.moment),
            Type(f"timestamp({pick([0, 6])})", self.moment),
            Type(f"time({pick([0, 6])})", self.duration),
            Type(pick(["year", "year(2)"]), lambda: str(pick([0, 1901, 2000, 2155]))),
            Type(encoded("char(9)"), self.text),
            Type(encoded("varchar(40)"), self.text),
            Type(encoded("varchar(300) compressed"), self.text, is_key=False),
            Type("binary(6)", self.binary),
            Type("varbinary(30)", self.binary),
            Type(f"enum({enum}) character set utf8mb4", lambda: str(bits(3))),
            Type(f"set({members}) character set utf8mb4", lambda: str(bits(pick([3, 64])))),
            Type("json", lambda: f"json_array({self.text()}, {self.integer()})", is_key=False),
            Type("uuid", lambda: f"'{uuid.UUID(int=bits(128), version=pick([1, 4]))}'"),
            Type("inet4", lambda: f"'{bits(8)}.0.{bits(8)}.92'"),
            Type("inet6", lambda: f"'{bits(16):x}::{bits(16):x}:5c0a'"),
        ]
        for size in ("tiny", "", "medium", "long"):
            types.append(Type(encoded(f"{size}text"), self.text, is_key=False))
            types.append(Type(f"{size}blob", self.binary, is_key=False))
        for name, template in SHAPES.items():
            types.append(Type(name, partial(self.shape, template), is_key=False))
        return types

    def default(self, kind: Type) -> str:
        """Returns a default that the type accepts, or none."""
        if kind.definition in ("float", "double"):
            return f"default {self.dice.uniform(-9, 9)}"
        if kind.definition.startswith(("varchar", "char")):
            has_emojis = kind.definition.split("set ")[1].startswith(("utf8mb4", "utf16", "utf32"))
            return "default " + self.dice.choice(["'👍'" if has_emojis else "''", "'it''s?'"])
        if kind.definition.startswith(("binary", "varbinary", "blob")):
            return "default x'ff0027'"
        return ""

    def add_table(self, schema: str, types: list[Type]) -> None:
        table = quote_name(schema, self.name())
        columns = {quote_name(self.name()): kind for kind in types}
        keys = [name for name, kind in columns.items() if kind.is_key]
        primary = self.dice.sample(keys, min(len(keys), self.dice.randrange(3)))
        parts = []
        for name, kind in columns.items():
            is_required = name in primary or self.chance(0.2)
            default = self.default(kind) if self.chance(0.5) else ""
            parts.append(f"{name} {kind.definition} {'not' * is_required} null {default}")
        engine = self.dice.choice(["InnoDB", "InnoDB", "InnoDB", "MyISAM", "Aria"])
        ending = ""
        if primary:
            order = self.dice.choice(["", "desc"])
            parts.append(f"primary key ({', '.join(primary)} {order})")
        elif self.chance(0.4):
            parts.append("id bigint unsigned auto_increment invisible primary key")
            ending = f"auto_increment {self.dice.choice([1, 70000])}"
        if keys and self.chance(0.5):
            parts.append(f"key ({self.dice.choice(keys)})")
        sources = [name for name, kind in columns.items() if not kind.definition.startswith("char")]
        if sources and self.chance(0.3):
            storage = self.dice.choice(["virtual", "stored"])
            parts.append(f"made int as ({self.dice.choice(sources)} is null) {storage}")
        is_partitioned = not any(kind.definition in SHAPES for kind in types) and self.chance(0.4)
        if self.chance(0.2):
            ending += " with system versioning"
        if is_partitioned and primary:
            ending += " partition by key () partitions 3"
        body = ", ".join(parts)
        self.statements.append(f"create table {table} ({body}) engine {engine} {ending}")

        for _row in range(self.dice.choice([0, 1, 5, 40])):
            values = [
                "null" if kind.definition not in SHAPES and self.chance(0.1) else kind.value()
                for kind in types
            ]
            self.statements.append(
                f"insert ignore into {table} ({', '.join(columns)}) values ({', '.join(values)})"
            )
        name, kind = self.dice.choice(list(columns.items()))
        self.statements.append(f"update ignore {table} set {name} = {kind.value()} limit 2")
        self.statements.append(f"delete from {table} limit {self.dice.randrange(2)}")
        if self.chance(0.3):
            view = quote_name(schema, self.name())
            self.statements.append(f"create view {view} as select {name}, '👍' as up from {table}")
        for _trigger in range(self.dice.choice([0, 0, 1, 2])):
            self.statements.append(
                f"create trigger {quote_name(schema, self.name())} before insert on {table}"
                f" for each row set new.{name} = /* a comment */ null"
            )

    def add_sequence(self, schema: str) -> None:
        name = quote_name(schema, self.name())
        kinds = ["", "nocache", "maxvalue 3 cache 2 cycle", "increment by -7", "engine Aria"]
        self.statements.append(f"create sequence {name} {self.dice.choice(kinds)}")
        self.statements += [f"do nextval({name})"] * self.dice.randrange(9)

    def add_hazard(self) -> str:
        """Adds an object that a dump may be unable to keep, and returns its name."""
        hazards = {
            "kind enum('👍', '👎') collate utf8mb4_bin": "2",
            "kind set('a', '👍') charset utf8mb4": "3",
            "kind enum(x'ff', x'fe') charset binary": "1",
            "kind timestamp, day date as (kind) stored": "'2024-01-01 01:00'",
        }
        columns, value = self.dice.choice(list(hazards.items()))
        self.statements.append(f"set time_zone = '+09:00'; create table hazard ({columns})")
        self.statements.append(f"insert into hazard (kind) values ({value})")
        return "`shop`.`hazard`"

    def add_schemas(self) -> None:
        schemas = ["shop", self.name()]
        self.statements.append("set check_constraint_checks = 0")
        self.statements.append(f"create database {quote_name(schemas[1])} charset latin1")
        types = self.types() + self.types()
        self.dice.shuffle(types)
        while types:
            count = self.dice.randint(1, 12)
            self.add_table(self.dice.choice(schemas), types[:count])
            del types[:count]
        for schema in schemas:
            self.add_sequence(schema)


def check_seed(lab: Lab, seed: int) -> None:
    generator = Generator(random.Random(seed))
    generator.add_schemas()
    hazard = generator.add_hazard() if generator.chance(0.15) else None
    options = " ".join(generator.dice.sample(SETTINGS, generator.dice.randrange(4))).split()
    database = lab.create(";\n".join(generator.statements), options, TOOLS[seed % 2])
    before = database.read()
    failure = database.try_script("save") or database.try_script("load")
    if failure:
        require(hazard and hazard in failure, f"with {options}: {failure}")
    else:
        database.require_unchanged(before)
    shutil.rmtree(database.volume)


# --- Fixed checks

# Both scripts can dump this.
PLAIN = """
create table Orders (id serial, name varchar(20) charset utf8mb4 not null default 'é',
    kind enum('a', '?'), price float default 1.5, twice double as (price * 2) stored);
insert into Orders (name, kind) values ('3d', 'a'), ('nano', '?'), ('zebra 👍', null), ('x', 1);
delete from Orders where name = 'x';
create table parts (id int primary key) partition by hash (id) partitions 2;
insert into parts values (1), (2), (3);
create table prices (id int primary key, cents int) with system versioning;
insert into prices values (1, 100); update prices set cents = 200;
create sequence tickets; do nextval(tickets);
create table queue (id serial, search text, fulltext (search));
insert into queue (search) values ('one word');
create trigger second before insert on Orders for each row set new.name = concat(new.name, '2');
create trigger first before insert on Orders for each row precedes second set new.name = '👍';
create function doubled (number int) returns int deterministic return number * 2;
create view z_inner as select doubled(id) as number from Orders;
create view a_outer as select * from z_inner;
create event cleaning on schedule every 1 day starts '2037-01-01' do delete from queue;
create role reader; grant select on shop.* to reader;
create definer = reader view of_role as select id from parts;
create user clerk identified by 'password'; grant update (name) on Orders to clerk;
"""

# Only the second script can dump this. No statement would create some of these rows today.
DEMANDING = f"""
install soname 'ha_archive';
create table archive (line text) engine Archive; insert into archive values ('b'), ('a');
create table sheet (line text not null) engine CSV; insert into sheet values ('b'), ('a');
create table `é表` (born year(2)); insert into `é表` values (1950), (0);
create table piece (id int) engine MyISAM; insert into piece values (1);
create table merged (id int) engine Merge union (piece);
create table cache (id int default nextval(tickets)) engine Memory;
create table places (latitude float default 52.520008, longitude float not null default 13.404954,
    mood varchar(4) charset utf8mb4 not null default '👍');
insert into places (latitude) values (52.520008), (16777215), (1e-40);
set foreign_key_checks = 0, check_constraint_checks = 0;
create table sessions (owner bigint unsigned references Orders (id), until int check (until > 9));
insert into sessions values (77, 1);
create table large (body longblob); insert into large values (repeat(x'005c0aff', 1 << 16));
create table stays (room int, guide text unique, spot point not null, spatial (spot), since date,
    until date, period for stay (since, until), primary key (room, stay without overlaps));
insert into stays values (1, 'a', point(1, 2), '2020-01-01', '2020-02-01');
create table zeros (id serial, small float, large double); insert zeros values (0, -1e-300, '-0');
insert into piece values (2); insert into queue (search) values ('{SECRET}');
delete from queue where search like 'private%';
create table counted (word char(20)); insert into counted values ('{SECRET}'), ('a');
analyze table counted persistent for all; delete from counted where word <> 'a';
"""

TIME_ZONE = """
insert into mysql.time_zone values (1, 'N');
insert into mysql.time_zone_name values ('Europe/Berlin', 1);
insert into mysql.time_zone_transition_type values (1, 0, 3600, 0, 'CET');
"""

EMOJIS = """
create table reactions (id serial, kind enum('👍', '👎') collate utf8mb4_bin not null);
insert into reactions (kind) values ('👍'), ('👎');
"""


def an_ordinary_database_dumps_with_its_settings(lab: Lab) -> None:
    options = ["--lower-case-table-names=1", "--log-bin=binlog", "--binlog-format", "ROW"]
    options += ["--general-log", "--general-log-file=queries.txt", "--log-error=errors"]
    options += ["--slow-query-log", "--long-query-time=0", "--log-output=FILE,TABLE"]
    options += ["--init-connect", "set names utf8mb4", "--event-scheduler=ON"]
    options += ["--skip-character-set-client-handshake", "--character-set-server=latin1"]
    options += ["--collation-server=latin1_swedish_ci"]
    database = lab.create(TIME_ZONE + PLAIN + DEMANDING, options, "busybox")
    database.options.append("--default-time-zone=Europe/Berlin")
    kept = {".my-healthcheck.cnf": "[client]", "my-keys/server.pem": "key", ".cache/flag": ""}
    for name, text in kept.items():
        database.write(name, text)
    before = database.read()
    database.script("save")
    files = [path for path in database.data.rglob("*") if path.is_file()]
    left = {str(path.relative_to(database.data)) for path in files}
    left = {name for name in left if not name.startswith("quorate-dump/")}
    require(left == set(kept), f"the data folder has {left}")
    for path in files:
        require(SECRET.encode() not in path.read_bytes(), f"{path.name} has a deleted row")
    database.script("load")
    database.require_unchanged(before)


def equal_rows_in_another_order_give_equal_bytes(lab: Lab) -> None:
    tables = {
        "heap": "(word text, number int) engine MyISAM",
        "keyless": "(word text, number int)",
        "nullable": "(word text, number int, nothing int invisible unique)",
        "long_key": "(word varchar(1500) charset latin1, number int, primary key (word, number))",
        "long_heap": "(word varchar(1500) charset latin1, number int, key (number)) engine Aria",
    }
    words = ["3d", "nano", "zebra", "Zebra", "zebra ", "x" * 1400 + "a", "x" * 1400 + "b"]
    rows = [f"('{word}', {number})" for number, word in enumerate(words)]
    ties = [f"('{word}', 9)" for word in words] + ["(null, null)", "('NULL', null)"] * 2
    dumps = []
    for tools, step in zip(TOOLS, (1, -1)):
        statements = ""
        for name, definition in list(tables.items())[::step]:
            values = ", ".join((rows if "primary" in definition else rows + ties)[::step])
            statements += f"create table {name} {definition}; insert into {name} values {values};"
        database = lab.create(statements, ["--log-bin=../changes.log"], tools)
        database.script("save")
        dumps.append(hash_files(database.volume))
    require(not differing(*dumps), f"the dumps differ in {differing(*dumps)}")


def require_named(failure: str, name: str) -> None:
    require(name in failure and ";" in failure, f"{name} and a remedy are not in {failure!r}")


def a_save_that_would_lose_something_names_it(lab: Lab) -> None:
    outside = lab.space.new_folder("outside")
    hazards = {
        "stale": "create table t (a int, b int); create view stale as select b from t;"
        "alter table t drop b",
        "prepared transaction": "create table t (a text); xa start 'x';"
        f"insert into t values ('{SECRET}'); xa end 'x'; xa prepare 'x'",
        "distant": f"create table distant (a int) data directory '{outside}'",
        "sys.mine": "set global innodb_file_per_table = 0; create table sys.mine (a int)",
        "rows.txt is neither": f"select '{SECRET}' into outfile './rows.txt'",
    }
    for name, schema in hazards.items():
        database = lab.create(schema)
        require_named(database.try_script("save"), name)
        require((database.data / "shop/db.opt").exists(), f"{name} has deleted files")
        require(not (database.data / "quorate-dump").exists(), f"{name} has left a dump")


def a_save_names_the_folders_that_it_cannot_see(lab: Lab) -> None:
    database = lab.create("create database attic; create table attic.boxes (a int) engine MyISAM")
    for option in ("--ignore-db-dirs=attic", "--ignore_db_dir=attic"):
        database.options[1:] = [option]
        require_named(database.try_script("save"), "attic/")
        require((database.data / "attic/boxes.MYD").exists(), f"{option} has deleted files")

    del database.options[1:]
    database.write("my-files/rows.txt", SECRET)
    (database.data / "my-files").chmod(0)
    for tools in TOOLS:
        database.tools = tools
        require_named(database.try_script("save"), "my-files")
    (database.data / "my-files").rename(database.data / "lost+found")
    database.script("save")
    (database.data / "lost+found").chmod(0o700)


def a_load_that_differs_names_the_object(lab: Lab) -> None:
    database = lab.create(EMOJIS)
    database.script("save")
    require_named(database.try_script("load"), "`shop`.`reactions`.`kind`")

    notes = f"create table notes (body char(20) primary key); insert notes values ('{SECRET}')"
    saved = lab.create(notes, tools="busybox")
    saved.script("save")
    # The first rows load and differ, and the others give an error that quotes a value.
    for rows in (f"{SECRET}s\n", f"{SECRET}\n{SECRET}\n"):
        database = saved.copy("busybox")
        database.write("quorate-dump/own/1", rows)
        require_named(database.try_script("load"), "`shop`.`notes`")


def a_dump_of_another_release_is_upgraded(lab: Lab) -> None:
    database = lab.create(PLAIN)
    database.script("save")
    database.write("quorate-dump/version", "10.6.0-MariaDB\n")
    database.script("load")
    with database.running():
        require(len(database.rows("select * from shop.a_outer")) == 3, "the view has other rows")


VERSIONED = """create table prices (id int primary key, cents int) with system versioning;
create table named (id int, row_start timestamp(6) as row start, row_end timestamp(6) as row end,
    period for system_time (row_start, row_end)) with system versioning;
insert prices values (1, 10), (2, 20); update prices set cents = 11 where id = 1;
insert named (id) values (1), (2); delete from named where id = 1;"""


def a_dump_of_the_second_script_loads(lab: Lab) -> None:
    database = lab.create(VERSIONED)
    before = database.read()
    database.script("save", SECOND)
    database.script("load")
    database.require_unchanged(before)


def a_versioned_table_keeps_its_current_rows_in_a_newer_release(lab: Lab, root: Path) -> None:
    shown = """select id, cents from shop.prices; select id from shop.named;
        select count(*) from shop.prices for system_time all"""
    database = lab.create(VERSIONED)
    older = database.copy()
    database.script("save")
    older.script("save", SECOND)
    with lab.space.programs_of(root):
        require_named(older.try_script("load"), "deploy mariadb-3 with the old image first")
        for verb in ("load", "save", "load"):
            database.script(verb)
        with database.running():
            require(database.rows("select version()")[0][0] >= "11.5", "the release is too old")
            rows = database.rows(shown)
    require(rows == [["1", "11"], ["2", "20"], ["2"], ["3"]], f"the tables have {rows}")


def a_note_leaves_the_first_script_alone(lab: Lab) -> None:
    noted = lab.create(PLAIN)
    before = noted.read()
    plain = noted.copy()
    noted.script("note")
    noted.script("save", FIRST)
    plain.script("save", FIRST)
    changes = differing(hash_files(noted.data), hash_files(plain.data))
    require(changes == ["quorate-note"], f"the note has changed {changes}")
    noted.script("load", FIRST)
    noted.script("compare")
    require(not (noted.data / "quorate-note").exists(), "the note is still there")

    # The newest script loads the other dump, which has no note to compare.
    plain.script("load")
    files = hash_files(plain.data)
    plain.script("compare")
    require(hash_files(plain.data) == files, "a server has started without a note")
    plain.require_unchanged(before)


def a_note_shows_what_the_first_script_changes(lab: Lab) -> None:
    hazards = {
        "`shop`.`reactions`.`kind`": EMOJIS,
        "`shop`.`unused`.`size`": "create table unused (size float not null default 52.520008)",
    }
    for tools, (name, schema) in zip(TOOLS, hazards.items()):
        database = lab.create(schema, tools=tools)
        database.script("note")
        database.script("save", FIRST)
        database.script("load", FIRST)
        require_named(database.try_script("compare"), name)


FIXED_CHECKS = [
    an_ordinary_database_dumps_with_its_settings,
    equal_rows_in_another_order_give_equal_bytes,
    a_save_that_would_lose_something_names_it,
    a_save_names_the_folders_that_it_cannot_see,
    a_load_that_differs_names_the_object,
    a_dump_of_another_release_is_upgraded,
    a_dump_of_the_second_script_loads,
    a_note_leaves_the_first_script_alone,
    a_note_shows_what_the_first_script_changes,
]


def main() -> int:
    parser = option_parser(__doc__, "1..3")
    parser.add_argument("--newer", type=Path, metavar="DIR", help="a Debian 13 with MariaDB")
    options = parser.parse_args()
    with workspace() as space:
        lab = Lab(space, options.bin)
        checks = [(check.__name__.replace("_", " "), partial(check, lab)) for check in FIXED_CHECKS]
        if options.newer:
            upgrade = a_versioned_table_keeps_its_current_rows_in_a_newer_release
            checks.append((upgrade.__name__.replace("_", " "), partial(upgrade, lab, options.newer)))
        checks += [(f"seed {seed}", partial(check_seed, lab, seed)) for seed in options.seeds]
        return run_checks(space, checks, options.only)


if __name__ == "__main__":
    sys.exit(main())
