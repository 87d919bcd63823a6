#!/bin/sh
# Dumps and loads a stopped MariaDB. Versions name this text by its hash, so it never changes.
set -eu

fail() { echo "mariadb dump: $*" >&2; exit 1; }

PATH=$PATH:/usr/sbin
command -v mariadbd >/dev/null || fail "mariadbd is not in PATH; is this the database's image?"
temporary=$(mktemp -d)
chmod 777 "$temporary"
cd "$temporary"
unset MYSQL_HOST MYSQL_PWD MYSQL_TCP_PORT MARIADB_HOST
socket=--socket=$temporary/socket
if [ "$(id -u)" = 0 ]; then user=--user=mysql; else user=; fi

SYSTEM="'mysql', 'sys', 'information_schema', 'performance_schema'"

# Sets `data` to the one folder of the state that has this file.
find_data() {
  data=$(echo "$QUORATE_STATE_FOLDERS" | while IFS= read -r folder; do
    if [ -n "$folder" ]; then find "$folder" -maxdepth 6 -path "*/$1"; fi
  done)
  [ -n "$data" ] || fail "no volume has $1; is this the database's image, and its data in a volume?"
  [ "$(echo "$data" | wc -l)" -eq 1 ] || fail "the volumes have more than one $1"
  data=${data%"/$1"}
}

ask() {
  mariadb --no-defaults "$socket" --default-character-set=utf8mb4 --max-allowed-packet=1G \
    --batch --raw --skip-column-names --binary-mode "$@"
}

# Users are rows like any others, so no password is needed.
start() {
  mariadbd $user --datadir="$data" "$socket" --pid-file="$temporary/pid" --skip-networking \
    --skip-grant-tables --skip-log-bin --skip-slave-start --max-allowed-packet=1G \
    --ignore-db-dirs=quorate-dump --max-statement-time=0 \
    --innodb-flush-log-at-trx-commit=0 --innodb-doublewrite=0 \
    --innodb-buffer-pool-load-at-startup=0 --innodb-buffer-pool-dump-at-shutdown=0 >log 2>&1 &
  server=$!
  until [ -S socket ] && ask -e 'do 1' 2>/dev/null; do
    kill -0 $server 2>/dev/null || { tail log >&2; exit 1; }
    sleep 0.1
  done
}
stop() { kill $server; wait $server; }

# Runs the statements that a query returns. `@table` in it is the quoted name of a table.
run_each() {
  name="concat('\`', replace(table_schema, '\`', '\`\`'), '\`.\`',
    replace(table_name, '\`', '\`\`'), '\`')"
  ask -e "select ${1%%@table*} $name ${1#*@table} order by 1" >statements
  ask <statements
}

count_rows() {
  run_each "concat('select ', quote(concat(table_schema, '.', table_name)), ', count(*) from ',
    @table, if(table_type = 'BASE TABLE', ';', ' for system_time all;')) collate utf8mb3_bin
    from information_schema.tables
    where table_type in ('BASE TABLE', 'SYSTEM VERSIONED') and table_schema not in ($SYSTEM)"
}

# A dump prints a FLOAT with six digits.
check_floats() {
  run_each "concat('select ', quote(concat(table_name, '.', column_name)), ' from ', @table,
    ' where ', replace('@ <> cast(cast(@ as char) as float)', '@',
    concat('\`', replace(column_name, '\`', '\`\`'), '\`')), ' limit 1;')
    from information_schema.columns join information_schema.tables using (table_schema, table_name)
    where data_type = 'float' and table_type <> 'VIEW' and table_schema not in ($SYSTEM)" >floats
  [ ! -s floats ] || fail "a dump would round the FLOAT $(head -n 1 floats); make it a DOUBLE"
}

remove_owned() {
  cd "$data"
  for folder in */; do
    [ -f "$folder/db.opt" ] || [ -n "$(find "./$folder" -maxdepth 1 -name '*.frm')" ] || continue
    for kind in frm ibd opt par TRG TRN MYD MYI MAD MAI CSV CSM ARZ MRG; do
      find "./$folder" -maxdepth 1 -type f -name "*.$kind" -exec rm {} +
    done
    rmdir "./$folder" 2>/dev/null || true
  done
  for stem in ibdata ib_logfile ibtmp undo aria_log.; do
    for file in "$stem"[0-9]*; do
      case ${file#"$stem"} in *[!0-9]*) ;; *) rm "$file" ;; esac
    done
  done
  rm -f ib_buffer_pool aria_log_control ddl_recovery.log ddl_recovery-backup.log \
    multi-master.info tc.log mysql_upgrade_info mariadb_upgrade_info
}

save() {
  find_data ibdata1
  [ -z "$(find "$data" -name '*.isl')" ] || fail "this script cannot dump a DATA DIRECTORY"
  start
  ask -e 'xa recover' >prepared
  [ ! -s prepared ] || fail "a dump would lose a prepared transaction"
  check_floats

  dump=$data/quorate-dump
  mkdir "$dump"
  ask -e 'select version()' >"$dump/version"
  count_rows >"$dump/counts"
  # The dumper leaves out the rows of this one table.
  ask -e "set sql_mode = ''; create table mysql.quorate_event like mysql.event;
    insert into mysql.quorate_event select * from mysql.event"
  set --
  if mariadb-dump --help | grep -q -e --dump-history; then set -- --dump-history; fi
  for table in innodb_table_stats innodb_index_stats transaction_registry gtid_slave_pos; do
    set -- "$@" --ignore-table=mysql.$table
  done
  mariadb-dump --no-defaults "$socket" --all-databases --default-character-set=utf8mb4 \
    --max-allowed-packet=1G --order-by-primary --hex-blob --skip-comments --skip-lock-tables \
    "$@" >"$dump/all.sql"
  stop
  remove_owned
}

load() {
  find_data quorate-dump/all.sql
  [ ! -e "$data/ibdata1" ] || fail "$data has a database already"
  # The server would take this folder for a database.
  dump=$data/.quorate-dump
  mv "$data/quorate-dump" "$dump"
  mariadb-install-db $user --datadir="$data" --rpm --skip-test-db --skip-name-resolve \
    --auth-root-authentication-method=normal --skip-log-bin >log 2>&1 || { tail log >&2; exit 1; }
  start
  # A failure must not print rows into the replica's status.
  ask <"$dump/all.sql" >/dev/null 2>errors || { grep '^ERROR' errors | cut -d : -f 1 >&2; exit 1; }
  ask -e 'drop table mysql.event; rename table mysql.quorate_event to mysql.event'
  count_rows >counts
  [ "$(cat counts)" = "$(cat "$dump/counts")" ] || fail "the tables have other numbers of rows"
  run_each "concat('analyze table ', @table, ';') from information_schema.tables
    where engine = 'InnoDB' and table_schema not in ($SYSTEM)" >/dev/null
  if [ "$(ask -e 'select version()')" != "$(cat "$dump/version")" ]; then
    mariadb-upgrade --no-defaults "$socket" --force --upgrade-system-tables >/dev/null
  fi
  stop
  rm -r "$dump"
}

case ${1:-} in
  save | load) "$1" ;;
  *) fail "expected save or load" ;;
esac
