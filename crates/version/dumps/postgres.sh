#!/bin/sh
# Dumps and loads a stopped PostgreSQL. Versions name this text by its hash, so it never changes.
set -eu

fail() { echo "postgres dump: $*" >&2; exit 1; }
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
  postmaster.opts postmaster.pid current_logfiles'
SETTINGS='postgresql.conf postgresql.auto.conf pg_hba.conf pg_ident.conf'

temporary=$(mktemp -d)
cd "$temporary"
unset PGHOSTADDR PGSERVICE PGPASSWORD PGSSLMODE PGTZ PGDATESTYLE PGCLIENTENCODING
export PGHOST="$temporary" PGPORT=5432 PGDATABASE=template1
export PGOPTIONS='-c statement_timeout=0 -c default_transaction_read_only=off -c row_security=off
  -c client_min_messages=warning'

# Sets `data` to the one folder of the state that has this file.
find_data() {
  data=$(echo "$QUORATE_STATE_FOLDERS" | while IFS= read -r folder; do
    if [ -n "$folder" ]; then find "$folder" -maxdepth 6 -path "*/$1"; fi
  done)
  [ -n "$data" ] || fail "no volume has $1; is this the database's image, and PGDATA in a volume?"
  [ "$(echo "$data" | wc -l)" -eq 1 ] || fail "the volumes have more than one $1"
  data=${data%"/$1"}
}

