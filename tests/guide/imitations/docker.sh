#!/bin/sh
# Stands in for the two commands with which Quorate takes an image from the local Docker.
set -eu
images=$(dirname "$0")/images
case "$1 $2" in
    "image inspect") name=${5##*/} && cat "$images/${name%%:*}.id" ;;
    "image save") cat "$images/${5#sha256:}.tar" > "$4" ;;
    *) echo "this Docker cannot $*" >&2 && exit 1 ;;
esac
