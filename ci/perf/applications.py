#!/usr/bin/env python3
"""Compares CPU time per operation with Valkey on what applications do besides GET and SET, on one and two cores.

Sixteen connections each send a pipeline of operations, and then all read their replies. An operation is one or several commands.
"""

import argparse
import contextlib
import hashlib
import os
import random
import statistics
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from random import randrange

from judge import resp
from judge.server import Server

CONNECTIONS = 16
BATCHES = 25
ROUND_CPU_NS = 200_000_000
PAYLOAD = "p" * 200
END_MARK = b"$3\r\nend\r\n"

QUOTA_SCRIPT = """
local allowed = 1
for index = 1, #KEYS do
    local count = redis.call('INCR', KEYS[index])
    if count == 1 then redis.call('PEXPIRE', KEYS[index], ARGV[2]) end
    if count > tonumber(ARGV[1]) then allowed = 0 end
end
return allowed"""
QUOTA = f"EVALSHA {hashlib.sha1(QUOTA_SCRIPT.encode()).hexdigest()}"


@dataclass(frozen=True)
class Workload:
    title: str
    # The commands of one operation, for a connection's number.
    operation: Callable[[int], list[str]]
    depth: int
    data: Callable[[], Iterable[str]] = list
    greeting: tuple[str, ...] = ()


def words(count: int, word: Callable[[int], str]) -> str:
    return " ".join(map(word, range(count)))


def strings(count: int, size: int) -> Callable[[], Iterable[str]]:
    return lambda: (f"SET page:{number} {random.randbytes(size // 2).hex()}" for number in range(count))


def mostly_reads(count: int, size: int) -> Callable[[int], list[str]]:
    return lambda _: [f"SET page:{randrange(count)} {'w' * size}" if randrange(5) == 0 else f"GET page:{randrange(count)}"]


def profiles() -> Iterable[str]:
    return (f"HSET profile:{user} {words(16, lambda field: f'attribute{field} text{randrange(10**8)}')}" for user in range(5000))


def ranking() -> Iterable[str]:
    return (f"ZADD ranking {words(500, lambda _: f'{random.uniform(0, 5000)} user{randrange(10**9)}')}" for _ in range(200))


def labels() -> Iterable[str]:
    return (f"SADD label:{label} {words(800, lambda _: f'product{randrange(4000)}')}" for label in range(16))


def visitors() -> Iterable[str]:
    return (f"PFADD visitors:{batch % 14} {words(1000, lambda _: str(randrange(10**9)))}" for batch in range(140))


def place() -> str:
    return f"{random.uniform(2, 3):.5f} {random.uniform(48, 49):.5f}"


def shops() -> Iterable[str]:
    return (f"GEOADD shops {words(500, lambda _: f'{place()} shop{randrange(10**9)}')}" for _ in range(100))


def queue(keys: str) -> Callable[[int], list[str]]:
    return lambda connection: [f"RPUSH jobs:normal {PAYLOAD}" if connection % 2 else f"BLPOP {keys} 10"]


def transfer(connection: int) -> list[str]:
    keys = f"balance:{connection} savings:{connection}"
    return [f"WATCH {keys}", f"MGET {keys}", "MULTI", f"DECR balance:{connection}", f"INCR savings:{connection}", "EXEC"]


def order(_: int) -> list[str]:
    number = randrange(2000)
    return ["MULTI", f"HSET order:{number} state paid", f"INCR sold:{randrange(2000)}", f"SADD buyers:{number} {randrange(40)}", "EXEC"]


def consume(connection: int) -> list[str]:
    stream = f"events:{connection}"
    return [f"XADD {stream} MAXLEN ~ 2000 * body {PAYLOAD}", f"XREADGROUP GROUP workers one COUNT 1 NOACK STREAMS {stream} >"]


def streams() -> Iterable[str]:
    return (f"XGROUP CREATE events:{connection} workers 0 MKSTREAM" for connection in range(CONNECTIONS))


def quota(_: int) -> list[str]:
    return [f"{QUOTA} 3 account:{randrange(2000)} address:{randrange(2000)} path:{randrange(40)} 1000000 60000"]


