#!/usr/bin/env python3
"""Measures throughput and p99 latency from one CPU to all, for Corewheel, threaded Valkey and memcached, and plots them.

`bash ci/perf/report cores` builds the server, installs the peers and runs this. docs/perf/scaling.md describes the method.
"""

import argparse
import contextlib
import json
import math
import os
import resource
import shutil
import statistics
import subprocess
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from judge.cpus import Division, divide, doubling_counts, physical_cores
from judge.server import Server

MAIN_PORT = "Corewheel"
CLUSTER_PORTS = "Corewheel, cluster client"
VALKEY = "Valkey"
MEMCACHED = "memcached"
COLORS = {MAIN_PORT: "#0072b2", CLUSTER_PORTS: "#56b4e9", VALKEY: "#d55e00", MEMCACHED: "#777777"}

UNPIPELINED = "Requests per second"
PIPELINED = "Requests per second, pipeline 16"
LATENCY = "p99 latency (µs) at equal load"
MEASURES = (UNPIPELINED, PIPELINED, LATENCY)

CONNECTIONS_PER_CPU = 32
GENERATOR_THREADS_PER_CPU = 2
# Latency is measured at this share of the slowest server's unpipelined throughput, so that every server can keep up.
LATENCY_LOAD = 0.5
CLUSTER_PORT_OFFSET = 100
# More workers than partitions would own no keys.
CPUS_MAX = 256

PLOT_WIDTH = 760
PANEL_HEIGHT = 270
AXES_LEFT = 110
AXES_WIDTH = 620
AXES_HEIGHT = 180
LEGEND_HEIGHT = 60
GRID_LINES = 5


@dataclass(frozen=True)
class Point:
    """The median of the rounds for one server, CPU count and measure."""

    measure: str
    server: str
    cpus: int
    value: float
    # Zero for a closed loop.
    offered_rate: int
    shares_cpus: bool
    is_generator_limited: bool

    @property
    def is_doubtful(self) -> bool:
        return self.shares_cpus or self.is_generator_limited


def cpu_list(cpus: list[int]) -> str:
    return ",".join(map(str, cpus))


def cpu_label(count: int) -> str:
    return "1 CPU" if count == 1 else f"{count} CPUs"


