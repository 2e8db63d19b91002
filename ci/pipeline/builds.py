"""Jobs that compile Rust, and the programs that tests run."""

import os
import shlex

from . import tools
from .job import Job, Kind

BUILD_TIMEOUT_S = 3 * 3600
# Cargo succeeds even if a filter matches no test.
SOME_TESTS_PASSED = r"^test result: ok\. [1-9]"

# What to give `cargo test` for each workspace. For the server, that makes the README's command, with two more crates optimized.
WORKSPACES = {
    "server": "--locked --config ci/pipeline/optimize.toml",
    "sql": "--locked --manifest-path sql/Cargo.toml",
    "connect": "--locked --manifest-path connect/Cargo.toml",
    "operator": "--locked --manifest-path packaging/operator/Cargo.toml",
    "sdk": "--locked --manifest-path sdk/rust/Cargo.toml",
    "xtask": "--locked --package xtask",
}


def build(name: str, command: str, *needs: Job) -> Job:
    return Job(name, command, (tools.BASICS, *needs), Kind.BUILD, timeout_s=BUILD_TIMEOUT_S)


def development_build(workspace: str) -> Job:
    """One compilation serves Clippy, the Rust tests and the scripts."""
    # libclang generates the bindings to PostgreSQL's parser.
    needs = [tools.LIBCLANG] if workspace == "sql" else []
    return build(f"build/{workspace}", f"with_clippy cargo build --keep-going --bins --tests {WORKSPACES[workspace]}", *needs)


def without_warnings(built: Job) -> Job:
    """Cargo repeats the warnings of a finished build. A separate job reports them, so that they do not keep the tests from running."""
    name = built.name.replace("build/", "clippy/")
    return Job(name, built.command, (built,), Kind.BUILD, forbids_output=r"^warning: .* generated \d+ warning.*")


def cargo_test(name: str, workspace: str, arguments: str = "", variables: str = "") -> Job:
    command = f"{variables} with_clippy cargo test --no-fail-fast {WORKSPACES[workspace]} {arguments}".strip()
    return Job(name, command, (development_build(workspace),), requires_output=SOME_TESTS_PASSED, timeout_s=3600)


def program(name: str, built: Job, profile: str = "debug") -> Job:
    """Sets the program's variable, such as COREWHEEL_SQL. If the caller has set it, that file is used and nothing is built."""
    variable = name.upper().replace("-", "_")
    # A later build does not replace a copy. Each has its own directory, because the server starts programs that it finds beside itself.
    copy = f"target/ci/programs/{name}/{name}"
    provides = f'export {variable}="$PWD/{copy}"'
    prebuilt = os.environ.get(variable)
    if not prebuilt:
        return Job(f"programs/{name}", f"install -C -D target/{profile}/{name} {copy}", (built,), Kind.SETUP, provides)
    if not (os.path.isfile(prebuilt) and os.access(prebuilt, os.X_OK)):
        raise FileNotFoundError(f"{variable}={prebuilt} is not an executable file")
    path = shlex.quote(os.path.abspath(prebuilt))
    command = f"echo SKIP build: testing {path}\ninstall -C -D {path} {copy}"
    return Job(f"programs/{name}", command, (), Kind.SETUP, provides)


def sql_program() -> Job:
    return program("corewheel-sql", development_build("sql"))