is_in_state() {
  echo "$QUORATE_STATE_FOLDERS" | {
    while IFS= read -r folder; do
      case $1/ in "${folder:-none}"/*) exit 0 ;; esac
    done
    exit 1
  }
}

# Debian keeps the server's programs out of PATH.
find_programs() {
  has pg_ctl && return
  for folder in /usr/lib/postgresql/$1/bin /usr/pgsql-$1/bin; do
    if [ -x "$folder/pg_ctl" ]; then PATH=$folder:$PATH; fi
  done
  has pg_ctl || fail "pg_ctl is not in PATH"
}

start() {
  echo 'local all all trust' >hba
  : >ident
  chmod 700 "$data"
  set -- -c hba_file="$temporary/hba" -c ident_file="$temporary/ident" -c ssl=off \
    -c autovacuum=off -c fsync=off -c full_page_writes=off -c archive_mode=off \
    -c logging_collector=off -c log_statement=none -c synchronous_standby_names= "$@"
  pg_ctl -D "$data" -s -w -t 86400 -l log -o "-h '' -p 5432 -k $temporary $*" start ||
    { tail log >&2; exit 1; }
}
stop() { pg_ctl -D "$data" -s -w -t 86400 -m fast stop; }
ask() { psql -X -q -A -t -v ON_ERROR_STOP=1 "$@"; }
refuse() { [ "$(ask -c "select count(*) from $1")" = 0 ] || fail "a dump would lose $2"; }

# Lists each table that has rows. An extension decides which rows of its settings are dumped.
count_rows() {
  ask -c "select datname from pg_database where datallowconn order by datname" >databases
  while IFS= read -r database; do
    PGDATABASE=$database ask <<'END'
select format('select current_database(), %L, count(*) from only %1$s having count(*) > 0', name)
from (
  select format('%I.%I', nspname, relname) collate "C" as name
  from pg_class join pg_namespace on pg_namespace.oid = relnamespace
  where relkind = 'r' and relpersistence <> 't'
    and (nspname not in ('pg_catalog', 'information_schema') or relname = 'pg_largeobject_metadata')
    and pg_class.oid not in (select unnest(extconfig) from pg_extension)
) as tables order by name \gexec
END
  done <databases
}

# Sorts each table's rows, by a leading number first. Drops the guard that an older psql does not
# know, and the statements that would replace the first user.
canonical() {
  LC_ALL=C awk '
    BEGIN { sort = "sort -n"; role = ENVIRON["ROLE"] }
    rows == 1 && $0 == "\\." { rows = 0 }
    rows && $0 == "\\." { if (close(sort)) exit 1; rows = 0 }
    rows { rows = 2; print | sort; next }
    /^\\(un)?restrict QuorateDump$/ { next }
    /^\\connect / { has_connected = 1 }
    !has_connected && ($0 == "DROP ROLE IF EXISTS " role ";" || $0 == "CREATE ROLE " role ";") {
      next
    }
    /^-- Data for Name: .*; Type: TABLE DATA; / { header = NR }
    { print }
    header && NR == header + 3 && /^COPY .* FROM stdin;$/ { fflush(); rows = 1 }'
}

save() {
  find_data global/pg_control
  find_programs "$(cat "$data/PG_VERSION")"
  [ ! -L "$data/pg_wal" ] || fail "pg_wal is a link to another folder"
  [ -z "$(ls "$data/pg_twophase")" ] || fail "a dump would lose a prepared transaction"
  [ -z "$(ls "$data/pg_replslot")" ] || fail "a dump would lose a replication slot"
  [ -z "$(ls "$data/pg_tblspc")" ] || fail "this script cannot dump tablespaces"
  PGUSER=$(echo 'select rolname as first_user from pg_authid where oid = 10' |
    postgres --single -D "$data" -c fsync=off -c logging_collector=off template1 2>log |
    sed -n 's/.*1: first_user = "\(.*\)".(typeid.*/\1/p')
  [ -n "$PGUSER" ] || { tail log >&2; fail "the database does not open"; }
  export PGUSER
  start
  refuse "pg_database where not datallowconn and datname <> 'template0'" "a closed database"
  refuse pg_subscription "a subscription's position"

  dump=$data/quorate-dump
  mkdir "$dump"
  echo "$PGUSER" >"$dump/user"
  ask -c "select pg_encoding_to_char(encoding), datcollate, datctype,
    current_setting('data_checksums') from pg_database where datname = 'template0'" >"$dump/cluster"
  if [ "$data" = "${PGDATA:-}" ]; then : >"$dump/follows-pgdata"; fi
  count_rows >"$dump/counts"
  ROLE=$(ask -c 'select quote_ident(current_user)')
  export ROLE
  if pg_dumpall --help | grep -q -e --restrict-key; then set -- --restrict-key=QuorateDump; fi
  { pg_dumpall --clean --if-exists "$@" && : >whole; } | canonical >"$dump/all.sql"
  [ -e whole ] || fail "pg_dumpall has failed"
  stop
  for name in $OWNED; do rm -rf "${data:?}/$name"; done
}

# A new image may keep its data elsewhere.
follow_pgdata() {
  [ -e "$dump/follows-pgdata" ] && [ "${PGDATA:-$data}" != "$data" ] || return 0
  is_in_state "$PGDATA" || fail "PGDATA is $PGDATA now, which lies in no volume"
  mkdir -p "$PGDATA"
  for name in $SETTINGS; do
    if [ -e "$data/$name" ]; then mv "$data/$name" "$PGDATA/"; fi
  done
  data=$PGDATA
}

load() {
  find_data quorate-dump/all.sql
  dump=$data/quorate-dump
  follow_pgdata
  find_programs '*'
  [ ! -e "$data/PG_VERSION" ] || fail "$data has a database already"
  PGUSER=$(cat "$dump/user")
  export PGUSER
  IFS='|' read -r encoding collate ctype checksums <"$dump/cluster"
  if [ "$checksums" = on ]; then set -- --data-checksums; else set --; fi
  initdb -D "$dump/new" -U "$PGUSER" -A trust -E "$encoding" --lc-collate="$collate" \
    --lc-ctype="$ctype" --no-sync "$@" >/dev/null
  for name in $OWNED $SETTINGS; do
    if [ -e "$dump/new/$name" ] && [ ! -e "$data/$name" ]; then mv "$dump/new/$name" "$data/"; fi
  done

  start -c wal_level=minimal -c max_wal_senders=0 -c min_wal_size=32MB -c max_wal_size=64MB
  # A failure must not print rows into the replica's status.
  ask -d postgres -v VERBOSITY=terse -f "$dump/all.sql" >/dev/null
  count_rows >counts
  [ "$(cat counts)" = "$(cat "$dump/counts")" ] || fail "the tables have other numbers of rows"
  vacuumdb -q --all --analyze
  stop
  rm -r "$dump"
}

case ${1:-} in
  save | load) "$1" ;;
  *) fail "expected save or load" ;;
esac