class Step:
    """The measurements at one CPU count."""

    def __init__(self, options: argparse.Namespace, division: Division) -> None:
        self.options = options
        self.division = division
        self.cpus = len(division.server)
        self.connections = CONNECTIONS_PER_CPU * self.cpus

    def server(self, name: str) -> Server:
        cpus = cpu_list(self.division.server)
        confined = ["taskset", "--cpu-list", cpus]
        if name == VALKEY:
            threads = ["--io-threads", str(self.cpus), "--maxclients", str(2 * self.connections)]
            return Server([*confined, self.options.valkey], extra=threads)
        if name == MEMCACHED:
            return Server([*confined, self.options.memcached], extra=["-t", str(self.cpus)])
        # A server with one core has no cluster port by default.
        ports = ["--cluster-ports", "on", "--http-port", "off", "--grpc-port", "off"]
        return Server([*confined, self.options.server, "server"], cores=cpus, extra=ports)

    def bench(self, name: str, server: Server, *flags: object) -> str:
        if name == CLUSTER_PORTS:
            target = ["--port", server.port + CLUSTER_PORT_OFFSET, "--cluster"]
        else:
            target = ["--port", server.port, "--protocol", "memcached" if name == MEMCACHED else "resp"]
        threads = min(len(self.division.generator), GENERATOR_THREADS_PER_CPU * self.cpus)
        if self.division.is_shared:
            # Busy-waiting would take time from the server.
            placement = ["--cpus", "none", "--threads", self.cpus, "--spin", 0]
        else:
            placement = ["--cpus", cpu_list(self.division.generator[:threads])]
        workload = ["--keys", self.options.keys, "--connections", self.connections]
        command = [self.options.server, "bench", "--quiet", *target, *placement, *workload, *flags]
        result = subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False)
        if result.returncode:
            raise SystemExit(f"the load generator failed on {name} with {cpu_label(self.cpus)}: {result.stderr}\n{server.log()}")
        return result.stdout

    def report(self, name: str, server: Server, flags: list[object]) -> dict[str, Any]:
        report: dict[str, Any] = json.loads(self.bench(name, server, *flags, "--duration", self.options.duration, "--json", "-"))
        failures = report["total"]["errors"] + report["total"]["unfinished"]
        if failures:
            raise SystemExit(f"{failures} requests failed on {name} with {cpu_label(self.cpus)}: {report['errors']}")
        if report["reads"]["misses"]:
            raise SystemExit(f"{name} did not keep all {self.options.keys} keys; use fewer --keys")
        return report

    def measure(self, measure: str, servers: dict[str, Server], flags: list[object], offered_rate: int = 0) -> list[Point]:
        names = list(servers)
        reports: dict[str, list[dict[str, Any]]] = {name: [] for name in names}
        for round_number in range(self.options.rounds):
            # Each round starts with another server, so that drift affects all alike.
            first = round_number % len(names)
            for name in names[first:] + names[:first]:
                reports[name].append(self.report(name, servers[name], flags))
        points = []
        for name, rounds in reports.items():
            if measure == LATENCY:
                values = [report["total"]["response"]["latency_us"]["p99"] for report in rounds]
            else:
                values = [report["total"]["throughput_ops_s"] for report in rounds]
            point = Point(
                measure=measure,
                server=name,
                cpus=self.cpus,
                value=statistics.median(values),
                offered_rate=offered_rate,
                shares_cpus=self.division.is_shared,
                is_generator_limited=any(report["generator"]["bottleneck"] for report in rounds),
            )
            print(f"{cpu_label(self.cpus)}, {name}: {measure}: {cell(point)}", flush=True)
            points.append(point)
        return points

    def run(self) -> list[Point]:
        with contextlib.ExitStack() as stack:
            servers = {name: stack.enter_context(self.server(name)) for name in COLORS}
            for name, server in servers.items():
                self.bench(name, server, "--load-only")
            unpipelined = self.measure(UNPIPELINED, servers, ["--closed"])
            pipelined = self.measure(PIPELINED, servers, ["--closed", "--pipeline", 16])
            rate = math.ceil(LATENCY_LOAD * min(point.value for point in unpipelined))
            latency = self.measure(LATENCY, servers, ["--rate", rate], offered_rate=rate)
        return [*unpipelined, *pipelined, *latency]


def cell(point: Point) -> str:
    shared_mark = " †" if point.shares_cpus else ""
    limited_mark = " ‡" if point.is_generator_limited else ""
    return f"{point.value:,.0f}{shared_mark}{limited_mark}"


def tables(points: list[Point]) -> str:
    lines = []
    for measure in MEASURES:
        lines.append(f"| {measure} | {' | '.join(COLORS)} |")
        lines.append("| --- " * (len(COLORS) + 1) + "|")
        for cpus in sorted({point.cpus for point in points}):
            row = [point for point in points if point.measure == measure and point.cpus == cpus]
            label = cpu_label(cpus)
            if measure == LATENCY:
                label += f", {row[0].offered_rate:,} per second"
            lines.append(f"| {label} | {' | '.join(map(cell, row))} |")
        lines.append("")
    lines.append("† The load generator shared the server's CPUs. ‡ The load generator was the bottleneck.\n")
    return "\n".join(lines)


def grid_step(largest: float) -> float:
    """The smallest round distance at which the grid lines reach `largest`."""
    needed = max(largest / GRID_LINES, 1)
    magnitude = 10.0 ** math.floor(math.log10(needed))
    return next(factor * magnitude for factor in (1, 2, 5, 10) if factor * magnitude >= needed)


