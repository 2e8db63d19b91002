"""Measures the CPU time of idle members of a replica set.

    PYTHONPATH=ci python3 ci/perf/idle.py --server target/release/corewheel [--seconds 30] [--threads]

Each member has one core. The figure is the scheduler's run time of all threads of the server and its gateway.
"""

import argparse
import sys
import time
from collections import Counter
from pathlib import Path

from judge.replica_set import ReplicaSet, use_default_elections

PERCENT_MAX = 0.5
SETTLE_S = 6


def run_times_ns(pid: int) -> Counter[str]:
    """By thread name, including the process's children."""
    times: Counter[str] = Counter()
    for thread in Path(f"/proc/{pid}/task").iterdir():
        times[(thread / "comm").read_text().strip()] += int((thread / "schedstat").read_text().split()[0])
        for child in (thread / "children").read_text().split():
            times += run_times_ns(int(child))
    return times


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    parser.add_argument("--seconds", type=int, default=30)
    parser.add_argument("--threads", action="store_true", help="also show each thread")
    options = parser.parse_args()
    with ReplicaSet(options.server, cores=["0"]) as replicas:
        nodes = [replicas.leader(), *replicas.followers()]
        time.sleep(SETTLE_S)
        before = [run_times_ns(node.pid) for node in nodes]
        time.sleep(options.seconds)
        spent = [run_times_ns(node.pid) - earlier for node, earlier in zip(nodes, before, strict=True)]
    ns_per_percent = options.seconds * 10_000_000
    for role, threads in zip(("leader", "follower", "follower"), spent, strict=True):
        details = "".join(f"; {name} {ns / ns_per_percent:.3f}" for name, ns in threads.most_common() if options.threads)
        print(f"{role}: {threads.total() / ns_per_percent:.2f}% of a CPU{details}")
    sys.exit(max(threads.total() for threads in spent) / ns_per_percent >= PERCENT_MAX)


if __name__ == "__main__":
    use_default_elections()
    main()
