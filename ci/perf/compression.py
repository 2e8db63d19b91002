#!/usr/bin/env python3
"""Measures value compression and whole values on the disk tier, for docs/perf/compression.md.

COREWHEEL and VALKEY_SERVER name the programs. Needs valgrind and two CPUs.
"""

import argparse
import functools
import itertools
import json
import os
import random
import re
import statistics
import tempfile
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path

from judge import resp
from judge.commands import call, connect
from judge.program import COREWHEEL, resp_server
from judge.server import Server, status_bytes
from judge.values import session
from perf.cache_features import cpu_ns, spread
from perf.request_instructions import KEYS, OK, array, bulk, counted

LIMIT_BYTES = 256 << 20
SMALL_LIMIT_BYTES = 64 << 20
ROUNDS = 5
BATCH_BYTES = 128 << 10
# Freed memory returns to the kernel within this time.
SETTLE_S = 12
Values = Sequence[bytes]
# Gets the number of a round, and returns how many requests it has sent.
Work = Callable[[resp.Client, int], int]


def sessions() -> Values:
    """Keys repeat these. No value gains from that, since each is compressed by itself."""
    return [session(number) for number in range(50_000)]


def files(folders: list[Path], pattern: str, bytes_max: int) -> Values:
    paths = sorted(path for folder in folders for path in folder.rglob(pattern) if path.is_file())
    values = list({path.read_bytes() for path in paths if 200 <= path.stat().st_size <= bytes_max})
    if len(values) < 500:
        raise SystemExit(f"only {len(values)} distinct files match {pattern}; a dictionary could hold much of them")
    values.sort()
    random.Random(1).shuffle(values)
    return values


def key_of(number: int) -> bytes:
    return b"session:%024x" % (number * 0x9E3779B97F4A7C15 % (1 << 96))