WORKLOADS = [
    Workload("`HGETALL` of 16 fields", lambda _: [f"HGETALL profile:{randrange(5000)}"], 8, profiles),
    Workload("`MGET` of 100", lambda _: [f"MGET {words(100, lambda _: f'page:{randrange(20_000)}')}"], 1, strings(20_000, 64)),
    Workload("`ZRANGE` of 100 with scores", lambda _: [f"ZRANGE ranking {(at := randrange(90_000))} {at + 99} WITHSCORES"], 4, ranking),
    Workload("Stream with a consumer group", consume, 4, streams),
    Workload("`SINTER` of two sets of 700", lambda _: [f"SINTER label:{randrange(8)} label:{8 + randrange(8)}"], 1, labels),
    Workload("`GEOSEARCH`", lambda _: [f"GEOSEARCH shops FROMLONLAT {place()} BYRADIUS 2 km ASC COUNT 10"], 2, shops),
    Workload("`PFCOUNT` of 7 keys", lambda start: [f"PFCOUNT {words(7, lambda day: f'visitors:{(start + day) % 14}')}"], 1, visitors),
    Workload("`BITCOUNT` of 128 KiB", lambda _: [f"BITCOUNT page:{randrange(16)}"], 2, strings(16, 128 << 10)),
    Workload("Lua rate limiter with three keys", quota, 4),
    Workload("The same, unpipelined", quota, 1),
    Workload("`MULTI` with three keys", order, 4),
    Workload("`WATCH` and `MULTI` with two keys", transfer, 1),
    Workload("`BLPOP` from one queue", queue("jobs:normal"), 1),
    Workload("`BLPOP` from three queues", queue("jobs:urgent jobs:normal jobs:bulk"), 1),
    Workload("Values of 4 KiB", mostly_reads(1000, 4096), 8, strings(1000, 4096)),
    Workload("Values of 30 KB", mostly_reads(1000, 30_000), 2, strings(1000, 30_000)),
    Workload("Client tracking", mostly_reads(2000, 64), 16, strings(2000, 64), ("HELLO 3", "CLIENT TRACKING ON")),
]


class Subject:
    """A loaded server and its connections."""

    def __init__(self, server: Server, workload: Workload, data: list[str], stack: contextlib.ExitStack) -> None:
        self.server = stack.enter_context(server)
        self.clients = [stack.enter_context(server.client()) for _ in range(CONNECTIONS)]
        self.clients[0].call("SCRIPT", "LOAD", QUOTA_SCRIPT)
        for line in data:
            assert not isinstance(self.clients[0].call(*line.split()), resp.Error), line[:50]
        for client in self.clients:
            client.pipeline_raw([line.split() for line in workload.greeting])

    def cpu_ns(self) -> int:
        """Reads the process's CPU clock, as clock_getcpuclockid(3) names it."""
        return time.clock_gettime_ns(~self.server.pid << 3 | 2)

    def run(self, batches: list[list[bytes]], passes: int) -> int:
        """Returns the server's CPU time."""
        started_ns = self.cpu_ns()
        for pipelines in batches * passes:
            for client, pipeline in zip(self.clients, pipelines, strict=True):
                client.send(pipeline)
            for client in self.clients:
                skip_replies(client)
        spent_ns = self.cpu_ns() - started_ns
        with self.server.client() as client:
            assert resp.info(client, "stats")["total_error_replies"] == "0"
        return spent_ns


def skip_replies(client: resp.Client) -> None:
    """Parsing them would leave the server idle for most of the time."""
    last_bytes = b""
    while True:
        received = client.socket.recv(1 << 18)
        assert received, "the server has closed the connection"
        if END_MARK in last_bytes + received:
            return
        last_bytes = received[-len(END_MARK) :]


def encode_pipeline(workload: Workload, connection: int) -> bytes:
    lines = [line for _ in range(workload.depth) for line in workload.operation(connection)]
    return b"".join(resp.encode(line.split()) for line in [*lines, "ECHO end"])


def measure(workload: Workload, servers: list[Server], rounds: int) -> list[float]:
    """Returns Valkey's microseconds per operation, and its cost divided by that of each other server."""
    data = list(workload.data())
    batches = [[encode_pipeline(workload, connection) for connection in range(CONNECTIONS)] for _ in range(BATCHES)]
    with contextlib.ExitStack() as stack:
        subjects = [Subject(server, workload, data, stack) for server in servers]
        passes = max(1, ROUND_CPU_NS // max(subject.run(batches, 1) for subject in subjects))
        costs = [[subject.run(batches, passes) for subject in subjects] for _ in range(rounds)]
    operations = passes * BATCHES * CONNECTIONS * workload.depth
    ratios = [statistics.median(row[0] / row[index] for row in costs) for index in range(1, len(servers))]
    return [statistics.median(row[0] for row in costs) / 1000 / operations, *ratios]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/release/corewheel", help="the corewheel binary")
    parser.add_argument("--valkey", default="valkey-server")
    parser.add_argument("--rounds", type=int, default=7)
    options = parser.parse_args()
    random.seed(1)
    cpus = sorted(os.sched_getaffinity(0))
    if len(cpus) < 2:
        raise SystemExit("this benchmark needs at least two CPUs")
    os.sched_setaffinity(0, {cpus[-1]})
    flags = ["--http-port", "off", "--grpc-port", "off"]
    print("| Operation | Pipeline | Valkey (µs) | Valkey / 1 core | Valkey / 2 cores |\n" + "| --- " * 5 + "|")
    rows = []
    for workload in WORKLOADS:
        ours = [Server([options.server, "server"], cores=",".join(map(str, cpus[:count])), extra=flags) for count in (1, 2)]
        valkey_us, one, two = measure(workload, [Server([options.valkey], pin=cpus[0]), *ours], options.rounds)
        rows.append((one, two))
        print(f"| {workload.title} | {workload.depth} | {valkey_us:.1f} | {one:.2f} | {two:.2f} |", flush=True)
    means = (f"{statistics.geometric_mean(column):.2f}" for column in zip(*rows, strict=True))
    print(f"| Geometric mean | | | {' | '.join(means)} |")


if __name__ == "__main__":
    main()
