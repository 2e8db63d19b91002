#!/usr/bin/env python3
"""A kernel that refuses io_uring, as most container runtimes have it: epoll serves, says why, and keeps what it acknowledged.

    python3 ci/conformance/forbidding.py --server "target/release/corewheel server"

The profile that we give to containers lets everything through that a server, its log and its gateway need, io_uring among it. Every other
suite runs under the same filter by `python3 ci/judge/confined.py bash ci/conformance/run`.
"""

import argparse
import ctypes
import errno
import os
import shlex
import sys
import tempfile
import time
import urllib.error
import urllib.request

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge.server import Server

ROOT = os.path.normpath(os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", ".."))
CONFINED = f"{shlex.quote(sys.executable)} {os.path.join(ROOT, 'ci', 'judge', 'confined.py')}"
PROFILE = os.path.join(ROOT, "packaging", "docker", "seccomp.json")
SECONDS_MAX = 30.0
KEYS = 500


def facts(client):
    return dict(line.split(":", 1) for line in client.call("INFO", "everything").decode().splitlines() if ":" in line)


def serves(command, cores, is_refused):
    """Writes on all cores, is killed, and has everything when it is started again. Which interface it used."""
    with tempfile.TemporaryDirectory(prefix="corewheel-forbidding-") as folder:
        server = Server(command, cores=cores, extra=["--dir", folder, "--durability", "batch"])
        with server:
            ready(server)
            with server.client() as client:
                told = facts(client)
                for number in range(KEYS):
                    reply = client.call("SET", f"key:{number}", "x" * number)
                    assert reply == b"OK", f"{reply!r}\n{server.log()}"
                assert client.call("DBSIZE") == KEYS
            server.kill()
            server.start()
            ready(server)
            with server.client() as client:
                assert [client.call("STRLEN", f"key:{number}") for number in range(KEYS)] == list(range(KEYS))
    assert (told["io_backend"] == "epoll") == is_refused == (told["io_stepped_down"] != "none"), told["io_stepped_down"]
    return told["io_backend"]


def ready(server):
    """Until it has loaded its data. The gateway, which tells, is a process of its own, and begins a moment after the server."""
    until = time.monotonic() + SECONDS_MAX
    while True:
        try:
            with urllib.request.urlopen(f"http://127.0.0.1:{server.port + 2000}/readyz", timeout=SECONDS_MAX):
                return
        except (OSError, urllib.error.URLError):
            assert time.monotonic() < until, f"timed out waiting for readiness:\n{server.log()}"
            time.sleep(0.02)


def has_io_uring():
    """Whether this machine allows it at all. Without a place for its answer the kernel gets no further than that."""
    library = ctypes.CDLL(None, use_errno=True)
    library.syscall(425, 1, None)
    return ctypes.get_errno() == errno.EFAULT


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--server", default="target/release/corewheel server")
    parser.add_argument("--cores", default="0")
    options = parser.parse_args()
    refused = serves(f"{CONFINED} {options.server}", options.cores, True)
    allowed = serves(f"{CONFINED} --profile {PROFILE} {options.server}", options.cores, not has_io_uring())
    print(f"forbidding: {refused} where io_uring is refused, {allowed} under our profile")


if __name__ == "__main__":
    main()
