#!/usr/bin/env python3
"""Compares Corewheel on one and two cores with Valkey, and writes the tables and plot of docs/perf/multicore.md."""

import argparse
import contextlib
import json
import math
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1]))
from judge import resp
from judge.server import Server

ONE, TWO, VALKEY = "1 core", "2 cores", "Valkey"
KEY, VALUE = "key:__rand_int__", "v" * 64
PERCENTILES = ("p50", "p90", "p99", "p99_9", "p99_99")
Latencies = dict[str, float]


@dataclass(frozen=True)
class Workload:
    """One valkey-benchmark run. `requests` is the count with --quick, and a fifth of the full count."""

    title: str
    command: list[str]
    pipeline: int
    requests: int
    target: str
    keys: int = 100_000
    connections: int = 50
    value_bytes: int = 64
    fsync: str | None = None
    # If set, the result is transactions per second instead of CPU time per request.
    counts_exec: bool = False


ZADD = ["EVAL", "return redis.call('ZADD', KEYS[1], ARGV[1], ARGV[2])", "1", "ranking", "__rand_int__", KEY]
MSET = ["MSET", *[KEY, VALUE] * 10]
MULTI = ["MULTI", ";", "SET", KEY, VALUE, ";", "SET", KEY, VALUE, ";", "EXEC"]
SCALING = {
    "set": Workload("`SET`, pipeline 16", ["SET", KEY, VALUE], 16, 400_000, "≤ 1.4"),
    "mget": Workload("`MGET` of 10 keys, pipeline 4", ["MGET", *[KEY] * 10], 4, 50_000, "≤ 2.0"),
    "mset": Workload("`MSET` of 10 keys, pipeline 4", MSET, 4, 50_000, "≤ 2.0"),
    "eval": Workload("`EVAL` with one `ZADD` to a large key, pipeline 4", ZADD, 4, 40_000, "≤ 1.6"),
    "durable-mset": Workload("With `--dir`: `MSET` over 100 hot keys", MSET, 1, 8000, "≤ 2.5", keys=100, fsync="always"),
    "durable-multi": Workload(
        "With `--dir`: two-key `MULTI`s **per second**", MULTI, 1, 40_000, "≥ 0.6", connections=64, fsync="always", counts_exec=True
    ),
}
SINGLE_CORE = {
    "large-set": Workload("`SET` of 512 KiB", ["-t", "set"], 1, 3000, "≥ 1.0", keys=200, value_bytes=512 << 10),
    "get64": Workload("`GET` at pipeline 64", ["GET", KEY], 64, 1_280_000, "≥ 2.0"),
    "set64": Workload("`SET` at pipeline 64", ["SET", KEY, VALUE], 64, 1_280_000, "≥ 2.0"),
}
ROWS = [*SCALING, "latency", "bgsave", *SINGLE_CORE, "bytes"]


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
    while any(value == "1" for name, value in resp.info(client, "persistence").items() if name in fields):
        time.sleep(0.05)


def median(values: list[float]) -> str:
    value = statistics.median(values)
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def ratio(numerators: list[float], denominators: list[float]) -> str:
    ratios = [a / b for a, b in zip(numerators, denominators, strict=True)]
    return median(ratios) + (f" ({min(ratios):.2f} to {max(ratios):.2f})" if len(ratios) > 1 else "")


def comparison(title: str, numerators: list[float], denominators: list[float], unit: str, target: str) -> list[str]:
    return [title, f"{median(numerators)} / {median(denominators)} {unit}", ratio(numerators, denominators), target]


