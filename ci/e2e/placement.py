"""The CPUs and NUMA nodes of a real server's threads and arenas, and the memory that each shard adds."""

import contextlib
import os
import sys
import tempfile
from collections import defaultdict
from pathlib import Path

from judge import resp
from judge.polling import wait_for
from judge.program import COREWHEEL, resp_server
from judge.server import Server, status_bytes
from judge.suite import run_functions

CPUS = set(range(os.cpu_count() or 1))
MIB = 1 << 20
ROOT = Path(__file__).parents[2]
MOUNT_AND_RUN = 'mount --bind "$0" /sys/devices/system/node && exec "$@"'
# The kernel has no node of this number, and so refuses it.
MISSING_NODE = 63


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
        (["--maxmemory", "8mb", "--cores", "0,0,1"], {}, "3 (CPUs 0-1): --cores repeats a CPU"),
        (["--maxmemory", "100mb"], {}, "1 (not pinned): at most one per 64 MiB of maxmemory"),
    ):
        server = resp_server(*flags, cores=None)
        server.env = variables
        with server, server.client() as client:
            text = banner(server)
            assert f"cores       {expected}" in text, text
            assert client.call("CONFIG", "GET", "io-threads")[1].decode() == expected[0]
            assert ("one port per core" in text) == ("--maxmemory" in flags), text


def arena_policies(*wrapper: str) -> tuple[list[str], str]:
    """The NUMA policies that a server has set, and its log. It sees a mock sysfs in which its two CPUs are on different nodes."""
    files = {"online": f"0,{MISSING_NODE}", "has_memory": f"0,{MISSING_NODE}", "node0/cpulist": "0", f"node{MISSING_NODE}/cpulist": "1"}
    with tempfile.TemporaryDirectory() as root:
        for name, text in files.items():
            path = Path(root, name)
            path.parent.mkdir(exist_ok=True)
            path.write_text(text + "\n")
        command = ["unshare", "--mount", "--propagation", "private", "sh", "-c", MOUNT_AND_RUN, root, *wrapper, COREWHEEL, "server"]
        with Server(command, cores="0,0,1") as server, server.client() as client:
            assert client.call("MSET", "{a}", 1, "{b}", 2) == b"OK"
            policies = [line.split()[1] for line in Path(f"/proc/{server.pid}/numa_maps").read_text().splitlines()]
            return [policy for policy in policies if policy != "default"], server.log()


def arenas_prefer_the_node_of_their_worker() -> None:
    confined = [sys.executable, str(ROOT / "ci/judge/confined.py"), "--profile", str(ROOT / "packaging/docker/seccomp.json")]
    policies, log = arena_policies(*confined)
    assert policies == ["prefer:0", "prefer:0"], policies
    assert log.count("cannot place a shard's memory") == 1 and f"node={MISSING_NODE}" in log, log


def an_inherited_memory_policy_stays() -> None:
    interleave = (
        "import ctypes, os, sys\n"
        "set_mempolicy = ctypes.CDLL('libseccomp.so.2').seccomp_syscall_resolve_name(b'set_mempolicy')\n"
        "MPOL_INTERLEAVE = 3\n"
        "assert ctypes.CDLL(None).syscall(set_mempolicy, MPOL_INTERLEAVE, ctypes.byref(ctypes.c_ulong(1)), ctypes.c_ulong(64)) == 0\n"
        "os.execv(sys.argv[1], sys.argv[1:])"
    )
    policies, log = arena_policies(sys.executable, "-c", interleave)
    assert set(policies) == {"interleave:0"}, policies
    assert "cannot place" not in log, log


def a_shard_takes_little_of_the_limit() -> None:
    with resp_server("--maxmemory", "64mb", cores=64) as server, server.client() as client:
        assert resp.charged_memory(client) < 64 * MIB // 3
        assert client.call("SET", "key", "value") == b"OK"


def many_shards_keep_the_keys_of_one_in_little_more_memory() -> None:
    def fill(cores: int) -> tuple[int, int]:
        flags = ["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]
        with resp_server(*flags, cores=cores) as server, server.client() as client:
            for first in range(0, 45_000, 100):
                replies = client.pipeline_raw([["SET", key, b"v" * 1600] for key in range(first, first + 100)])
                assert set(replies) == {b"+OK\r\n"}, replies
            return client.call("DBSIZE"), status_bytes(server.pid, "RssAnon")

    keys_of_one, _ = fill(1)
    keys, resident_bytes = fill(16)
    assert keys >= 0.9 * keys_of_one and resident_bytes <= 96 * MIB, (keys_of_one, keys, resident_bytes)


if __name__ == "__main__":
    assert len(CPUS) > 1, "this test needs two CPUs"
    run_functions(
        [
            disk_threads_leave_the_cpus_of_the_workers,
            the_banner_explains_the_number_of_shards,
            arenas_prefer_the_node_of_their_worker,
            an_inherited_memory_policy_stays,
            a_shard_takes_little_of_the_limit,
            many_shards_keep_the_keys_of_one_in_little_more_memory,
        ]
    )
