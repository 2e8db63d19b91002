"""Measures how long `cluster verify` pauses writes.

    PYTHONPATH=ci python3 ci/perf/verify.py --server target/release/corewheel [--keys 3000000] [--nodes 3]

One client writes to the leader without pause. The figure is its longest wait for a reply while the members compute their digests.
"""

import argparse
import json
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from judge.load import fill
from judge.replica_set import Node, ReplicaSet, use_default_elections

PAUSE_MS_MAX = 100


def measure(leader: Node, keys: int) -> tuple[float, float, int]:
    """The seconds that one verification takes, the longest write in milliseconds, and the number of writes."""
    waits = []
    with ThreadPoolExecutor(1) as pool, leader.client() as client:
        started = time.monotonic()
        verification = pool.submit(leader.call, "REPLICASET", "VERIFY")
        while not verification.done():
            sent = time.monotonic()
            assert client.call("SET", f"written:{random.randrange(keys)}", sent) == b"OK"
            waits.append(time.monotonic() - sent)
        seconds = time.monotonic() - started
    report = json.loads(verification.result())
    assert report["consistent"] and all(member["keys"] >= keys for member in report["members"]), report
    return seconds, max(waits) * 1000, len(waits)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--server", required=True)
    parser.add_argument("--keys", type=int, default=3_000_000)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    with ReplicaSet(options.server, options.nodes) as replicas:
        fill(replicas.leader().port, 0, options.keys)
        # The followers catch up, and a snapshot of the load may finish.
        replicas.verify()
        results = [measure(replicas.leader(), options.keys) for _ in range(options.runs)]
    print("| Duration | Longest write | Writes meanwhile |\n| --- | --- | --- |")
    for seconds, pause_ms, writes in results:
        print(f"| {seconds:.2f} s | {pause_ms:.1f} ms | {writes} |")
    longest_ms = max(pause_ms for _, pause_ms, _ in results)
    print(f"\nLongest pause on {options.keys} keys: {longest_ms:.1f} ms (target: under {PAUSE_MS_MAX} ms)")
    sys.exit(longest_ms >= PAUSE_MS_MAX)


if __name__ == "__main__":
    use_default_elections()
    main()
