#!/usr/bin/env python3
"""Counts the user-space instructions per request with callgrind, and fails if a count is more than 5% above the baseline.

    PYTHONPATH=ci python3 ci/perf/request_instructions.py BINARY                          print the counts
    PYTHONPATH=ci python3 ci/perf/request_instructions.py BINARY --baseline release       check them; `debug` is the build of `cargo test`
    PYTHONPATH=ci python3 ci/perf/request_instructions.py BINARY --baseline release --update

A row is a workload and a pipeline depth, with 16-byte keys and values. One connection sends one pipeline at a time, so every event-loop
iteration sees the same batch. Periodic work is left out. The server uses epoll, because valgrind does not support io_uring.
"""

import argparse
import binascii
import contextlib
import itertools
import json
import os
import re
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from judge import resp
from judge.polling import NO_TIMEOUT, wait_for
from judge.ports import reserve_ports
from judge.process import process

BASELINE = Path(__file__).with_suffix(".json")
RISE_MAX = 1.05
# Timers and wakeups only ever add to a count, so the lowest of several is the true one.
TRIES = 3
KEYS = [b"key:%012d" % number for number in range(2000)]
VALUE = b"v" * 16
LARGE = b"v" * (512 << 10)
OK = b"+OK\r\n"
# By the number of cores: a workload, its depth and the pipelines to count. Eviction changes the server, so it comes last.
ROWS = {
    1: [("get", 1, 400), ("get", 16, 100), ("set", 1, 400), ("set", 16, 100), ("setex", 16, 100), ("mget", 16, 20), ("getlarge", 1, 200),
        ("evict", 16, 200), ("evictex", 16, 200)],
    2: [("far", 16, 200), ("farmget", 16, 40)],
}
Exchange = tuple[bytes, bytes]


def array(*words: bytes) -> bytes:
    return bytes(resp.encode(words))


def bulk(value: bytes) -> bytes:
    return array(value)[4:]


