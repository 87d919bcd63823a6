#!/bin/sh
# Dumps and loads a stopped MariaDB. Versions name this text by its hash, so it never changes.
#
# `save` stores a fingerprint of the data, and `load` fails unless it gets the same one.
# A rehearsal verifies the first script likewise, with `note` before it and `compare` after it.
#
# A dump has two parts: `system` is the database `mysql`, and `own` is all others. Each has its
# definitions, one file of rows per table, the statements that load those, and a fingerprint.
set -eu

fail() { printf 'mariadb dump: %s\n' "$*" >&2; exit 1; }

PATH=$PATH:/usr/sbin
export LC_ALL=C
unset MYSQL_HOST MYSQL_PWD MYSQL_TCP_PORT MARIADB_HOST
command -v mariadbd >/dev/null || fail "mariadbd is not in PATH; is this the database's image?"

server=
unfinished=
temporary=$(mktemp -d)
socket=--socket=$temporary/socket
clean_up() {
  [ -z "$server" ] || stop 2>/dev/null || true
  rm -rf "$temporary" ${unfinished:+"$unfinished"}
}
trap clean_up EXIT

# These tables belong to one server's files. The new server fills them itself.
LOCAL_TABLES='innodb_table_stats innodb_index_stats transaction_registry gtid_slave_pos'
# These statistics can hold values of deleted rows.
LOCAL_TABLES="$LOCAL_TABLES table_stats column_stats index_stats"

# The session must not depend on the server's settings. It accepts each row that a table can
# hold, even if a constraint would refuse that row today.
SESSION="set names utf8mb4 collate utf8mb4_bin, time_zone = '+00:00', autocommit = 1,
  sql_mode = 'NO_AUTO_VALUE_ON_ZERO,ALLOW_INVALID_DATES,NO_ENGINE_SUBSTITUTION',
  foreign_key_checks = 0, check_constraint_checks = 0, innodb_strict_mode = 0,
  group_concat_max_len = 16777216, max_sort_length = 65536, sort_buffer_size = 33554432,
  use_stat_tables = never, system_versioning_alter_history = keep
  /*M!101100 , system_versioning_insert_history = 1 */"

# --- Settings

# Stores the server's options from the image's command in `option_1` and so on. `options` gets
# references to them for `eval`. A value in a word of its own joins its option.
read_command() {
  previous=
  while [ $# -gt 0 ]; do
    case ${previous##*/}:$1 in
      mariadbd:-* | mysqld:-* | mariadbd-safe:-* | mysqld_safe:-* | *entrypoint*:-*) break ;;
    esac
    previous=$1
    shift
  done
  options=
  install_options=
  defaults_options=
  while [ $# -gt 0 ]; do
    option=$1
    shift
    case $option:${1:--} in
      --*=*:*) ;;
      --*:[!-]*) option=$option=$1; shift ;;
      -?:[!-]*) option=$option$1; shift ;;
    esac
    eval "option_$#=\$option"
    reference=" \"\$option_$#\""
    options=$options$reference
    case $option in
      --no-defaults | --defaults-*) defaults_options=$defaults_options$reference ;;
    esac
    # The installer would split such an option.
    case $option in *[[:space:]]*) ;; *) install_options=$install_options$reference ;; esac
  done
}

