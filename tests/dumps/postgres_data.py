"""Random schemas and rows for PostgreSQL, and the databases that a dump must keep or refuse."""

from __future__ import annotations

from random import Random
from typing import Callable, NamedTuple

# No failure may print this value.
SECRET = "7355608"

TEXTS = [
    *("", " ", "\\.", "\\N", "\\", "\t", "\n", "\r\n", "'", '"', ",", "(", "{}", "NULL", "%s"),
    *("3d", "nano", "zebra", "inf", "0x10", "1e3", "007", "-1", "Hôtel", "😀", "\u2028", "\x08"),
    *("\\connect postgres", "\\restrict QuorateDump", "COPY t FROM stdin;", "FAILED"),
    "SELECT pg_catalog.set_config('search_path', '', false);",
]


def literal(value: str) -> str:
    return "'" + value.replace("'", "''") + "'"


def quoted(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


def text(random: Random) -> str:
    if random.random() < 0.1:
        # The script cuts lines into pieces of 4096 bytes.
        return random.choice("x7é") * (random.choice([2048, 4096, 8192]) - random.randrange(4))
    return "".join(random.choices(TEXTS, k=random.choice([1, 1, 2, 5])))


def real(random: Random, exponent: int) -> str:
    if random.random() < 0.2:
        return random.choice(["NaN", "Infinity", "-Infinity", "-0", "0.1"])
    return repr(random.uniform(-9, 9) * 10.0 ** random.randint(-exponent, exponent))


def point(random: Random) -> str:
    return f"({random.uniform(-1e6, 1e6)!r},{random.uniform(-1, 1)!r})"


def date(random: Random) -> str:
    return f"{random.randint(1, 3000):04}-{random.randint(1, 12):02}-{random.randint(1, 28):02}"


def clock(random: Random) -> str:
    return f"{random.randrange(24)}:{random.randrange(60)}:{random.uniform(0, 59):09.6f}"


def moment(random: Random) -> str:
    usual = f"{date(random)} {clock(random)}+05:30"
    return random.choice([usual, usual, f"{usual} BC", "infinity", "-infinity"])


Generator = Callable[[Random], str]


def one_of(*values: str) -> Generator:
    return lambda random: random.choice(values)


def integer(low: int, high: int) -> Generator:
    return lambda random: str(random.choice([low, high, 0, random.randint(low, high)]))


def span(bound: Generator) -> Generator:
    return lambda random: random.choice(["empty", "(,)", "[{},)", "(,{})"]).format(bound(random))


def spans(bound: Generator) -> Generator:
    return lambda random: "{" + ",".join(span(bound)(random) for _ in range(2)) + "}"


BOUNDS = {
    "int4": integer(-99, 99),
    "int8": integer(-(2**62), 2**62),
    "num": one_of("1.50", "-1e-30"),
    "date": date,
    "ts": date,
    "tstz": date,
}

# A value's text for each type of `pg_catalog`.
TYPES: dict[str, Generator] = {
    "aclitem": one_of("clerk=r/owner", "=arw/owner"),
    "bit": one_of("0", "1"),
    "bool": one_of("t", "f"),
    "box": lambda random: f"{point(random)},{point(random)}",
    "bpchar": lambda random: text(random) + " " * random.randrange(3),
    "bytea": lambda random: "\\x" + f"{random.getrandbits(64):016x}" * random.choice([0, 1, 600]),
    "char": one_of("a", "\\", " ", "", "\n"),
    "cid": integer(0, 2**32 - 1),
    "cidr": one_of("10.1.0.0/16", "2001:db8::/32"),
    "circle": lambda random: f"<{point(random)},{random.random()!r}>",
    "date": moment,
    "float4": lambda random: real(random, 30),
    "float8": lambda random: real(random, 300),
    "inet": one_of("192.0.2.1", "192.0.2.1/24", "::ffff:1.2.3.4"),
    "int2": integer(-(2**15), 2**15 - 1),
    "int2vector": one_of("1 2 3", "7"),
    "int4": integer(-(2**31), 2**31 - 1),
    "int8": integer(-(2**63), 2**63 - 1),
    "interval": one_of("-1 year +2 days -00:00:00.000001", "-1 days +25:00", "13 mons", "0"),
    "json": one_of('{"b": 1,\n "b":  2e0}', '"\\u0000"', "null"),
    "jsonb": one_of('{"b": [1.10, null], "a": "\\n😀"}', "1e40", "null"),
    "jsonpath": one_of("$.a[*] ? (@ > 1)", 'strict $."b c"'),
    "line": one_of("{1,-1,0.1}", "[(0,0),(3,7)]"),
    "lseg": lambda random: f"[{point(random)},{point(random)}]",
    "macaddr": one_of("08:00:2b:01:02:03"),
    "macaddr8": one_of("08:00:2b:01:02:03:04:05"),
    "money": one_of("-92233720368547758.08", "0.01", "1234.5"),
    "name": text,
    "numeric": lambda random: random.choice([real(random, 300), "1.500"]),
    "oid": integer(0, 2**32 - 1),
    "oidvector": one_of("1 2 3", "7"),
    "path": lambda random: f"[{point(random)},{point(random)}]",
    "pg_lsn": one_of("0/0", "FFFFFFFF/16B374D8"),
    "pg_snapshot": one_of("10:20:10,14,15"),
    "point": point,
    "polygon": lambda random: f"({point(random)},{point(random)},{point(random)})",
    "refcursor": text,
    "regclass": one_of("pg_class", "public.tickets"),
    "regcollation": one_of('"C"'),
    "regconfig": one_of("english"),
    "regdictionary": one_of("simple"),
    "regnamespace": one_of("public", "other"),
    "regoper": one_of("||/"),
    "regoperator": one_of("+(integer,integer)"),
    "regproc": one_of("now"),
    "regprocedure": one_of("abs(integer)"),
    "regrole": one_of("clerk", "owner"),
    "regtype": one_of("integer", "public.mood"),
    "text": text,
    "tid": one_of("(0,1)", "(4294967295,65535)"),
    "time": clock,
    "timestamp": moment,
    "timestamptz": moment,
    "timetz": lambda random: clock(random) + random.choice(["+00", "-08:15"]),
    "tsquery": one_of("a & !(b | c:*)", "a <2> b"),
    "tsvector": one_of("a:1A,3 'b c':2", ""),
    "txid_snapshot": one_of("10:20:10,14,15"),
    "uuid": lambda random: f"{random.getrandbits(128):032x}",
    "varbit": one_of("", "00101"),
    "varchar": text,
    "xid": integer(0, 2**32 - 1),
    "xid8": integer(0, 2**63),
    "xml": one_of("<a b='1'>\n&amp;</a>", "text<b/>", ""),
    **{f"{name}range": span(bound) for name, bound in BOUNDS.items()},
    **{f"{name}multirange": spans(bound) for name, bound in BOUNDS.items()},
}

# The server accepts no value of these types.
INTERNAL_TYPES = {
    *("gtsvector", "pg_node_tree", "pg_ndistinct", "pg_dependencies", "pg_mcv_list"),
    *("pg_brin_bloom_summary", "pg_brin_minmax_multi_summary"),
}

COLUMN_TYPES: dict[str, Generator] = {
    **{f"pg_catalog.{quoted(name)}": generator for name, generator in TYPES.items()},
    "public.mood": one_of("sad", "😀", ""),
    "public.positive": integer(0, 99),
    "public.pair": one_of("(,)", '(1,"")', '(2,"a,b")'),
}

ROLES = """
create role owner login password 'md500000000000000000000000000000000' createdb;
create role clerk login connection limit 5 valid until '2100-01-01';
create role "Read ""only"" user" noinherit;
grant clerk to "Read ""only"" user" with admin option;
"""
GRANTEES = ["clerk", "public", '"Read ""only"" user"']

SHARED_OBJECTS = """
create schema other authorization owner;
create type mood as enum ('sad', '😀', '');
create domain positive as int check (value >= 0);
create type pair as (number int, label text);
create sequence tickets;
"""

# Each of these must dump.
ORDINARY = {
    "search path": """
        create extension unaccent; create extension earthdistance cascade;
        create table places (name text, latitude float8, longitude float8);
        insert into places values ('Hôtel', 48.8, 2.3), ('Café', 52.5, 13.4);
        create index on places using gist (ll_to_earth(latitude, longitude));
        create function plain(text) returns text language sql immutable
          as $$ select public.unaccent('public.unaccent', $1) $$;
        select current_setting('server_version_num')::int < 170000
          and not :is_upgraded as old \\gset
        \\if :old
          create or replace function plain(text) returns text language sql immutable
            as $$ select unaccent($1) $$;
        \\endif
        create index on places (plain(name));""",
    "words and numbers": """
        create table words (word text);
        insert into words values ('zebra'), ('nano'), ('3d'), ('10'), ('9'), (''), ('inf');""",
    "partitions": """
        create table visits (id int generated always as identity, day date, note text,
          primary key (id, day)) partition by range (day);
        create table old_visits partition of visits for values from (minvalue) to ('2020-01-01');
        create table new_visits (note text, day date not null, id int not null);
        alter table visits attach partition new_visits default;
        insert into visits (day, note)
          select date '2019-12-01' + n, n from generate_series(1, 60) n;
        create table moods (mood mood, number int) partition by list (mood);
        create table sad_moods partition of moods for values in ('sad');
        create table other_moods partition of moods default;
        insert into moods values ('sad', 1), ('', 2);""",
    "inheritance": """
        create table animals (name text); create table dogs (breed text) inherits (animals);
        alter table animals add legs int default 4;
        insert into animals values ('hen', 2); insert into dogs values ('Rex', 'pug', 3);""",
    "large objects": """
        select lo_from_bytea(70001, decode(repeat('00ff5c', 400000), 'hex')), lo_create(70002);
        select lo_create(70003); select lo_put(70003, 50000, 'after a hole');
        alter large object 70001 owner to owner; grant select on large object 70001 to clerk;""",
    "extensions": """
        create extension hstore schema other; create extension pg_trgm;
        grant create on database :"DBNAME" to owner; grant create on schema public to owner;
        set role owner; create extension citext; reset role;
        create table tags (name citext unique, pairs other.hstore, body text);
        create index on tags using gin (body gin_trgm_ops);
        insert into tags values ('Red', 'a=>1, b=>NULL', 'words');""",
    "computed objects": """
        create table prices (net numeric, gross numeric generated always as (net * 1.2) stored);
        insert into prices values (1.50), (null);
        create view cheap as select * from prices where net < 2;
        create materialized view total as select sum(gross) from prices;
        create type stretch as range (subtype = float8);
        create unlogged table cache (key serial, "system_user" text);
        insert into cache default values;
        create table nothing (); insert into nothing default values;
        insert into nothing default values;""",
    "triggers and policies": """
        create table audit (line text); create table notes (author name, body text);
        create function record() returns trigger language plpgsql
          as $$ begin insert into public.audit values (new.body); return new; end $$;
        create trigger record before insert on notes for each row execute function record();
        insert into notes values ('clerk', 'first');
        alter table notes enable row level security, force row level security, owner to owner;
        create policy own on notes using (author = current_user);
        alter table notes add constraint long check (length(body) > 9) not valid;
        create function record_change() returns event_trigger language plpgsql security definer
          as $$ begin insert into public.audit values (tg_tag); end $$;
        create event trigger record_change on ddl_command_end execute function record_change();""",
    "text search": """
        create extension dict_int;
        create text search dictionary stops (template = simple, stopwords = english, accept = off);
        create text search dictionary other.intdict (template = intdict_template);
        alter text search dictionary other.intdict (maxlen = 4, rejectlong = true);
        create text search configuration search (copy = french);
        alter text search configuration search alter mapping for int with other.intdict, stops;""",
    "a materialised view under a policy": """
        create table shifts as select 'owner'::name as worker;
        alter table shifts enable row level security, force row level security, owner to owner;
        create policy own on shifts using (worker = current_user);
        create materialized view own_shifts as table shifts;
        alter materialized view own_shifts owner to owner;
        insert into shifts values ('clerk');
        create function unguard() returns void language sql as '\nSET row_security = off;\n';""",
    "calls": """
        create extension if not exists citext; create extension intarray;
        create function twice(int) returns int language sql immutable as 'select $1 * 2';
        create domain small as int default twice(1) check (twice(value) < 99);
        create table people (mail citext primary key, tags int[], size small default twice(2),
          double int generated always as (twice(size)) stored) partition by hash (mail);
        create table all_people partition of people for values with (modulus 1, remainder 0);
        create index on people (twice(size));
        create table letters (mail citext references people);
        create view senders as select mail from people join letters using (mail)
          where tags @> array[1] group by mail;
        insert into people values ('A', '{1}'); insert into letters values ('a'), ('A');
        \\set ON_ERROR_STOP off
        create unique index concurrently invalid on letters (twice(length(mail)));
        \\set ON_ERROR_STOP on""",
    "rights": """
        alter schema public owner to owner; revoke all on schema public from public;
        grant usage, create on schema public to clerk with grant option;
        set role clerk; grant usage on schema public to "Read ""only"" user"; reset role;
        revoke temporary on database :"DBNAME" from public;
        alter default privileges for role owner grant select on tables to clerk;
        create function answer() returns int language sql as 'select 42';
        revoke execute on function answer from public; grant execute on function answer to clerk;
        revoke usage on type mood from public; grant usage on sequence tickets to clerk;
        create role admin superuser; set role admin; grant owner to clerk;
        reset role;""",
    "settings": """
        alter database :"DBNAME" set timezone = 'Asia/Kolkata';
        alter database :"DBNAME" set datestyle = 'SQL, DMY';
        alter database :"DBNAME" set intervalstyle = sql_standard;
        alter database :"DBNAME" set extra_float_digits = -3;
        alter database :"DBNAME" set bytea_output = escape;
        alter database :"DBNAME" set array_nulls = off;
        alter database :"DBNAME" set default_transaction_read_only = on;
        alter role current_user set statement_timeout = 1;
        alter role clerk set search_path = other, "$user", public;""",
}


class Hazard(NamedTuple):
    """A database that no dump keeps, and what the failure must name."""

    statements: str
    named: str


def failing_row(table: str, value: str, expression: str) -> Hazard:
    """Returns a table whose check now fails, with an error that quotes the value."""
    function = "function probe(text) returns boolean language sql as"
    return Hazard(
        f"""create {function} 'select true';
        create table {table} (name text check (probe(name)));
        insert into {table} values ('{value}');
        create or replace {function} 'select {expression} is not null';""",
        table,
    )


HAZARDS = {
    "a changed built-in object": Hazard(
        """create extension if not exists unaccent;
        alter text search configuration french
          alter mapping for word with unaccent, french_stem;""",
        "french",
    ),
    "a built-in object without a mapping": Hazard(
        "alter text search configuration german drop mapping for email;", "german"
    ),
    "a changed dictionary of an extension": Hazard(
        """create extension if not exists dict_int;
        alter text search dictionary intdict (maxlen = 5);""",
        "intdict",
    ),
    "a view that would find another operator": Hazard(
        """drop extension if exists intarray cascade;
        create table posts (tags int[]); insert into posts values ('{1,null}');
        create view tagged as select tags @> array[1] from posts; create extension intarray;""",
        "public.tagged",
    ),
    "a view that would lose its operator": Hazard(
        """create schema hidden; set search_path = hidden;
        create function alike(text, text) returns bool language sql as 'select true';
        create operator = (function = alike, leftarg = text, rightarg = text);
        set search_path = hidden, pg_catalog;
        create view public.same as select 'a'::text is distinct from 'A'::text;
        reset search_path;""",
        "public.same",
    ),
    "a row that names no function": failing_row("hooked", f"f{SECRET}", "$1::regproc"),
    "a row that an unsupported feature quotes": failing_row(
        "resolved", f"d{SECRET}.b.c", "$1::regclass"
    ),
    "a row that names no file": failing_row("opened", f"{SECRET}", "pg_read_file($1)"),
    "a check that old rows fail": Hazard(
        f"""create function cap() returns int language sql as 'select {SECRET}';
        create table offers (price int check (price <= cap()));
        insert into offers values ({SECRET});
        create or replace function cap() returns int language sql as 'select 1';""",
        "offers_price_check",
    ),
    "a check that quotes its value": Hazard(
        f"""create function fits(int) returns bool language sql as 'select true';
        create table pins (pin int check (fits(pin))); insert into pins values ({SECRET});
        create or replace function fits(int) returns bool language plpgsql
          as $$ begin raise check_violation using message = $1; end $$;""",
        "pins",
    ),
    "a foreign key without a target": Hazard(
        f"""create table parents (id int primary key);
        create table orphans (id int references parents);
        set session_replication_role = replica; insert into orphans values ({SECRET});""",
        "orphans",
    ),
    "an outdated generated column": Hazard(
        f"""create function tax(int) returns int language sql immutable as 'select $1';
        create table bills (net int, tax int generated always as (tax(net)) stored);
        insert into bills values ({SECRET});
        create or replace function tax(int) returns int language sql immutable as 'select 0';""",
        "bills",
    ),
    "a table among the built-in ones": Hazard(
        f"create table information_schema.hidden as select {SECRET} as number;", "hidden"
    ),
    "a setting for all roles": Hazard("alter role all set work_mem = '5MB';", "work_mem"),
    "a closed database": Hazard("create database attic allow_connections false;", "attic"),
    "a replication slot": Hazard("select pg_create_physical_replication_slot('feed');", "feed"),
}


def random_value(random: Random, kind: str, is_array: bool) -> str:
    if random.random() < 0.15:
        return "null"
    if not is_array:
        return f"{literal(COLUMN_TYPES[kind](random))}::{kind}"
    items = [random_value(random, kind, False) for _ in range(random.randrange(3))]
    return f"array[{', '.join(items)}]::{kind}[]"


def random_table(random: Random, name: str, kinds: list[str], order: Random) -> list[str]:
    # The vectors are arrays themselves.
    columns = [(kind, random.random() < 0.2 and "vector" not in kind) for kind in kinds]
    names = [quoted(random.choice(["c", "C ", "é\n", '"']) + str(n)) for n in range(len(kinds))]
    listed = [f"{it} {kind}{'[]' * is_array}" for it, (kind, is_array) in zip(names, columns)]
    statements = [
        f"create table {name} (dropped int, {', '.join(listed)});",
        f"alter table {name} drop dropped;",
    ]
    rows = [
        ", ".join(random_value(random, kind, is_array) for kind, is_array in columns)
        for _ in range(random.choice([0, 1, 5, 30]))
    ]
    rows += rows[: random.randrange(3)]
    order.shuffle(rows)
    statements += [f"insert into {name} values ({row});" for row in rows]
    if random.random() < 0.5:
        statements.append(f"alter table {name} owner to owner;")
    for _ in range(random.randrange(3)):
        right = random.choice(["all", "select", "insert, delete", f"update ({names[0]})"])
        statements.append(f"grant {right} on {name} to {random.choice(GRANTEES)};")
    return statements


def random_schema(random: Random, order: Random) -> str:
    """Returns tables that have each type once. Only the order of their rows depends on `order`."""
    statements = [SHARED_OBJECTS]
    kinds = random.sample(sorted(COLUMN_TYPES), len(COLUMN_TYPES))
    while kinds:
        width = random.choice([1, 1, 3, 8, 20])
        stem = random.choice(["t", "Order ", "a.b", "x'\\\"", "line\n", "😀"])
        name = f"{random.choice(['public', 'other'])}.{quoted(stem + str(len(kinds)))}"
        statements += random_table(random, name, kinds[:width], order)
        kinds = kinds[width:]
    for number in range(random.randrange(4)):
        statements.append(f"create sequence other.s{number} minvalue -99 cache {number + 1};")
        value = random.choice([-99, 1, 2**63 - 1, random.getrandbits(40)])
        statements.append(f"select setval('other.s{number}', {value}, {random.random() < 0.5});")
    return "\n".join(statements)