class Counted:
    """One connection to a server under callgrind."""

    def __init__(self, server: subprocess.Popen[bytes], port: int, folder: str) -> None:
        self.pid, self.folder, self.dumps, self.fresh = server.pid, folder, 0, itertools.count()

        def connect() -> resp.Client:
            assert server.poll() is None, f"the server exited with status {server.returncode}"
            return resp.Client(port, timeout=120)

        self.client = wait_for("the server", connect, NO_TIMEOUT, interval_s=0.2, ignoring=(ConnectionRefusedError,))

    def exchange(self, exchanges: Iterator[Exchange], depth: int, batches: int) -> None:
        for _ in range(batches):
            requests, expected = map(b"".join, zip(*itertools.islice(exchanges, depth), strict=True))
            self.client.send(requests)
            if (replies := self.client.file.read(len(expected))) != expected:
                raise SystemExit(f"unexpected reply {replies[:80]!r} to {requests[:80]!r}")

    def info(self, field: str) -> int:
        text = self.client.call("INFO", "everything").decode()
        return sum(map(int, re.findall(rf"\b{field}[:=](\d+)", text)))

    def prepare(self, name: str) -> Iterator[Exchange]:
        """Brings the server into the workload's steady state, and returns its requests with their replies."""
        keys = itertools.cycle(KEYS)
        if name == "far":
            # Older servers reject this, and never move a connection.
            self.client.call("CONFIG", "SET", "connection-migration", "no")
            halves = [[key for key in KEYS if binascii.crc_hqx(key, 0) % 16384 // 8192 == half] for half in (0, 1)]
            before = self.info("hops")
            self.exchange(((array(b"GET", key), bulk(VALUE)) for key in halves[0]), 1, 20)
            keys = itertools.cycle(halves[self.info("hops") - before < 20])
        if name in ("get", "far"):
            return ((array(b"GET", key), bulk(VALUE)) for key in keys)
        if name.endswith("mget"):
            return ((array(b"MGET", *itertools.islice(keys, 10)), array(*[VALUE] * 10)) for _ in itertools.count())
        if name == "getlarge":
            self.exchange(iter([(array(b"SET", b"large", LARGE), OK)]), 1, 1)
            return itertools.repeat((array(b"GET", b"large"), bulk(LARGE)))
        is_full, ttl = name.startswith("evict"), [b"EX", b"3600"] if name.endswith("ex") else []
        writes = ((array(b"SET", b"new:%012d" % next(self.fresh) if is_full else key, VALUE, *ttl), OK) for key in keys)
        if name == "evict":
            self.exchange(iter([(array(b"FLUSHALL", b"SYNC"), OK)]), 1, 1)
            self.exchange(writes, 100, 50)
            limit = array(b"CONFIG", b"SET", b"maxmemory-policy", b"allkeys-lru", b"maxmemory", b"%d" % self.info("used_memory"))
            self.exchange(iter([(limit, OK)]), 1, 1)
        self.exchange(writes, 16, 400 if is_full else len(KEYS) // 16)
        return writes

    def control(self, command: str) -> None:
        """Valgrind polls for the command during a periodic tick. Interrupting the server with ptrace instead can fail."""
        subprocess.run(["vgdb", f"--pid={self.pid}", "--max-invoke-ms=0", command], check=True, capture_output=True, timeout=120)

    def count(self, exchanges: Iterator[Exchange], depth: int, batches: int) -> int:
        self.exchange(exchanges, depth, 5)
        self.control("zero")
        self.exchange(exchanges, depth, batches)
        self.control("dump")
        self.dumps += 1
        total = re.findall(r"^totals: (\d+)", Path(self.folder, f"counts.{self.dumps}").read_text(), re.MULTILINE)[0]
        return int(total) // (batches * depth)


@contextlib.contextmanager
def counted(binary: str, cores: int, extra: list[str]) -> Iterator[Counted]:
    port = reserve_ports()
    cpus = ",".join(map(str, sorted(os.sched_getaffinity(0))[:cores]))
    flags = f"--port {port} --cores {cpus} --io epoll --http-port off --grpc-port off --cluster-ports off --maxmemory 256mb".split()
    # Under valgrind every request is slow. Sampling would make the counts random.
    flags += ["--set", "slowlog-log-slower-than=100000000", "--set", "hotkeys-sample=0", "--set", "log-levels=error"]
    with tempfile.TemporaryDirectory() as folder:
        valgrind = ["valgrind", "--quiet", "--tool=callgrind", "--fair-sched=yes", f"--callgrind-out-file={folder}/counts"]
        valgrind += ["--toggle-collect=*::periodic_tick", "--collect-atstart=yes", "--vgdb-poll=200"]
        with process([*valgrind, binary, "server", *flags, *extra]) as child:
            server = Counted(child, port, folder)
            wait_for("the data to load", lambda: not server.info("loading"), NO_TIMEOUT, interval_s=0.2, ignoring=())
            server.exchange(((array(b"SET", key, VALUE), OK) for key in KEYS), 100, len(KEYS) // 100)
            yield server


def measure_process(binary: str, cores: int, baseline: dict[str, int], extra: list[str]) -> dict[str, int]:
    counts = {}
    with counted(binary, cores, extra) as server:
        for name, depth, batches in ROWS[cores]:
            row, exchanges = f"{name}{depth}", server.prepare(name)
            tries = [server.count(exchanges, depth, batches)]
            while len(tries) < TRIES and min(tries) > baseline.get(row, 0) * RISE_MAX:
                tries.append(server.count(exchanges, depth, batches))
            counts[row] = min(tries)
    return counts


def measure(binary: str, baseline: dict[str, int], extra: list[str]) -> dict[str, int]:
    counts = {}
    for cores in ROWS:
        lowest = measure_process(binary, cores, baseline, extra)
        # Each process has a random hash seed, and an unlucky one adds to all of its tries.
        if any(count > baseline.get(row, 0) * RISE_MAX for row, count in lowest.items()):
            second = measure_process(binary, cores, baseline, extra)
            lowest = {row: min(count, second[row]) for row, count in lowest.items()}
        for row, count in lowest.items():
            change = f" {count / baseline[row] - 1:+7.1%}" if row in baseline else ""
            print(f"{row:10} {count:9,}{change}", flush=True)
        counts.update(lowest)
    return counts


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary")
    parser.add_argument("--baseline", choices=["debug", "release", "dist"], help=f"the counts in {BASELINE.name} to compare with")
    parser.add_argument("--update", action="store_true", help="replace that baseline")
    parser.add_argument("--flags", default="", help="further flags for the server")
    args = parser.parse_args()
    if args.update and not args.baseline:
        parser.error("--update needs --baseline")
    baselines = json.loads(BASELINE.read_text())
    baseline = baselines[args.baseline] if args.baseline and not args.update else {}
    counts = measure(args.binary, baseline, args.flags.split())
    if args.update:
        BASELINE.write_text(json.dumps(baselines | {args.baseline: counts}, indent=2) + "\n")
    elif args.baseline and (risen := [row for row, count in counts.items() if count > baseline[row] * RISE_MAX]):
        raise SystemExit(f"more than 5% above the baseline: {', '.join(risen)}; if that is intended, run again with --update")


if __name__ == "__main__":
    main()