class Benchmark:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.rounds: int = options.rounds or (1 if options.quick else 3)
        self.large_keys = 1_000_000 if options.quick else 3_000_000
        self.cpus = sorted(os.sched_getaffinity(0))
        if len(self.cpus) < 2:
            raise SystemExit("this benchmark needs at least two CPUs")
        os.sched_setaffinity(0, {self.cpus[-1]})
        self.curves: dict[str, list[Latencies]] = {}

    @contextlib.contextmanager
    def server(self, name: str, fsync: str | None) -> Iterator[Server]:
        with tempfile.TemporaryDirectory() as data:
            flags = ["--dir", data, "--appendonly", "yes", "--appendfsync", fsync] if fsync else []
            if name == VALKEY:
                server = Server([self.options.valkey], pin=self.cpus[0], extra=[*flags, "--auto-aof-rewrite-percentage", "0"])
            else:
                cores = ",".join(map(str, self.cpus[: 1 if name == ONE else 2]))
                server = Server([self.options.server, "server"], cores=cores, extra=["--http-port", "off", "--grpc-port", "off", *flags])
            with server, server.client() as client:
                wait_for_disk(client)
                yield server
                server.kill()

    def bench(self, server: Server, keys: int, *flags: object) -> str:
        return output_of(self.options.server, "bench", "--port", server.port, "--quiet", "--keys", keys, *flags)

    def rotate(self, names: list[str]) -> Iterator[str]:
        for start in range(self.rounds):
            yield from (names[(start + offset) % len(names)] for offset in range(len(names)))

    def closed_loop(self, server: Server, load: Workload, requests: int) -> float:
        flags = ["-p", server.port, "-c", load.connections, "-P", load.pipeline, "-r", load.keys, "-d", load.value_bytes, "-n", requests]
        with server.client() as client:
            client.call("CONFIG", "RESETSTAT")
        started_ns, started = cpu_ns(server), time.monotonic()
        output_of(Path(self.options.valkey).with_name("valkey-benchmark"), "-q", *flags, *load.command)
        if load.counts_exec:
            seconds = time.monotonic() - started
            with server.client() as client:
                return int(resp.info(client, "commandstats")["cmdstat_exec"].split(",")[0].removeprefix("calls=")) / seconds
        return (cpu_ns(server) - started_ns) / 1000 / requests

    def measure(self, load: Workload, names: list[str]) -> list[list[float]]:
        """Each server's result per round."""
        results: dict[str, list[float]] = {name: [] for name in names}
        with contextlib.ExitStack() as stack:
            servers = {name: stack.enter_context(self.server(name, load.fsync)) for name in names}
            for server in servers.values():
                if load.command is ZADD:
                    self.closed_loop(server, Workload("", ["ZADD", *ZADD[3:]], 64, 0, ""), load.keys)
                else:
                    self.bench(server, load.keys, "--load-only")
                self.closed_loop(server, load, load.requests // 4)
            for name in self.rotate(names):
                results[name].append(self.closed_loop(servers[name], load, load.requests * (1 if self.options.quick else 5)))
        return list(results.values())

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

    def latency_rows(self, with_bgsave: bool) -> Iterator[list[str]]:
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
                if with_bgsave:
                    self.curves.setdefault(f"{name}, BGSAVE", []).append(self.while_saving(servers[name], work))

        def column(name: str, percentile: str) -> list[float]:
            return [run[percentile] for run in self.curves[name]]

        for percentile in ("p50", "p99"):
            title = f"`GET` {percentile} at 25,000/s, {self.large_keys:,} keys, Corewheel / Valkey"
            yield comparison(title, column("Corewheel", percentile), column(VALKEY, percentile), "µs", "≤ 1.0")
        for name, target in (("Corewheel", "≤ 2"), (VALKEY, "")) if with_bgsave else ():
            title = f"`GET` p99.9 during `BGSAVE` / without, {name}"
            yield comparison(title, column(f"{name}, BGSAVE", "p99_9"), column(name, "p99_9"), "µs", target)

    def bytes_per_pair(self, name: str) -> list[float]:
        keys = 3_000_000 if self.options.quick else 10_000_000
        with self.server(name, None) as server:
            empty = server.rss_bytes()
            self.bench(server, keys, "--load-only", "--value-size", 16)
            return [(server.rss_bytes() - empty) / keys]

    def scaling_rows(self, rows: list[str]) -> Iterator[list[str]]:
        for load in (SCALING[row] for row in rows if row in SCALING):
            one, two, valkey = self.measure(load, [ONE, TWO, VALKEY])
            yield [load.title, median(one), median(two), median(valkey), ratio(two, one), load.target]

    def single_core_rows(self, rows: list[str]) -> Iterator[list[str]]:
        if "latency" in rows or "bgsave" in rows:
            yield from self.latency_rows("bgsave" in rows)
        for load in (SINGLE_CORE[row] for row in rows if row in SINGLE_CORE):
            valkey, ours = self.measure(load, [VALKEY, ONE])
            yield comparison(f"CPU per {load.title}, Valkey / Corewheel", valkey, ours, "µs", load.target)
        if "bytes" in rows:
            title = "Resident memory per 16+16-byte pair, Corewheel / Valkey"
            yield comparison(title, self.bytes_per_pair(ONE), self.bytes_per_pair(VALKEY), "B", "≤ 54 B")


def table(header: list[str], rows: Iterator[list[str]]) -> str:
    """Prints each row as soon as it is measured, and returns the whole table."""
    text = ""
    for row in rows:
        lines = "".join(f"| {' | '.join(cells)} |\n" for cells in ([row] if text else [header, ["---"] * len(header), row]))
        print(lines if text else "\n" + lines, end="", flush=True)
        text += lines
    return text


def plot(curves: dict[str, list[Latencies]]) -> str:
    """Median latency by percentile, on a logarithmic axis."""
    logs = {name: [math.log10(statistics.median(run[p] for run in runs)) for p in PERCENTILES] for name, runs in curves.items()}
    low, high = math.floor(min(map(min, logs.values()))), math.floor(max(map(max, logs.values()))) + 1
    xs = [90 + 110 * index for index in range(len(PERCENTILES))]

    def y(log: float) -> int:
        return round(320 - 270 * (log - low) / (high - low))

    parts = ['<rect width="760" height="360" fill="white"/>', '<text x="90" y="26" font-size="15">GET latency at 25,000 requests/s</text>']
    for log in range(low, high + 1):
        parts.append(f'<path d="M90 {y(log)}H530" stroke="#ddd"/><text x="82" y="{y(log) + 4}" text-anchor="end">{10**log:,} µs</text>')
    parts += [f'<text x="{x}" y="342" text-anchor="middle">{p.replace("_", ".")}</text>' for x, p in zip(xs, PERCENTILES, strict=True)]
    for index, (name, values) in enumerate(logs.items()):
        color, dashes = "#d55e00" if VALKEY in name else "#0072b2", "6 4" if "BGSAVE" in name else "none"
        points, legend = " ".join(f"{x} {y(log)}" for x, log in zip(xs, values, strict=True)), 60 + 24 * index
        parts.append(f'<path d="M{points}M555 {legend}h30" fill="none" stroke="{color}" stroke-width="2" stroke-dasharray="{dashes}"/>')
        parts.append(f'<text x="593" y="{legend + 4}">{name}</text>')
    return "\n".join(
        ['<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 760 360" font-family="sans-serif" font-size="13">', *parts, "</svg>\n"]
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("rows", nargs="*", default=ROWS, help=f"rows to measure (default: all): {', '.join(ROWS)}")
    parser.add_argument("--server", default="target/release/corewheel", help="the corewheel binary")
    parser.add_argument("--valkey", default=os.environ.get("VALKEY_SERVER", "valkey-server"), help="Valkey 9, next to valkey-benchmark")
    parser.add_argument("--quick", action="store_true", help="one short round with fewer keys")
    parser.add_argument("--rounds", type=int, help="rounds per row (default: 3, or 1 with --quick)")
    parser.add_argument("--out", type=Path, default=Path("target/perf"), help="directory for tables.md and latency.svg")
    options = parser.parse_args()
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"unknown rows: {', '.join(sorted(unknown))}")
    options.server, options.valkey = (
        shutil.which(name) or parser.error(f"cannot find {name}") for name in (options.server, options.valkey)
    )
    benchmark = Benchmark(options)
    options.out.mkdir(parents=True, exist_ok=True)
    valkey = "Valkey " + output_of(options.valkey, "--version").partition("v=")[2].split()[0]
    tables = [
        table(["Server CPU per request (µs)", ONE, TWO, valkey, f"{TWO} / {ONE}", "Target"], benchmark.scaling_rows(options.rows)),
        table(["One core each", "Measured", "Ratio", "Target"], benchmark.single_core_rows(options.rows)),
    ]
    (options.out / "tables.md").write_text("\n".join(filter(None, tables)), encoding="utf-8")
    if benchmark.curves:
        (options.out / "latency.svg").write_text(plot(benchmark.curves), encoding="utf-8")
    print(f"\nResults are in {options.out}")


if __name__ == "__main__":
    main()
