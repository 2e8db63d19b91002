"""A server on all cores with --dir serves valkey-benchmark, is killed under load, recovers every acknowledged write and serves again."""

import csv
import os
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from judge.commands import wait_loaded
from judge.polling import NO_TIMEOUT, wait_strictly
from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

BENCHMARK = Path(os.environ["VALKEY_SERVER"]).with_name("valkey-benchmark")
READERS: dict[bytes, list[str]] = {
    b"string": ["GET"], b"list": ["LRANGE", "0", "-1"], b"set": ["SMEMBERS"], b"hash": ["HGETALL"],
    b"zset": ["ZRANGE", "0", "-1", "WITHSCORES"], b"stream": ["XRANGE", "-", "+"],
}
COUNTERS = [f"counter:{number:012}" for number in range(200)]


def benchmark(server: Server, *arguments: str) -> list[str]:
    return [str(BENCHMARK), "-h", "127.0.0.1", "-p", str(server.port), "-c", "20", "-P", "5", "-r", str(len(COUNTERS)), "--csv", *arguments]


def run_default_tests(server: Server) -> None:
    """valkey-benchmark exits with an error on any error reply."""
    output = subprocess.check_output(benchmark(server, "-n", "1000"), text=True)
    tests = {row["test"].split()[0] for row in csv.DictReader(output.splitlines())}
    assert tests >= {"SET", "GET", "INCR", "LPUSH", "SADD", "HSET", "ZADD", "MSET", "XADD"}, output


def contents(server: Server) -> dict[bytes, Any]:
    values = {}
    with server.client() as client:
        client.call("HELLO", 3)
        for key in client.call("KEYS", "*"):
            kind = client.call("TYPE", key)
            command, *arguments = READERS[kind]
            value = client.call(command, key, *arguments)
            values[key] = sorted(value) if kind == b"set" else value
    return values


def counters(server: Server) -> list[int]:
    with server.client() as client:
        client.call("SELECT", 1)
        return [int(value or 0) for value in client.call("MGET", *COUNTERS)]


def kill_under_load(server: Server) -> list[int]:
    """Increments counters in database 1. Returns values read just before the kill, which are durable because a client saw them."""
    command = benchmark(server, "--dbnum", "1", "-n", "10000000", "-t", "incr")
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as load:

        def enough_increments() -> list[int] | None:
            seen = counters(server)
            if sum(seen) >= 5000:
                return seen
            assert load.poll() is None, "valkey-benchmark ended before the kill"
            return None

        try:
            seen = wait_strictly("5000 increments", enough_increments, NO_TIMEOUT)
            server.kill()
            return seen
        finally:
            load.kill()


def crash_under_benchmark() -> None:
    with tempfile.TemporaryDirectory() as directory, Server([COREWHEEL, "server"], extra=["--dir", directory]) as server:
        wait_loaded(server)
        run_default_tests(server)
        before = contents(server)
        assert len(before) > len(COUNTERS)
        seen = kill_under_load(server)
        server.start()
        wait_loaded(server)
        assert contents(server) == before, "database 0 changed across the restart"
        assert all(now >= then for now, then in zip(counters(server), seen, strict=True)), "increments were lost"
        run_default_tests(server)
    print(f"{len(before)} keys and {sum(seen)} increments survived kill -9")


if __name__ == "__main__":
    run_functions([crash_under_benchmark])