# Lists the options of the configuration files and of the command, and sets `user` for root.
read_settings() {
  eval "read_command ${QUORATE_COMMAND:-}"
  eval "my_print_defaults $defaults_options --mysqld; printf '%s\n' $options" \
    >"$temporary/settings" 2>/dev/null || fail "the server's configuration is unreadable; fix it"
  user=
  [ "$(id -u)" = 0 ] || return 0
  while IFS= read -r setting; do
    case $setting in
      --user=*) user=${user:-${setting#*=}} ;;
      -u?*) user=${user:-${setting#-u}} ;;
    esac
  done <"$temporary/settings"
  user=${user:-mysql}
  give "$temporary"
}

give() { [ -z "$user" ] || chown -R "$user" "$1"; }

# --- The server

# Runs `find` in each folder of the state.
find_in_state() {
  printf '%s\n' "$QUORATE_STATE_FOLDERS" | while IFS= read -r folder; do
    [ -z "$folder" ] || find "$folder" "$@" 2>/dev/null || true
  done
}

# Sets `data` to the one folder of the state that has this file.
find_data() {
  data=$(find_in_state -maxdepth 7 -path "*/$1")
  case $data in
    '') fail "no volume has $1; is this the database's image, and its data in a volume?" ;;
    *"/$1"?/*) fail "the volumes have more than one $1; keep one database in each image" ;;
  esac
  data=${data%"/$1"}
}

ask() {
  mariadb --no-defaults "$socket" --default-character-set=utf8mb4 --max-allowed-packet=1G \
    --init-command="$SESSION" --batch --raw --skip-column-names --binary-mode "$@"
}

# Calls the server or its installer with the command's options, and then with those that keep
# it from writing logs, from acting by itself, and from refusing what it holds.
call_with_options() {
  program="$1 $2"
  shift 2
  while IFS= read -r library; do
    set -- "$@" "--plugin-load-add=$library"
  done <"$temporary/plugins"
  set -- "$@" ${user:+"--user=$user"} --datadir="$data" --default-time-zone=SYSTEM \
    --skip-log-bin --skip-log-error --skip-general-log --skip-slow-query-log \
    --loose-server-audit-logging=0 --loose-sql-error-log=OFF --loose-wsrep-on=0 \
    --enforce-storage-engine= --innodb-force-primary-key=0 --autocommit=1 --init-file=/dev/null \
    --sql-safe-updates=0 --max-join-size=18446744073709551615 \
    --innodb-flush-log-at-trx-commit=0 --innodb-doublewrite=0 \
    --innodb-buffer-pool-load-at-startup=0 --innodb-buffer-pool-dump-at-shutdown=0
  eval "exec $program \"\$@\"" >"$temporary/log" 2>&1 </dev/null
}

# The text after an equals sign could be a password.
fail_to_start() {
  reason=$(sed -n '/ERROR/ { s/.*\[ERROR\] //; s/=.*//; p; q; }' "$temporary/log")
  fail "$1 fails (${reason:-it gives no reason}); check the server's settings and the free space"
}

# Starts the server, and sets `release`. Users are rows like any others, so it needs no password.
start() {
  # The server takes each folder for a database, even if no database can have that folder.
  set --
  for folder in "$data"/* "$data"/.[!.]*; do
    case ${folder##*/} in
      *[!0-9A-Za-z_@]*) [ ! -d "$folder" ] || set -- "$@" "--ignore-db-dirs=${folder##*/}" ;;
    esac
  done
  call_with_options mariadbd "$options" "$@" "$socket" --pid-file="$temporary/pid" \
    --skip-networking --skip-grant-tables --skip-slave-start --max-allowed-packet=1G \
    --max-statement-time=0 --net-read-timeout=86400 --net-write-timeout=86400 --wait-timeout=86400 \
    --max-session-mem-used=9223372036854775807 --query-cache-type=0 \
    --loose-character-set-client-handshake=1 \
    --secure-file-priv= --secure-timestamp=NO --explicit-defaults-for-timestamp=1 &
  server=$!
  until [ -S "$temporary/socket" ] &&
    release=$(ask --init-command='do 1' -e 'select version()' 2>/dev/null); do
    kill -0 "$server" 2>/dev/null || fail_to_start "the server's start"
    sleep 0.1
  done
}

stop() {
  set -- "$server"
  server=
  kill "$1" && wait "$1"
}

stop_cleanly() { stop || fail_to_start "the server's stop"; }

# A server that skips the passwords also skips the installed plugins.
start_with_plugins() {
  : >"$temporary/plugins"
  start
  ask -e 'select distinct cast(dl as binary) from mysql.plugin order by 1' >"$temporary/plugins"
  [ -s "$temporary/plugins" ] || return 0
  stop_cleanly
  start
}

