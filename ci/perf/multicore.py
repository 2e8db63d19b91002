#!/usr/bin/env python3
"""Compares Corewheel on one and two cores with Valkey, Redis and memcached, and writes the tables and plots of docs/perf/cache.md."""

import argparse
import contextlib
import itertools
import json
import math
import os
import shlex
import shutil
import statistics
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from judge import resp
from judge.polling import NO_TIMEOUT, wait_for
from judge.server import Server

ONE, TWO, VALKEY, REDIS, MEMCACHED = SERVERS = ["1 core", "2 cores", "Valkey", "Redis", "memcached"]
COLORS = dict(zip(SERVERS, ["#0072b2", "#56b4e9", "#d55e00", "#e69f00", "#999999"], strict=True))
PERCENTILES = ("p50", "p90", "p99", "p99_9", "p99_99")
Latencies = dict[str, float]
# By server, the result of each round.
Results = dict[str, list[float]]


@dataclass(frozen=True)
class Workload:
    """A closed-loop run of `corewheel bench`. `requests` is the count with --quick, and a fifth of the full count."""

    title: str
    flags: str
    requests: int
    keys: int = 100_000
    value_size: str = "64"
    fsync: str | None = None
    # With a limit, the cache is filled by the workload itself.
    maxmemory: int | None = None
    has_memcached: bool = True


ZADD = """--command "EVAL 'return redis.call(\\"ZADD\\", KEYS[1], ARGV[1], ARGV[2])' 1 ranking __rand_int__ __key__" """
WORKLOADS = {
    "get1": Workload("`GET`", "--mix get=1", 50_000),
    "get16": Workload("`GET`, pipeline 16", "--mix get=1 -P 16", 480_000),
    "get64": Workload("`GET`, pipeline 64", "--mix get=1 -P 64", 640_000),
    "set16": Workload("`SET`, pipeline 16", "--mix set=1 -P 16", 480_000),
    "set64": Workload("`SET`, pipeline 64", "--mix set=1 -P 64", 640_000),
    # A full memcached fails some of these writes.
    "full": Workload(
        "`SET` with a TTL, full cache, pipeline 16", "--mix set=1 -P 16 --ttl 1h", 320_000, 10**9, maxmemory=32 << 20, has_memcached=False
    ),
    "mget": Workload("`MGET` of 10 among 2M keys, pipeline 4", "--mix mget=1 -P 4", 60_000, 2_000_000),
    "mset": Workload("`MSET` of 10, pipeline 4", "--mix mset=1 -P 4", 50_000, has_memcached=False),
    "large-set": Workload("`SET` of 512 KiB", "--mix set=1", 2000, 200, "512k"),
    "large-get": Workload("`GET` of 512 KiB", "--mix get=1", 2000, 200, "512k"),
    "eval": Workload("`EVAL` with one `ZADD`, pipeline 4", ZADD + "-P 4", 60_000, has_memcached=False),
    "durable-mset": Workload("Durable `MSET` of 10 among 100 keys", "--mix mset=1", 8000, 100, fsync="always", has_memcached=False),
}
ROWS = [*WORKLOADS, "multi", "latency", "bytes"]


def output_of(*command: object) -> str:
    result = subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False, timeout=600)
    if result.returncode:
        raise SystemExit(f"{command[0]} failed: {result.stdout}{result.stderr}")
    return result.stdout


def cpu_ns(server: Server) -> int:
    """Reads the process's CPU clock, as clock_getcpuclockid(3) names it. /proc/PID/stat only counts 10 ms ticks."""
    return time.clock_gettime_ns(~server.pid << 3 | 2)


def wait_for_disk(client: resp.Client) -> None:
    fields = ("loading", "rdb_bgsave_in_progress", "aof_rewrite_in_progress")

    def is_idle() -> bool:
        return not any(value == "1" for name, value in resp.info(client, "persistence").items() if name in fields)

    wait_for("an idle disk", is_idle, NO_TIMEOUT, ignoring=())


def median(values: list[float]) -> str:
    value = statistics.median(values)
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def ratio(numerators: list[float], denominators: list[float]) -> str:
    ratios = [a / b for a, b in zip(numerators, denominators, strict=True)]
    return median(ratios) + (f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else "")


