"""Commit latency and link traffic of a replica set in three regions, behind delaying relays.

The far follower has three times the round trip of the near one. The target is a median commit of at most 1.2 round trips to the near one.
"""

import argparse
import os
import random
import statistics
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from judge.polling import wait_for
from judge.regions import behind_relays, link_ratios
from judge.replica_set import Node, ReplicaSet, use_default_elections

ROUND_TRIPS_MAX = 1.2


def write(leader: Node, seconds: float, round_trip_ms: float, number: int) -> list[float]:
    """Returns latencies in milliseconds. Random pauses keep the clients from falling into step with the commits."""
    latencies, end, rng = [], time.monotonic() + seconds, random.Random(number)
    with leader.client() as client:
        while time.monotonic() < end:
            time.sleep(rng.uniform(0, round_trip_ms / 1000))
            start = time.monotonic()
            assert client.call("SET", f"key:{number}", "x" * 100) == b"OK"
            latencies.append((time.monotonic() - start) * 1000)
    return latencies


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--round-trip-ms", type=float, default=40)
    parser.add_argument("--seconds", type=float, default=10)
    parser.add_argument("--clients", type=int, nargs="+", default=[1, 8, 32])
    parser.add_argument("--unlabelled", action="store_true", help="start the nodes without --region, for comparison")
    args = parser.parse_args()
    group = ReplicaSet(args.binary, cores=[str(cpu) for cpu in sorted(os.sched_getaffinity(0))])
    leader, round_trip_ms, medians = group.nodes[0], args.round_trip_ms, []
    leader.flags += ["--leader-priority", "200"]
    for node, region in zip(group.nodes, ["home", "near", "far"], strict=True):
        node.flags += [] if args.unlabelled else ["--region", region]
    with behind_relays(group, [round_trip_ms, round_trip_ms, 3 * round_trip_ms]) as relays:
        wait_for("the preferred leader", lambda: group.leader() is leader)
        for clients in args.clients:
            with ThreadPoolExecutor(clients) as threads:
                results = threads.map(partial(write, leader, args.seconds, round_trip_ms), range(clients))
            percentiles = statistics.quantiles([ms for latencies in results for ms in latencies], n=100, method="inclusive")
            medians.append(percentiles[49] / round_trip_ms)
            print(f"{clients} clients: p50 {percentiles[49]:.1f} ms ({medians[-1]:.2f} round trips), p99 {percentiles[98]:.1f} ms")
        print(f"bytes on the link per byte of repetitive values: {link_ratios(group, relays)[1]:.3f}")
    if max(medians) > ROUND_TRIPS_MAX:
        sys.exit(f"a median commit takes more than {ROUND_TRIPS_MAX} round trips")


if __name__ == "__main__":
    use_default_elections()
    main()