# Runs a file of statements. The server's message could quote a row, so a failure prints only
# its number, and the object that the file has named last.
run() {
  file=$1
  shift
  ask "$@" <"$file" 2>"$temporary/errors" && return
  error=$(sed -n '/^ERROR [0-9]/ { s/^ERROR \([0-9]*\) [^ ]* at line \([0-9]*\).*/\1 \2/p; q; }' \
    "$temporary/errors")
  [ -n "$error" ] || fail "the server has ended during $verb; check its memory and the free space"
  object=$(head -n "${error##* }" "$file" | cut -b 1-500 | awk '
    /^USE `/ { database = substr($0, 5, length($0) - 5) "." }
    /^-- `/ { object = substr($0, 4) }
    /^(CREATE|DROP|INSERT INTO|\/\*!50001 DROP VIEW) / && match($0, /`([^`]|``)*`/) {
      object = (/^CREATE DATABASE/ ? "" : database) substr($0, RSTART, RLENGTH)
    }
    /^\/\*!50003 CREATE/ && match(toupper($0), /TRIGGER +(IF NOT EXISTS +)?[^ ]+/) {
      object = "the " substr($0, RSTART, RLENGTH)
    }
    END { print object }')
  fail "${object:-the catalogue} gives MariaDB's error ${error%% *} during $verb;" \
    "fix or drop it, unless the disk is full"
}

# --- Statements for each table

# Describes the tables and columns of a part in temporary tables.
describe() {
  if [ "$1" = system ]; then
    echo "set @is_system = true, @local_tables = ' $LOCAL_TABLES general_log slow_log ';"
  else
    echo "set @is_system = false, @local_tables = '';"
  fi
  cat <<'END'
set sql_mode = '', @others = '^(mysql|sys|information_schema|performance_schema)$';
set @schemas = if(@is_system, '^mysql$', concat('(?s)^(?!', @others, ')'));
use mysql;

create temporary table quorate_tables (name varchar(270), key (name(200)))
engine = Aria collate utf8mb4_bin
select concat('`', replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`')
    as name,
  row_number() over (order by binary table_schema, binary table_name) as number,
  table_type as kind, engine, auto_increment as counter,
  if(table_type = 'SYSTEM VERSIONED', ' for system_time all', '') as period,
  -- The other engines keep their rows elsewhere, or nowhere.
  table_type <> 'VIEW' and ifnull(engine, '') not in ('MRG_MyISAM', 'FEDERATED', 'CONNECT',
    'SPIDER', 'SPHINX', 'OQGRAPH', 'S3', 'BLACKHOLE') as has_rows
from information_schema.tables
where binary table_schema rlike @schemas and table_type not like 'TEMPORARY%'
  and not locate(concat(' ', table_name, ' '), @local_tables);

create temporary table quorate_keys (name varchar(270), key (name(200)))
engine = Aria collate utf8mb4_bin
select concat('`', replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`')
    as name,
  group_concat('`', replace(column_name, '`', '``'), '`', if(collation = 'D', ' desc', '')
    order by seq_in_index) as primary_key
from information_schema.statistics
where binary table_schema rlike @schemas and index_name = 'PRIMARY'
group by binary table_schema, binary table_name;

