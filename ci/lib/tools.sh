# shellcheck shell=bash
# Installs the tools and peer servers that the checks need. Source it from the repository root.

export DEBIAN_FRONTEND=noninteractive PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore CARGO_TERM_COLOR=never
TOOLS=$PWD/target/tools
# Concurrent installations wait for this lock, because apt fails if its own is taken.
APT_LOCK=/run/lock/corewheel-apt
# Most modules of a Python package are never imported, so compiling them all on installation is wasted.
export PIP_COMPILE=0
export REDIS_PY=${REDIS_PY:-redis==8.2.1}

die() {
    echo "error: $*" >&2
    exit 1
}

apt_install() {
    local package missing=()
    for package in "$@"; do
        [ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
    done
    [ "${#missing[@]}" -gt 0 ] || return 0
    # An unreachable third-party source fails the update, but not necessarily the installation.
    flock "$APT_LOCK" apt-get -qq update || true
    flock "$APT_LOCK" apt-get -qq install -y --no-install-recommends "${missing[@]}"
}

# conda_install NAME VERSION [OTHER...]: installs a conda-forge package into $TOOLS/NAME.
conda_install() {
    if compgen -G "$TOOLS/$1/conda-meta/$1-$2-*.json" >/dev/null; then return; fi
    command -v micromamba >/dev/null || die "micromamba is required to install $1 from conda-forge"
    micromamba create -y -q -p "$TOOLS/$1" -c conda-forge "$1==$2" "${@:3}"
}

# pip_install NAME REQUIREMENT...: installs into the virtual environment $TOOLS/NAME.
pip_install() {
    [ -x "$TOOLS/$1/bin/pip" ] || python3 -m venv "$TOOLS/$1"
    "$TOOLS/$1/bin/pip" install --quiet "${@:2}"
}

# npm_install DIRECTORY: installs a package's development tools.
npm_install() {
    command -v npm >/dev/null || apt_install nodejs npm
    # The lock lets concurrent sections share a package.
    (cd "$1" && flock package.json npm install --no-audit --no-fund --no-package-lock)
}

# npm_run DIRECTORY SCRIPT: runs one of a package's scripts.
npm_run() {
    npm_install "$1" && (cd "$1" && npm run "$2")
}

# Go compiles its standard library on first use, which is quicker without optimization.
install_go_and_java() {
    command -v javac >/dev/null || apt_install default-jdk-headless
    conda_install go-nocgo 1.24.13
    export PATH=$TOOLS/go-nocgo/bin:$PATH CGO_ENABLED=0 GOTOOLCHAIN=local GOFLAGS=-gcflags=all=-N
}

# RSTMDB_BIN names a directory that already holds `rstmdb` and `rstmdb-cli`.
install_rstmdb() {
    [ -n "${RSTMDB_BIN:-}" ] || cargo install --quiet --root "$TOOLS/rstmdb" --target-dir "$TOOLS/rstmdb/build" rstmdb@0.3.0 rstmdb-cli@0.3.0
    export PATH=${RSTMDB_BIN:-$TOOLS/rstmdb/bin}:$PATH
}

# Redis 7.0 from Debian is the reference server. Redis 8 and Valkey stay off PATH because both provide a `redis-server`.
install_peers() {
    apt_install redis-server redis-tools
    [ -n "${REDIS8_SERVER:-}" ] || conda_install redis-server 8.8.0
    [ -n "${VALKEY_SERVER:-}" ] || conda_install valkey-server 9.1.0
    export REDIS7_SERVER=${REDIS7_SERVER:-/usr/bin/redis-server}
    export REDIS8_SERVER=${REDIS8_SERVER:-$TOOLS/redis-server/bin/redis-server}
    export VALKEY_SERVER=${VALKEY_SERVER:-$TOOLS/valkey-server/bin/valkey-server}
    mkdir -p target/peers/bin
    ln -sf "$(dirname "$VALKEY_SERVER")"/valkey-{server,cli,benchmark} target/peers/bin/
}

# Compares with the baseline for a debug or a release build. A prebuilt binary is judged by its path.
check_instruction_counts() {
    local build=release
    if [[ ${PREBUILT:-$COREWHEEL} == */debug/* ]]; then build=debug; fi
    apt_install valgrind
    python3 ci/perf/request_instructions.py "$COREWHEEL" --baseline "$build"
}

# Sets up the machine, and sets COREWHEEL and SERVER to the binary under test: by default, the one in target/$PROFILE_DIR.
prepare() {
    command -v cargo >/dev/null || PATH=$HOME/.cargo/bin:$PATH
    command -v cargo >/dev/null || die "cargo is required; install Rust first"
    apt_install build-essential curl e2fsprogs libseccomp2 openssl pkg-config python3-venv shellcheck
    install_peers
    # These only pay off across builds. Local runs keep them, so that they share dependencies with a plain `cargo test`.
    if [ -n "${CI:-}" ]; then export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false; fi

    PREBUILT=${COREWHEEL:-}
    COREWHEEL=$PWD/target/$PROFILE_DIR/corewheel
    if [ -n "$PREBUILT" ]; then
        [ -x "$PREBUILT" ] || die "COREWHEEL=$PREBUILT is not an executable file"
        # The checks expect the name `corewheel`, and a copy is not replaced by a later build.
        COREWHEEL=$PWD/target/ci/bin/corewheel
        install -C -D "$PREBUILT" "$COREWHEEL"
    fi
    export COREWHEEL SERVER="$COREWHEEL server"
    echo "$(rustc --version), $(uname -sr), $(nproc) CPUs"
}

# Runs a cargo command with Clippy as the compiler of our crates. A separate `cargo clippy` would process every crate a second time.
with_clippy() {
    RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings "$@"
}

sql_cargo() {
    # It generates the bindings to PostgreSQL's parser.
    apt_install libclang-dev
    with_clippy cargo "$@" --locked --workspace --manifest-path sql/Cargo.toml
}

# Sets COREWHEEL_SQL to an unoptimized build of the SQL server, unless it already names a binary.
build_sql() {
    [ -n "${COREWHEEL_SQL:-}" ] || sql_cargo build --all-targets
    export COREWHEEL_SQL=${COREWHEEL_SQL:-$PWD/sql/target/debug/corewheel-sql}
}

# Sets COREWHEEL_CONNECT to a release build of the connectors, unless it already names a binary.
build_connect() {
    [ -n "${COREWHEEL_CONNECT:-}" ] || cargo build --release --locked --manifest-path connect/Cargo.toml
    export COREWHEEL_CONNECT=${COREWHEEL_CONNECT:-$PWD/connect/target/release/corewheel-connect}
}
