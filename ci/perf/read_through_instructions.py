#!/usr/bin/env python3
"""Counts the instructions of a GET that hits under a read-through prefix, and fails if it takes 5% more than without a sink.

    PYTHONPATH=ci python3 ci/perf/read_through_instructions.py BINARY

Both counts come from one process, by the method of request_instructions.py. A hit needs no connector.
"""

import sys
import tempfile

from perf.request_instructions import RISE_MAX, TRIES, Counted, counted

# By the number of cores: a workload, its depth and the pipelines to count.
ROWS = {1: [("get", 1, 400), ("get", 16, 100)], 2: [("far", 16, 200)]}


def measure(server: Counted, cores: int) -> dict[str, int]:
    counts = {}
    for name, depth, batches in ROWS[cores]:
        exchanges = server.prepare(name)
        counts[f"{name}{depth}"] = min(server.count(exchanges, depth, batches) for _ in range(TRIES))
    return counts


def catch_up(server: Counted) -> None:
    """Acknowledges the copy, as a connector would. Until then, every periodic tick visits all partitions."""
    cursor, previous = b"", None
    while cursor != previous:
        previous, cursor = cursor, server.client.call("SINK", "READ", "rows", cursor)[0]


def main() -> None:
    ratios = []
    for cores in ROWS:
        with (
            tempfile.TemporaryDirectory() as folder,
            counted(sys.argv[1], cores, ["--dir", folder, "--durability", "periodic:1000"]) as server,
        ):
            plain = measure(server, cores)
            reply = server.client.call("SINK", "CREATE", "rows", "key:", "READTHROUGH", 100, 0)
            assert reply == b"OK", reply
            catch_up(server)
            assert str(server.client.call("GET", "key:missing")).startswith("TRYAGAIN")
            for row, count in measure(server, cores).items():
                ratios.append(count / plain[row])
                print(f"{row:6} plain {plain[row]:7,}  read-through {count:7,} {ratios[-1] - 1:+7.1%}", flush=True)
    if max(ratios) > RISE_MAX:
        sys.exit("a hit under a read-through prefix costs more than 5% above a plain GET")


if __name__ == "__main__":
    main()