class Benchmark:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.rounds: int = options.rounds or (1 if options.quick else 3)
        self.large_keys = 1_000_000 if options.quick else 3_000_000
        self.cpus = sorted(os.sched_getaffinity(0))
        if len(self.cpus) < 2:
            raise SystemExit("this benchmark needs at least two CPUs")
        os.sched_setaffinity(0, {self.cpus[-1]})
        self.seeds = itertools.count(1)
        self.costs: dict[str, Results] = {}
        self.curves: dict[str, list[Latencies]] = {}

    @contextlib.contextmanager
    def server(self, name: str, fsync: str | None = None, maxmemory: int | None = None) -> Iterator[Server]:
        with tempfile.TemporaryDirectory() as data:
            flags = ["--dir", data, "--appendonly", "yes", "--appendfsync", fsync] if fsync else []
            limit = {"maxmemory": maxmemory, "policy": maxmemory and "allkeys-lru"}
            if name in (ONE, TWO):
                cores = ",".join(map(str, self.cpus[: 1 if name == ONE else 2]))
                flags += ["--http-port", "off", "--grpc-port", "off"]
                server = Server([self.options.server, "server"], cores=cores, extra=flags, **limit)
            else:
                flags += [] if name == MEMCACHED else ["--auto-aof-rewrite-percentage", "0"]
                server = Server([getattr(self.options, name.lower())], pin=self.cpus[0], extra=flags, **limit)
            with server:
                if fsync:
                    with server.client() as client:
                        wait_for_disk(client)
                yield server
                server.kill()

    def bench(self, server: Server, keys: int, *flags: object) -> str:
        protocol = "memcached" if server.flavour == "memcached" else "resp"
        return output_of(self.options.server, "bench", "--port", server.port, "--protocol", protocol, "--quiet", "--keys", keys, *flags)

    def rotate(self, names: list[str]) -> Iterator[str]:
        for start in range(self.rounds):
            yield from (names[(start + offset) % len(names)] for offset in range(len(names)))

    def cpu_us(self, server: Server, load: Workload, requests: int) -> float:
        flags = ["--closed", "--warmup", "0s", "--requests", requests, "--value-size", load.value_size, "--seed", next(self.seeds)]
        started_ns = cpu_ns(server)
        total = json.loads(self.bench(server, load.keys, *flags, *shlex.split(load.flags), "--json", "-"))["total"]
        if total["errors"] or total["unfinished"]:
            with server.client() as client:
                causes = "" if server.flavour == "memcached" else resp.info(client, "errorstats")
            raise SystemExit(f"requests failed on {shlex.join(server.words)}: {total} {causes}")
        return (cpu_ns(server) - started_ns) / 1000 / requests

    def measure(self, load: Workload) -> Results:
        results: Results = {name: [] for name in SERVERS if load.has_memcached or name != MEMCACHED}
        with contextlib.ExitStack() as stack:
            servers = {name: stack.enter_context(self.server(name, load.fsync, load.maxmemory)) for name in results}
            for server in servers.values():
                if not load.maxmemory:
                    self.bench(server, load.keys, "--load-only", "--value-size", load.value_size)
                self.cpu_us(server, load, load.requests * 2 if load.maxmemory else load.requests // 4)
            for name in self.rotate(list(results)):
                results[name].append(self.cpu_us(servers[name], load, load.requests * (1 if self.options.quick else 5)))
        self.costs[load.title] = results
        return results

    def transactions_per_second(self, name: str) -> float:
        """Durable transactions of two `SET`s, one in flight on each of 64 connections."""
        write = ["SET", "key:__rand_int__", "v" * 64, ";"]
        with self.server(name, "always") as server, server.client() as client:
            flags = ["-q", "-p", server.port, "-c", 64, "-r", 100_000, "-n", 80_000 if self.options.quick else 400_000]
            started = time.monotonic()
            output_of(Path(self.options.valkey).with_name("valkey-benchmark"), *flags, "MULTI", ";", *write, *write, "EXEC")
            seconds = time.monotonic() - started
            return int(resp.info(client, "commandstats")["cmdstat_exec"].split(",")[0].removeprefix("calls=")) / seconds

    def transaction_rows(self) -> Iterator[list[str]]:
        results: Results = {name: [] for name in SERVERS if name != MEMCACHED}
        for name in self.rotate(list(results)):
            results[name].append(self.transactions_per_second(name))
        yield ["Durable two-key `MULTI`s per second", *map(median, results.values()), ratio(results[TWO], results[ONE])]

    def open_loop(self, server: Server) -> Latencies:
        flags = ["--rate", "25k", "--mix", "get=1", "--warmup", "300ms", "--duration", "2s" if self.options.quick else "10s"]
        total = json.loads(self.bench(server, self.large_keys, *flags, "--json", "-"))["total"]
        if total["errors"] or total["unfinished"]:
            raise SystemExit(f"requests failed: {total}")
        return dict(total["response"]["latency_us"])

    def while_saving(self, server: Server, work: Callable[[], Latencies]) -> Latencies:
        """Runs snapshots back to back until `work` returns."""
        results: list[Latencies] = []
        thread = threading.Thread(target=lambda: results.append(work()))
        thread.start()
        with server.client() as client:
            while thread.is_alive():
                if isinstance(reply := client.call("BGSAVE"), resp.Error):
                    raise SystemExit(f"BGSAVE failed: {reply}")
                wait_for_disk(client)
        if not results:
            raise SystemExit("the load generator failed during BGSAVE")
        return results[0]

    def latency_rows(self) -> Iterator[list[str]]:
        with self.server(ONE, "everysec") as ours, self.server(VALKEY, "everysec") as theirs:
            servers = {"Corewheel": ours, VALKEY: theirs}
            for server in servers.values():
                self.bench(server, self.large_keys, "--load-only")
                time.sleep(1.5)  # The last periodic sync.
                with server.client() as client:
                    wait_for_disk(client)
            for name in self.rotate(list(servers)):
                work = partial(self.open_loop, servers[name])
                self.curves.setdefault(name, []).append(work())
                self.curves.setdefault(f"{name}, BGSAVE", []).append(self.while_saving(servers[name], work))
        for name, runs in self.curves.items():
            yield [name, *(median([run[percentile] for run in runs]) for percentile in PERCENTILES[:4])]

    def bytes_per_pair(self, name: str) -> str:
        keys = 3_000_000 if self.options.quick else 10_000_000
        with self.server(name) as server:
            empty = server.rss_bytes()
            self.bench(server, keys, "--load-only", "--value-size", 16)
            return median([(server.rss_bytes() - empty) / keys])

    def cost_rows(self, rows: list[str]) -> Iterator[list[str]]:
        for load in (WORKLOADS[row] for row in rows if row in WORKLOADS):
            results = self.measure(load)
            costs = [median(results[name]) if name in results else "" for name in SERVERS]
            yield [load.title, *costs, ratio(results[VALKEY], results[ONE]), ratio(results[TWO], results[ONE])]


def table(header: list[str], rows: Iterator[list[str]]) -> str:
    """Prints each row as soon as it is measured, and returns the whole table."""
    text = ""
    for row in rows:
        lines = "".join(f"| {' | '.join(cells)} |\n" for cells in ([row] if text else [header, ["---"] * len(header), row]))
        print(lines if text else "\n" + lines, end="", flush=True)
        text += lines
    return text


def latency_plot(curves: dict[str, list[Latencies]]) -> str:
    """Median latency by percentile, on a logarithmic axis."""
    logs = {name: [math.log10(statistics.median(run[p] for run in runs)) for p in PERCENTILES] for name, runs in curves.items()}
    low, high = math.floor(min(map(min, logs.values()))), math.floor(max(map(max, logs.values()))) + 1
    xs = [90 + 110 * index for index in range(len(PERCENTILES))]

    def y(log: float) -> int:
        return round(320 - 270 * (log - low) / (high - low))

    parts = ['<text x="90" y="26" font-size="15">GET latency at 25,000 requests/s</text>']
    for log in range(low, high + 1):
        parts.append(f'<path d="M90 {y(log)}H530" stroke="#ddd"/><text x="82" y="{y(log) + 4}" text-anchor="end">{10**log:,} µs</text>')
    parts += [f'<text x="{x}" y="342" text-anchor="middle">{p.replace("_", ".")}</text>' for x, p in zip(xs, PERCENTILES, strict=True)]
    for index, (name, values) in enumerate(logs.items()):
        color, dashes = COLORS[VALKEY if VALKEY in name else ONE], "6 4" if "BGSAVE" in name else "none"
        points, legend = " ".join(f"{x} {y(log)}" for x, log in zip(xs, values, strict=True)), 60 + 24 * index
        parts.append(f'<path d="M{points}M555 {legend}h30" fill="none" stroke="{color}" stroke-width="2" stroke-dasharray="{dashes}"/>')
        parts.append(f'<text x="593" y="{legend + 4}">{name}</text>')
    return svg(360, parts)


def cost_plot(costs: dict[str, Results]) -> str:
    """One group of bars per workload, scaled to its most expensive server."""
    parts = ['<text x="10" y="24" font-size="15">Server CPU per request (µs); shorter is better</text>']
    for index, name in enumerate(SERVERS):
        label = f"Corewheel, {name}" if name in (ONE, TWO) else name
        parts.append(f'<path d="M{10 + 150 * index} 46h14" stroke="{COLORS[name]}" stroke-width="12"/>')
        parts.append(f'<text x="{28 + 150 * index}" y="50">{label}</text>')
    y = 66
    for title, results in costs.items():
        parts.append(f'<text x="320" y="{y + 30}" text-anchor="end">{title.replace("`", "")}</text>')
        longest = max(map(statistics.median, results.values()))
        for name, values in results.items():
            width, y = round(370 * statistics.median(values) / longest), y + 11
            parts.append(f'<path d="M330 {y}h{width}" stroke="{COLORS[name]}" stroke-width="9"/>')
            parts.append(f'<text x="{334 + width}" y="{y + 4}" font-size="10">{median(values)}</text>')
        y += 12
    return svg(y + 10, parts)


def svg(height: int, parts: list[str]) -> str:
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 {height}" font-family="sans-serif" font-size="13">'
    return "\n".join([head, f'<rect width="760" height="{height}" fill="white"/>', *parts, "</svg>\n"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", default=ROWS, help=f"rows to measure (default: all): {', '.join(ROWS)}")
    parser.add_argument("--server", default="target/release/corewheel", help="the corewheel binary")
    parser.add_argument("--valkey", default=os.environ.get("VALKEY_SERVER", "target/tools/valkey-server/bin/valkey-server"))
    parser.add_argument("--redis", default=os.environ.get("REDIS8_SERVER", "target/tools/redis-server/bin/redis-server"))
    parser.add_argument("--memcached", default="memcached")
    parser.add_argument("--quick", action="store_true", help="one short round with fewer keys")
    parser.add_argument("--rounds", type=int, help="rounds per row (default: 3, or 1 with --quick)")
    parser.add_argument("--out", type=Path, default=Path("target/perf"), help="directory for tables.md and the plots")
    options = parser.parse_args()
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    for program in ("server", "valkey", "redis", "memcached"):
        path = getattr(options, program)
        setattr(options, program, shutil.which(path) or parser.error(f"cannot find {path}"))
        print(output_of(getattr(options, program), "--version").strip())
    benchmark = Benchmark(options)
    options.out.mkdir(parents=True, exist_ok=True)
    tables = [table(["CPU per request (µs)", *SERVERS, f"{VALKEY} / {ONE}", f"{TWO} / {ONE}"], benchmark.cost_rows(options.rows))]
    if benchmark.costs:
        (options.out / "cpu.svg").write_text(cost_plot(benchmark.costs), encoding="utf-8")
    if "multi" in options.rows:
        tables.append(table(["", ONE, TWO, VALKEY, REDIS, f"{TWO} / {ONE}"], benchmark.transaction_rows()))
    if "latency" in options.rows:
        tables.append(table(["`GET` latency (µs)", "p50", "p90", "p99", "p99.9"], benchmark.latency_rows()))
        (options.out / "latency.svg").write_text(latency_plot(benchmark.curves), encoding="utf-8")
    if "bytes" in options.rows:
        tables.append(table(["", *SERVERS], iter([["Resident bytes per key", *map(benchmark.bytes_per_pair, SERVERS)]])))
    (options.out / "tables.md").write_text("\n".join(filter(None, tables)), encoding="utf-8")
    print(f"\nResults are in {options.out}")


if __name__ == "__main__":
    main()