create temporary table quorate_columns (name varchar(270), field varchar(140), key (name(200)))
engine = Aria collate utf8mb4_bin
select concat('`', replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`')
    as name,
  concat('`', replace(column_name, '`', '``'), '`') as field,
  length(column_type) - length(replace(column_type, ',', '')) as commas,
  if(column_type = 'year(2)', 'short year', data_type) as type,
  ordinal_position as position, character_set_name as encoding,
  ifnull(generation_expression in ('ROW START', 'ROW END'), false) as is_period,
  is_generated = 'ALWAYS' and generation_expression not in ('ROW START', 'ROW END') as is_computed,
  extra like '%VIRTUAL%' as is_virtual,
  coalesce(numeric_precision, datetime_precision, nullif(data_type = 'date', 0)) is not null
    as is_ordinal,
  if(column_default rlike '(?s)^([xX]?''([^''\\\\]|''''|\\\\.)*+''|-?[0-9][-+.e0-9]*)$',
    column_default, null) as constant
from information_schema.columns where binary table_schema rlike @schemas;

-- The catalogue omits the implicit columns of a versioned table.
insert into quorate_columns
  (name, field, position, type, is_period, is_computed, is_virtual, is_ordinal)
select name, implicit.field, implicit.position, 'timestamp', true, false, false, true
from quorate_tables left join quorate_columns using (name),
  (select 'row_start' as field, 10000 as position union select 'row_end', 10001) as implicit
where period <> '' group by name, implicit.field, implicit.position having not max(is_period);

-- A FLOAT prints only six digits, and only an underflow gives it a negative zero. The label of an
-- ENUM can be empty, or look like a number.
create temporary table quorate_values (key (name(200))) engine = Aria collate utf8mb4_bin
select *, replace(concat(name, '.', field), '\n', ' ') as label,
  type in ('enum', 'set', 'bit') as is_numbered,
  concat('cast(', case
    when type = 'float' then concat('if(', field, ' = 0 and atan2(', field,
      ', -1) < 0, -1e-300, cast(', field, ' as double))')
    when type = 'double' then concat('cast(', field, ' as double)')
    when type = 'short year' then concat('lpad(year(', field, '), 4, 0)')
    when type in ('enum', 'set', 'bit') then concat('cast(', field, ' as unsigned)')
    else field end, ' as binary)') as bytes
from quorate_columns join quorate_tables using (name) where kind <> 'VIEW';

create temporary table quorate_rows engine = Aria collate utf8mb4_bin
select name, number, period, counter, replace(name, '\n', ' ') as label,
  -- A virtual column is not stored, and can depend on the time.
  concat('md5(concat(''''', ifnull(group_concat(if(is_virtual, null, concat(', quote(',
    if(type rlike 'text|blob', concat('md5(', field, ')'), bytes), ')'))
    order by position separator ''), ''), '))') as hash,
  group_concat(if(is_computed, '0', bytes) order by position) as sources,
  group_concat(if(is_computed or is_numbered, concat('@v', position), field) order by position)
    as targets,
  group_concat(if(is_numbered and not is_computed,
    concat(field, ' = cast(@v', position, ' as unsigned)'), null) order by position) as conversions,
  group_concat(if(is_ordinal and not is_virtual, field, null) order by position) as ordinals
from quorate_values where has_rows group by name, number, period, counter;

-- The catalogue prints a default with six digits, or without characters of four bytes. Only a
-- condition can read the real one from an empty table: an outer join gives NULL for NOT NULL.
create temporary table quorate_defaults engine = Aria collate utf8mb4_bin
select *, concat('default(', field, ')') as real_default,
  concat('set @value = null; do (select count(*) from ', name, ' where 0 > length(@value := ')
    as reading
from quorate_values
where constant is not null and kind <> 'SEQUENCE'
  and type rlike '^((var)?(char|binary)|enum|set|float|double)$';
END
}

# Writes the statements whose results are the fingerprint. Each result has an object, an aspect
# of it, and a value.
plan_fingerprint() {
  cat <<'END'
select concat('-- ', label, '\n', statement, ';') from (
  select replace(name, '\n', ' ') as label, concat('select ', quote(replace(name, '\n', ' ')),
    ', ''definition'', ', quote(concat_ws(' ', kind, engine, counter))) as statement
  from quorate_tables
  union all
  select label, concat('select ', quote(label), ', ''rows'', count(*), sum(cast(conv(left(', hash,
    ', 16), 16, 10) as unsigned))',
    if(period = '', '', concat(', (select count(*) from ', name, ')')), ' from ', name, period)
  from quorate_rows
  union all
  select label, concat(reading, 'md5(', replace(bytes, field, real_default), '))); select ',
    quote(label), ', ''default'', @value')
  from quorate_defaults
  union all
  select label, concat('execute immediate ', quote(concat('begin not atomic ',
    'create or replace temporary table mysql.quorate_copy engine = Memory select ', field, ' from ',
    name, ' limit 0; for number in 0..', commas,
    ' do insert into mysql.quorate_copy values (',
    if(type = 'set', '1 << number', 'number + 1'), '); end for; select ', quote(label),
    ', ''labels'', sum(crc32(concat(cast(', field, ' as unsigned), md5(', field,
    ')))) from mysql.quorate_copy; end')))
  from quorate_values where type in ('enum', 'set')
  union all
  select '`information_schema`.`triggers`', concat('select ', quote(replace(concat('`',
    trigger_schema, '`.`', trigger_name, '`'), '\n', ' ')), ', ''trigger'', ', quote(concat_ws(' ',
    action_timing, event_manipulation, action_order, md5(event_object_table))))
  from information_schema.triggers where binary trigger_schema rlike @schemas
  union all
  select '`information_schema`.`schemata`', concat('select ', quote(replace(concat('`',
    schema_name, '`'), '\n', ' ')), ', ''definition'', ',
    quote(replace(default_collation_name, 'utf8mb3', 'utf8')))
  from information_schema.schemata where not @is_system and binary schema_name rlike @schemas
) as statements order by binary label, binary statement
END
}

