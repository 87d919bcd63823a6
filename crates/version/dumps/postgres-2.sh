#!/bin/sh
# Dumps and loads a stopped PostgreSQL. Versions name this text by its hash, so it never changes.
#
# `save` stores a fingerprint of the data, and `load` fails unless it gets the same one.
# `note` and `compare` do that around the first script.
# A failure names the object and the remedy, and never a value.
set -eu

fail() { printf 'postgres dump: %s\n' "$*" >&2; exit 1; }
has() { command -v "$1" >/dev/null; }

# PostgreSQL refuses to run as root.
if [ "$(id -u)" = 0 ]; then
  for tool in gosu su-exec; do
    if has $tool; then exec $tool postgres sh "$0" "$@"; fi
  done
  has setpriv || fail "the image has none of gosu, su-exec and setpriv"
  exec setpriv --reuid "$(id -u postgres)" --regid "$(id -g postgres)" --clear-groups sh "$0" "$@"
fi

OWNED='PG_VERSION base global pg_commit_ts pg_dynshmem pg_logical pg_multixact pg_notify pg_replslot
  pg_serial pg_snapshots pg_stat pg_stat_tmp pg_subtrans pg_tblspc pg_twophase pg_wal pg_xact
  postmaster.opts postmaster.pid current_logfiles autoprewarm.blocks backup_label.old
  backup_manifest quorate-note'
SETTINGS='postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf'
TAB=$(printf '\t')

# Members' transaction counters differ slightly, so a dump has the next multiple of this number.
COUNTER_UNIT=1048576

# A dump empties the search path, but the functions of an index may need the database's or a role's.
SET_PATH="SELECT pg_catalog.set_config('search_path', pg_catalog.concat_ws(', ', 'pg_catalog', \
nullif(pg_catalog.current_setting('search_path'), ''), (SELECT pg_catalog.string_agg(\
pg_catalog.substr(setting, 13), ', ' ORDER BY setting COLLATE \"C\") \
FROM pg_catalog.pg_db_role_setting LEFT JOIN pg_catalog.pg_database d ON d.oid = setdatabase, \
pg_catalog.unnest(setconfig) setting WHERE setting LIKE 'search_path=_%' \
AND (setdatabase = 0 OR datname = pg_catalog.current_database()))), false);"

server=
unfinished=
clean_up() {
  [ -z "$server" ] || kill -INT "$server" 2>/dev/null || :
  wait
  cd /
  rm -rf "$temporary" ${unfinished:+"$unfinished"}
}

origin=$PWD
temporary=$(mktemp -d)
trap clean_up EXIT
trap 'exit 1' HUP INT TERM
cd "$temporary"
unset PGHOSTADDR PGSERVICE PGPASSWORD PGSSLMODE PGTZ PGDATESTYLE PGCLIENTENCODING
export LC_ALL=C PGHOST="$temporary" PGPORT=5432 PGDATABASE=template1 PGUSER

# Finding the database

find_in_state() {
  printf '%s\n' "$QUORATE_STATE_FOLDERS" | while IFS= read -r folder; do
    [ -z "$folder" ] || find "$folder" -maxdepth 6 -path "*/$1" 2>/dev/null || :
  done
}

# Sets `data` to the one folder of the state that has this file.
find_data() {
  data=$(find_in_state "$1")
  case $data in
    '') fail "no volume has $1; is this the database's image, and PGDATA in a volume?" ;;
    *"/$1"?/*"/$1") fail "the volumes have more than one $1; keep one database in each image" ;;
  esac
  data=${data%"/$1"}
}

is_in_state() {
  printf '%s\n' "$QUORATE_STATE_FOLDERS" | {
    while IFS= read -r folder; do
      case $1/ in "${folder:-none}"/*) exit 0 ;; esac
    done
    exit 1
  }
}

# Debian keeps the server's programs out of PATH, and an image may link only some of them.
find_programs() {
  if has pg_ctl; then
    program=$(readlink -f "$(command -v pg_ctl)")
    PATH=${program%/*}:$PATH
    return
  fi
  for folder in /usr/lib/postgresql/$1/bin /usr/pgsql-$1/bin; do
    if [ -x "$folder/pg_ctl" ]; then PATH=$folder:$PATH; fi
  done
  has pg_ctl || fail "pg_ctl is not in PATH"
}

find_database() {
  find_data global/pg_control
  read -r release <"$data/PG_VERSION"
  find_programs "$release"
}

# Running the server

# Sets `options` to the server's options in the image's command, quoted for the shell.
find_options() {
  options=
  previous=
  eval "set -- ${QUORATE_COMMAND:-}"
  for word; do
    case "${options:+postgres -}${previous##*/} $word" in
      'postgres -'* | 'postmaster -'* | *'entrypoint -'* | *'.sh -'*) add_option "$word" ;;
    esac
    previous=$word
  done
  # Another program's entrypoint takes options that the server does not know.
  if [ -n "$options" ] && ! (become_server '' -C port) >/dev/null 2>&1; then options=; fi
}