def panel(title: str, points: list[Point], top: int) -> Iterator[str]:
    """One measure by CPU count. The horizontal axis is logarithmic, and the vertical one starts at zero."""
    counts = sorted({point.cpus for point in points})
    doublings = math.log2(counts[-1] / counts[0]) or 1
    step = grid_step(max(point.value for point in points))
    bottom = top + 40 + AXES_HEIGHT

    def x(cpus: int) -> int:
        return round(AXES_LEFT + AXES_WIDTH * math.log2(cpus / counts[0]) / doublings)

    def y(value: float) -> int:
        return round(bottom - AXES_HEIGHT * value / (step * GRID_LINES))

    yield f'<text x="{AXES_LEFT}" y="{top + 24}" font-size="15">{title}</text>'
    for line in range(GRID_LINES + 1):
        value = line * step
        yield f'<path d="M{AXES_LEFT} {y(value)}h{AXES_WIDTH}" stroke="#ddd"/>'
        yield f'<text x="{AXES_LEFT - 10}" y="{y(value) + 4}" text-anchor="end">{value:,.0f}</text>'
    for cpus in counts:
        yield f'<text x="{x(cpus)}" y="{bottom + 20}" text-anchor="middle">{cpus}</text>'
    yield f'<text x="{AXES_LEFT + AXES_WIDTH // 2}" y="{bottom + 38}" text-anchor="middle">Server CPUs</text>'
    for name, color in COLORS.items():
        curve = [point for point in points if point.server == name]
        path = " ".join(f"{x(point.cpus)} {y(point.value)}" for point in curve)
        yield f'<path d="M{path}" fill="none" stroke="{color}" stroke-width="2"/>'
        for point in curve:
            fill = "white" if point.is_doubtful else color
            yield f'<circle cx="{x(point.cpus)}" cy="{y(point.value)}" r="4" fill="{fill}" stroke="{color}" stroke-width="2"/>'


def plot(points: list[Point]) -> str:
    height = LEGEND_HEIGHT + PANEL_HEIGHT * len(MEASURES)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {PLOT_WIDTH} {height}" font-family="sans-serif" font-size="13">',
        f'<rect width="{PLOT_WIDTH}" height="{height}" fill="white"/>',
        f'<text x="{AXES_LEFT}" y="48">Hollow points: the load generator shared the server\'s CPUs, or was the bottleneck.</text>',
    ]
    left = AXES_LEFT
    for name, color in COLORS.items():
        parts.append(f'<path d="M{left} 22h20" stroke="{color}" stroke-width="3"/><text x="{left + 26}" y="26">{name}</text>')
        left += 50 + 7 * len(name)
    for index, measure in enumerate(MEASURES):
        parts += panel(measure, [point for point in points if point.measure == measure], LEGEND_HEIGHT + PANEL_HEIGHT * index)
    return "\n".join([*parts, "</svg>\n"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--server", default="target/dist/corewheel", help="the corewheel binary (default: %(default)s)")
    valkey = os.environ.get("VALKEY_SERVER", "target/tools/valkey-server/bin/valkey-server")
    parser.add_argument("--valkey", default=valkey, help="the valkey-server binary, which is required (default: %(default)s)")
    parser.add_argument("--memcached", default="memcached", help="the memcached binary, which is required (default: %(default)s)")
    parser.add_argument("--cpus", type=int, nargs="+", metavar="COUNT", help="CPU counts to measure (default: doubling, up to all)")
    parser.add_argument("--keys", default="1M", help="the number of keys (default: %(default)s)")
    parser.add_argument("--duration", default="5s", help="the length of each run (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=3, help="runs per point (default: %(default)s)")
    parser.add_argument("--out", type=Path, default=Path("target/perf"), help="directory for the results (default: %(default)s)")
    options = parser.parse_args()
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    for program in ("server", "valkey", "memcached"):
        path = getattr(options, program)
        setattr(options, program, shutil.which(path) or parser.error(f"cannot find {path}"))
    cores = physical_cores()
    counts = options.cpus or [count for count in doubling_counts(cores) if count <= CPUS_MAX]
    try:
        divisions = [divide(cores, count) for count in sorted(set(counts))]
    except ValueError as error:
        parser.error(str(error))

    # The usual soft limit of 1,024 files is too low for the connections of a large machine.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    options.out.mkdir(parents=True, exist_ok=True)
    points: list[Point] = []
    for division in divisions:
        points += Step(options, division).run()
        # Written after every step, so that an interrupted run keeps its results.
        (options.out / "cores.md").write_text(tables(points), encoding="utf-8")
        (options.out / "cores.json").write_text(json.dumps([asdict(point) for point in points], indent=1), encoding="utf-8")
        (options.out / "cores.svg").write_text(plot(points), encoding="utf-8")
    print(f"\n{tables(points)}\nResults are in {options.out}")


if __name__ == "__main__":
    main()