# Writes the statements that save the rows, in an order that depends only on their values.
# They print the statements that restore each default which the definitions may have changed.
plan_saving() {
  cat <<'END'
select concat('-- ', label, '\n', statement, ';') from (
  select label, concat('select ', sources, ' from ', name, period, ' order by ',
    if(primary_key is not null and period = '', primary_key,
      concat_ws(',', ifnull(primary_key, ordinals), hash)),
    ' into outfile ''./quorate-dump/', @part, '/', number, ''' character set binary') as statement
  from quorate_rows left join quorate_keys using (name)
  union all
  -- Each ALTER TABLE rounds the defaults that it does not set.
  select replace(name, '\n', ' '), concat(reading, 'concat_ws('','', ',
    group_concat('concat(', quote(concat('alter ', field, ' set default ')), ', ',
      if(type = 'float', concat('cast(', real_default, ' as double)'),
        concat('''_', encoding, ' x'', quote(hex(', real_default, '))')), ')' order by position),
    '))); select concat(',
    quote(concat('-- ', replace(name, '\n', ' '), '\nalter table ', name, ' ')), ', @value, '';'')')
  from quorate_defaults
  where type = 'float' and constant <> '0' or type like '%char' and constant like '%?%'
  group by name, reading
) as statements order by binary label, binary statement
END
}

