#!/usr/bin/env python3
"""Measures the longest event-loop iteration during operations on large data, on one core with a data directory.

The SQL rows need psycopg, and the program `corewheel-sql` in COREWHEEL_SQL.
"""

import argparse
import os
import random
import re
import statistics
import struct
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import islice

from judge import resp
from judge.iteration_probe import Probe, built_probe
from judge.polling import wait_strictly
from judge.server import Server
from judge.sql import SqlServer

ELEMENTS = 500_000
DOCUMENTS = 40_000
VECTORS = 1500
DIMENSIONS = 768
ROWS = 100_000
LONG_MS = 2
RUNS = 3

Command = list[str | bytes | int]


@dataclass(frozen=True)
class Operation:
    name: str
    run: Callable[[], object]
    # Runs before each measurement.
    prepare: Callable[[], object] = lambda: None


def call(client: resp.Client, *words: str | bytes | int) -> object:
    reply = client.call(*words)
    assert not isinstance(reply, resp.Error), (words[0], reply)
    return reply


def load(client: resp.Client, commands: Iterable[Command]) -> None:
    remaining = iter(commands)
    while batch := list(islice(remaining, 10)):
        assert not any(reply.startswith(b"-") for reply in client.pipeline_raw(batch))


def fill(client: resp.Client, command: str, key: str, is_paired: bool) -> None:
    def elements(first: int) -> Iterator[str | int]:
        for number in range(first, first + 500):
            if is_paired:
                yield number
            yield f"element:{number}"

    load(client, ([command, key, *elements(first)] for first in range(0, ELEMENTS, 500)))


def rename_and_back(client: resp.Client, key: str) -> None:
    call(client, "RENAME", key, f"{key}:renamed")
    call(client, "RENAME", f"{key}:renamed", key)


def key_operations(client: resp.Client) -> Iterator[Operation]:
    def single(line: str) -> Operation:
        return Operation(f"`{line}`", lambda: call(client, *line.split()))

    def rename(key: str) -> Operation:
        return Operation(f"`RENAME {key}`", lambda: rename_and_back(client, key))

    for command, key, is_paired in [("HSET", "hash", True), ("ZADD", "zset", True), ("RPUSH", "list", False), ("SADD", "set", False)]:
        fill(client, command, key, is_paired)
    call(client, "SET", "string", random.randbytes(32 << 20))
    yield from map(rename, ["hash", "zset", "list", "set", "string"])
    yield Operation("Snapshot of all five", lambda: call(client, "SAVE"))
    yield from map(single, ["HGETALL hash", "SMEMBERS set", "LRANGE list 0 -1", "ZRANGE zset 0 -1 WITHSCORES"])
    yield from map(single, ["COPY hash copy REPLACE", "SUNIONSTORE union set"])


def search_operations(client: resp.Client) -> Iterator[Operation]:
    def is_indexed(index: str) -> bool:
        fields = client.call("FT.INFO", index)
        return float(fields[fields.index(b"percent_indexed") + 1]) == 1

    def text(words: int) -> str:
        return " ".join(f"word{int(random.paretovariate(0.4)) % 50_000}" for _ in range(words))

    def query(name: str, line: str) -> Operation:
        return Operation(name, lambda: call(client, *line.split()))

    def link_vectors() -> None:
        vectors = (struct.pack(f"{DIMENSIONS}f", *(random.random() for _ in range(DIMENSIONS))) for _ in range(VECTORS))
        for number, vector in enumerate(vectors):
            call(client, "HSET", f"vector:{number}", "v", vector)
        wait_strictly("the graph", lambda: is_indexed("vectors"))

    call(client, *"FT.CREATE docs PREFIX 1 doc: SCHEMA tag TAG n NUMERIC body TEXT".split())
    load(client, (["HSET", f"doc:{n}", "tag", f"tag{n}", "n", n, "body", text(20)] for n in range(DOCUMENTS)))
    wait_strictly("the index", lambda: is_indexed("docs"))
    yield query("`GROUPBY`", "FT.AGGREGATE docs * GROUPBY 1 @tag REDUCE COUNT 0 AS count LIMIT 0 10")
    yield query("`COUNT_DISTINCT`", "FT.AGGREGATE docs * GROUPBY 0 REDUCE COUNT_DISTINCT 1 @tag AS count")
    yield query("`FT.TAGVALS`", "FT.TAGVALS docs tag")
    yield query("Top ten of a text search", "FT.SEARCH docs word1|word2")
    yield Operation("Indexing 100 KB of text", lambda: call(client, "HSET", "doc:long", "body", text(14_000)))
    schema = f"v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC L2"
    call(client, *f"FT.CREATE vectors PREFIX 1 vector: SCHEMA {schema}".split())
    yield Operation("Linking vectors", link_vectors)


def report(operations: Iterable[Operation], probe: Probe, client: resp.Client, only: str) -> None:
    for operation in operations:
        if not re.search(only, operation.name):
            continue
        runs = []
        for _ in range(RUNS):
            operation.prepare()
            client.call("WAITAOF", 1, 0, 0)
            probe.restart()
            operation.run()
            # An iteration is recorded when the next one begins.
            client.call("PING")
            runs.append(probe.iterations())
        longest = sorted(run.quantile_ms(1) for run in runs)
        long = statistics.median(run.count_over(LONG_MS) for run in runs)
        print(f"| {operation.name} | {statistics.median(longest):.1f} ({longest[0]:.1f}–{longest[-1]:.1f}) | {long} |", flush=True)


def report_sql(binary: str, flags: list[str], probe: Probe, only: str) -> None:
    server = SqlServer(*flags, binary=binary)
    server.engine.env = probe.environment
    with server, server.connect() as connection, server.engine.client() as client:

        def begin_insert() -> None:
            connection.execute("DROP TABLE IF EXISTS t")
            connection.execute("CREATE TABLE t (id int PRIMARY KEY, a int, b text); CREATE INDEX ON t (a)")
            connection.execute("BEGIN")
            connection.execute(f"INSERT INTO t SELECT g, g % 1000, 'row ' || g FROM generate_series(1, {ROWS}) g")

        operations = [
            Operation("SQL: `COMMIT`", lambda: connection.execute("COMMIT"), begin_insert),
            Operation("SQL: indexed `UPDATE` of a third", lambda: connection.execute("UPDATE t SET a = a + 1 WHERE id % 3 = 0")),
        ]
        report(operations, probe, client, only)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", help="the corewheel binary")
    parser.add_argument("--only", default="", help="a regular expression for the rows")
    parser.add_argument("--parts", nargs="+", default=["keys", "search", "sql"], choices=["keys", "search", "sql"])
    options = parser.parse_args()
    random.seed(1)
    cpus = sorted(os.sched_getaffinity(0))
    flags = ["--cores", str(cpus[0]), "--io", "epoll"]
    os.sched_setaffinity(0, {cpus[-1]})
    print(f"| Operation | Longest iteration (ms) | Iterations over {LONG_MS} ms |\n| --- | --- | --- |")
    with built_probe() as probe:
        for part, operations in [("keys", key_operations), ("search", search_operations)]:
            if part not in options.parts:
                continue
            server = Server([options.server, "server"], extra=[*flags, "--http-port", "off", "--grpc-port", "off"], env=probe.environment)
            server.words += ["--dir", f"{server.folder.name}/data"]
            with server, server.client() as client:
                report(operations(client), probe, client, options.only)
        if "sql" in options.parts:
            report_sql(options.server, flags, probe, options.only)


if __name__ == "__main__":
    main()
