#!/usr/bin/env python3
"""Measures fill leases, tags and the memcached port, for docs/perf/cache.md. COREWHEEL names the program.

Needs valgrind, memcached and two CPUs.
"""

import argparse
import itertools
import json
import os
import statistics
import time
from collections.abc import Callable, Iterable, Iterator

from judge import resp
from judge.commands import call, connect
from judge.memcached import Connection, cache, original
from judge.ports import reserve_ports
from judge.program import COREWHEEL, resp_server, run_tool
from judge.server import status_bytes
from perf.request_instructions import KEYS, OK, VALUE, Counted, Exchange, array, bulk, counted

ROUNDS = 7
ITEMS = 1_000_000
CHUNK = 5000
# A title, the flags of `corewheel bench`, its keys and its requests. The last one overflows the memory.
WORKLOADS = [
    ("`get`, unpipelined", "--mix get=1", 100_000, 100_000),
    ("`get` of 10 keys, unpipelined", "--mix mget=1", 100_000, 100_000),
    ("`get` of 10 keys, pipeline 4", "--mix mget=1 -P 4", 100_000, 100_000),
    ("`set` when full, unpipelined", "--mix set=1", 10**9, 100_000),
    ("`set` when full, pipeline 16", "--mix set=1 -P 16", 10**9, 800_000),
]


def cpu_ns(pid: int) -> int:
    return time.clock_gettime_ns(~pid << 3 | 2)


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f}-{max(values):.2f})"


def lowest_count(server: Counted, exchange: Callable[[bytes], Exchange], depth: int) -> int:
    return min(server.count(map(exchange, itertools.cycle(KEYS)), depth, 100) for _ in range(3))