# Writes the statements that load the rows. Without `unique_checks`, InnoDB sorts the keys of an
# empty table at once. But it then advances an unused AUTO_INCREMENT at its next start.
plan_loading() {
  cat <<'END'
select concat('-- ', label, '\nset statement unique_checks = ', counter <=> 1, ' for load data ',
  'infile ''./quorate-dump/', @part, '/', number, ''' into table ', name, ' character set binary (',
  targets, ')', ifnull(concat(' set ', conversions), ''), ';')
from quorate_rows order by number
END
}

plan_analysis() {
  cat <<'END'
select concat('-- ', replace(name, '\n', ' '), '\nanalyze table ', name, ';') from quorate_tables
where engine = 'InnoDB' and kind <> 'SEQUENCE' and not @is_system order by number
END
}

# Writes these kinds of statements for a part, each to the temporary file of that name.
plan() {
  part=$1
  shift
  {
    describe "$part"
    echo "set @part = '$part';"
    for kind; do
      "plan_$kind"
      echo "into outfile '$temporary/$part-$kind' character set utf8mb4 fields escaped by '';"
    done
  } >"$temporary/plan"
  run "$temporary/plan"
}

# --- Fingerprints

# Fails unless a part has this fingerprint. Its statements must be planned.
verify() {
  run "$temporary/$1-fingerprint" >"$temporary/found"
  # An unread default counts as a difference. Changed labels come first: they explain rows.
  difference=$(awk -F '\t' '
    { count[$0] += FILENAME == ARGV[1] ? 1 : -1; lines[NR] = $0 }
    END {
      for (at = 1; at <= NR; at++) {
        if (!count[lines[at]] && lines[at] !~ /\tdefault\tNULL$/) continue
        if (best == "" || lines[at] ~ /\tlabels\t/ && best !~ /\tlabels\t/) best = lines[at]
      }
      print best
    }' "$2" "$temporary/found")
  [ -n "$difference" ] || return 0
  object=${difference%\`*}\`
  case ${difference#"$object"?} in
    labels*) fail "a dump would change the labels of $object; make that column a VARCHAR" ;;
    default*) fail "a dump would change the default of $object; choose another default" ;;
    rows*) fail "a dump would change the rows of $object; give its columns other types," \
      "or compute its generated columns again" ;;
    *) fail "a dump would change the definition of $object; create it again, or drop it" ;;
  esac
}

# No dump has the database `sys`, which each release installs for itself.
check_sys() {
  for file in "$data"/sys/*.frm; do
    case ${file##*/} in '*.frm' | sys_config.frm) continue ;; esac
    grep -q '^TYPE=VIEW' "$file" ||
      fail "a dump would lose the table sys.$(basename "$file" .frm); move it to another database"
  done
}

# --- Files

# `find_in_state` skips what it cannot read, which would hide a file from `classify_files`.
check_readable() {
  (cd "$data" && find . -path ./lost+found -prune -o -size +0) >/dev/null 2>"$temporary/errors" ||
    fail "the data folder is partly unreadable ($(head -n 1 "$temporary/errors"));" \
      "move that folder, or let the server's user read it"
}

# Prints `remove FILE` for the server's data and logs, `rmdir FOLDER` for each database, and
# `other FILE` for each further file of the data folder that is not a setting.
classify_files() {
  find_in_state ! -type d | DATA=$data HOST=$(uname -n) awk '
    function absolute(path) {
      path = (path ~ /^\// ? path : data "/" path) "/"
      while (sub(/\/\.?\//, "/", path) || sub(/\/[^\/]+\/\.\.\//, "/", path)) continue
      sub(/\/$/, "", path)
      return path
    }
    function without_ending(path) { sub(/\.[^.\/]*$/, "", path); return path }
    function is_log(path,  stem) {
      if (path in logs) return 1
      stem = path
      if (sub(/(\.[0-9]+|\.err|-old)$/, "", stem) && stem in logs) return 1
      return sub(/\.([0-9]+(\.idx)?|index|state)$/, "", path) && path in binary_logs
    }
    function is_table(path) {
      if (path ~ /(\/db\.opt|\.(frm|ibd|TRG|TRN|MYD|MYI|MAD|MAI|CSM|ARZ|ARM|MRG))$/) return 1
      return path ~ /\.(CSV|par)$/ && (without_ending(path) ".frm") in exists
    }
    BEGIN {
      data = ENVIRON["DATA"]
      host = data "/" ENVIRON["HOST"]
      homes[data] = logs[host ".log"] = logs[without_ending(host) ".log"] = 1
      logs[data "/server_audit.log"] = logs[data "/sql_errors.log"] = 1
    }
    FILENAME == ARGV[1] {
      if (!match($0, /=./)) next
      option = substr($0, 1, RSTART - 1)
      path = absolute(substr($0, RSTART + 1))
      gsub(/_/, "-", option)
      sub(/^--(loose-)?/, "", option)
      if (option ~ /^(innodb-(data-home-dir|log-group-home-dir|undo-directory)|aria-log-dir-path)$/)
        homes[path] = 1
      if (option ~ /^ignore-db/) ignored[path] = 1
      if (option ~ /^(log-bin|relay-log)$/) binary_logs[without_ending(path)] = 1
      if (option ~ /^(log-bin|relay-log)-index$/) logs[without_ending(path) ".index"] = 1
      if (option == "log-basename") logs[path ".log"] = 1
      if (option ~ /^(log-(error|isam|tc|ddl-recovery)|server-audit-file-path)$/ ||
        option ~ /^(general-log|slow-query-log|log-slow-query|pid)-file$/ ||
        option ~ /^(sql-error-log|innodb-buffer-pool)-filename$/) logs[path] = 1
      next
    }
    {
      files[++count] = $0
      exists[$0] = 1
    }
    END {
      for (file in exists) {
        if (index(file, data "/") != 1 || file !~ /\.[0-9]+$/) continue
        if ((without_ending(file) ".index") in exists) binary_logs[without_ending(file)] = 1
      }
      for (at = 1; at <= count; at++) {
        file = folder = name = files[at]
        sub(/\/[^\/]*$/, "", folder)
        sub(/.*\//, "", name)
        inner = index(file, data "/") == 1 ? substr(file, length(data) + 2) : ""
        if (inner ~ /^quorate-dump\//) continue
        if (inner ~ /^[0-9A-Za-z_@]+\/[^\/]*$/ && is_table(file) && !(folder in ignored)) {
          print "remove " file
          if (!(folder in databases)) print "rmdir " folder
          databases[folder] = 1
        } else if (is_log(file) || inner ~ /\.pid$/ || inner ~ /^[^\/]*(\.err|-slow\.log)$/ ||
          inner ~ /^(ddl_recovery(-backup)?\.log|multi-master\.info|tc\.log|quorate-note)$/ ||
          inner ~ /^(mysql|mariadb)_upgrade_info$/ ||
          folder in homes && name ~ /^(ibdata|ib_logfile|ibtmp|undo|aria_log\.)[0-9]+$/ ||
          folder in homes && name ~ /^(ib_buffer_pool|aria_log_control)$/) {
          print "remove " file
        } else if (inner != "" && name !~ /\.(cnf|conf|ini|pem|crt|cer|der|csr|key|pub|enc|p12)$/) {
          print "other " file
        }
      }
    }' "$temporary/settings" -
}

# Leaves only the dump, empty files and settings, or fails before it deletes anything.
remove_owned() {
  classify_files >"$temporary/files"
  while IFS= read -r line; do
    file=${line#* }
    case $line in
      remove*) printf '%s\0' "$file" ;;
      rmdir*) printf '%s\0' "$file" >&3 ;;
      *)
        if [ -S "$file" ]; then
          printf '%s\0' "$file"
        elif [ ! -f "$file" ] || [ -s "$file" ]; then
          fail "${file#"$data/"} is neither data nor a setting;" \
            "if it is the server's log, write that to standard error"
        fi
        ;;
    esac
  done <"$temporary/files" >"$temporary/owned" 3>"$temporary/databases"
  unfinished=
  xargs -0 rm -f <"$temporary/owned"
  xargs -0 rmdir <"$temporary/databases" 2>/dev/null || true
}

# --- Verbs

# The dumper reads no rows here, so its message has none.
dump_definitions() {
  mariadb-dump --no-defaults "$socket" --default-character-set=utf8mb4 --max-allowed-packet=1G \
    --no-data --skip-comments --skip-lock-tables "$@" 2>"$temporary/errors" ||
    fail "$(head -n 1 "$temporary/errors"); fix or drop that table or view"
}

save() {
  find_data mysql/proc.frm
  check_readable
  for file in "$data"/*/*.isl; do
    [ ! -e "$file" ] || fail "${file#"$data/"} names a DATA DIRECTORY; create its table without one"
  done
  check_sys
  [ ! -e "$data/quorate-dump" ] || fail "$data has both a database and quorate-dump; delete one"
  dump=$data/quorate-dump
  unfinished=$dump
  mkdir -p "$dump/system" "$dump/own"
  give "$dump"
  start_with_plugins
  ask -e 'xa recover' >"$temporary/prepared"
  [ ! -s "$temporary/prepared" ] ||
    fail "a dump would lose a prepared transaction; commit it or roll it back (see XA RECOVER)"

  echo "$release" >"$dump/version"
  cp "$temporary/plugins" "$dump/plugins"
  set --
  for table in $LOCAL_TABLES; do set -- "$@" "--ignore-table=mysql.$table"; done
  dump_definitions --skip-triggers "$@" --databases mysql >"$dump/system/definitions.sql"
  ask -D mysql -e "select concat('alter database collate ', @@collation_database, ';')" \
    >>"$dump/system/definitions.sql"
  set -- --all-databases --ignore-database=mysql
  dump_definitions --skip-triggers "$@" >"$dump/own/definitions.sql"
  dump_definitions --no-create-db --no-create-info "$@" >"$dump/triggers.sql"
  for part in system own; do
    plan "$part" fingerprint saving loading
    run "$temporary/$part-fingerprint" >"$dump/$part/fingerprint"
    run "$temporary/$part-saving" >"$dump/$part/rows.sql"
    cat "$temporary/$part-loading" >>"$dump/$part/rows.sql"
  done
  stop_cleanly
  remove_owned
}

# The upgrade makes the server ask for passwords, until its next start.
upgrade_system() {
  mariadb-upgrade --no-defaults "$socket" --force --upgrade-system-tables >/dev/null 2>&1 ||
    fail "$release cannot upgrade the database mysql of $saved_release; choose a closer release"
  stop_cleanly
  start
}

load_parts() {
  run "$dump/system/definitions.sql"
  run "$dump/system/rows.sql"
  plan system fingerprint
  verify system "$dump/system/fingerprint"
  # Views need the stored functions, which the server finds only in tables of its own release.
  [ "$release" = "$saved_release" ] || upgrade_system
  run "$dump/own/definitions.sql"
  run "$dump/own/rows.sql"
  run "$dump/triggers.sql" --comments
  plan own fingerprint analysis
  verify own "$dump/own/fingerprint"
}

# The first script's dump has the number of each table's rows instead of a fingerprint.
load_first() {
  run "$dump/all.sql" --init-command='do 1' >/dev/null
  ask -e 'drop table mysql.event; rename table mysql.quorate_event to mysql.event'
  ask >"$temporary/counting" <<'END'
select concat('select ', quote(concat(table_schema, '.', table_name)), ', count(*) from `',
  replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`',
  if(table_type = 'BASE TABLE', ';', ' for system_time all;'))
from information_schema.tables where table_type in ('BASE TABLE', 'SYSTEM VERSIONED')
  and table_schema not in ('mysql', 'sys', 'information_schema', 'performance_schema')
END
  run "$temporary/counting" >"$temporary/counts"
  table=$(sort "$dump/counts" "$temporary/counts" | uniq -u | head -n 1 | cut -f 1)
  [ -z "$table" ] || fail "$table has another number of rows than its dump; load it with mariadb-1"
  [ "$release" = "$saved_release" ] || upgrade_system
  plan own analysis
}

load() {
  find_data quorate-dump/version
  [ ! -e "$data/mysql/proc.frm" ] || fail "$data has both a database and quorate-dump; delete one"
  dump=$data/quorate-dump
  give "$dump"
  read -r saved_release <"$dump/version"
  if [ -e "$dump/plugins" ]; then cat "$dump/plugins"; fi >"$temporary/plugins"
  (call_with_options mariadb-install-db "$install_options" --rpm --skip-test-db \
    --skip-name-resolve --auth-root-authentication-method=normal) ||
    fail_to_start mariadb-install-db
  start
  if [ -e "$dump/all.sql" ]; then load_first; else load_parts; fi
  run "$temporary/own-analysis" >/dev/null
  stop_cleanly
  rm -r "$dump"
}

# Each line of the note begins with its part, or with `release`.
note() {
  find_data mysql/proc.frm
  check_sys
  start_with_plugins
  echo "release $release" >"$temporary/note"
  for part in system own; do
    plan "$part" fingerprint
    run "$temporary/$part-fingerprint" >"$temporary/found"
    sed "s/^/$part /" "$temporary/found" >>"$temporary/note"
  done
  stop_cleanly
  cat "$temporary/note" >"$data/quorate-note"
}

compare() {
  [ -n "$(find_in_state -maxdepth 7 -name quorate-note)" ] || return 0
  find_data quorate-note
  read -r _word saved_release <"$data/quorate-note"
  start_with_plugins
  for part in system own; do
    # Another release has upgraded the system's tables.
    [ "$part" = own ] || [ "$release" = "$saved_release" ] || continue
    sed -n "s/^$part //p" "$data/quorate-note" >"$temporary/noted"
    plan "$part" fingerprint
    verify "$part" "$temporary/noted"
  done
  stop_cleanly
  rm "$data/quorate-note"
}

verb=${1:-}
case $verb in
  save | load | note | compare) read_settings; "$verb" ;;
  *) fail "expected save, load, note or compare" ;;
esac
