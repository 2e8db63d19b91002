"""Runs memccapable and the client libraries of four languages against the memcached port."""

import itertools
import subprocess
from pathlib import Path

from judge.memcached import cache, original
from judge.ports import LOOPBACK
from judge.suite import run_functions

CLIENTS = Path(__file__).with_name("clients")
PASSWORD = "a secret"
# Debian's libraries are for its own Python.
PYTHON = "/usr/bin/python3"


def run(*command: object) -> str:
    done = subprocess.run(list(map(str, command)), capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def run_client(interpreter: str, script: str, *protocols: str, has_login: bool = True) -> None:
    """A script takes a port, a protocol and optionally the password of `default`, and prints `ok`."""
    # memcached shows that the script's expectations are right.
    with original() as (_, original_port), cache() as (_, own_port):
        for port, protocol in itertools.product((original_port, own_port), protocols):
            assert (output := run(interpreter, CLIENTS / script, port, protocol)) == "ok\n", (port == own_port, output)
    if has_login:
        with cache("--requirepass", PASSWORD) as (_, port):
            assert run(interpreter, CLIENTS / script, port, "binary", PASSWORD) == "ok\n"


def memccapable() -> None:
    with cache() as (_, port):
        output = run("memccapable", "-h", LOOPBACK, "-p", port, "-t", 30)
    assert output.count("[pass]") == 54, output


def pymemcache() -> None:
    run_client(PYTHON, "python.py", "pymemcache", has_login=False)


def pylibmc() -> None:
    run_client(PYTHON, "python.py", "text", "binary")


def dalli() -> None:
    run_client("ruby", "dalli.rb", "binary")


def php() -> None:
    run_client("php", "memcached.php", "text", "binary")


def memjs() -> None:
    run_client("node", "memjs.cjs", "binary")


if __name__ == "__main__":
    run_functions([memccapable, pymemcache, pylibmc, dalli, php, memjs])