add_option() {
  rest=$1
  options="$options '"
  while [ "${rest#*\'}" != "$rest" ]; do
    options="$options${rest%%\'*}'\\''"
    rest=${rest#*\'}
  done
  options="$options$rest'"
}

# Takes a mode or '', and further arguments. Later settings win. Background workers could write.
become_server() {
  mode=$1
  shift
  if [ "$release" -ge 17 ]; then set -- -c summarize_wal=off "$@"; fi
  set -- -D "$data" -c data_directory="$data" -c listen_addresses= -c port=5432 -c ssl=off \
    -c unix_socket_directories="$temporary" -c unix_socket_group= -c unix_socket_permissions=0700 \
    -c hba_file="$temporary/hba" -c ident_file="$temporary/ident" \
    -c external_pid_file="$temporary/pid" -c autovacuum=off -c max_worker_processes=0 \
    -c fsync=off -c full_page_writes=off -c archive_mode=off -c synchronous_standby_names= \
    -c logging_collector=off -c log_destination=stderr -c lc_messages=C "$@"
  cd "$origin" 2>/dev/null || :
  eval "exec postgres $mode $options \"\$@\""
}

fail_to_start() {
  cause=$(sed -n -E 's/.*(FATAL: +|PANIC: +|LOG: +(unrecognized))/\2/p' log | head -n 1)
  fail "the server does not start: ${cause:-$(head -n 1 log)}; check its settings and its image"
}

start() {
  echo 'local all all trust' >hba
  : >ident
  become_server '' "$@" </dev/null >log 2>&1 &
  server=$!
  until grep -q -s -x 'ready *' "$data/postmaster.pid"; do
    kill -0 "$server" 2>/dev/null || fail_to_start
    sleep 0.05
  done

  # These override the settings of roles and databases. The role `replica` fires no triggers.
  export PGOPTIONS='-c statement_timeout=0 -c lock_timeout=0 -c temp_file_limit=-1 -c role=none
    -c idle_in_transaction_session_timeout=0 -c default_transaction_read_only=off -c array_nulls=on
    -c row_security=off -c session_replication_role=replica -c jit=off -c client_min_messages=error
    -c log_statement=none -c log_min_duration_statement=-1 -c lc_messages=C -c datestyle=ISO'
  if [ "$release" -ge 14 ]; then PGOPTIONS="$PGOPTIONS -c idle_session_timeout=0"; fi
  if [ "$release" -ge 17 ]; then
    PGOPTIONS="$PGOPTIONS -c transaction_timeout=0 -c event_triggers=off"
  fi
}

stop() {
  kill -INT "$server"
  wait "$server" || fail "the server has not stopped cleanly; check that its disk has room"
  server=
}

# Starts a database whose first user is not known yet.
open_database() {
  chmod 700 "$data"
  find_options
  PGUSER=$(echo 'select rolname as first_user from pg_authid where oid = 10' |
    become_server --single template1 2>log |
    sed -n 's/.*1: first_user = "\(.*\)".(typeid.*/\1/p')
  [ -n "$PGUSER" ] || fail_to_start
  start
}

# Asking the server

run_sql() { psql -X -q -A -t -v ON_ERROR_STOP=1 -v VERBOSITY=verbose "$@" </dev/null 2>errors; }
ask() { run_sql "$@" || fail "the database $PGDATABASE cannot be read: $(last_error); fix that"; }

# Prints the error's code, and its text only if that kind of error quotes no value.
last_error() {
  error=$(sed -n -E 's/^(psql:[^ ]* )?(ERROR|FATAL|error): +//p' errors | head -n 1)
  if grep -q '^LOCATION: *exec_stmt_raise' errors; then error=${error%%:*}; fi
  case $error in
    23???:* | 42883:\ function\ [!\"]* | 42P17:* | 53???:*) printf '%s\n' "${error#*: }" ;;
    connection* | could\ not\ connect*) printf '%s\n' "${error##*:  }" ;;
    *) echo "error ${error%%:*}" ;;
  esac
}

list_databases() {
  ask -c 'select datname from pg_catalog.pg_database where datallowconn and datconnlimit <> -2
    order by datname' >databases
}

# Runs a function in each listed database, with that database's number.
in_each_database() {
  number=0
  while IFS= read -r PGDATABASE; do
    number=$((number + 1))
    "$1" $number
  done <databases
  PGDATABASE=template1
}

# The fingerprint

# Each line has an aspect, an object and a hash. It omits what loading computes again: catalogue
# ids, extensions' objects and materialised rows. Names are unquoted, because keywords change.
write_fingerprint_query() {
  printf '%s\n' "reset search_path; ${SET_PATH%;} \\gset" >fingerprint.sql
  cat >>fingerprint.sql <<'END'
set DateStyle = 'ISO, YMD'; set IntervalStyle = postgres;
set TimeZone = 'UTC'; set extra_float_digits = 3; set bytea_output = hex; set lc_monetary = 'C';
set quote_all_identifiers = off; set standard_conforming_strings = on;
set max_parallel_workers_per_gather = 0;

with relations as (
  select c.oid, relkind, nspname, relname,
    (select extcondition[array_position(extconfig, c.oid)] from pg_extension
      where c.oid = any (extconfig)) as dumped,
    translate(format('%s.%s in the database %s', nspname, relname, current_database()),
      E'\t\n\r', '???') collate "C" as name,
    c.oid in (select objid from pg_depend where classid = c.tableoid and deptype = 'e') as is_member
  from pg_class c join pg_namespace n on n.oid = relnamespace
  where c.oid >= 16384 and relkind in ('r', 'S') and relpersistence <> 't'
)
select case
  when relkind = 'S' then format('select %L || last_value::text || is_called from %I.%I',
    E'value\tthe sequence ' || name || E'\t', nspname, relname)
  when is_member then format('select %L || count(*)::text from only %I.%I %s',
    E'count\tthe table ' || name || E'\t', nspname, relname, dumped)
  else format('select %L || concat_ws('' '', count(*),
      sum(hashint8extended(hash_array_extended(array[''''%s], 0), 0))) from only %I.%I t',
    E'rows\tthe table ' || name || E'\t',
    (select string_agg(format(',concat(num_nulls(t.%I), t.%1$I) collate "C"', attname), ''
      order by attname) from pg_attribute where attrelid = relations.oid and attnum > 0
      and not attisdropped), nspname, relname)
  end
from relations where relkind = 'r' or not is_member or dumped is not null
order by name, nspname \gexec

with members as (
  select classid, objid from pg_depend
  where deptype = 'e' or deptype = 'i' and classid = 'pg_proc'::regclass
), relations as (
  select c.*, nspname || '.' || relname as name
  from pg_class c join pg_namespace n on n.oid = relnamespace
  where c.oid >= 16384 and relkind in ('r', 'p', 'v', 'm', 'f', 'S') and relpersistence <> 't'
    and (c.tableoid, c.oid) not in (table members)
), functions as (
  select p.*, format('the function %s.%s(%s)', nspname, proname, (
      select string_agg(typname, ', ' order by position)
      from unnest(proargtypes::oid[]) with ordinality a (id, position) join pg_type t on t.oid = id
    )) as name
  from pg_proc p join pg_namespace n on n.oid = pronamespace
  where p.oid >= 16384 and nspname !~ '^pg_temp_' and (p.tableoid, p.oid) not in (table members)
), owned (name, kind, owner, acl) as (
  select 'the connections', 'd', datdba, datacl from pg_database where datname = current_database()
  union all select 'the schema ' || nspname, 'n', nspowner, nspacl from pg_namespace
    where nspname !~ '^pg_|^information_schema$' and (tableoid, oid) not in (table members)
  union all select 'the relation ' || name, case relkind when 'S' then 's' else 'r' end,
    relowner, relacl from relations
  union all select format('the column %s.%s', name, attname), 'c', relowner, attacl
    from relations r join pg_attribute on attrelid = r.oid
    where cardinality(attacl) > 0 and not attisdropped
  union all select name, 'f', proowner, proacl from functions
  union all select format('the type %s.%s', nspname, typname), 'T', typowner, typacl
    from pg_type t join pg_namespace n on n.oid = typnamespace
    where t.oid >= 16384 and typtype in ('d', 'e', 'r') and nspname !~ '^pg_temp_'
      and (t.tableoid, t.oid) not in (table members)
  union all select 'the large object ' || oid, 'L', lomowner, lomacl from pg_largeobject_metadata
), facts (aspect, name, detail) as (
  select 'rights', name, pg_get_userbyid(owner) || array(
      select row(pg_get_userbyid(grantor), pg_get_userbyid(grantee), privilege_type,
        is_grantable)::text collate "C"
      from aclexplode(coalesce(acl, acldefault(kind::"char", owner)))
      where privilege_type = any ('{SELECT, INSERT, UPDATE, DELETE, TRUNCATE, REFERENCES, TRIGGER,
        CREATE, CONNECT, TEMPORARY, EXECUTE, USAGE}') order by 1)::text
    from owned
  union all select 'definition', name, prosrc from functions
  union all select 'definition', 'the extension ' || extname, '' from pg_extension
  union all select 'bytes', 'the large object ' || m.oid, (
      select sum(hashtextextended(sha256(lo_get(m.oid, start, 1048576))::text collate "C", start))
      from generate_series(0, (
        select pageno * current_setting('block_size')::bigint / 4 + length(data) - 1
        from pg_largeobject where loid = m.oid order by pageno desc limit 1), 1048576) start)::text
    from pg_largeobject_metadata m
  union all select distinct 'changed', pg_describe_object(classid, objid, 0), '' from pg_depend
    where objid < 16384 and refobjid >= 16384
  union all select 'built-in', 'text search configuration ' || cfgname, array(
      select row(maptokentype, dictname) from pg_ts_config_map join pg_ts_dict d on d.oid = mapdict
      where mapcfg = c.oid order by maptokentype, mapseqno)::text
    from pg_ts_config c
  union all select 'built-in', 'text search dictionary ' || dictname, dictinitoption from pg_ts_dict
  -- Under another search path, a definition can find another overload.
  union all select 'calls', array_to_string(array_remove(object_names, '_RETURN'), '.'),
      count(distinct refobjid)::text
    from pg_depend, pg_identify_object_as_address(classid, objid, objsubid)
    where refclassid in ('pg_proc'::regclass, 'pg_operator'::regclass) and refobjid >= 16384
      and type !~ 'access method' and object_names[1] !~ '^pg_temp' and (classid, objid) not in (
        table members union select classid, objid from pg_depend
          where deptype in ('a', 'i') and (refclassid, refobjid) in (table members)
        union select tableoid, oid from pg_constraint where contype = 'f'
        union select 'pg_class'::regclass, indexrelid from pg_index where not indisvalid)
    group by 2
), shared_facts (aspect, name, detail) as (
  select 'rights', 'the role ' || rolname, row(rolsuper, rolinherit, rolcreaterole, rolcreatedb,
      rolcanlogin, rolreplication, rolbypassrls, rolconnlimit, rolpassword, rolvaliduntil, array(
        select distinct pg_get_userbyid(roleid) || admin_option::text collate "C"
        from pg_auth_members where member = r.oid order by 1))::text
    from pg_authid r where rolname !~ '^pg_'
  union all select 'setting', format('the setting %s for %s in %s', split_part(setting, '=', 1),
      coalesce(rolname, 'all roles'), coalesce(datname, 'all databases')), ''
    from pg_db_role_setting left join pg_authid r on r.oid = setrole
      left join pg_database d on d.oid = setdatabase, unnest(setconfig) setting
    where datallowconn is not false
)
select concat_ws(E'\t', aspect, translate(name, E'\t\n\r', '???'),
  hashtextextended(detail collate "C", 0)) collate "C"
from (
  select aspect, name || ' in the database ' || current_database(), detail from facts
  union all select * from shared_facts where current_database() = 'template1'
) as lines (aspect, name, detail) order by 1;
END
}

take_fingerprint() { ask -f fingerprint.sql; }

# Takes a line of a fingerprint, and optionally a remedy.
fail_on() {
  object=${1#*"$TAB"}
  object=${object%%"$TAB"*}
  case ${1%%"$TAB"*} in
    changed | built-in)
      fail "a dump would lose the changes to the built-in $object; undo them, and change a copy" ;;
    rows) lost='rows of' remedy='update them, so that generated columns and settings are current' ;;
    count) lost='rows of' remedy="it belongs to an extension, so keep your rows in another table" ;;
    rights) lost='rights of' remedy='create it outside pg_catalog, and let its owner grant them' ;;
    setting) lost='value of' remedy='set it for each database or role instead' ;;
    *) lost="${1%%"$TAB"*} of" remedy='drop it, and create it again' ;;
  esac
  fail "a dump would change the $lost $object; ${2:-$remedy}"
}

refuse_changed_built_ins() {
  if line=$(grep -m 1 "^changed$TAB" "$1"); then fail_on "$line"; fi
}

first_missing() {
  awk "FILENAME == ARGV[1] { found[\$0]; next } /^$3/ && !(\$0 in found) { print; exit }" "$1" "$2"
}

# Compares this file with `fingerprint`, where a new release may add lines, but no calls.
check_fingerprint() {
  line=$(first_missing fingerprint "$1" ''; first_missing "$1" fingerprint calls)
  [ -z "$line" ] || fail_on "$line" "${2:-}"
}

# Saving

# Prints the fingerprint, and writes statements for what pg_dumpall omits: the default rights of
# the schema `public`, and the owners of extensions.
survey_database() {
  cat >finish.sql <<'END'
set search_path = pg_catalog; set quote_all_identifiers = on;
select 'SET search_path = pg_catalog;';
select 'DROP SCHEMA IF EXISTS public;' where to_regnamespace('public') is null;
with public as (
  select nspowner, coalesce(nspacl, acldefault('n', nspowner)) as acl
  from pg_namespace where nspname = 'public'
), rights as (
  select a.*, nspowner, case grantee when 0 then 'PUBLIC' else grantee::regrole::text end as name
  from public, aclexplode(acl) with ordinality a
)
select statement from (
  select 1, 0, format('ALTER SCHEMA public OWNER TO %s;
REVOKE ALL ON SCHEMA public FROM PUBLIC, %1$s%s CASCADE;', nspowner::regrole,
    (select string_agg(', ' || name, '' order by ordinality) from rights)) from public
  union all select case grantor when nspowner then 2 else 3 end, ordinality,
    format('SET ROLE %s; GRANT %s ON SCHEMA public TO %s%s; RESET ROLE;', grantor::regrole,
      privilege_type, name, case when is_grantable then ' WITH GRANT OPTION' end) from rights
) as statements (step, position, statement) order by step, position;
select format('UPDATE pg_extension SET extowner = %L::regrole WHERE extname = %L;
INSERT INTO pg_shdepend SELECT d.oid, e.tableoid, e.oid, 0, ''pg_authid''::regclass, extowner, ''o''
  FROM pg_extension e, pg_database d WHERE extname = %2$L AND datname = current_database();',
  extowner::regrole, extname) from pg_extension where extowner >= 16384 order by extname;
END
  ask -f fingerprint.sql -c "\\o finish-$1.sql" -f finish.sql
}

# Sorts each table's rows, by a leading number first. Drops what another release would refuse, and
# the statements that would replace the first user.
#
# mawk needs quadratic time for a long line, so it gets pieces, and an empty one after each line.
# Only the rows of one table share a key of 7 bytes, so one `sort` serves many tables.
# A pipeline hides exit codes, so a step that fails prints FAILED.
canonical() {
  { sed G || echo FAILED >&2; } | { fold -b -w 4096 || echo FAILED >&2; } |
    ROLE=$role SET_PATH=$SET_PATH awk -v release="$release" '
    BEGIN {
      sort = "{ sort -S 64M || echo FAILED >&2; } | cut -b 8-"
      role = ENVIRON["ROLE"]
      for (digits = 0; digits <= 4096; digits++) {
        letter[digits] = sprintf("%c", (digits < 25) ? 97 + digits : 122)
      }
    }
    # Passes a line on, and leaves its end in `line`.
    function pass(prefix) {
      bytes += length(line)
      if ($0 == "") { print prefix line | sort; return }
      printf "%s%s", prefix, line | sort
      do {
        printf "%s", $0 | sort
        bytes += length($0)
        line = substr(line, length(line) - 20) $0
      } while ((getline) > 0 && $0 != "")
      print "" | sort
    }
    function next_key() {
      if (bytes > 16000000 || lines > 999000) {
        if (close(sort)) exit 1
        bytes = lines = 0
      }
      key = sprintf("%06d", ++lines)
    }
    { line = $0 ""; getline }
    state == "rows" && line != "\\." { match(line, /^[0-9]*/); pass(key letter[RLENGTH]); next }
    state == "rows" { state = "" }
    line ~ /^\\(un)?restrict QuorateDump$/ { next }
    line ~ /^\\connect / { has_connected = 1 }
    !has_connected {
      if (line == "DROP ROLE IF EXISTS " role ";" || line == "CREATE ROLE " role ";") next
      if (release < 16 && line ~ /^GRANT /) sub(/ GRANTED BY ".*";$/, ";", line)
    }
    follows_settings && line ~ /^SELECT pg_catalog.set_config\(.search_path., .., false\);$/ {
      line = ENVIRON["SET_PATH"]
      state = "settings"
    }
    # Policies never bind the superuser, but a materialised view is refreshed as its owner.
    state == "settings" && line ~ /^SET row_security / { sub(/off/, "on", line); state = "" }
    { follows_settings = (line ~ /^SET standard_conforming_strings = /) }
    state == "header" && line !~ /^(--.*)?$/ { state = ((line ~ /^COPY /) ? "copy" : "") }
    line ~ /^-- Data for Name: .*; Type: TABLE DATA; / { state = "header" }
    { next_key(); pass(key "a") }
    state == "copy" && line ~ / FROM stdin;$/ { state = "rows"; next_key() }
    END { if (close(sort)) exit 1 }' || echo FAILED >&2
}

dump_databases() {
  set -- --clean --if-exists --quote-all-identifiers
  case $(pg_dumpall --help) in *--restrict-key*) set -- "$@" --restrict-key=QuorateDump ;; esac
  problems=$({ { pg_dumpall "$@" || echo FAILED >&2; } | canonical >"$dump/all.sql"; } 2>&1)
  case $problems in
    *FAILED*)
      cause=$(printf '%s\n' "$problems" | grep -v -e warning: -e '^FAILED' | head -n 1)
      fail "the dump has failed: $cause; fix that, or check that the disk has room" ;;
  esac
}

# Reads what `load` needs for an empty database, and where the logs are.
read_cluster() {
  cat >cluster.sql <<'END'
set search_path = pg_catalog;
select translate(min(loss), E'\n', '?') from (
  select format('a prepared transaction in the database %s; commit it or roll it back', database)
    from pg_prepared_xacts
  union all select format('the replication slot %s; drop it', slot_name) from pg_replication_slots
  union all select format('the position of the subscription %s; drop it', subname)
    from pg_subscription
  union all select format('the tablespace %s; move its tables, and drop it', spcname)
    from pg_tablespace where oid >= 16384
  union all select format('the closed database %s; allow connections, or drop it', datname)
    from pg_database where not datallowconn and datname <> 'template0'
  union all select format('the database %s; rename it without a line break', datname)
    from pg_database where datname ~ E'[\n\r]'
) as losses (loss);
select pg_encoding_to_char(encoding), datcollate, datctype, current_setting('data_checksums')
from pg_database where datname = 'template0';
select (txid_snapshot_xmax(txid_current_snapshot()) / :unit + 1) * :unit;
select '"' || replace(current_user, '"', '""') || '"';
show log_directory;
select regexp_replace(regexp_replace(regexp_replace(replace(replace(
  current_setting('log_filename'), '%Y', '%y%y'), '%F', '%y%y-%m-%d'),
  '%[ydmHMSUVW]', '[0-9][0-9]', 'g'), '%[ab]', '[A-Z][a-z][a-z]', 'g'), '%.', '*', 'g');
END
  ask -v unit=$COUNTER_UNIT -f cluster.sql >facts
  {
    IFS= read -r loss
    IFS= read -r cluster
    IFS= read -r counter
    IFS= read -r role
    IFS= read -r log_folder
    IFS= read -r log_pattern
  } <facts
  [ -z "$loss" ] || fail "a dump would lose $loss"
  case $log_folder in /*) ;; *) log_folder=$data/$log_folder ;; esac
}

is_setting() {
  case $1 in *.conf | *.cnf | *.key | *.pem | *.crt | *.cer | *.crl | *.csr) return 0 ;; esac
  return 1
}

# Lists the files of the server's logs in a folder, whose names have this pattern.
list_logs() {
  is_in_state "$1" || return 0
  (
    IFS=
    for file in "$1"/$2 "$1"/${2%.log}.csv "$1"/${2%.log}.json; do
      if [ -f "$file" ] && ! is_setting "$file"; then printf '%s\n' "$file"; fi
    done
  )
}

is_listed() {
  while IFS= read -r listed; do
    # shellcheck disable=SC3013 # Both dash and BusyBox have -ef.
    if [ "$listed" -ef "$1" ]; then return 0; fi
  done <"$2"
  return 1
}

# Lists the files that differ between members and hold no data, and fails on unknown ones.
list_leftovers() {
  {
    list_logs "$log_folder" "$log_pattern"
    list_logs "$data/log" 'postgresql-*.log'
    list_logs "$data/pg_log" 'postgresql-*.log'
    while read -r _kind file; do
      case $file in /*) ;; *) file=$data/$file ;; esac
      list_logs "${file%/*}" "${file##*/}"
    done <current_logfiles
  } >leftovers
  set -- -path ./lost+found
  for name in $OWNED; do set -- "$@" -o -path "./$name"; done
  (cd "$data" && find . \( "$@" \) -prune -o -type f -size +0 -print) >files
  while IFS= read -r name; do
    file=$data/${name#./}
    case $name in
      *.pid | */.s.PGSQL.*.lock) printf '%s\n' "$file" >>leftovers ;;
      *) is_setting "$name" || is_listed "$file" leftovers || fail "${name#./} is neither data" \
        "nor a setting; if it is the server's log, write that to standard error" ;;
    esac
  done <files
}

save() {
  find_database
  [ ! -e "$data/quorate-dump" ] || fail "$data has a database and a dump; remove one"
  [ ! -L "$data/pg_wal" ] || fail "pg_wal is a link to another folder; move it into $data"
  has pg_resetwal || fail "loading needs pg_resetwal; add it to the image"
  # The server deletes this file when it starts.
  cp "$data/current_logfiles" . 2>/dev/null || : >current_logfiles
  open_database
  read_cluster
  list_databases
  list_leftovers

  dump=$data/quorate-dump
  mkdir "$dump"
  unfinished=$dump
  in_each_database survey_database >fingerprint 2>survey-failure &
  survey=$!
  dump_databases
  wait $survey || { cat survey-failure >&2; exit 1; }
  refuse_changed_built_ins fingerprint
  stop

  printf '%s\n' "$PGUSER" >"$dump/user"
  printf '%s\n' "$cluster" >"$dump/cluster"
  printf '%s\n' "$counter" >"$dump/counter"
  if [ "$data" = "${PGDATA:-}" ]; then : >"$dump/follows-pgdata"; fi
  cp databases fingerprint finish-*.sql "$dump/"
  unfinished=
  set --
  for name in $OWNED; do set -- "$@" "$data/$name"; done
  while IFS= read -r file; do set -- "$@" "$file"; done <leftovers
  rm -rf "$@"
}

# Loading

# A new image may keep its data elsewhere. The settings, keys and certificates move along.
follow_pgdata() {
  [ -e "$dump/follows-pgdata" ] && [ "${PGDATA:-$data}" != "$data" ] || return 0
  is_in_state "$PGDATA" || fail "PGDATA is $PGDATA now, which lies in no volume; declare one"
  mkdir -p "$PGDATA"
  for file in "$data"/*; do
    if is_setting "$file" || [ "$file" = "$data/conf.d" ]; then mv "$file" "$PGDATA/"; fi
  done
  data=$PGDATA
}

# Transaction ids keep growing, because rows may store them. After one long jump, the catalogue
# would seem to lie in the future, so it is frozen after each step.
set_counter() {
  read -r counter <"$dump/counter"
  if [ $((counter % (1 << 32))) = 0 ]; then counter=$((counter + COUNTER_UNIT)); fi
  target=$((counter % (1 << 32)))
  id=0
  while [ $id -lt $target ]; do
    id=$((target - id > 1 << 30 ? id + (1 << 30) : target))
    pg_resetwal -e $((counter >> 32)) -x $id -D "$dump/new" >log 2>&1 || fail_to_start
    [ $id -gt $((1 << 26)) ] || break
    for database in template0 template1 postgres; do
      echo 'vacuum freeze' | postgres --single -D "$dump/new" -c fsync=off -c exit_on_error=on \
        $database >log 2>&1 || fail_to_start
    done
  done
}

create_database() {
  IFS='|' read -r encoding collate ctype checksums <"$dump/cluster"
  if [ "$checksums" = on ]; then set -- --data-checksums; else set --; fi
  initdb -D "$dump/new" -U "$PGUSER" -A trust -E "$encoding" --lc-collate="$collate" \
    --lc-ctype="$ctype" --no-sync "$@" >/dev/null 2>log ||
    fail "$(head -n 1 log); check that the image has the locale $collate, and the disk has room"
  read -r release <"$dump/new/PG_VERSION"
  if [ -e "$dump/counter" ]; then set_counter; fi
  set --
  for name in $OWNED $SETTINGS; do
    if [ -e "$dump/new/$name" ] && [ ! -e "$data/$name" ]; then set -- "$@" "$dump/new/$name"; fi
  done
  mv "$@" "$data/"
  chmod 700 "$data"
}

# Names the object by the dump's last heading before the statement that has failed.
fail_to_load() {
  line=$(sed -n -E 's/^psql:dump.all.sql:([0-9]+): (ERROR|FATAL|error):.*/\1/p' errors | head -n 1)
  head -n "${line:-0}" "$dump/all.sql" |
    grep -a -E '^-- (Database ".*" dump$|(Data for )?Name: .*; Type: .*; Schema: )' >headings || :
  database=$(sed -n 's/^-- Database "\(.*\)" dump$/ in the database \1/p' headings | tail -n 1)
  object=$(sed -n -E '$s/.*Name: (.*); Type: (.*); Schema: ([^;]*);.*/\2 \3.\1/p' headings)
  case $object in
    TABLE\ DATA* | *CONSTRAINT*) remedy='fix its rows, or add the constraint again as NOT VALID' ;;
    EXTENSION*) remedy='use an image that has it, or drop it' ;;
    *) remedy='fix it or drop it' ;;
  esac
  cause=$(last_error)
  case $cause in
    function*exist) remedy='give the function that calls it a SET search_path' ;;
    *IMMUTABLE) remedy='call the function through an immutable one of your own' ;;
    *space\ left*) remedy='free the disk' ;;
  esac
  object=$(printf '%s\n' "${object:-a role or a setting}" | sed 's/ -\./ /')
  fail "$object$database does not load: $cause; $remedy"
}

finish_database() { ask -f "dump/finish-$1.sql" -f fingerprint.sql -c 'vacuum analyze'; }

verify() {
  cp "$dump/databases" .
  grep -q -x postgres databases || ask -c 'drop database postgres'
  in_each_database finish_database >fingerprint
  check_fingerprint "$dump/fingerprint"
}

count_rows() { ask -c 'vacuum analyze' -f counts.sql; }

# A dump of the first script only has the number of rows of each table that is not empty.
verify_counts() {
  cat >counts.sql <<'END'
select format('select current_database(), %L, count(*) from only %1$s having count(*) > 0', name)
from (
  select format('%I.%I', nspname, relname) collate "C" as name
  from pg_class join pg_namespace on pg_namespace.oid = relnamespace
  where relkind = 'r' and relpersistence <> 't'
    and (nspname not in ('pg_catalog', 'information_schema') or relname = 'pg_largeobject_metadata')
    and pg_class.oid not in (select unnest(extconfig) from pg_extension)
) as tables order by name \gexec
END
  list_databases
  in_each_database count_rows >counts
  line=$(sort counts "$dump/counts" | uniq -u | head -n 1)
  [ -z "$line" ] || fail "${line%|*} has another number of rows; use the image that saved it"
}

load() {
  find_data quorate-dump/all.sql
  dump=$data/quorate-dump
  follow_pgdata
  find_programs '*'
  [ ! -e "$data/PG_VERSION" ] || fail "$data has a database and a dump; remove one"
  IFS= read -r PGUSER <"$dump/user"
  create_database
  find_options
  start -c wal_level=minimal -c max_wal_senders=0 -c min_wal_size=32MB -c max_wal_size=64MB
  ln -s "$dump" dump
  run_sql -d postgres -f dump/all.sql >/dev/null || fail_to_load
  if [ -e "$dump/counts" ]; then verify_counts; else verify; fi
  stop
  rm -r "$dump"
}

# Verifying the first script

note() {
  find_database
  open_database
  list_databases
  in_each_database take_fingerprint >fingerprint
  refuse_changed_built_ins fingerprint
  stop
  { printf '%s\n' "$PGUSER"; cat fingerprint; } >"$data/quorate-note"
}

# The first script always rewinds the transaction counter.
compare_database() {
  cat >ids.sql <<'END'
\o ids
with recursive types (id) as (
  select oid from pg_type where typname in ('xid', 'xid8', 'txid_snapshot', 'pg_snapshot')
    and oid < 16384
  union select oid from pg_type join types on id in (typbasetype, typelem)
), texts (classid, objid, text) as (
  select tableoid, oid, pg_get_expr(adbin, adrelid) from pg_attrdef
  union all select tableoid, oid, typdefault from pg_type where oid >= 16384
  union all select tableoid, oid, pg_get_functiondef(oid) from pg_proc
    where oid >= 16384 and prokind <> 'a'
), uses (classid, objid, objsubid) as (
  select c.tableoid, c.oid, attnum from pg_attribute join pg_class c on c.oid = attrelid
    where c.oid >= 16384 and relkind in ('r', 'p', 'c') and attnum > 0 and atttypid in (table types)
  union all select classid, objid, 0 from texts
    where text ~* '\m(txid_current|pg_current_xact_id|pg_current_snapshot)'
)
select translate(pg_describe_object(classid, objid, objsubid), E'\n', '?') collate "C" from uses
where (classid, objid) not in (select classid, objid from pg_depend where deptype = 'e')
order by 1 limit 1;
END
  ask -f fingerprint.sql -f ids.sql
  if IFS= read -r object <ids; then
    fail "a dump would rewind the transaction ids of $object in the database $PGDATABASE; $REMEDY"
  fi
}

compare() {
  REMEDY='deploy with --dump postgres-2'
  [ -n "$(find_in_state quorate-note)" ] || return 0
  find_data quorate-note
  note=$data/quorate-note
  IFS= read -r PGUSER <"$note"
  sed 1d "$note" >noted
  find_database
  find_options
  start
  list_databases
  in_each_database compare_database >fingerprint
  check_fingerprint noted "$REMEDY"
  stop
  rm "$note"
}

write_fingerprint_query
case ${1:-} in
  save | load | note | compare) "$1" ;;
  *) fail "expected save, load, note or compare" ;;
esac
