# shellcheck shell=bash
# Replaces the shell with ci/pipeline, which gets the arguments.

ci=$(realpath "$(dirname "${BASH_SOURCE[0]}")/..")
# shellcheck source=ci/lib/tools.sh
source "$ci/lib/tools.sh"
command -v cargo >/dev/null || PATH=$HOME/.cargo/bin:$PATH
command -v cargo >/dev/null || die "cargo is required; install Rust first"
command -v python3 >/dev/null || apt_install python3
PYTHONPATH=$ci exec python3 -m pipeline "$@"
