#!/bin/sh
# Starts `files.py` as a supervisor would: it forwards SIGTERM, kills what is left after 3 s, and
# then exits without an error.

setsid "$PYTHON" -S files.py &
group=$!

stop() {
    kill -s TERM -- "-$group"
    for _ in $(seq 30); do
        kill -s 0 -- "-$group" 2> /dev/null || exit 0
        sleep 0.1
    done
    kill -s KILL -- "-$group"
    exit 0
}

trap stop TERM
wait "$group"
