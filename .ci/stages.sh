# shellcheck shell=bash
# The stages of .ci/run. A stage ends with `executed` or, if it is optional, `skipped`.

executed() { echo "executed: $1 $2"; }
skipped() { echo "skipped: $1"; exit 0; }

# sample SMALL FULL: prints the size of a stage's sample, which is full only before a release.
sample() { if [ "${ALL:-no}" = yes ]; then echo "$2"; else echo "$1"; fi; }

# The binary for simulations and the matrix. A release build takes half an hour on a slow
# machine, so only --all makes one. The tests' build is slower, and also checks invariants.
BINARY=$BUILT/$(sample debug release)/quorate

# Runs a cargo command that builds. Sets ARTIFACTS to the number of units, including those that
# were up to date, and SEEDED to the number of units with seeded bugs. The message format must come
# before any `--`, because the arguments after it go to rustc.
run_cargo() {
    local out="$LOGS/artifacts-$$.json"
    cargo "$1" --message-format=json-render-diagnostics "${@:2}" > "$out"
    ARTIFACTS=$(grep -c '"reason":"compiler-artifact"' "$out" || true)
    SEEDED=$(grep -c '"features":\[[^]]*"seeded-bugs"' "$out" || true)
    rm -f "$out"
}

# Runs a command whose release build only has to work, and so may take much less time.
unoptimised() { CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=false "$@"; }

# Adds up the passed tests in a log's summaries.
count_passed() { awk '/^test result: /{sum += $4} END {print sum + 0}' "$1"; }

# Stages run in parallel, but only one apt process may run at a time.
install_package() {
    if [ -z "${CI:-}${QUORATE_INSTALL:-}" ]; then
        echo "missing: $*; install that, or pass --install to .ci/run" >&2
        return 1
    fi
    flock "$LOGS/apt.lock" sh -c \
        'apt-get update -q && apt-get install -q -y --no-install-recommends "$@"' sh "$@"
}

has_second_opinions() {
    python3 -c 'import aiosmtpd, cryptography, http_message_signatures' 2> /dev/null
}

stage_tools() {
    cargo --version
    rustc --version
    python3 --version
    if ! has_second_opinions; then
        python3 -m venv "$LOGS/venv"
        "$LOGS/venv/bin/pip" install --quiet --requirement .ci/requirements.txt
        PATH=$LOGS/venv/bin:$PATH
    fi
    has_second_opinions
    # The test between two network namespaces needs it.
    command -v ss > /dev/null || install_package iproute2
    executed 3 "Python packages imported"
}

stage_lock() {
    cargo fetch --locked --quiet
    cargo fetch --locked --quiet --manifest-path .ci/fuzz/Cargo.toml
    executed "$(grep -c '^name = ' Cargo.lock)" "locked packages fetched"
}

stage_form() {
    cargo fmt --all --check
    local count
    count=$(git ls-files '*.rs' | wc -l)
    executed "$count" "source files formatted"
}

stage_build() {
    run_cargo test --locked --workspace --no-run
    # Build xtask now, so that no compiler runs beside real processes. Only --all calls it.
    [ "${ALL:-no}" = no ] || cargo xtask help > /dev/null
    executed "$ARTIFACTS" "units built for the tests"
}

# It follows `build` in the same target folder, and so reuses its build scripts and macros.
stage_lints() {
    # The tests' dependencies switch on features that the product's own build lacks.
    run_cargo clippy --locked --package quorate-cli -- -D warnings
    run_cargo clippy --locked --workspace --all-targets -- -D warnings
    executed "$ARTIFACTS" "units without a warning"
}

stage_documentation() {
    export CARGO_TARGET_DIR=$LOGS/check
    rm -rf "$CARGO_TARGET_DIR"/doc/quorate_*
    RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --quiet
    executed "$(find "$CARGO_TARGET_DIR"/doc/quorate_* -maxdepth 1 -name index.html | wc -l)" \
        "crates documented"
}

# The Python and JavaScript sources that have type annotations. Each path is checked separately.
TYPED_PYTHON="bench/dumps.py bench/fetches.py bench/packs.py bench/programs/database.py
    bench/search.py bench/cluster.py bench/members.py bench/outbox.py bench/busy.py
    bench/programs/accounts.py bench/containers.py
    bench/links.py bench/distance.py bench/readers.py bench/rehearsals.py bench/network.py bench/wan
    crates/host/agreed/python crates/session/program/python examples/services/git
    examples/session/statements.py bench/state.py bench/programs/orders.py tests/life tests/guide
    tests/compose tests/mail/postfix.py tests/suites/image.py tests/suites/run.py
    tests/suites/inside.py
    tests/dumps bench/mail.py bench/programs/mailer.py bench/users.py bench/interfaces.py
    bench/programs/pages.py bench/operations.py bench/programs/journal.py
    crates/cli/testdata/stored/write-outbox.py crates/cli/testdata/stored/write-image.py
    tests/session/hosts/operate.py tests/session/hosts/tier.py tests/session/hosts/shop.py"
TYPED_JAVASCRIPT="crates/host/agreed/node crates/session/program/node clients/javascript
    crates/gateway/ui examples/outbox"

