# shellcheck shell=bash
# Installs the tools and peer servers that the checks need. Source it from the repository root.

export DEBIAN_FRONTEND=noninteractive PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_ROOT_USER_ACTION=ignore CARGO_TERM_COLOR=never
TOOLS=$PWD/target/tools
COMPILER=$PWD/ci/lib/compiler
# Concurrent installations wait for these locks, because the package managers fail if their own are taken.
APT_LOCK=/run/lock/corewheel-apt
CONDA_LOCK=/run/lock/corewheel-conda
# Most modules of a Python package are never imported, so compiling them all on installation is wasted.
export PIP_COMPILE=0
# The scripts import the test harness, ci/judge.
export PYTHONPATH=$PWD/ci
export REDIS_PY=redis==8.2.1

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
    # Another program, such as unattended-upgrades, may hold dpkg's lock.
    flock "$APT_LOCK" apt-get -qq -o DPkg::Lock::Timeout=600 install -y --no-install-recommends "${missing[@]}"
}

# conda_install NAME VERSION [OTHER...]: installs a conda-forge package into $TOOLS/NAME.
conda_install() {
    if compgen -G "$TOOLS/$1/conda-meta/$1-$2-*.json" >/dev/null; then return; fi
    command -v micromamba >/dev/null || die "micromamba is required to install $1 from conda-forge"
    flock "$CONDA_LOCK" micromamba create -y -q -p "$TOOLS/$1" -c conda-forge "$1==$2" "${@:3}"
}

# pip_install NAME REQUIREMENT...: installs into the virtual environment $TOOLS/NAME.
pip_install() {
    [ -x "$TOOLS/$1/bin/pip" ] || python3 -m venv "$TOOLS/$1"
    "$TOOLS/$1/bin/pip" install --quiet "${@:2}"
}

# Node.js is a prerequisite, like Rust: Debian's package is too old.
require_node() {
    node --eval 'process.exit(parseInt(process.versions.node) >= 26 ? 0 : 1)' || die "Node.js 26 or later is required"
}

# npm_install DIRECTORY: installs a package's development tools.
npm_install() {
    require_node
    # The lock lets concurrent sections share a package.
    (cd "$1" && flock package.json npm install --no-audit --no-fund --no-package-lock)
}

# Go compiles its standard library on first use, which is quicker without optimization.
install_go_and_java() {
    command -v javac >/dev/null || apt_install default-jdk-headless
    conda_install go-nocgo 1.26.3
    export PATH=$TOOLS/go-nocgo/bin:$PATH CGO_ENABLED=0 GOTOOLCHAIN=local GOFLAGS=-gcflags=all=-N
}

# RSTMDB_BIN names a directory that already holds `rstmdb` and `rstmdb-cli`.
install_rstmdb() {
    [ -n "${RSTMDB_BIN:-}" ] || cargo install --quiet --root "$TOOLS/rstmdb" --target-dir "$TOOLS/rstmdb/build" rstmdb@0.3.0 rstmdb-cli@0.3.0
    export PATH=${RSTMDB_BIN:-$TOOLS/rstmdb/bin}:$PATH
}

install_basics() {
    apt_install build-essential curl e2fsprogs iproute2 libseccomp2 openssl pkg-config python3-venv rsync util-linux
    echo "$(rustc --version), $(uname -sr), $(nproc) CPUs"
}

# Redis 7.0 from Debian is the reference server. Redis 8 and Valkey stay off PATH because both provide a `redis-server`.
install_peers() {
    apt_install redis-server redis-tools
    [ -n "${REDIS8_SERVER:-}" ] || conda_install redis-server 8.8.0
    [ -n "${VALKEY_SERVER:-}" ] || conda_install valkey-server 9.1.0
    use_peers
    mkdir -p target/peers/bin
    ln -sf "$(dirname "$VALKEY_SERVER")"/valkey-{server,cli,benchmark} target/peers/bin/
}

use_peers() {
    export REDIS7_SERVER=${REDIS7_SERVER:-/usr/bin/redis-server}
    export REDIS8_SERVER=${REDIS8_SERVER:-$TOOLS/redis-server/bin/redis-server}
    export VALKEY_SERVER=${VALKEY_SERVER:-$TOOLS/valkey-server/bin/valkey-server}
}

# Runs a cargo command with Clippy as the compiler of our crates. A separate `cargo clippy` would process every crate a second time.
# No lint stops the build; the section `clippy` fails on each of them.
with_clippy() {
    RUSTC_WORKSPACE_WRAPPER=$COMPILER CLIPPY_ARGS=--cap-lints=warn "$@"
}

# build_release COMMIT WORKSPACE...: builds the programs of an earlier release from the Git history, into target/releases/COMMIT.
# They are unoptimized, which builds faster.
build_release() {
    local workspace programs=$PWD/target/releases/$1
    local source=$programs.source
    [ ! -d "$programs" ] || return 0
    mkdir -p "$source/programs"
    git archive "$1" | tar -x -C "$source"
    for workspace in "${@:2}"; do
        CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
            cargo build --locked --bin 'corewheel*' --manifest-path "$source/$workspace/Cargo.toml" --target-dir "$source/target"
    done
    cp "$source"/target/debug/corewheel* "$source/programs"
    mv "$source/programs" "$programs"
    rm -rf "$source"
}