def write(client: resp.Client, values: Values, numbers: Iterable[int]) -> None:
    batch_len = max(BATCH_BYTES // int(statistics.fmean(map(len, values[:500]))), 1)
    remaining = iter(numbers)
    while batch := list(itertools.islice(remaining, batch_len)):
        client.send(b"".join(array(b"SET", key_of(number), values[number % len(values)], b"EX", b"86400") for number in batch))
        assert client.file.read(len(OK) * len(batch)) == OK * len(batch)


def overflow(client: resp.Client, values: Values) -> int:
    """Writes until a third as many keys have been evicted as remain. Returns how many remain."""
    for start in itertools.count(0, 5000):
        write(client, values, range(start, start + 5000))
        keys = int(call(client, "DBSIZE"))
        if int(resp.info(client, "stats")["evicted_keys"]) > keys // 3:
            return keys
    raise AssertionError("the count is endless")


def resident_bytes(pid: int, field: str) -> int:
    """Of a process and its children. Pages that they share count once."""
    children = [int(child) for path in Path(f"/proc/{pid}/task").glob("*/children") for child in path.read_text().split()]
    rollups = "".join(Path(f"/proc/{process}/smaps_rollup").read_text() for process in [pid, *children])
    return sum(map(int, re.findall(rf"^{field}: +(\d+)", rollups, re.MULTILINE))) << 10


def valkey(limit_bytes: int, pin: int | None = None) -> Server:
    return Server([os.environ["VALKEY_SERVER"]], maxmemory=limit_bytes, policy="allkeys-lru", pin=pin)


def capacity(options: argparse.Namespace) -> None:
    corpora = {"Sessions": sessions(), "Random bytes": [random.Random(number).randbytes(400) for number in range(5000)]}
    if options.json:
        corpora["JSON files"] = files(options.json, "*.json", 16 << 10)
    for folder in options.html:
        corpora[f"HTML of {folder}"] = files([folder], "*.html", 64 << 10)
    print("| Values (mean bytes) | Keys | Valkey | Ratio | Resident / limit; anonymous | Keys per resident byte, ours / Valkey's |")
    for title, values in corpora.items():
        with valkey(LIMIT_BYTES) as peer, peer.client() as client:
            peer_keys, peer_bytes = overflow(client, values), resident_bytes(peer.pid, "Pss")
        flags = ["--cache", "--threads", "2"]
        with Server([COREWHEEL, "server"], maxmemory=LIMIT_BYTES, extra=flags) as server, connect(server) as client:
            keys = overflow(client, values)
            time.sleep(SETTLE_S)
            own_bytes, anonymous_bytes = (resident_bytes(server.pid, field) for field in ("Pss", "Pss_Anon"))
            ratio = resp.info(client)["compression_ratio"]
        memory = f"{own_bytes / LIMIT_BYTES:.2f}; {anonymous_bytes / LIMIT_BYTES:.2f}"
        gain = keys / own_bytes / (peer_keys / peer_bytes)
        mean_bytes = statistics.fmean(map(len, values))
        print(f"| {title} ({mean_bytes:,.0f}) | {keys:,} | {peer_keys:,} | {ratio} | {memory} | {gain:.2f} |", flush=True)


def wait_until_compressed(client: resp.Client) -> None:
    previous_us = None
    while (spent_us := resp.info(client)["compressions_usec"]) != previous_us:
        previous_us = spent_us
        time.sleep(2)


def hot_get(_options: argparse.Namespace) -> None:
    """Both servers are equally full of keys, so that their tables are alike."""
    values = sessions()
    hot = KEYS[:400]
    counts = []
    for mode in ("off", "auto"):
        with counted(COREWHEEL, 1, ["--set", "maxmemory-policy=allkeys-adaptive", "--set", f"value-compression={mode}"]) as server:
            write(server.client, values, range(40_000))
            server.exchange(((array(b"SET", key, values[0]), OK) for key in hot), 100, len(hot) // 100)
            server.client.call("CONFIG", "SET", "maxmemory", server.info("used_memory") // 2 if mode == "auto" else LIMIT_BYTES)
            reads = ((array(b"GET", key), bulk(values[0])) for key in itertools.cycle(hot))
            server.exchange(((array(b"SET", key, values[0]), OK) for key in hot), 100, len(hot) // 100)
            server.exchange(reads, 100, 400)
            if mode == "auto":
                wait_until_compressed(server.client)
                server.exchange(reads, 100, 40)
                wait_until_compressed(server.client)
                assert server.info("compressed_values") > 10_000
            counts.append([min(server.count(reads, depth, 100) for _ in range(3)) for depth in (1, 16)])
    for depth, plain, compressed in zip((1, 16), *counts, strict=True):
        print(f"instructions per hot GET, pipeline {depth}: {plain:,} off, {compressed:,} auto ({compressed / plain - 1:+.1%})")


def compare_cpu(servers: Sequence[Server], work: Work, warm_up: Callable[[resp.Client], object]) -> list[list[float]]:
    """The servers take turns on the first CPU. Returns the microseconds per request, by server and round."""
    cpus = os.sched_getaffinity(0)
    costs: list[list[float]] = [[] for _ in servers]
    with ExitStack() as stack:
        clients = [stack.enter_context(stack.enter_context(server).client()) for server in servers]
        os.sched_setaffinity(0, {max(cpus)})
        stack.callback(os.sched_setaffinity, 0, cpus)
        for client in clients:
            warm_up(client)
        for number in range(ROUNDS):
            for server, client, cost in zip(servers, clients, costs, strict=True):
                started_ns = cpu_ns(server.pid)
                requests = work(client, number)
                cost.append((cpu_ns(server.pid) - started_ns) / 1000 / requests)
    return costs


def small_cache(mode: str) -> Server:
    return resp_server("--cache", "--maxmemory", str(SMALL_LIMIT_BYTES), "--value-compression", mode, cores=1)


def ratios(numerators: list[float], denominators: list[float]) -> str:
    return spread([above / below for above, below in zip(numerators, denominators, strict=True)])


def incompressible(_options: argparse.Namespace) -> None:
    values = [random.Random(number).randbytes(400) for number in range(5000)]
    writes = 400_000

    def work(client: resp.Client, number: int) -> int:
        write(client, values, range((number + 1) * writes, (number + 2) * writes))
        return writes

    off, auto = compare_cpu([small_cache("off"), small_cache("auto")], work, lambda client: work(client, -1))
    print(f"CPU per SET of random bytes into a full cache, auto / off: {ratios(auto, off)}")


def skewed(options: argparse.Namespace) -> None:
    """A client reads keys by Zipf's law with the exponent 0.99, and stores those that it misses."""
    values = sessions()
    keys = options.data_ratio * SMALL_LIMIT_BYTES // 400
    weights = list(itertools.accumulate((rank + 1) ** -0.99 for rank in range(keys)))
    misses: dict[resp.Client, float] = {}

    def run(client: resp.Client, round_number: int, depth: int, reads: int) -> int:
        numbers = random.Random(round_number).choices(range(keys), cum_weights=weights, k=reads)
        missed = 0
        for start in range(0, reads, depth):
            batch = numbers[start : start + depth]
            replies = client.pipeline_raw([["GET", key_of(number)] for number in batch])
            absent = [number for number, reply in zip(batch, replies, strict=True) if reply == b"$-1\r\n"]
            client.pipeline_raw([["SET", key_of(number), values[number % len(values)], "EX", 86400] for number in absent])
            missed += len(absent)
        misses[client] = missed / reads
        return reads + missed

    def warm_up(client: resp.Client) -> None:
        write(client, values, reversed(range(min(keys, 600_000))))
        run(client, ROUNDS, 200, 500_000)

    print("| Pipeline | Valkey's CPU per request / ours, compressed | The same, plain | Misses: compressed, plain, Valkey |")
    for depth, reads in ((1, 30_000), (16, 150_000)):
        misses.clear()
        servers = [small_cache("auto"), small_cache("off"), valkey(SMALL_LIMIT_BYTES, pin=0)]
        auto, off, peer = compare_cpu(servers, functools.partial(run, depth=depth, reads=reads), warm_up)
        shares = ", ".join(f"{share:.0%}" for share in misses.values())
        print(f"| {depth} | {ratios(peer, auto)} | {ratios(peer, off)} | {shares} |", flush=True)


def disk(_options: argparse.Namespace) -> None:
    text = b",".join(sessions()[:10])
    document = b"[%s]" % text
    keys = 10 * SMALL_LIMIT_BYTES // 4096
    kinds = [("hashes", (b"HSET", b"data", text), "HSTRLEN {} data"), ("documents", (b"JSON.SET", b"$", document), "JSON.ARRLEN {}")]
    for title, command, read in kinds:
        with tempfile.TemporaryDirectory() as folder:
            flags = ["--dir", folder, "--durability", "none", "--maxmemory", str(SMALL_LIMIT_BYTES), "--disk-limit", "2gb"]
            with resp_server(*flags, cores=2) as server, connect(server) as client:
                for start in range(0, keys, 64):
                    client.pipeline_raw([[command[0], number, *command[1:]] for number in range(start, start + 64)])
                before = resp.info(client)
                # The oldest keys are on disk.
                sample = random.Random(1).sample(range(keys // 2), 5000)
                assert all(call(client, read.format(number)) in (len(text), len(json.loads(document))) for number in sample)
                after = resp.info(client)
                reads, blocking = (int(after[name]) - int(before[name]) for name in ("spill_reads", "spill_blocking_reads"))
                memory = status_bytes(server.pid, "RssAnon") / SMALL_LIMIT_BYTES
                print(f"{title}: {call(client, 'DBSIZE'):,} of {keys:,} kept, in anonymous memory of {memory:.2f} times the limit")
                print(f"{title}: {reads / len(sample):.2f} reads per access, {blocking} blocking")


def main() -> None:
    parts = {part.__name__: part for part in (capacity, hot_get, incompressible, skewed, disk)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--json", nargs="+", type=Path, default=[], help="folders whose JSON files together are one kind of value")
    parser.add_argument("--html", nargs="+", type=Path, default=[], help="folders whose HTML files are one kind of value each")
    parser.add_argument("--data-ratio", type=int, default=10, help="the skewed load's plain data, in memory limits")
    options = parser.parse_args()
    for name in options.only:
        parts[name](options)


if __name__ == "__main__":
    main()
