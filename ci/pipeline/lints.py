"""Checks that read the sources and start no server."""

from . import builds, tools
from .job import Job, Kind

MANIFESTS = {"server": ".", "sql": "sql", "connect": "connect", "operator": "packaging/operator", "sdk": "sdk/rust"}
SHELL_FILES = "grep -rlIE '^#(!.*(bash|/sh)$| shellcheck shell=)' --exclude-dir={node_modules,target} .ci ci packaging sdk"
PYTHON_FILES = (
    r"find . \( -name target -o -name node_modules -o -name '.?*' \) -prune -o -name '*.py' -printf '%P\n'"
    " | grep -vxFf ci/lint/exempt.txt | sort"
)


def lint(name: str, command: str, *needs: Job) -> Job:
    return Job(name, command, needs, Kind.SETUP)


def rust() -> list[Job]:
    compiled = [builds.development_build(workspace) for workspace in builds.WORKSPACES]
    xtask = builds.development_build("xtask")
    return [
        *map(builds.without_warnings, compiled),
        # In a workspace's root, this covers its members. `--all` would repeat the server's crates for each workspace that uses one.
        *(lint(f"format/{name}", f"cd {folder}\ncargo fmt --check") for name, folder in MANIFESTS.items()),
        builds.build("tidy/rules", "with_clippy cargo xtask tidy", xtask),
    ]


def scripts() -> list[Job]:
    python = tools.python("lint", "ruff==0.17.9", "mypy==2.5.0", '"$REDIS_PY"', "-r ci/sql/requirements.txt")
    shellcheck = tools.tool("shellcheck", "apt_install shellcheck")
    return [
        lint("scripts/shellcheck", f"{SHELL_FILES} | xargs shellcheck -x", shellcheck),
        lint("scripts/actionlint", "actionlint .github/workflows/*.yml", tools.conda("actionlint", "1.7.12"), shellcheck),
        lint("scripts/versions", "python3 ci/package/version.py"),
        lint("scripts/syntax", "python3 -m compileall -q ci"),
        lint("scripts/ruff", f"{PYTHON_FILES} | xargs ruff check --no-cache --config ci/lint/ruff.toml", python),
        lint("scripts/mypy", f"{PYTHON_FILES} | xargs mypy --config-file ci/lint/mypy.ini", python),
        lint("scripts/console", "npm --prefix gateway/console run check", tools.CONSOLE),
        lint("scripts/eslint", "gateway/console/node_modules/.bin/eslint --config gateway/console/eslint.config.js ci", tools.CONSOLE),
    ]


def sdks() -> list[Job]:
    """The other sections cover the SDKs for Python and Rust."""
    java_files = "sdk/java/src/{.,io/corewheel}/*.java sdk/java/tests/*.java"
    return [
        lint("sdk_lints/typescript", "npm --prefix sdk/typescript run check", tools.TYPESCRIPT),
        lint("sdk_lints/gofmt", "gofmt -l sdk/go | diff /dev/null -", tools.GO_AND_JAVA),
        lint("sdk_lints/go", "go vet -C sdk/go", tools.GO_AND_JAVA),
        lint("sdk_lints/java", f"rm -rf target/ci/java\njavac -Xlint:all -Werror -d target/ci/java {java_files}", tools.GO_AND_JAVA),
    ]


def dependencies() -> list[Job]:
    cargo_deny = tools.conda("cargo-deny", "0.19.0")
    jobs = []
    for name, folder in MANIFESTS.items():
        check = f"cargo-deny --manifest-path {folder}/Cargo.toml --all-features check --config deny.toml"
        jobs.append(lint(f"dependencies/{name}", f"{check} --allow license-exception-not-encountered bans licenses sources", cargo_deny))
    return [*jobs, lint("advisories/all", f"bash ci/lint/advisories {' '.join(MANIFESTS.values())}", cargo_deny)]
