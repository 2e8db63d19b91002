#!/usr/bin/env python3
"""Measures the cost of one field of a JSON document against that of a hash, and the memory of documents against their text.

    PYTHONPATH=ci python3 ci/perf/json_documents.py BINARY            print the figures
    PYTHONPATH=ci python3 ci/perf/json_documents.py BINARY --check    also fail if a ratio is above its limit

Costs are user-space instructions per request under callgrind, at pipeline depth 16 on one core; see request_instructions.py. Requests go to
random fields. Each hash has the same fields and values as its document.
"""

import argparse
import itertools
import json
import random
from collections.abc import Iterator
from typing import Any

from judge.server import Server
from perf.request_instructions import OK, Counted, Exchange, array, bulk, counted

SIZES = {"500 B": 500, "10 KB": 10_000, "1 MB": 1_000_000}
DEPTH, BATCHES, TRIES = 16, 50, 2
HASH_RATIO_MAX, GROWTH_MAX, MEMORY_RATIO_MAX = 2.0, 1.5, 2.0
VALUE = "v" * 16


def compact(document: Any) -> bytes:
    return json.dumps(document, separators=(",", ":")).encode()


def flat(size: int) -> tuple[Any, list[str]]:
    """One object, and the paths of its fields."""
    names = [f"field{number:05}" for number in range(size // 32)]
    return dict.fromkeys(names, VALUE), [f"$.{name}" for name in names]


def nested(size: int) -> tuple[Any, list[str]]:
    """An array of records in an object, and the paths of their fields."""
    record = dict.fromkeys(["name", "email", "city", "status"], VALUE)
    count = size // (len(compact(record)) + 1)
    return {"users": [record] * count}, [f"$.users[{index}].{name}" for index in range(count) for name in record]


def workloads(paths: list[str]) -> dict[str, tuple[Iterator[Exchange], Iterator[Exchange]]]:
    """The requests for the document and for the hash. A resizing write changes the length of its field every time."""
    chosen = [path.encode() for path in random.Random(1).sample(paths, min(len(paths), 200))]
    value = VALUE.encode()

    def writes(values: list[bytes]) -> tuple[Iterator[Exchange], Iterator[Exchange]]:
        pairs = [(path, new) for new in values for path in chosen]
        return (
            itertools.cycle((array(b"JSON.SET", b"document", path, b'"%b"' % new), OK) for path, new in pairs),
            itertools.cycle((array(b"HSET", b"hash", path[2:], new), b":0\r\n") for path, new in pairs),
        )

    reads = (
        itertools.cycle((array(b"JSON.GET", b"document", path), bulk(b'["%b"]' % value)) for path in chosen),
        itertools.cycle((array(b"HGET", b"hash", path[2:]), bulk(value)) for path in chosen),
    )
    return {"get": reads, "set": writes([b"w" * 16, value]), "resize": writes([b"w" * 9, value])}


def load(server: Counted, document: Any, paths: list[str]) -> None:
    fields = [word.encode() for path in paths for word in (path[2:], VALUE)]
    requests = [(array(b"FLUSHALL", b"SYNC"), OK), (array(b"JSON.SET", b"document", b"$", compact(document)), OK)]
    server.exchange(iter([*requests, (array(b"HSET", b"hash", *fields), b":%d\r\n" % len(paths))]), 1, 3)


def measure_costs(binary: str) -> list[str]:
    """Prints a table, and returns the rows that are above a limit."""
    misses, costs = [], {}
    print("| Document | Size | Request | JSON | Hash | Ratio |\n| --- | --- | --- | ---: | ---: | ---: |")
    with counted(binary, 1, []) as server:
        # Above this, a hash is a table. Searching a longer packed one would flatter the document.
        server.exchange(iter([(array(b"CONFIG", b"SET", b"hash-max-listpack-entries", b"128"), OK)]), 1, 1)
        for shape, (label, size) in itertools.product((flat, nested), SIZES.items()):
            document, paths = shape(size)
            load(server, document, paths)
            for name, streams in workloads(paths).items():
                cost, hash_cost = (min(server.count(stream, DEPTH, BATCHES) for _ in range(TRIES)) for stream in streams)
                costs[label, name] = cost
                print(f"| {shape.__name__} | {label} | {name} | {cost:,} | {hash_cost:,} | {cost / hash_cost:.2f} |", flush=True)
                if cost > HASH_RATIO_MAX * hash_cost or (label == "1 MB" and cost > GROWTH_MAX * costs["10 KB", name]):
                    misses.append(f"{shape.__name__} {label} {name}")
    return misses


def measure_memory(binary: str) -> list[str]:
    """Prints a table, and returns the rows that are above the limit. Resident memory includes the allocator's rounding."""
    rng, misses = random.Random(1), []
    documents = {f"{shape.__name__}, {label}": shape(size)[0] for shape in (flat, nested) for label, size in SIZES.items()}
    documents |= {"10,000 digits": [1] * 10_000, "10,000 short members": {f"k{number}": 1 for number in range(10_000)}}
    documents["vector of 768"] = [rng.random() for _ in range(768)]
    print("\n| Document | Text bytes | `MEMORY USAGE` / text | Resident / text |\n| --- | ---: | ---: | ---: |")
    for name, document in documents.items():
        text = compact(document)
        copies = (64 << 20) // len(text)
        with Server([binary, "server"], cores="0", extra=["--http-port", "off", "--grpc-port", "off"]) as server, server.client() as client:
            assert client.call("JSON.SET", "first", "$", text) == b"OK"
            before = server.rss_bytes()
            for start in range(0, copies, 100):
                client.pipeline_raw([["COPY", "first", f"doc:{number}"] for number in range(start, min(start + 100, copies))])
            assert client.call("DBSIZE") == copies + 1 and client.call("MEMORY", "PURGE") == b"OK"
            ratios = [client.call("MEMORY", "USAGE", "first") / len(text), (server.rss_bytes() - before) / copies / len(text)]
        print(f"| {name} | {len(text):,} | {ratios[0]:.2f} | {ratios[1]:.2f} |", flush=True)
        if max(ratios) > MEMORY_RATIO_MAX:
            misses.append(f"memory of {name}")
    return misses


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--only", choices=["costs", "memory"])
    parser.add_argument("--check", action="store_true", help="fail if a ratio is above its limit")
    args = parser.parse_args()
    parts = {"costs": measure_costs, "memory": measure_memory}
    misses = [miss for name, measure in parts.items() if args.only in (None, name) for miss in measure(args.binary)]
    if args.check and misses:
        raise SystemExit(f"above the limit: {'; '.join(misses)}")


if __name__ == "__main__":
    main()
