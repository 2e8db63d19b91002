#!/usr/bin/env python3
"""What commands on collections, and scripts, cost the server, beside the reference on the same machine: CPU of the process over operations done.

    python3 ci/perf/collection_costs.py                       every row of redis-benchmark's tests on collections, pipeline 16
    python3 ci/perf/collection_costs.py commands --only LPUSH --floor target/release/examples/floor
                                                              the same beside a server that does nothing but receive and answer
    python3 ci/perf/collection_costs.py commands --generator bench
                                                              the load is ours, which costs less than a server does: so each server is busy all the time
    python3 ci/perf/collection_costs.py memory                a million small hashes, lists, sets and sorted sets

Servers take turns on core 0, the load is on core 1.
"""

import argparse
import contextlib
import os
import shlex
import statistics
import subprocess
import sys

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))

from judge.report import Report
from judge.server import Server

SCRIPT = "redis.call('SET',KEYS[1],ARGV[1]) redis.call('INCR',KEYS[2]) return redis.call('GET',KEYS[1])"
# Name, words for redis-benchmark, what must be there first. `__rand_int__` is one of as many numbers as there are operations.
TESTS = [
    ("LPUSH", ["LPUSH", "mylist", "VXK"], []),
    ("RPOP", ["RPOP", "mylist"], ["lpush"]),
    ("SADD", ["SADD", "myset", "element:__rand_int__"], []),
    ("HSET", ["HSET", "myhash", "element:__rand_int__", "VXK"], []),
    ("ZADD", ["ZADD", "myzset", "__rand_int__", "element:__rand_int__"], []),
    ("SPOP", ["SPOP", "myset"], ["sadd"]),
    ("XADD", ["XADD", "mystream", "*", "myfield", "VXK"], []),
    ("LRANGE_100", ["LRANGE", "shortlist", "0", "99"], ["short"]),
    ("EVAL", ["EVAL", SCRIPT, "2", "a", "b", "v"], []),
]
BARS = {"EVAL": 1.3, "LPUSH": None, "RPOP": None, "SADD": None, "HSET": None, "XADD": None}
BAR_USUAL = 2
VALUE = "VXK"


def redis_benchmark(port, operations, words):
    subprocess.run(["taskset", "-c", str(os.cpu_count() - 1), "redis-benchmark", "-p", str(port), "-c", "50", "-P", "16", "-n", str(operations),
                    "-r", str(operations), "-q", *words], check=True, capture_output=True)


def bench(port, operations, words):
    subprocess.run([os.environ.get("COREWHEEL", "target/release/corewheel"), "bench", "--port", str(port), "--cpus", str(os.cpu_count() - 1), "--closed", "--pipeline", "16", "--warmup", "0",
                    "--requests", str(operations), "--keys", str(operations), "--quiet", "--command", shlex.join(words)], check=True, capture_output=True)


GENERATORS = {"redis-benchmark": redis_benchmark, "bench": bench}


def prepare(server, operations, first, load):
    with server.client(timeout=60) as client:
        client.call("FLUSHALL")
        if "short" in first:
            client.call("RPUSH", "shortlist", *["VXK"] * 450)
    if "lpush" in first:
        load(server.port, operations, ["LPUSH", "mylist", VALUE])
    if "sadd" in first:
        load(server.port, 3 * operations, ["SADD", "myset", "element:__rand_int__"])


def commands(options, report):
    load = GENERATORS[options.generator]
    with contextlib.ExitStack() as stack:
        reference, ours, *floor = [stack.enter_context(Server(command, pin=0))
                                   for command in (options.reference, options.server, options.floor) if command]
        for name, words, first in TESTS:
            if options.only and name not in options.only:
                continue
            operations = options.operations // 8 if name == "LRANGE_100" else options.operations
            costs = {server: [] for server in (reference, ours, *floor)}
            for round_ in range(-1, options.rounds):
                for server in costs:
                    prepare(server, operations, first, load)
                    before = server.cpu_seconds()
                    load(server.port, operations, words)
                    if round_ >= 0:
                        costs[server].append((server.cpu_seconds() - before) * 1e6 / operations)

            def ratios(server):
                each = [theirs / its for theirs, its in zip(costs[reference], costs[server])]
                return statistics.median(each), f"{min(each):.2f} to {max(each):.2f}"

            median, spread = ratios(ours)
            notes = [spread, f"{statistics.median(costs[reference]):.2f} us and {statistics.median(costs[ours]):.2f} us"]
            notes += ["the reference / the floor {:.2f} ({})".format(*ratios(server)) for server in floor]
            bar = BARS.get(name, BAR_USUAL)
            report.row(f"{name}, pipeline 16: CPU of the reference / ours", f"{median:.2f}", f">= {bar}" if bar else "-", median >= bar if bar else None, "; ".join(notes))


SHAPES = {
    "hashes of 5 fields": lambda n: ["HSET", f"h:{n}", *[word for field in range(5) for word in (f"field{field}", f"value{n % 1000}")]],
    "lists of 10 elements": lambda n: ["RPUSH", f"l:{n}", *[f"element{each}" for each in range(10)]],
    "sets of 10 members": lambda n: ["SADD", f"s:{n}", *[f"member{each}" for each in range(10)]],
    "entries in streams of 10": lambda n: ["XADD", f"x:{n // 10}", f"{n % 10 + 1}-1", "field", f"value{n % 1000}", "other", "value"],
    "sorted sets of 10 members": lambda n: ["ZADD", f"z:{n}", *[word for each in range(10) for word in (str(each * 10), f"member{each}")]],
}


def memory(options, report):
    for what, make in SHAPES.items():
        used = []
        for command in (options.reference, options.server):
            with Server(command, pin=0) as server, server.client(timeout=60) as client:
                before = server.rss_bytes()
                for start in range(0, options.keys, 1000):
                    client.pipeline_raw([make(n) for n in range(start, start + 1000)])
                used.append((server.rss_bytes() - before) / options.keys)
        report.row(f"memory of {options.keys:,} {what}", f"{used[1]:.0f} B", f"<= {used[0]:.0f} B", used[1] <= used[0], "resident bytes a key; the bar is the reference's")


PARTS = {"commands": commands, "memory": memory}


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("part", nargs="?", choices=PARTS, default="commands")
    parser.add_argument("--server", default="target/release/corewheel server")
    parser.add_argument("--reference", default="redis-server")
    parser.add_argument("--floor", help="benches' example of this name, to be measured as well")
    parser.add_argument("--generator", choices=GENERATORS, default="redis-benchmark", help="what sends the commands")
    parser.add_argument("--only", nargs="+", choices=[name for name, *_ in TESTS], metavar="COMMAND", help="only these rows")
    parser.add_argument("--operations", type=int, default=1_000_000)
    parser.add_argument("--keys", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--json")
    options = parser.parse_args()
    report = Report("collections")
    PARTS[options.part](options, report)
    return report.finish(options.json)


if __name__ == "__main__":
    sys.exit(main())
