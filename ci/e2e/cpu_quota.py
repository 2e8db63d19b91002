"""The default core count follows the cgroup CPU quota. Each server sees mock cgroup files in its own mount namespace."""

import math
import os
import tempfile
from pathlib import Path

from judge.program import COREWHEEL
from judge.server import Server
from judge.suite import run_functions

PARTITIONS = 256
MOUNT_AND_RUN = 'mount --bind "$0" /sys/fs/cgroup && mount --bind "$0/membership" /proc/$$/cgroup && exec "$@"'


def v1(quota_us: int) -> dict[str, str]:
    return {"membership": "1:cpu,cpuacct:/pod", "cpu/pod/cpu.cfs_quota_us": str(quota_us), "cpu/pod/cpu.cfs_period_us": "100000"}


def v2(parent_quota_us: str) -> dict[str, str]:
    own = {"membership": "0::/pod/app", "pod/app/cgroup.controllers": "cpu", "pod/app/cpu.max": "max 100000"}
    return {**own, "pod/cpu.max": f"{parent_quota_us} 100000"}


def workers(files: dict[str, str], cores: str | None = None) -> tuple[int, bool]:
    """The number of workers, and whether any thread is pinned."""
    with tempfile.TemporaryDirectory() as root:
        for name, text in files.items():
            path = Path(root, name)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text + "\n")
        command = ["unshare", "--mount", "--propagation", "private", "sh", "-c", MOUNT_AND_RUN, root, COREWHEEL, "server"]
        with Server(command, cores=cores) as server, server.client() as client:
            threads = Path(f"/proc/{server.process.pid}/task").iterdir()
            is_pinned = any(len(os.sched_getaffinity(int(thread.name))) == 1 for thread in threads)
            return int(client.call("CONFIG", "GET", "io-threads")[1]), is_pinned


def a_quota_limits_the_cores() -> None:
    for limited in (v1(100_000), v1(20_000), v2("150000")):
        assert workers(limited) == (1, False), limited


def no_quota_leaves_all_cores() -> None:
    largest_shard = math.ceil(PARTITIONS / (os.cpu_count() or 1))
    for unlimited in (v1(-1), v2("max")):
        assert workers(unlimited) == (math.ceil(PARTITIONS / largest_shard), True), unlimited


def the_flag_overrides_the_quota() -> None:
    assert workers(v2("100000"), cores="0,1") == (2, True)


if __name__ == "__main__":
    assert (os.cpu_count() or 1) > 1, "this test needs two CPUs"
    run_functions([a_quota_limits_the_cores, no_quota_leaves_all_cores, the_flag_overrides_the_quota])