def instructions() -> None:
    port = reserve_ports()
    hit = b"*3\r\n+hit\r\n" + bulk(VALUE) + b"$-1\r\n"

    def write_item(key: bytes) -> Exchange:
        return array(b"CACHE.SET", key, VALUE, *b"EX 3600 STALE 1000 TAGS 2 a b".split()), OK

    def get(key: bytes) -> Exchange:
        return array(b"GET", key), bulk(VALUE)

    def lease(key: bytes) -> Exchange:
        return array(b"CACHE.GET", key, b"LEASE", b"30000"), hit

    with counted(COREWHEEL, 1, ["--memcached-port", str(port)]) as server:
        base: dict[int, int] = {}

        def report(title: str, write: Callable[[bytes], Exchange], read: Callable[[bytes], Exchange]) -> None:
            server.exchange(map(write, KEYS), 100, len(KEYS) // 100)
            counts = {depth: lowest_count(server, read, depth) for depth in (1, 16)}
            ratios = [f"{count:,} ({count / base.setdefault(depth, count):.2f})" for depth, count in counts.items()]
            print(f"| {title} | {' | '.join(ratios)} |", flush=True)

        print("| Instructions per hit | Unpipelined | Pipeline 16 |")
        report("`GET`", lambda key: (array(b"SET", key, VALUE, b"EX", b"3600"), OK), get)
        report("`CACHE.GET`", lambda key: (array(b"CACHE.SET", key, VALUE, b"EX", b"3600"), OK), lease)
        report("`CACHE.GET`, stale period and tags", write_item, lease)
        report("`GET`, stale period and tags", write_item, get)
        server.client = resp.Client(port, timeout=120)
        report(
            "memcached `get`",
            lambda key: (b"set %s 16 3600 16\r\n%s\r\n" % (key, VALUE), b"STORED\r\n"),
            lambda key: (b"get %s\r\n" % key, b"VALUE %s 16 16\r\n%s\r\nEND\r\n" % (key, VALUE)),
        )


def store_all(client: resp.Client, requests: Iterable[bytes]) -> None:
    remaining = iter(requests)
    while chunk := list(itertools.islice(remaining, CHUNK)):
        client.send(b"".join(chunk))
        assert client.file.read(len(OK) * len(chunk)) == OK * len(chunk)


def tagged(numbers: range, tags: Callable[[int], list[int]]) -> Iterator[bytes]:
    for number in numbers:
        names = [b"tag:%d" % tag for tag in tags(number)]
        yield array(b"CACHE.SET", b"key:%012d" % number, VALUE, b"EX", b"9999", b"TAGS", b"%d" % len(names), *names)


def invalidation() -> None:
    """Each tag has ten keys."""
    with resp_server(cores=2) as small, resp_server(cores=2) as large:
        clients = [connect(small), connect(large)]
        for client, keys in zip(clients, (50_000, 5_000_000), strict=True):
            store_all(client, tagged(range(keys), lambda number: [number // 10]))
        costs: list[list[float]] = [[], []]
        for tags in (range(start * 500, start * 500 + 500) for start in range(ROUNDS)):
            for server, client, cost in zip((small, large), clients, costs, strict=True):
                started_ns = cpu_ns(server.pid)
                assert all(call(client, f"CACHE.INVALIDATE TAGS 1 tag:{tag}") == 10 for tag in tags)
                cost.append((cpu_ns(server.pid) - started_ns) / 1000 / len(tags))
                store_all(client, tagged(range(tags.start * 10, tags.stop * 10), lambda number: [number // 10]))
    ratios = [large_us / small_us for small_us, large_us in zip(*costs, strict=True)]
    print(f"CPU us to invalidate 10 keys among 50,000: {spread(costs[0])}; among 5 million: {spread(costs[1])}; ratio {spread(ratios)}")


def resident_bytes_per_item(pid: int, fill: Callable[[], None]) -> float:
    before = status_bytes(pid, "VmRSS")
    fill()
    return float(status_bytes(pid, "VmRSS") - before) / ITEMS


def tag_memory() -> None:
    def bytes_with(tags: Callable[[int], list[int]]) -> float:
        with resp_server(cores=1) as server, connect(server) as client:
            return resident_bytes_per_item(server.pid, lambda: store_all(client, tagged(range(ITEMS), tags)))

    untagged = bytes_with(lambda _: [])
    one = bytes_with(lambda number: [number // 10]) - untagged
    four = (bytes_with(lambda number: [-1, -2 - number % 1000, number // 10, ITEMS + number]) - untagged) / 4
    print(f"resident bytes per tag, with one on each key: {one:.1f}; with four: {four:.1f}")


def item_memory() -> None:
    def bytes_per_item(pid: int, port: int, parameters: str) -> float:
        def fill() -> None:
            for start in range(0, ITEMS, CHUNK):
                lines = (f"set key:{number:012} {parameters} 16 noreply|{number:016}" for number in range(start, start + CHUNK))
                assert not client.ask("|".join(lines))

        with Connection(port) as client:
            return resident_bytes_per_item(pid, fill)

    for title, parameters in [("plain", "0 0"), ("with a TTL", "0 3600"), ("with a TTL and flags", "16 3600")]:
        with cache(cores=1) as (server, port), original("-m", 1024, "-t", 1) as peer:
            ours, theirs = bytes_per_item(server.pid, port, parameters), bytes_per_item(*peer, parameters)
        print(f"resident bytes per item, {title}: {ours:.1f}; memcached: {theirs:.1f}")


def cpu() -> None:
    """Both servers have one thread on the first CPU, and the load generator has the last."""
    cpus = sorted(os.sched_getaffinity(0))
    seeds = itertools.count(1)

    def bench(port: int, keys: int, *flags: object) -> str:
        return run_tool("bench", "--port", port, "--protocol", "memcached", "--quiet", "--keys", keys, "--value-size", 64, *flags)

    def cpu_us(pid: int, port: int, flags: str, keys: int, requests: int) -> float:
        started_ns = cpu_ns(pid)
        closed_loop = ["--closed", "--warmup", "0s", "--requests", requests, "--seed", next(seeds)]
        output = bench(port, keys, *closed_loop, *flags.split(), "--json", "-")
        total = json.JSONDecoder().raw_decode(output)[0]["total"]
        if total["errors"]:
            print(f"{total['errors']} errors on port {port}")
        return (cpu_ns(pid) - started_ns) / 1000 / requests

    os.sched_setaffinity(0, {cpus[0]})
    print("| CPU per request (us) | Corewheel | memcached | memcached / Corewheel |")
    with cache("--maxmemory", "64mb", cores=1) as (server, port), original("-m", 64, "-t", 1) as peer:
        os.sched_setaffinity(0, {cpus[-1]})
        both = [(server.pid, port), peer]
        for title, flags, keys, requests in WORKLOADS:
            for pid, port in both:
                cpu_us(pid, port, "--mix set=1 -P 16", keys, 1_200_000)
            rounds = [[cpu_us(pid, port, flags, keys, requests) for pid, port in both] for _ in range(ROUNDS)]
            ours, theirs = (statistics.median(column) for column in zip(*rounds, strict=True))
            print(f"| {title} | {ours:.2f} | {theirs:.2f} | {spread([other / own for own, other in rounds])} |", flush=True)
    os.sched_setaffinity(0, cpus)


def main() -> None:
    parts = {part.__name__: part for part in (instructions, invalidation, tag_memory, item_memory, cpu)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    for name in parser.parse_args().only:
        parts[name]()


if __name__ == "__main__":
    main()
