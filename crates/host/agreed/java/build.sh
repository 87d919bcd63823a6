#!/bin/bash
# Builds agreed.jar. With --check, it compares a new build with that file instead.
# The exit code is 0 for success, 1 for a failure, and 2 if this machine lacks the right JDK.
set -euo pipefail
trap 'exit 1' ERR # The code 2 of javac must not look like a skip.
export LC_ALL=C TZ=UTC
unset JAVA_TOOL_OPTIONS _JAVA_OPTIONS JDK_JAVAC_OPTIONS CLASSPATH

# Other major versions compile the same sources to other bytes.
readonly JAVAC_MAJOR=17

fail() { echo "$*" >&2; exit 1; }
skip() { echo "skipped: agreed.jar needs JDK $JAVAC_MAJOR, but $*" >&2; exit 2; }

[[ $# == 0 || $* == --check ]] || fail "usage: build.sh [--check]"
{ command -v jar >/dev/null && version=$(javac -version 2>&1); } || skip "there is no JDK"
[[ ${version%%[.-]*} == "javac $JAVAC_MAJOR" ]] || skip "this is $version"

cd "$(dirname "$0")"
build=$(mktemp -d)
trap 'rm -rf "$build"' EXIT

# Without line numbers, a changed comment changes neither the jar nor a program's stack traces.
javac --release 8 -encoding UTF-8 -g:none -Xlint:all -Werror -d "$build" quorate/agreed/*.java
mkdir "$build/META-INF"
cp MANIFEST.MF "$build/META-INF"
# Compression depends on the machine's zlib, and a generated manifest names the JDK's vendor.
(
  cd "$build"
  jar --create --file agreed.jar --no-compress --no-manifest --date 2000-01-01T00:00:00Z \
    META-INF/MANIFEST.MF quorate/agreed/*.class
)

if [[ $# == 0 ]]; then
  cp "$build/agreed.jar" agreed.jar
else
  cmp -s "$build/agreed.jar" agreed.jar || fail "agreed.jar differs from its sources; run $0"
  echo "agreed.jar matches its sources"
fi
