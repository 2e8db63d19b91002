"""The CPUs of a real server's threads, and the memory that each shard adds."""

import contextlib
import os
import tempfile
from collections import defaultdict
from pathlib import Path

from judge.polling import wait_for
from judge.program import resp_server
from judge.server import Server
from judge.suite import run_functions

CPUS = set(range(os.cpu_count() or 1))


def cpus_by_thread(server: Server) -> dict[str, list[set[int]]]:
    """The affinity of each thread, by its name without a number."""
    found = defaultdict(list)
    for task in Path(f"/proc/{server.pid}/task").iterdir():
        with contextlib.suppress(OSError):  # The thread has ended.
            name = (task / "comm").read_text().strip().rstrip("-0123456789")
            found[name].append(os.sched_getaffinity(int(task.name)))
    return found


def disk_threads_leave_the_cpus_of_the_workers() -> None:
    for cores, expected in ((1, CPUS - {0}), (len(CPUS), CPUS)):
        with tempfile.TemporaryDirectory() as data, resp_server("--dir", data, cores=cores) as server, server.client() as client:
            wait_for("a durable write", lambda: client.call("SET", "key", "value") == b"OK")
            wait_for("a snapshot", lambda: client.call("SAVE") == b"OK")
            threads = cpus_by_thread(server)
        workers = threads.pop("core")
        assert all({cpu} in workers for cpu in range(cores)), workers
        assert threads["files"] == [expected] * cores, threads
        # io_uring's threads get every CPU but that of their own worker.
        ring_threads = threads.pop("iou-wrk", [])
        assert all(cpus in [CPUS - {cpu} for cpu in range(cores)] for cpus in ring_threads), ring_threads
        assert all(cpus >= expected for masks in threads.values() for cpus in masks), threads


def banner(server: Server) -> str:
    wait_for("the banner", lambda: "durability " in server.log())
    return str(server.log())


def the_banner_explains_the_number_of_shards() -> None:
    for flags, variables, expected in (
        (["--threads", "1"], {"COREWHEEL_THREADS": "2"}, "1 (CPUs 0): set by --threads"),
        (["--maxmemory", "8mb"], {"COREWHEEL_THREADS": "2"}, "2 (CPUs 0"),
        (["--maxmemory", "100mb"], {}, "1 (not pinned): at most one per 64 MiB of maxmemory"),
    ):
        server = resp_server(*flags, cores=None)
        server.env = variables
        with server, server.client() as client:
            text = banner(server)
            assert f"cores       {expected}" in text, text
            assert client.call("CONFIG", "GET", "io-threads")[1].decode() == expected[0]
            assert ("one port per core" in text) == ("--maxmemory" in flags), text


if __name__ == "__main__":
    assert len(CPUS) > 1, "this test needs two CPUs"
    run_functions(
        [
            disk_threads_leave_the_cpus_of_the_workers,
            the_banner_explains_the_number_of_shards,
        ]
    )