# Lints every script, including tests, and checks the types of the sources above.
stage_scripts() {
    local tools="$LOGS/types" folder typed count=0
    mkdir -p "$tools"
    cp .ci/types/{package.json,package-lock.json,eslint.config.mjs} "$tools"
    [ -x "$tools/venv/bin/pip" ] || python3 -m venv "$tools/venv"
    "$tools/venv/bin/pip" install --quiet --requirement .ci/types/requirements.txt
    git ls-files -z '*.py' | xargs -0 "$tools/venv/bin/ruff" check --no-cache
    # docs/verify.sh splits words and compares numbers as text on purpose.
    { git ls-files -z '*.sh' ':!docs/verify.sh'; git grep -lz '^#!/.*bash$' -- .ci tests; } |
        xargs -0 "$tools/venv/bin/shellcheck" --external-sources --severity warning
    # The code 2 says that this machine lacks the JDK that built the jar.
    crates/host/agreed/java/build.sh --check || [ $? = 2 ]
    for folder in $TYPED_PYTHON; do
        # A program has both of the first two folders on its module path.
        MYPYPATH=crates/host/agreed/python \
            "$tools/venv/bin/mypy" --strict --follow-imports silent --cache-dir "$tools/mypy" \
            "$folder"
        count=$((count + $(git ls-files "$folder" | grep -c '\.py$')))
    done
    if command -v npm > /dev/null; then
        npm ci --silent --no-audit --no-fund --prefix "$tools"
        git ls-files -z '*.js' '*.mjs' '*.cjs' |
            xargs -0 "$tools/node_modules/.bin/eslint" --config "$tools/eslint.config.mjs"
        for folder in $TYPED_JAVASCRIPT; do
            "$tools/node_modules/.bin/tsc" --project "$folder" \
                --typeRoots "$tools/node_modules/@types"
            # If a folder also has untyped modules, `@ts-check` marks the typed ones.
            typed=$({ git grep -l '^// @ts-check' -- "$folder/*js" || true; } | wc -l)
            [ "$typed" -gt 0 ] || typed=$(git ls-files "$folder/*js" | wc -l)
            count=$((count + typed))
        done
    else
        echo "left out: JavaScript, because npm is not installed"
    fi
    executed "$count" "sources with correct types, and all scripts linted"
}

# Forbids skips, and makes each test print its time.
prepare_tests() {
    local host
    export QUORATE_SECOND_OPINIONS=required QUORATE_MECHANISMS=required
    ! has_postgres || export QUORATE_POSTGRES=required
    host=$(rustc -vV | sed -n 's/^host: //p' | tr a-z- A-Z_)
    export "CARGO_TARGET_${host}_RUNNER=$PWD/.ci/timed"
}

stage_tests() {
    prepare_tests
    # This is the command that the README gives.
    cargo test --workspace 2>&1 | tee "$LOGS/passed.log"
    list_skips "$LOGS/passed.log"
    executed "$(count_passed "$LOGS/passed.log")" "tests passed"
}

list_ignored() {
    cargo test --quiet --workspace --tests -- --list --ignored | sed -n 's/: test$//p' | LC_ALL=C sort
}

# run_ignored NAMES COMMAND..: runs these ignored tests. One harness takes only a single filter, so
# this names all others.
run_ignored() {
    local others
    mapfile -t others < <(list_ignored | grep -vxF "$1")
    "${@:2}" -- --ignored --exact "${others[@]/#/--skip=}"
}

# Runs the long tests of the chosen parts. They are dealt in the order of their names, so each part
# has some of every module.
stage_rotation() {
    local chosen passed
    prepare_tests
    chosen=$(list_ignored | grep '_long$' |
        awk -v parts="$PARTS" -v count="$PART_COUNT" 'index(parts, NR % count + 1)')
    run_ignored "$chosen" cargo test --workspace --tests --no-fail-fast 2>&1 |
        tee "$LOGS/rotation-passed.log"
    list_skips "$LOGS/rotation-passed.log"
    passed=$(count_passed "$LOGS/rotation-passed.log")
    [ "$passed" -eq "$(wc -l <<< "$chosen")" ]
    executed "$passed" "long tests of part $PARTS passed"
}

list_skips() { sed -n 's/^skipped tests: /left out: /p' "$1" | sort -u; }

# Imitates an older kernel that forbids user namespaces. Only three crates run programs.
stage_limited() {
    export QUORATE_SANDBOX_LIMIT=landlock=2,no-namespaces
    local chosen run=(cargo test --workspace --no-fail-fast --test it --test programs
        --config "target.'cfg(unix)'.runner='$PWD/.ci/with-programs'")
    "${run[@]}" 2>&1 | tee "$LOGS/limited-passed.log"
    # These are the long tests, and the other ignored ones that are about programs.
    chosen=$(list_ignored | grep -E '_long$|(deployments|doctor|programs|reads)::')
    run_ignored "$chosen" "${run[@]}" 2>&1 | tee -a "$LOGS/limited-passed.log"
    list_skips "$LOGS/limited-passed.log"
    executed "$(count_passed "$LOGS/limited-passed.log")" "tests passed with a limited sandbox"
}

# Runs the tests that start no cluster. A runner selects them, because selecting packages would
# change the features of their dependencies, and so build them again.
stage_units() {
    local runner="target.'cfg(unix)'.runner='$PWD/.ci/without-clusters'" only
    # Naming one package would build its dependencies again, with other features.
    for only in yes no; do
        ONLY_XTASK=$only cargo test --quiet --workspace --tests --config "$runner" 2>&1 || return
    done | tee "$LOGS/units-passed.log"
    executed "$(count_passed "$LOGS/units-passed.log")" "tests without a cluster passed"
}

stage_answer() {
    check_serves "$BUILT/debug/quorate" PUT /kv/tea
    executed 1 "cluster gave a verified answer"
}

# Checks every state of a small committee, and prints the number of states.
stage_model() {
    cargo xtask model 2>&1 | tee "$LOGS/model-passed.log"
    executed "$(sed -n 's/^model: \([0-9]*\) passed$/\1/p' "$LOGS/model-passed.log" | tail -1)" \
        "checks of the model passed"
}

# Runs real replicas on full and read-only file systems.
stage_mounts() {
    local dir="$LOGS/mount" private=(unshare --mount --propagation private sh -euc)
    mkdir -p "$dir"
    "${private[@]}" 'mount -t tmpfs tmpfs "$1"' sh "$dir" || skipped "mounting is not permitted"
    local skip=()
    truncate -s 8M "$dir.image"
    mkfs.ext4 -q -F "$dir.image" &&
        "${private[@]}" 'mount -o loop "$1.image" "$1"' sh "$dir" || skip=(--skip ext4)
    rm -rf "$dir" "$dir.image"
    [ ${#skip[@]} -eq 0 ] || echo "left out: the tests on ext4, because there is no loop device"
    # `--workspace` selects the same features as in `tests`, so that build is reused.
    cargo test --workspace --test it -- --ignored --test-threads=1 mounts:: "${skip[@]}" \
        2>&1 | tee "$LOGS/mounts-passed.log"
    executed "$(count_passed "$LOGS/mounts-passed.log")" "tests on private file systems passed"
}

# Builds the README's binary, the release binary, and the example whose instructions are counted.
stage_release() {
    cargo build --locked --profile quick
    # An example brings the features of the tests, so the binary has a command of its own.
    cargo build --locked --release --package quorate-cli --package quorate-sim --example stages
    run_cargo build --locked --release
    [ "$SEEDED" -eq 0 ] || { echo "the release binary contains seeded bugs"; return 1; }
    "$TARGET/release/quorate" version --verbose
    executed "$ARTIFACTS" "units built for the release binary"
}

# Packs the binary that the other stages have tested. The stage `install` runs it from the archive.
stage_dist() {
    cargo xtask dist --binary "$BUILT/release/quorate"
    executed 1 "archive packed"
}

# Installs from a repository's URL into the given empty folder.
install_from_git() {
    local source="$LOGS/quorate.git" commit
    # Include uncommitted changes. If only the files' times have changed, `stash create` would fail.
    git update-index -q --refresh
    commit=$(git -c user.name=ci -c user.email=ci@localhost stash create)
    commit=${commit:-$(git rev-parse HEAD)}
    rm -rf "$source"
    git init --quiet --bare --initial-branch=main "$source"
    git -C "$source" config receive.shallowUpdate true
    git push --quiet "$source" "$commit:refs/heads/main"
    # Otherwise cargo would reuse what it built from another commit of the repository.
    rm -rf "$LOGS"/install/release/.fingerprint/quorate-*
    (cd "$1" && CARGO_TARGET_DIR=$LOGS/install unoptimised \
        cargo install --locked --git "file://$source" --root "$1")
    "$1/bin/quorate" version --verbose | grep "^commit: *$commit$"
}

# Follows the README with an installed binary, in a folder that has only the service.
check_runs_readme_service() {
    local dir
    dir=$(mktemp -d)
    cp --parents -r README.md docs/tour.sh examples/services/python "$dir"
    bash "$dir/docs/tour.sh" "$1" 6900 README.md
    rm -rf "$dir"
}

# Tries each way to install, in an empty folder: from a repository, from the archive, from the
# packages, and as the program with its own service that the manual shows.
stage_install() {
    local dir packages="$TARGET/package" package
    dir=$(mktemp -d)
    install_from_git "$dir"
    check_runs_readme_service "$dir/bin/quorate"
    cp "$TARGET"/dist/quorate-*.tar.gz* "$dir"
    (cd "$dir" && sha256sum --check --quiet ./*.sha256 && tar -xzf ./*.tar.gz)
    check_runs_readme_service "$dir"/quorate-*/quorate

    rm -rf "$packages"
    cargo package --locked --allow-dirty --no-verify --workspace --exclude xtask \
        --exclude quorate-testing
    mkdir -p "$dir/packages/shop/src"
    # `-m` gives the files the current time. Otherwise cargo would reuse builds of earlier packages.
    for package in "$packages"/*.crate; do tar -xmzf "$package" -C "$dir/packages"; done
    packages_as_workspace "$dir/packages"
    (cd "$dir/packages" && CARGO_TARGET_DIR=$LOGS/install unoptimised \
        cargo build --release --package quorate-cli --package shop)
    cp "$LOGS"/install/release/{quorate,shop} "$dir"
    check_serves "$dir/quorate" PUT /kv/tea
    "$dir/quorate" version --verbose | grep "as the package says$"
    check_serves "$dir/shop" POST /orders/1
    rm -rf "$dir"
    executed 4 "installation methods tested"
}

# Creates a workspace in which the unpacked packages use each other, not a registry's versions. It
# has this workspace's lock file and profiles, so that the dependencies are not built again.
packages_as_workspace() {
    local package name version page=docs/tasks/rust-service.md
    {
        printf '[workspace]\nresolver = "3"\nmembers = ["quorate*", "shop"]\n\n[patch.crates-io]\n'
        for package in "$1"/quorate*; do
            name=$(basename "$package")
            printf '%s = { path = "%s" }\n' "${name%-[0-9]*}" "$name"
        done
        echo
        sed -n '/^\[profile/,$p' Cargo.toml
    } > "$1/Cargo.toml"
    cp Cargo.lock "$1"
    version=$(sed -n 's/^version = //p' Cargo.toml)
    first_code_block toml $page | sed "s/{ path = .* }/$version/" > "$1/shop/Cargo.toml"
    first_code_block rust $page > "$1/shop/src/main.rs"
}

# first_code_block LANGUAGE PAGE
first_code_block() {
    awk -v start="\`\`\`$1" '$0 == start && !seen {on = seen = 1; next} /^```/ {on = 0} on' "$2"
}

# check_serves BINARY METHOD PATH: starts four replicas, writes `tea`, and reads it back verified.
check_serves() {
    local home port=6900 dev output="" url
    url="http://127.0.0.1:$port$3"
    home=$(mktemp -d)
    export XDG_CONFIG_HOME="$home"
    "$1" dev --port $port > "$home/dev.log" 2>&1 &
    dev=$!
    for _ in $(seq 120); do
        "$1" curl -X "$2" -d tea "$url" > /dev/null 2>&1 && break
        sleep 0.5
    done
    output=$("$1" curl "$url") || cat "$home/dev.log"
    kill $dev
    wait $dev
    rm -rf "$home"
    [ "$output" = tea ]
}

# Before a release, this uses the build that the README's first command makes.
stage_tour() {
    bash docs/tour.sh "$BUILT/$(sample debug quick)/quorate" 10500
    executed 1 "tour completed"
}

# Follows the guide as four organisations, on imitated machines. Their databases are imitated too,
# except before a release, because PostgreSQL's starts and dumps take minutes.
stage_guide() {
    local private=(unshare --mount --net --propagation private) postgres=()
    "${private[@]}" mount -t tmpfs tmpfs /srv || skipped "mounting is not permitted"
    if [ "${ALL:-no}" = yes ]; then
        has_postgres || skipped "PostgreSQL cannot be installed"
        postgres=("$(printf '%s\n' /usr/lib/postgresql/*/bin | sort --version-sort | tail -n 1)")
    fi
    python3 -m pip install --quiet --upgrade --target "$LOGS/shop" \
        --requirement tests/guide/requirements.txt
    "${private[@]}" python3 -B tests/guide/check.py "$BINARY" "$LOGS/shop" "${postgres[@]}" |
        tee "$LOGS/guide.log"
    executed "$(count_after commands < "$LOGS/guide.log")" "commands of the guide ran as printed"
}

# Installs and tests the Python and JavaScript clients, and runs every command of the clients'
# READMEs against a cluster. This includes unmodified clients behind a proxy.
stage_clients() {
    local dir=examples/clients count
    local readmes=("$dir/python/README.md")
    if command -v curl > /dev/null; then
        readmes+=("$dir/unchanged/README.md")
    else
        echo "left out: unmodified clients, because curl is not installed"
    fi
    QUORATE_PORT=5100 .ci/python-client "$BUILT/debug/quorate" "$LOGS/python-client" 2>&1 |
        tee "$LOGS/clients.log"
    count=$(count_after passed < "$LOGS/clients.log")
    if node -e 'process.exit(Number(parseInt(process.version.slice(1)) < 20))' 2> /dev/null; then
        QUORATE_PORT=5100 .ci/javascript-client "$BUILT/debug/quorate" "$LOGS/javascript-client" |
            tee "$LOGS/clients.log"
        count=$((count + $(count_after passed < "$LOGS/clients.log")))
        QUORATE=$TARGET/debug/quorate QUORATE_PORT=5100 node --test --test-reporter=tap \
            crates/gateway/ui/*.test.mjs | tee "$LOGS/clients.log"
        count=$((count + $(sed -n 's/^# pass \([0-9]*\)$/\1/p' "$LOGS/clients.log")))
        readmes+=("$dir/javascript/README.md")
        if node "$dir/browser/check.mjs" --has-browser; then
            readmes+=("$dir/browser/README.md")
            ! command -v curl > /dev/null || readmes+=("$dir/unchanged/browser.md")
        else
            echo "left out: the web pages, because Chromium is not installed"
        fi
    else
        echo "left out: the JavaScript client and the web pages, because Node 20 is not installed"
    fi
    python3 examples/check.py "$TARGET/debug/quorate" 7600 "${readmes[@]}" |
        tee "$LOGS/clients.log"
    executed "$((count + $(count_after commands < "$LOGS/clients.log")))" \
        "tests and commands of clients in other languages"
}

# Runs every command of the READMEs of the example services.
stage_services() {
    local dir=examples/services service
    local readmes=("$dir/python/README.md" "$dir/flask/README.md" "$dir/git/README.md")
    command -v php > /dev/null || install_package php-cli || true
    # Each item is FOLDER:REQUIRED_COMMAND.
    for service in node:node express:npm go:go php:php; do
        if command -v "${service#*:}" > /dev/null; then
            readmes+=("$dir/${service%:*}/README.md")
        else
            echo "left out: the service in ${service%:*}, because ${service#*:} is not installed"
        fi
    done
    if command -v node > /dev/null; then readmes+=(examples/outbox/README.md); fi
    python3 examples/check.py "$TARGET/debug/quorate" 8600 "${readmes[@]}" |
        tee "$LOGS/services.log"
    QUORATE="$BUILT/debug/quorate" tests/languages/check
    executed "$(count_after commands < "$LOGS/services.log")" \
        "commands of services in other languages"
}

# Reads small projects with `pack` and with Docker Compose, which needs no engine for that.
stage_compose() {
    local docker=$LOGS/docker/bin/docker-compose
    command -v micromamba > /dev/null || skipped "micromamba is not installed"
    [ -x "$docker" ] ||
        micromamba create --quiet --yes --prefix "$LOGS/docker" -c conda-forge docker-compose=5.5
    python3 -B tests/compose/compare.py "$BUILT/debug/quorate" "$docker"
}

# Sends mail through a Postfix of its own, which only the superuser can start.
stage_postfix() {
    [ "$(id -u)" = 0 ] || skipped "it needs the superuser"
    [ -x /usr/sbin/postfix ] || DEBIAN_FRONTEND=noninteractive install_package postfix ssl-cert ||
        skipped "Postfix cannot be installed"
    python3 -B tests/mail/postfix.py "$BUILT/debug/quorate" 9700
}

# Compares an image's sandbox with a native run, by other people's test suites.
stage_suites() {
    [ "$(id -u)" = 0 ] || skipped "it needs the superuser"
    { command -v go && command -v javac; } > /dev/null || skipped "it needs go and javac"
    { command -v mmdebstrap > /dev/null && [ -e /usr/include/sys/acl.h ]; } ||
        install_package mmdebstrap libacl1-dev || skipped "mmdebstrap cannot be installed"
    cargo xtask suites
}

has_postgres() {
    command -v postgres > /dev/null || ls /usr/lib/postgresql/*/bin/postgres > /dev/null ||
        install_package postgresql
}

has_mariadb() {
    { [ -x /usr/sbin/mariadbd ] || install_package mariadb-server; } &&
        { { command -v busybox && command -v mawk; } > /dev/null || install_package busybox mawk; }
}

# Only the superuser can run the programs of another Debian.
has_newer_mariadb() {
    [ "$(id -u)" = 0 ] && { command -v mmdebstrap > /dev/null || install_package mmdebstrap; } &&
        { [ -x "$LOGS/trixie/usr/sbin/mariadbd" ] ||
            mmdebstrap -q --variant=essential --include=mariadb-server,mawk trixie "$LOGS/trixie"; }
}

# Dumps and loads random databases with the built-in scripts.
stage_dumps() {
    has_postgres || skipped "PostgreSQL cannot be installed"
    has_mariadb || skipped "MariaDB, BusyBox or mawk is missing"
    local database count=0 dumped options
    for database in postgres mariadb; do
        options=(--seeds 1..50)
        if [ $database = mariadb ] && has_newer_mariadb; then options+=(--newer "$LOGS/trixie"); fi
        python3 "tests/dumps/$database.py" "${options[@]}" | tee "$LOGS/dumped.log"
        dumped=$(sed -n 's/^executed: \([0-9]*\) databases dumped$/\1/p' "$LOGS/dumped.log")
        count=$((count + dumped))
    done
    executed "$count" "databases dumped"
}

# Tests the session tier with a real PostgreSQL: first each supported driver, then whole programs.
stage_session() {
    local tools="$LOGS/session"
    has_postgres || skipped "PostgreSQL cannot be installed"
    command -v npm > /dev/null || skipped "npm is not installed"
    mkdir -p "$tools"
    cp tests/session/package.json tests/session/package-lock.json "$tools"
    npm ci --silent --no-audit --no-fund --prefix "$tools"
    [ -x "$tools/venv/bin/pip" ] || python3 -m venv "$tools/venv"
    "$tools/venv/bin/pip" install --quiet --requirement tests/session/requirements.txt
    QUORATE_POSTGRES=required QUORATE_DRIVERS=required \
        QUORATE_PYTHON="$tools/venv/bin/python" QUORATE_NODE_MODULES="$tools/package.json" \
        cargo test --locked --workspace --lib gate::tests::drivers 2>&1 | tee "$LOGS/session-passed.log"
    REQUIRED=1 QUORATE="$BUILT/debug/quorate" PYTHON="$tools/venv/bin/python" \
        NODE_MODULES="$tools/node_modules" examples/session/check.sh
    QUORATE="$BUILT/debug/quorate" PYTHON="$tools/venv/bin/python" \
        NODE_MODULES="$tools/node_modules" examples/session/drivers/check.sh
    QUORATE="$BUILT/debug/quorate" NODE_MODULES="$tools/node_modules" examples/session/hosts/check.sh
    # The applications take minutes, so they run only before a release.
    if [ "${ALL:-no}" = yes ]; then
        php --ri pdo_pgsql > /dev/null 2>&1 || install_package php-cli php-pgsql || true
        "$tools/venv/bin/pip" install --quiet --requirement examples/session/applications/requirements.txt
        QUORATE="$BUILT/debug/quorate" PYTHON="$tools/venv/bin/python" \
            NODE_MODULES="$tools/node_modules" examples/session/applications/check.sh
        # The exit code 3 says that namespaces are not permitted.
        local operate=("$tools/venv/bin/python" -B tests/session/hosts/operate.py "$BINARY")
        "${operate[@]}" flask || [ $? -eq 3 ]
        ! command -v mvn > /dev/null || "${operate[@]}" spring || [ $? -eq 3 ]
    fi
    executed "$(count_passed "$LOGS/session-passed.log")" "tests of drivers, 3 shops, and hosts"
}

# Sets up layer 2 as six organisations do, with two kinds of service at the same time.
# Then four organisations replace a destroyed machine.
stage_organisations() {
    local quorate=$BUILT/debug/quorate jobs=() job failed=0
    type curl openssl > /dev/null
    tests/six-organisations "$quorate" 9400 pbft kv &
    jobs+=($!)
    tests/six-organisations "$quorate" 9410 pbft program &
    jobs+=($!)
    for job in "${jobs[@]}"; do wait "$job" || failed=1; done
    [ $failed -eq 0 ]
    QUORATE=$quorate examples/members.sh 9420
    executed $((${#jobs[@]} + 1)) "chains set up by several organisations"
}

# Runs a shop with one login in two groups, under `quorate dev` and as four organisations.
stage_groups() {
    node -e 'process.exit(Number(parseInt(process.version.slice(1)) < 20))' 2> /dev/null ||
        skipped "Node 20 is not installed"
    QUORATE_PORT=${QUORATE_PORT:-10020} examples/groups/check.sh "$BUILT/debug/quorate"
    executed 2 "chains with two groups served and deployed"
}

COMETBFT=$LOGS/comet/cometbft

PATH=$PATH:/usr/local/go/bin

has_go() { command -v go > /dev/null; }

build_cometbft() {
    [ -x "$COMETBFT" ] || GOBIN=$(dirname "$COMETBFT") flock "$LOGS/go.lock" \
        go install github.com/cometbft/cometbft/cmd/cometbft@v0.38.27
}

# Installs the programs that later stages run, so that nothing is compiled beside real processes.
stage_peers() {
    local count=0
    ! has_postgres || count=$((count + 1))
    # Later, an installation would compete with real processes.
    if [ "${ALL:-no}" = yes ] && has_mariadb; then count=$((count + 1)); fi
    if [ "${ALL:-no}" = yes ] && has_go; then
        build_cometbft
        count=$((count + 1))
    fi
    [ $count -gt 0 ] || skipped "no program could be installed"
    executed $count "programs installed"
}

# Runs whole clusters with CometBFT, which is a separate program, and kills their processes.
stage_comet() {
    has_go || skipped "Go is not installed"
    build_cometbft
    QUORATE_COMETBFT=$COMETBFT QUORATE_COMETBFT_TESTS=required \
        cargo test --locked --workspace --test it cometbft 2>&1 | tee "$LOGS/comet-passed.log"
    QUORATE_COMETBFT=$COMETBFT tests/six-organisations "$BUILT/debug/examples/counter" 9000 \
        cometbft counter
    executed "$(count_passed "$LOGS/comet-passed.log")" "tests with CometBFT"
}

# Runs real processes in a sample of the matrix's cells that covers every situation, and before a
# release every mode too.
stage_situations() {
    # Without `--required`, xtask skips and lists the cells whose prerequisites are missing.
    local required=(--required) cells=()
    [ "${ALL:-no}" = no ] || cells=(--every-mode)
    if has_go; then build_cometbft; else required=(); fi
    { has_postgres && unshare --mount true; } || required=()
    QUORATE_COMETBFT=$COMETBFT cargo xtask situations "${required[@]}" "${cells[@]}" --port 9500 \
        --binary "$BINARY" | tee "$LOGS/situations-passed.log"
    executed "$(count_after situations < "$LOGS/situations-passed.log")" "matrix cells passed"
}

# Lets operators follow the manual in a random order, while clients write.
stage_life() {
    local life=(tests/life/life.py --binary "$BINARY" --port 9000)
    compgen -G '/usr/lib/*/faketime/libfaketimeMT.so.1' > /dev/null || install_package libfaketime
    "${life[@]}" --with checkpoints,reads
    "${life[@]}" --with layer2
    "${life[@]}" --with outbox,image --engine dqpbft
    # Ten draws often miss these steps, so one run has them all, between drawn ones.
    "${life[@]}" --with checkpoints --never to-image,to-files \
        --steps '?,migrate,?,to-image,?,erase,?,to-files,?'
    # The exit code 3 says that mounting is not permitted.
    local count=6
    "${life[@]}" --with files,checkpoints || { [ $? -eq 3 ]; count=4; }
    [ $count -eq 4 ] || "${life[@]}" --with files,checkpoints,wrapper --steps '?,fail-save,?,?,?'
    executed "$count" "clusters lost no write in their whole life"
}

# Lets all members' machines fail in each way.
stage_failures() {
    local life=(tests/life/life.py --binary "$BINARY" --port 9000 --with "files,checkpoints") code=0
    local steps=kill-process,crash-server,fail-save,fill-disk,flip-bit,sparse-file,disaster
    "${life[@]}" --worst --steps "$steps" --seed 1 || code=$?
    [ "$code" -ne 3 ] || skipped "mounting is not permitted"
    [ "$code" -eq 0 ]
    executed 1 "cluster lost no write while its machines failed"
}

# Checks that the same seeds give the same runs, with --all in two builds, and that more seeds pass.
# These seeds are fixed, so they do not replace `cargo xtask campaign`, which tries others.
stage_swarm() {
    local swarm=(sim swarm --output json) first second
    first=$("$BINARY" "${swarm[@]}" --seeds 30 | swarm_hash)
    second=$("$TARGET/debug/quorate" "${swarm[@]}" --seeds 30 | swarm_hash)
    echo "30 seeds: $first in one run, $second in another"
    [ -n "$first" ]
    [ "$first" = "$second" ]
    local replicas layer2 reads MAY_MISS
    MAY_MISS=$(sample yes no)
    # The tests run the first 150 seeds, and check that rare situations are reached.
    replicas=$(run_seeds --first-seed "$(sample 150 30)" \
        --seeds "${QUORATE_SWARM_SEEDS:-$(sample 130 700)}" |
        tee -a /dev/stderr | count_after executed)
    layer2=$(run_simulator layer2 --seeds "$(sample 40 120)" |
        tee -a /dev/stderr | count_after executed)
    reads=$(MAY_MISS=yes run_seeds --mix reads --seeds "$(sample 40 100)" |
        tee -a /dev/stderr | count_after executed)
    executed $((replicas + layer2 + reads)) "seeds, $layer2 of them with layer 2"
}

# Simulates twins (replicas that run twice), faulty disks and Byzantine service instances more
# often than the default mix does.
stage_twins() {
    local mix passed count=0 MAY_MISS
    MAY_MISS=$(sample yes no) # A small sample need not reach every rare situation.
    for mix in twins disks copies; do
        passed=$(run_seeds --mix $mix --seeds "$(sample 60 250)" |
            tee -a /dev/stderr | count_after executed)
        count=$((count + passed))
    done
    executed $count "seeds with twins, faulty disks or Byzantine instances"
}

# Simulates the other engines and mixes: an eighth of these seeds, or with --all each of them.
stage_engines() {
    local engine mix number passed count=0 MAY_MISS
    MAY_MISS=$(sample yes no)
    while read -r engine mix number; do
        number=$(sample $(((number + 7) / 8)) "$number")
        passed=$(run_seeds --engine "$engine" --mix "$mix" --seeds "$number" < /dev/null |
            tee -a /dev/stderr | count_after executed)
        count=$((count + passed))
    done << 'PLANS'
dqpbft swarm 200
dqpbft copies 100
dqpbft leaders 100
linear-pbft swarm 100
linear-dqpbft swarm 100
hybster swarm 200
dqhybster swarm 60
linear-hybster swarm 60
destiny swarm 100
steward swarm 100
ring swarm 300
dqpbft reads 20
hybster reads 20
steward reads 8
ring reads 20
pbft members 150
dqpbft members 50
pbft splits 20
dqpbft splits 6
linear-pbft splits 8
linear-dqpbft splits 6
ring members 30
ring splits 10
steward members 20
hybster members 60
destiny members 30
pbft outbox 100
hybster outbox 25
ring outbox 25
pbft burst 80
dqpbft burst 40
steward burst 16
PLANS
    [ "${ALL:-no}" = no ] || run_large_seeds
    executed $count "seeds"
}

# Large clusters fill their links with votes alone. The last seed is one in which they do.
run_large_seeds() {
    local replicas engine MAY_MISS=yes
    for replicas in 19 22 25 28 31; do
        run_seeds --replicas $replicas --first-seed $((replicas * 10)) --seeds 10
    done
    for engine in pbft linear-pbft; do
        run_seeds --engine $engine --replicas 31 --first-seed 9606002 --seeds 1
    done
}

run_seeds() { run_simulator swarm "$@"; }

# Runs seeds, which must all pass, and prints their number. It returns errors explicitly, because
# `set -e` has no effect inside a command substitution.
run_simulator() {
    "$BINARY" sim "$@" --output json 2> "$LOGS/seeds.stderr" |
        tee "$LOGS/seeds.json" | grep -v '"event":"progress"' ||
        { cat "$LOGS/seeds.stderr"; return 1; }
    cat "$LOGS/seeds.stderr"
    if grep -q "^warning: no seed reached" "$LOGS/seeds.stderr"; then
        [ "${MAY_MISS:-no}" = yes ] || return 1
    fi
    executed "$(sed -n '/"event":"done"/s/.*"seeds":\([0-9]*\).*/\1/p' "$LOGS/seeds.json")" "seeds"
}

# count_after WORD: prints N from the last input line that starts with `WORD: N`.
count_after() { sed -n "s/^$1: \([0-9]*\).*/\1/p" | tail -1; }

# Prints the hash of all runs, from a swarm's last line.
swarm_hash() { sed -n 's/.*"event":"done".*"hash":"\([0-9a-f]*\)".*/\1/p'; }

# Crashes one replica after each of its steps, once as a process crash and once as a power failure.
# The tests visit a sample of these points.
stage_crashes() {
    "$TARGET/release/quorate" sim crash-points --one-in 1 --output json |
        tee "$LOGS/crashes.json"
    "$TARGET/release/quorate" sim crash-points --engine dqpbft --one-in 10 \
        --output json | tee -a "$LOGS/crashes.json"
    executed "$(sed -n 's/.*"crashes":\([0-9]*\),"event":"done".*/\1/p' "$LOGS/crashes.json" |
        awk '{sum += $1} END {print sum}')" "crashes recovered from"
}

# Draws the DQBFT paper's figures for its smallest cluster.
stage_figures() {
    rm -rf "$LOGS/figures"
    "$BINARY" sim figure dqbft-paper --replicas 19 --out "$LOGS/figures"
    executed "$(find "$LOGS/figures" -name '*.svg' | wc -l)" "charts drawn"
}

# Checks that every seeded bug is still found.
stage_bugs() {
    cargo xtask bugs 2>&1 | tee "$LOGS/bugs-found.log"
    executed "$(count_after bugs < "$LOGS/bugs-found.log")" "seeded bugs found"
}

has_target() {
    rustup target list --installed | grep -x "$1" || flock "$LOGS/rustup.lock" rustup target add "$1"
}

stage_wasm() {
    local triple=wasm32-unknown-unknown
    has_target $triple || skipped "the target $triple cannot be installed"
    CARGO_TARGET_DIR=$LOGS/check run_cargo build --locked --package quorate-proof --target $triple
    executed "$ARTIFACTS" "units built for wasm"
}

# Checks the types for the platforms on which no test runs. A check links nothing, so `true` can
# stand in for a cross compiler.
stage_platforms() {
    local triple
    for triple in aarch64-apple-darwin aarch64-unknown-linux-gnu; do
        has_target $triple || skipped "the target $triple cannot be installed"
        TARGET_CC=true TARGET_AR=true CARGO_TARGET_DIR=$LOGS/platforms \
            run_cargo check --locked --package quorate-cli --target $triple
    done
    executed 2 "other platforms checked"
}

# Compares the instruction counts of the pipeline's hot stages with the recorded ones.
stage_instructions() {
    command -v valgrind > /dev/null || install_package valgrind
    cargo xtask instructions --built | tee "$LOGS/instructions-counted.log"
    ! grep -q '^skipped: ' "$LOGS/instructions-counted.log" ||
        skipped "the recorded counts are those of another compiler"
    executed "$(sed -n 's/^instructions: \([0-9]*\) stages$/\1/p' "$LOGS/instructions-counted.log")" \
        "stages counted"
}

stage_musl() {
    local triple=x86_64-unknown-linux-musl
    has_target $triple || skipped "the target $triple cannot be installed"
    command -v musl-gcc > /dev/null || install_package musl-tools ||
        skipped "musl-gcc cannot be installed"
    unoptimised cargo xtask musl
    "$TARGET/$triple/release/quorate" version
    executed 1 "static binary built"
}

# Finds promtool, or else unpacks it. Installing the package would also start a server.
has_promtool() {
    local dir=$LOGS/promtool
    PATH=$PATH:$dir/usr/bin
    command -v promtool > /dev/null && return
    mkdir -p "$dir"
    # Older distributions have it in the server's package.
    (cd "$dir" && flock "$LOGS/apt.lock" apt-get update -q &&
        { apt-get download -q promtool || apt-get download -q prometheus; } &&
        dpkg-deb --extract ./*.deb .) && command -v promtool > /dev/null
}

# Validates the deployment examples with systemd, Docker and promtool, as far as they are
# available. A test also checks their syntax, without these tools.
stage_deploy() {
    local count=0 units="$LOGS/units"
    if command -v systemd-analyze > /dev/null; then
        rm -rf "$units" && mkdir -p "$units"
        # A build machine has neither the binary nor the user.
        for unit in examples/deploy/systemd/*.{service,timer}; do
            sed 's#/usr/local/bin/quorate#/bin/true#; /^\(User\|Group\)=/d' "$unit" \
                > "$units/$(basename "$unit")"
        done
        # systemd only warns about a setting that it ignores, so treat any output as a failure.
        systemd-analyze verify --man=no "$units"/*.{service,timer} 2>&1 | tee "$units/output"
        [ ! -s "$units/output" ]
        count=$((count + $(ls "$units"/*.service "$units"/*.timer | wc -l)))
    else
        echo "left out: the units, because systemd-analyze is not installed"
    fi
    if docker compose version > /dev/null 2>&1; then
        docker compose --file examples/deploy/compose.yaml config --quiet
        docker compose --file examples/deploy/compose.yaml \
            --file examples/deploy/compose.namespaces.yaml config --quiet
        count=$((count + 2))
    else
        echo "left out: the compose files, because docker compose is not installed"
    fi
    if has_promtool; then
        promtool check config examples/deploy/prometheus/prometheus.yml
        promtool test rules examples/deploy/prometheus/quorate.rules.test.yaml
        count=$((count + 2))
    else
        echo "left out: the alerts, because promtool cannot be installed"
    fi
    [ $count -gt 0 ] || skipped "no validator is installed"
    executed $count "deployment examples validated"
}

# Runs one round of each slow test. This happens only before a release, because `tests`, `comet` and
# `situations` run shorter versions. It skips tests that only measure, that repeat `tests`, `swarm`
# or `engines`, or that try every value of every byte. Run `cargo xtask slow` for those.
stage_slow() {
    local skip=()
    for name in cost_of is_measured a_hundred_writes a_thousand_seeds every_byte for_long_; do
        skip+=(--without "$name")
    done
    [ ! -x "$COMETBFT" ] || export QUORATE_COMETBFT=$COMETBFT
    QUORATE_KILL_SECONDS=1 QUORATE_SECOND_OPINIONS=required cargo xtask slow "${skip[@]}" 2>&1 |
        tee "$LOGS/slow-passed.log"
    # Use xtask's total, because a test binary's summary may share a line with cargo's output.
    executed "$(sed -n 's/^slow: \([0-9]*\) passed$/\1/p' "$LOGS/slow-passed.log" | tail -1)" \
        "slow tests passed"
}

stage_fuzz() {
    cargo +nightly --version || skipped "there is no nightly toolchain"
    cargo +nightly fuzz --version || cargo install --quiet --locked --debug cargo-fuzz ||
        skipped "cargo-fuzz cannot be installed"
    # The seed is fixed, so that a failure comes from the change. .ci/fuzz/smoke uses random seeds.
    local seconds=${QUORATE_FUZZ_SECONDS:-2} count=0 target
    local options=(--fuzz-dir .ci/fuzz --codegen-units 16)
    cargo +nightly fuzz run "${options[@]}" seeds # This writes the targets' first inputs.
    for target in $(cargo +nightly fuzz list --fuzz-dir .ci/fuzz | grep -vx seeds); do
        echo "repeat: cargo +nightly fuzz run ${options[*]} $target --" \
            "-seed=1 -max_total_time=$seconds"
        cargo +nightly fuzz run "${options[@]}" "$target" -- \
            -seed=1 -max_total_time="$seconds" -verbosity=0
        count=$((count + 1))
    done
    executed "$count" "targets fuzzed for $seconds s each"
}
